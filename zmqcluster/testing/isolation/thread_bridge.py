"""Lets synchronous code use a virtual loop, which has no thread of its own.

    any thread ──call_soon_threadsafe──> the loop <── runs it ── the test's thread, while it waits for a result

Test clients wait in futures, queues and joins of their own, so the waits of ``threading`` are replaced during a test.
They behave as before in other threads, and until an application uses the loop.
Rule: while another thread may be working or a socket is open, virtual time passes no faster than real time in a wait,
or their timeouts would expire.
The timeout of a wait is real time, also if the test has frozen the clock or mocked ``time.sleep``.
"""

import asyncio
import math
import selectors
import sys
import threading
from asyncio import TimerHandle
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context, copy_context
from functools import partial
from time import sleep
from types import FrameType
from typing import Any
from unittest.mock import patch

from zmqcluster.core import Scheduler
from zmqcluster.support.private_names import PYTHON, private_attribute
from zmqcluster.support.system.clocks import real_monotonic_s
from zmqcluster.testing.virtual_loop import REAL_IO, VirtualLoop

STEP_S = 0.001

SCHEDULING = ("time", "call_soon", "call_later", "call_at", "create_future", "create_task", "run_in_executor")


class RealSockets(asyncio.SelectorEventLoop):
    """Real sockets on a virtual loop, for the routes that use a database or another service.

    It is a loop that never runs: it does the I/O of ``loop``, which runs its callbacks.

    Sockets are polled only while ``is_polled()``. At other times new I/O is refused as before, because it
    would time out in virtual time.
    """

    def __init__(self, loop: VirtualLoop, is_polled: Callable[[], bool]) -> None:
        self._watched = selectors.DefaultSelector()
        super().__init__(self._watched)
        self._is_polled = is_polled
        self._own_count = len(self._watched.get_map())
        for name in SCHEDULING:
            setattr(self, name, getattr(loop, name))
        for name in REAL_IO.split():
            if not name.startswith(("subprocess", "add_signal")):
                setattr(loop, name, partial(self._call, name, getattr(loop, name)))

    def poll(self) -> bool:
        """Schedule the callbacks of the sockets that are ready. Return whether any socket is watched."""
        for key, events in self._watched.select(0):
            for event, handle in zip((selectors.EVENT_READ, selectors.EVENT_WRITE), key.data, strict=True):
                if events & event:
                    self.call_soon(_run, handle)
        return len(self._watched.get_map()) > self._own_count

    def _call(self, name: str, refused: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        method = getattr(self, name) if self._is_polled() or name.startswith("remove_") else refused
        return method(*arguments, **options)


def _run(handle: asyncio.Handle) -> None:
    if not handle.cancelled():
        private_attribute(PYTHON, handle, "_run")()


class ThreadBridge:
    """``schedulers`` is a stack: callbacks from outside of the nodes run on its last one.

    ``pool_threads`` are idle except during ``real_time``: see portal.py.
    """

    def __init__(self, patches: ExitStack) -> None:
        self.schedulers: list[Scheduler] = []
        self.pool_threads: set[threading.Thread] = set()
        self.thread = threading.get_ident()
        self._loop: VirtualLoop | None = None
        self._sockets: RealSockets | None = None
        self._waits_count = 0
        self._within_s = math.inf
        self._unrelated = set(threading.enumerate())
        self._plain_wait, self._plain_join = threading.Condition.wait, threading.Thread.join
        patches.enter_context(
            patch.object(threading.Condition, "wait", lambda condition, timeout=None: self._wait(condition, timeout))
        )
        patches.enter_context(
            patch.object(threading.Thread, "join", lambda thread, timeout=None: self._join(thread, timeout))
        )

    def attach(self, loop: VirtualLoop, scheduler: Scheduler, within_s: float) -> None:
        """From now on run ``loop`` during each wait, for at most ``within_s``."""
        self.schedulers.append(scheduler)
        loop._admit_threads(self._call_soon, partial(_run_as_in_thread, loop))
        self._sockets = RealSockets(loop, lambda: self._waits_count > 0)
        self._within_s, self._loop = within_s, loop

    def close(self) -> None:
        if self._sockets is not None:
            self._sockets.close()

    def _call_soon(self, function: Callable[..., object], *arguments: Any, context: Context | None = None) -> Any:
        assert self._loop is not None
        if threading.get_ident() != self.thread:
            self._unrelated.discard(threading.current_thread())
        context = copy_context() if context is None else context.copy()
        if all(each is self.schedulers[0] for each in context.values() if isinstance(each, Scheduler)):
            for variable, value in self.schedulers[-1].context.items():
                if variable.name.startswith("zmqcluster."):
                    context.run(variable.set, value)
        return self._loop.call_soon(function, *arguments, context=context)

    def _wait(self, condition: threading.Condition, timeout_s: float | None) -> bool:
        """As ``Condition.wait``. Repeated short calls of that one could miss a notification."""
        private = partial(private_attribute, PYTHON, condition)
        if not self._may_run_loop() or not private("_is_owned")():
            return self._plain_wait(condition, timeout_s)
        waiters = private("_waiters")
        release = private("_release_save")
        restore = private("_acquire_restore")
        waiter = threading.Lock()
        waiter.acquire()
        waiters.append(waiter)
        state = release()
        try:
            return self._run_until(lambda limit_s: waiter.acquire(timeout=limit_s), timeout_s)
        finally:
            restore(state)
            with suppress(ValueError):  # a notification has removed it
                waiters.remove(waiter)

    def _join(self, thread: threading.Thread, timeout_s: float | None) -> None:
        def has_ended(limit_s: float | None) -> bool:
            self._plain_join(thread, limit_s)
            return not thread.is_alive()

        if self._may_run_loop():
            self._unrelated.discard(thread)
            self._run_until(has_ended, timeout_s)
        else:
            has_ended(timeout_s)

    def _may_run_loop(self) -> bool:
        """Not while a thread starts: its creator does not expect other callbacks to run meanwhile."""
        if threading.get_ident() != self.thread:
            return False
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame.f_globals.get("__name__") in (__name__, "threading"):
            if frame.f_code.co_name == "start":
                return False
            frame = frame.f_back
        return True

    def _run_until(self, wait: Callable[[float], bool], timeout_s: float | None) -> bool:
        self._waits_count += 1
        is_nested = self._loop is not None and self._loop.is_running()  # perhaps hidden by ``_run_as_in_thread``
        try:
            with _as_running_loop(self._loop if is_nested else asyncio._get_running_loop()):
                return self._run_steps(wait, timeout_s)
        finally:
            self._waits_count -= 1

    def _run_steps(self, wait: Callable[[float], bool], timeout_s: float | None) -> bool:
        until_s = math.inf if timeout_s is None else real_monotonic_s() + timeout_s
        passed_s = 0.0
        while True:
            loop = None if self._loop is None or self._loop.is_closed() else self._loop
            if loop is not None:
                loop.run_ms(0)
            has_sockets = loop is not None and self._sockets is not None and self._sockets.poll()
            is_real = loop is None or has_sockets or timeout_s is not None or self._has_other_threads()
            if wait(STEP_S if is_real else 0):
                return True
            if real_monotonic_s() >= until_s:
                return False
            if passed_s > self._within_s:
                raise AssertionError(
                    f"the test has waited here for {self._within_s:g} virtual seconds. If that is intended, use "
                    "several shorter waits, or the fixture node with @pytest.mark.zmqcluster(within_s=...)"
                )
            if loop is not None:
                step_s = STEP_S if is_real else max(STEP_S, passed_s / 100)
                loop.run_ms(step_s * 1000)
                passed_s += step_s

    def _has_other_threads(self) -> bool:
        return any(each not in self._unrelated and each not in self.pool_threads for each in threading.enumerate())


def _run_as_in_thread(loop: VirtualLoop, executor: object, function: Callable[..., Any], *arguments: Any) -> Any:
    """Hide the loop from ``function``, or Django would refuse the queries in ``sync_to_async`` and ``to_thread``."""
    with _as_running_loop(None):
        return VirtualLoop.run_in_executor(loop, executor, function, *arguments)


@contextmanager
def _as_running_loop(loop: asyncio.AbstractEventLoop | None) -> Iterator[None]:
    outer = asyncio._get_running_loop()
    asyncio._set_running_loop(loop)
    try:
        yield
    finally:
        asyncio._set_running_loop(outer)


@contextmanager
def real_time(loop: VirtualLoop) -> Iterator[None]:
    """Slow the clock of ``loop`` down to real time during the block."""
    timer: TimerHandle

    def tick() -> None:
        nonlocal timer
        sleep(STEP_S)
        timer = loop.call_later(STEP_S, tick)

    timer = loop.call_later(STEP_S, tick)
    try:
        yield
    finally:
        timer.cancel()
