# cython: language_level=3, annotation_typing=False
"""The periodic tick of a node.

Compiled: as plain Python, ``simulation.five_idle`` would lose 16 %, not 9 %.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable

from zmqcluster.protocol.aligned_timers import until_multiple

__all__ = ["Ticker"]


class Ticker:
    """Calls the parts of a node that check timeouts.

    Args:
        tick_s: the interval between ticks.
        each: called at every tick.
        check_sessions: called with the time in ms; returns when it must be called again.
        check_peers: called at every tick with the time in ms.
        is_aligned: whether ticks fall on multiples of ``tick_s`` on the wall clock.

    Attributes:
        delay_s: the time from the last tick to the next.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        tick_s: float,
        each: Iterable[Callable[[], object]],
        check_sessions: Callable[[int], int],
        check_peers: Callable[[int], None],
        *,
        is_aligned: bool,
    ) -> None:
        self._time, self._call_later, self._tick_s, self._each = loop.time, loop.call_later, tick_s, tuple(each)
        self._check_sessions, self._check_peers = check_sessions, check_peers
        self._is_aligned, self.delay_s = is_aligned, tick_s
        self._sessions_due_ms = 0
        self._timer: asyncio.TimerHandle | None = None

    def __call__(self) -> None:
        """Tick now, and set the timer for the next tick."""
        now_ms = int(self._time() * 1000)
        if self._is_aligned:
            self.delay_s = until_multiple(time.time(), self._tick_s)
        self._timer = self._call_later(self.delay_s, self)
        for function in self._each:
            function()
        if now_ms >= self._sessions_due_ms:
            self._sessions_due_ms = self._check_sessions(now_ms)
        self._check_peers(now_ms)

    def cancel(self) -> None:
        """Stop ticking. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
