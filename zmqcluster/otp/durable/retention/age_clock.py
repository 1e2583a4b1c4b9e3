"""AgeClock: measures the age of a deadline without wall clocks, so that a wrong one deletes nothing early.

    a mark    [id of a node's monotonic clock, its time in ms, a mark of the stored clock or None]

The node that has made a mark knows its exact age. Any other uses the running time of expiry/sweep_time.py.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import Any

from zmqcluster.core import current_scheduler, hash64
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.expiry.sweep_record import TAKEOVER_S, TICK_S, SweepRecord
from zmqcluster.runtime.process import spawn

__all__ = ["AGE_CLOCKS", "AgeClock"]

log = logging.getLogger("zmqcluster.durable")

AGE_CLOCKS: NodeKey[list[AgeClock]] = NodeKey("durable.age_clocks")  # the sweeper keeps them going
LAG_S = 2 * TAKEOVER_S  # how far the stored clock may have been behind when a node read it


class AgeClock:
    """The clock of one kind on one node."""

    def __init__(self, writer: Committer, kind: str) -> None:
        self._kind, self._now_s = kind, writer.now_s
        self._id = hash64(f"{writer.pid!r} {writer.pid.incarnation} {writer.clock.unix_ms()}".encode()) >> 1
        self._record = SweepRecord(writer, f"{kind} forget_after_s")
        self._ticked_s = -math.inf
        self._ticking = asyncio.Lock()
        current_scheduler().node_local.setdefault(AGE_CLOCKS, []).append(self)
        self.start_tick()  # a mark that is made before the first reading counts only on this node

    def start_tick(self) -> None:
        """As ``tick_if_due``, in the background."""
        if self._now_s() - self._ticked_s >= TICK_S and not self._ticking.locked():
            spawn(self._try_tick)

    async def _try_tick(self) -> None:
        try:
            await self.tick_if_due()
        except Exception as problem:
            log.info("%s: the clock of forget_after_s is advanced later: %r", self._kind, problem)

    async def tick_if_due(self) -> None:
        async with self._ticking:
            if self._now_s() - self._ticked_s >= TICK_S:
                await self._record.tick()
                self._ticked_s = self._now_s()

    def mark(self) -> list[Any]:
        """Return the present moment."""
        time = self._record.time
        return [self._id, int(self._now_s() * 1000), None if time is None else time.mark()]

    def knows(self, mark: list[Any]) -> bool:
        """Whether the mark grows older on this node."""
        time = self._record.time
        return mark[0] == self._id or (time is not None and mark[2] is not None and time.knows(mark[2]))

    def age_ms(self, mark: list[Any]) -> int:
        """Return how much time has passed at least."""
        if mark[0] == self._id:
            return int(self._now_s() * 1000 - mark[1])
        time = self._record.time
        if time is None or not self.knows(mark):
            return 0
        return max(0, int((time.running_s_since(mark[2]) - LAG_S) * 1000))

    def adopt(self, mark: list[Any]) -> list[Any]:
        """Return a mark of the same age, which this node continues to measure exactly."""
        time, (_, now_ms, stored) = self._record.time, self.mark()
        if time is None or (mark[2] is not None and time.knows(mark[2])):
            stored = mark[2]
        return [self._id, now_ms - self.age_ms(mark), stored]
