"""The records of stored queues. A *task* is one message in one queue. It is deleted when it is handled.

    waiting ──> running ──> handled
                 ^   ├────> failed ──> an operator retries or drops it
                 │   v
                 paused

A task that has begun is never waiting again, so an ordered queue knows which one nothing may pass.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import NamedTuple

__all__ = [
    "FAILED",
    "HANDLED",
    "PAUSED",
    "RUNNING",
    "WAITING",
    "NewMessage",
    "QueueDefinition",
    "TakenMessage",
    "TaskLease",
    "TaskOutcome",
    "cancelled_scope",
    "queue_id",
]

# The states of a task. Statements rely on WAITING being the last in the alphabet.
FAILED = "failed"
PAUSED = "paused"
RUNNING = "running"
WAITING = "waiting"
HANDLED = "handled"  # only of an outcome


def queue_id(scope: str, name: str) -> int:
    """Return the number by which the tables know a queue. It is part of the stored format."""
    return int.from_bytes(blake2b(f"{scope}\0{name}".encode(), digest_size=8).digest(), signed=True)


def cancelled_scope(scope: str) -> str:
    """Return the scope of the tombstones of cancelled messages. It is part of the stored format.

    A tombstone is an empty message with the id, topic and expiry of the cancelled one. No queue has its scope.
    """
    return f"{scope}\x1fcancelled"


class QueueDefinition(NamedTuple):
    """``topics`` are topics and patterns, sorted."""

    scope: str
    name: str
    topics: tuple[str, ...]
    is_ordered: bool

    @property
    def id(self) -> int:
        return queue_id(self.scope, self.name)


class NewMessage(NamedTuple):
    """``headers`` is a JSON object, or empty. ``value`` is encoded as it is for ``publish``."""

    id: str
    topic: str
    keep_ms: int
    headers: str
    value: bytes
    delay_ms: int = 0


class TaskLease(NamedTuple):
    """A member's right to finish a task.

    Attributes:
        number: that of the message, which rises in the order of the commits.
        holder: names the member. No other has that text, even after a restart.
        token: the number of the turn in which the member has taken it.
        failed_count: of the tries before this one.
        is_suspect: its last lease has ended, so it may be what has killed that program.
    """

    number: int
    holder: str
    token: int
    failed_count: int
    is_suspect: int
    id: str


class TakenMessage(NamedTuple):
    lease: TaskLease
    topic: str
    publisher: str
    time_ms: int
    headers: str
    value: bytes


class TaskOutcome(NamedTuple):
    """The end of a try: HANDLED, PAUSED or FAILED.

    Attributes:
        last_beat: set if another member ends the lease. That has no effect if the holder has renewed it since.
    """

    lease: TaskLease
    state: str
    pause_ms: int = 0
    error: str = ""
    last_beat: int | None = None
