"""Watchdog thread for the event loop: it logs the stack of a callback that blocks the loop.

    loop ──turned() at each tick──> │ lag > limit: log the callback's stack as a warning, while it blocks
                                    │ lag > 4, 16, 64 × limit: log it again
                                    │ every limit until the loop turns: call ``while_blocked``
    loop ──turned(), late─────────> telemetry zmqcluster.loop.stalled(node, lag_ms, stack)

While the node rests, the thread sleeps until the postponed tick is overdue, or until the rest ends early.

While Python code computes, the thread gets the GIL and sees the running line. A C function that keeps the GIL is seen
when it releases it: the thread already waits for the GIL and gets it before the next line runs.
Source: asyncio's slow_callback_duration, which logs the callback but not the line; faulthandler.dump_traceback_later.

Rule: the stack contains the callback's frames only. Each frame costs a file read, which releases the GIL several times,
and computing code keeps it for 5 ms each time. ``turned`` waits until a stack that is being read is logged.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
import traceback
from collections.abc import Callable
from itertools import takewhile
from types import FrameType

from zmqcluster import telemetry
from zmqcluster.node_log import log_fields
from zmqcluster.runtime.thread_stack import calls_of

__all__ = ["Watchdog", "is_idle"]

LOG_AGAIN_FACTOR = 4  # the stack is logged again when the lag has grown by this factor
LOOP_FILES = (asyncio.events.__file__, asyncio.runners.__file__)  # they call the callback; with uvloop only runners
BLOCKED = (
    "%s: the event loop has been blocked for %d ms; it is at\n%s\n"
    "Run code that blocks in a thread: await asyncio.to_thread(function, *arguments)"
)

log = logging.getLogger("zmqcluster.node")


class Watchdog:
    """Watches the event loop of the thread that creates it.

    Args:
        name: the name of the node.
        limit_ms: a loop that misses its ticks for longer counts as blocked.
        while_blocked: called in the watchdog thread, every ``limit_ms`` while the loop is blocked.
    """

    def __init__(self, name: str, limit_ms: int, while_blocked: Callable[[], object] = lambda: None) -> None:
        self._name = name
        self._limit_s = limit_ms / 1000
        self._while_blocked = while_blocked
        self._loop_thread = threading.get_ident()
        self._turned_s = time.monotonic()
        self._stack = ""  # logged since the last turn
        self._reading = threading.Lock()  # held while a stack is read and logged
        self._wakeup = threading.Lock()  # released to end a sleep; to wait for it costs half as much as for an Event
        self._wakeup.acquire()
        self._is_stopping = False
        self._thread = threading.Thread(target=self._run, name="zmqcluster-watchdog", daemon=True)
        self._thread.start()

    def turned(self) -> None:
        """Record that the loop is running. Cheap; called at each tick of the node."""
        now_s = time.monotonic()
        lag_s, self._turned_s = now_s - self._turned_s, now_s
        if lag_s > self._limit_s:
            self._report_lag(round(lag_s * 1000))

    def rest(self, rest_s: float) -> None:
        """Record that the next tick is postponed by ``rest_s``."""
        self._turned_s += rest_s

    def wake(self) -> None:
        """Record that a rest has ended early."""
        self._turned_s = time.monotonic()
        self._end_sleep()

    def stop(self) -> None:
        """Stop the thread. Idempotent."""
        if self._thread.is_alive():
            self._is_stopping = True
            self._end_sleep()
            self._thread.join()

    def _end_sleep(self) -> None:
        if self._wakeup.locked():  # only the loop's thread releases it
            self._wakeup.release()

    def _report_lag(self, lag_ms: int) -> None:
        with self._reading:
            stack, self._stack = self._stack, ""
        if stack:
            log.warning("%s: the event loop has resumed after %d ms", self._name, lag_ms)
        telemetry.emit("zmqcluster.loop.stalled", node=self._name, lag_ms=lag_ms, stack=stack)

    # --- in the thread

    def _run(self) -> None:
        logged_lag_s, last_turn_s = 0.0, self._turned_s
        while self._sleep():
            with self._reading:
                turned_s = self._turned_s
                lag_s = time.monotonic() - turned_s
                if turned_s != last_turn_s:
                    logged_lag_s, last_turn_s = 0.0, turned_s
                if lag_s > max(self._limit_s, LOG_AGAIN_FACTOR * logged_lag_s):
                    logged_lag_s = lag_s
                    self._log_stack(lag_s)
            if lag_s > self._limit_s:
                self._while_blocked()

    def _sleep(self) -> bool:
        """Sleep until the loop may be late; return whether to go on."""
        self._wakeup.acquire(timeout=self._limit_s + max(0.0, self._turned_s - time.monotonic()))
        return not self._is_stopping

    def _log_stack(self, lag_s: float) -> None:
        calls = calls_of(self._loop_thread)
        if not calls:
            return
        lag_ms, stack = round(lag_s * 1000), _stack_of(calls)
        fields = log_fields("loop.stalled", node=self._name, lag_ms=lag_ms, stack=stack)
        if is_idle(calls[0][0]):
            log.info("%s: the whole process was paused for %d ms", self._name, lag_ms, extra=fields)
            return
        self._stack = stack
        log.warning(BLOCKED, self._name, lag_ms, stack, extra=fields)


def is_idle(frame: FrameType) -> bool:
    """Return whether the loop whose thread is at ``frame`` waits for an event.

    asyncio's own loop waits in ``selectors``, uvloop in C code that ``asyncio.runners`` calls.
    """
    return frame.f_globals.get("__name__") in ("selectors", "asyncio.runners")


def _stack_of(calls: list[tuple[FrameType, int]]) -> str:
    """Return the calls inside the loop's callback as text, the outermost first."""
    stack = traceback.StackSummary.extract(takewhile(lambda call: call[0].f_code.co_filename not in LOOP_FILES, calls))
    stack.reverse()
    return "".join(stack.format()).rstrip()
