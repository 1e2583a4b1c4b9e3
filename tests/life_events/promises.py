"""What an event does to a worker (its fate), and what the documentation promises in each case."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Flag, auto


class Fate(Flag):
    """Events with the same fate have the same promise. Unless the name says otherwise, the handler is not yet due."""

    UNHARMED = auto()  # it is delayed, sleeps or moves, and nobody may notice
    MOVED_IN_HANDLER = auto()
    STOPPED = auto()  # its node shuts down gracefully
    STOPPED_IN_HANDLER = auto()
    STOPPED_IN_COMMIT = auto()  # the store has the handler's change, and the node does not know it
    LOST = auto()  # its node is killed, frozen or cut off
    LOST_IN_HANDLER = auto()
    LOST_IN_COMMIT = auto()
    DOUBLED = auto()  # two instances run when the handler is due
    DOUBLED_IN_HANDLER = auto()
    CONTESTED = auto()  # two instances keep superseding each other
    FORGOTTEN = auto()
    FORGOTTEN_UNREACHABLE = auto()  # and its instance cannot be told
    FORGOTTEN_BY_COMMAND = auto()  # which tells no node: an instance in a shard may run a call before it notices
    FORGOTTEN_IN_HANDLER = auto()
    FORGOTTEN_WITH_MAIL = auto()
    RESTORED = auto()  # after the handler has run, the store goes back to the time before
    IMPORTED = auto()  # into a new store, while the hosts are stopped
    METHOD_MISSING = auto()  # until a rollback
    METHOD_CHANGED = auto()
    RAISED = auto()  # in the first three runs of the handler
    KILLED_ITS_NODE = auto()  # in each run of the handler: stored work for two minutes, and a call for 20 s


NOTHING: list[str] = []
FIRST, SECOND, BOTH = ["first"], ["second"], ["first", "second"]


@dataclass(frozen=True, eq=False)
class Between:
    """Equal to each number from ``least`` to ``most``."""

    least: float
    most: float

    def __eq__(self, other: object) -> bool:
        return isinstance(other, int | float) and self.least <= other <= self.most


@dataclass(frozen=True)
class Outcome:
    """How a life ends."""

    saved: list[str]  # the items that the worker has
    runs: int | Between  # how often the handler has begun
    seen: object  # what the row has observed, such as the reply to a caller


@dataclass(frozen=True)
class NotApplicable:
    reason: str


Promises = dict[Fate, Outcome | NotApplicable]
