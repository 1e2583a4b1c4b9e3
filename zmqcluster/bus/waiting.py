# cython: language_level=3, annotation_typing=False
"""Waits of threads and tasks for the node's loop, and fairness for a task that never has to wait.

A loop may be closed without notice. So a wait from outside of that loop calls ``check`` every ``CHECK_S``.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf

__all__ = ["TaskWaiter", "ThreadWaiter", "Turns", "clock_of"]

CHECK_S = 0.25
TURN_S = 0.002  # a task yields after this time,
TURN_CALLS_MAX = 512  # or after this many calls
STALE_S = 0.01  # if the loop has not run for so long, newer messages may wait in its sockets
CATCH_UP_S_MAX = 0.05
PROBE_S = 0.001

Check = Callable[[], None] | None


def clock_of(loop: asyncio.AbstractEventLoop) -> Callable[[], float]:
    """The clock of uvloop stands still while a task computes."""
    if getattr(loop, "is_virtual", False):
        return loop.time
    return time.monotonic


class ThreadWaiter:
    """One wait of a thread. Any thread or signal handler may wake it, also in advance."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # held until the wake
        self._lock.acquire()
        self._condition: threading.Condition | None = None
        self._is_woken = False

    def wake(self, _: object = None) -> None:
        self._is_woken = True
        try:
            self._lock.release()
        except RuntimeError:  # it was woken before
            return
        if self._condition is not None:
            with self._condition:
                self._condition.notify()

    def wait(self, left_s: float, check: Check) -> bool:
        """Return whether it was woken in time. Only a wait for a virtual loop has no ``check``."""
        if check is None:
            return self._wait_in_test(left_s)
        while left_s > 0 and not self._is_woken:
            if not self._lock.acquire(True, min(left_s, CHECK_S)):
                check()
            left_s -= CHECK_S
        return self._is_woken

    def _wait_in_test(self, left_s: float) -> bool:
        """The test kit runs its loop during the wait of a Condition, which costs several times as much as a lock."""
        self._condition = threading.Condition()
        with self._condition:
            if left_s == inf and not self._is_woken:
                self._condition.wait()
            while left_s > 0 and not self._is_woken:
                self._condition.wait(min(left_s, CHECK_S))
                left_s -= CHECK_S
        return self._is_woken


class TaskWaiter:
    """``ThreadWaiter`` for a task."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._step: asyncio.Future[None] = self._loop.create_future()
        self._is_woken = False

    def wake(self, _: object = None) -> None:
        if asyncio._get_running_loop() is self._loop:
            self._is_woken = True
            self._end_step()
        else:
            self.wake_soon()

    def wake_soon(self) -> None:
        """``wake`` for a signal handler."""
        with suppress(RuntimeError):  # the loop is closed, so nobody waits
            self._loop.call_soon_threadsafe(self.wake)

    def _end_step(self) -> None:
        if not self._step.done():
            self._step.set_result(None)

    async def wait(self, left_s: float, check: Check) -> bool:
        if check is None and left_s == inf:
            await self._step
        while left_s > 0 and not self._is_woken:
            step_s = left_s
            if check is not None:
                step_s = min(left_s, CHECK_S)
            self._step = self._loop.create_future()
            timer = self._loop.call_later(step_s, self._end_step)
            try:
                await self._step
            finally:
                timer.cancel()
            left_s -= step_s
            if check is not None and not self._is_woken:
                check()
        return self._is_woken


class Turns:
    """Tells a task that publishes or reads in a loop when to yield."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.now_s = clock_of(loop)
        self.begin()

    def begin(self) -> None:
        self._began_s = self.now_s()
        self._calls_count = 0

    def is_over(self) -> bool:
        self._calls_count += 1
        return self._calls_count >= TURN_CALLS_MAX or self.now_s() - self._began_s >= TURN_S

    async def pass_on(self, *, catch_up: bool = False) -> None:
        """Yield. With ``catch_up``, do so after a long turn until the loop has read what has arrived meanwhile."""
        is_stale = self.now_s() - self._began_s >= STALE_S
        await asyncio.sleep(0)
        if catch_up and is_stale:
            until_s = self.now_s() + CATCH_UP_S_MAX
            while self.now_s() < until_s:
                self.begin()
                await asyncio.sleep(PROBE_S)
                if PROBE_S / 2 < self.now_s() - self._began_s < 3 * PROBE_S:  # on time, so the loop was idle
                    break
        self.begin()
