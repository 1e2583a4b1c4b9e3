"""Warm-up: a node whose shards are first used in quick succession starts all its other ones at once.

All nodes hear of each start of a shard. After a cold start under load, one batch is cheaper than hundreds of updates.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

from zmqcluster.cluster.replica import replica_core
from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.cluster.supervisor.handle import CALLS_MAX
from zmqcluster.cluster.workers.starter import START_S_MAX
from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.runtime.fairness import let_others_run

__all__ = ["WarmUp"]

BURST_COUNT, BURST_S = 8, 0.1  # so many shards that first start here within that time begin it


class WarmUp:
    """It happens at most once for a layout. ``start`` starts the shard with a number, within a timeout."""

    def __init__(self, scope: str, ids: list[str], start: Callable[[int, float], Awaitable[None]]) -> None:
        self._key = SUPERVISORS[scope]
        self._ids = ids
        self._start = start
        self._scheduler = current_scheduler()
        self._started_count, self._since_s = 0, -math.inf

    def on_first_start(self) -> None:
        """A shard that has never run starts on this node."""
        now_s = self._scheduler.loop.time()
        if self._started_count < BURST_COUNT and now_s - self._since_s > BURST_S:
            self._started_count, self._since_s = 0, now_s
        self._started_count += 1
        if self._started_count == BURST_COUNT:
            self._scheduler.spawn(self._start_own())

    async def _start_own(self) -> None:
        waiting = iter(enumerate(self._ids))

        async def start_next() -> None:
            with suppress(ClusterError):  # the first call to such a shard tries again, and gets the error
                for number, child_id in waiting:
                    supervisor = replica_core(self._key)
                    is_new = child_id not in supervisor.table.children
                    if is_new and supervisor.selection.chosen(child_id) == self._scheduler.node:
                        await self._start(number, START_S_MAX)
                    await let_others_run(self._scheduler)

        await asyncio.gather(*(start_next() for _ in self._ids[:CALLS_MAX]))
