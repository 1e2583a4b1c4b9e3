"""Pacing of an ``init`` that blocks the event loop: each iteration of the loop runs only a few.

A thousand in the run queue would keep the workers that are awake waiting for all of them.
"""

from __future__ import annotations

import asyncio
from collections import deque

from zmqcluster.core import current_scheduler

__all__ = ["InitPacing"]

SLOW_S = 0.0005
QUICK_S = 0.00005  # what a start takes anyway
STEP_S = 0.005  # for those of one iteration
SLOW_COUNT = 4  # in a row; a single one may have met a garbage collection


class InitPacing:
    """Of one kind of workers on one node."""

    def __init__(self) -> None:
        self._loop = current_scheduler().loop
        self._slow_count = 0
        self._took_s = 0.0  # the last one
        self._waiting: deque[asyncio.Future[None]] = deque()

    def on_init(self, took_s: float) -> None:
        """An ``init`` has held the loop for so long."""
        self._took_s = took_s
        self._slow_count = self._slow_count + 1 if took_s > SLOW_S else 0

    def turn(self) -> asyncio.Future[None] | None:
        """Return what the next ``init`` must wait for, if anything."""
        if self._slow_count < SLOW_COUNT and not self._waiting:
            return None
        if not self._waiting:
            self._loop.call_soon(self._release)
        self._waiting.append(self._loop.create_future())
        return self._waiting[-1]

    def _release(self) -> None:
        for _ in range(min(len(self._waiting), 1 + int(STEP_S / max(self._took_s, QUICK_S)))):
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
        if self._waiting:
            self._loop.call_soon(self._release)
