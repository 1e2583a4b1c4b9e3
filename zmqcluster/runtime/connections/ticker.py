# cython: language_level=3, annotation_typing=False
"""The periodic tick of a node.

    every tick_s ──nothing waits, and all peers are quiet──> resting: every resting_tick_s ──wake()──> every tick_s

A node that rests still ticks, because only a late tick shows that its process was paused or its loop is blocked.

Compiled, with ``gossip_reader``: as plain Python, ``simulation.five_idle`` takes 14 % more instructions.
"""

from __future__ import annotations

import asyncio
import contextvars
import time
from collections.abc import Callable, Iterable

from zmqcluster.network.protocol.aligned_timers import until_multiple

__all__ = ["Ticker"]


class Ticker:
    """Calls the parts of a node that check timeouts.

    Args:
        tick_s: the interval between ticks.
        each: called at every tick.
        check_sessions: called with the time in ms; returns when it must be called again.
        check_peers: called at every tick with the time in ms.
        is_aligned: whether ticks fall on multiples of their interval on the wall clock.

    Attributes:
        delay_s: the time from the last tick to the next, without a rest.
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
        self._resting_tick_s = tick_s
        self._try_rest: Callable[[float], bool] | None = None
        self._rests_until_s = 0.0
        self._context = contextvars.copy_context()  # ``wake`` may be called in that of any process

    def allow_rests(self, resting_tick_s: float, try_rest: Callable[[float], bool]) -> None:
        """After each tick, ask ``try_rest`` whether the next one may be postponed by a given number of seconds."""
        self._resting_tick_s, self._try_rest = resting_tick_s, try_rest

    def __call__(self) -> None:
        """Tick now, and set the timer for the next tick."""
        now_ms = int(self._time() * 1000)
        self._rests_until_s = 0.0
        self.delay_s = self._delay_for(self._tick_s)
        self._timer = self._call_later(self.delay_s, self)
        for function in self._each:
            function()
        if now_ms >= self._sessions_due_ms:
            self._sessions_due_ms = self._check_sessions(now_ms)
        self._check_peers(now_ms)
        if self._try_rest is not None:
            delay_s = self._delay_for(self._resting_tick_s)
            if delay_s > self.delay_s and self._try_rest(delay_s - self.delay_s):
                self._rests_until_s = self._time() + delay_s
                self._move_timer(delay_s)

    def wake(self) -> bool:
        """End a rest, and return whether the next tick is now earlier. A tick that is near or overdue stays."""
        if not self._rests_until_s:
            return False
        rests_until_s, self._rests_until_s = self._rests_until_s, 0.0
        delay_s = self._delay_for(self._tick_s)
        if self._time() + delay_s >= rests_until_s:
            return False
        self._move_timer(delay_s)
        return True

    def _delay_for(self, interval_s: float) -> float:
        return until_multiple(time.time(), interval_s) if self._is_aligned else interval_s

    def _move_timer(self, delay_s: float) -> None:
        assert self._timer is not None
        self._timer.cancel()
        self._timer = self._call_later(delay_s, self, context=self._context)

    def cancel(self) -> None:
        """Stop ticking. Idempotent."""
        self._try_rest, self._rests_until_s = None, 0.0
        if self._timer is not None:
            self._timer.cancel()
