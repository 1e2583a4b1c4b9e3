"""Claims: of several unconnected programs on one store, only one attempts an occurrence of an alarm or a timeout.

A node that may share its store commits a *claim* in the timer's mark before it calls the handler. If two programs try
that at once, the store refuses the later one, whose next instance then finds the claim:

    a claim of another program ──> wait ──> that program commits the end of the attempt: nothing is left to do
                                     └────> it has ended, or has not renewed its claim for SILENCE_S: attempt the timer

The other programs still handle the server's messages, and a change of theirs interrupts the attempt. That could repeat
for ever, so the next claims are *contested*: the messages then wait for the attempt in all programs.

A claim only delays an attempt, so no occurrence is lost. The claims of the node's own cluster are ignored, because a
cluster knows by itself where its workers run: see rivals.py for partitions.
"""

import os
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from zmqcluster.core import current_scheduler
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.state.rivals import SILENCE_S
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.node import Node
from zmqcluster.support.system.processes import has_ended, pid_space

_claimants: WeakValueDictionary[tuple[str, int], Node] = WeakValueDictionary()  # of this OS process


class TimerClaim(NamedTuple):
    """The node that attempts a timer, its OS process, and the Unix time at which it last said so."""

    node: str
    incarnation: int
    pid_space: str
    pid: int
    at_ms: int
    is_contested: bool = False

    def is_own(self) -> bool:
        """Whether the running node has made this claim."""
        return self[:4] == _own_identity()

    def holds_back(self, writer: Committer, loaded_ms: int) -> bool:
        """Whether another program may still run the attempt. ``loaded_ms`` is when this claim was read."""
        claimed_ms = min(self.at_ms, loaded_ms)  # the other clock may be ahead
        if self.is_own() or writer.is_of_cluster(self.node) or writer.clock.unix_ms() >= claimed_ms + SILENCE_S * 1000:
            return False
        name, _, space, pid = _own_identity()
        if (self.pid_space, self.pid) != (space, pid):
            return self.pid_space != space or not has_ended(self.pid)
        claimant = _claimants.get((self.node, self.incarnation))
        is_replaced = self.node == name and node().links is not None  # a simulation keeps a killed node's processes
        return claimant is not None and not is_replaced and claimant.scheduler.process_count > 0


def new_claim(now_ms: int, *, is_contested: bool) -> list[Any]:
    """Return a claim of the running node, as it is stored."""
    identity = _own_identity()
    _claimants[identity[:2]] = node()
    return [*identity, now_ms, is_contested]


def claim_in(mark: list[Any]) -> TimerClaim | None:
    return TimerClaim(*mark[3][:6]) if len(mark) > 3 else None


def _own_identity() -> tuple[str, int, str, int]:
    scheduler = current_scheduler()
    space, pid = ("", 0) if scheduler.virtual else (pid_space(), os.getpid())  # a seed always gives the same states
    return scheduler.node, scheduler.incarnation, space, pid
