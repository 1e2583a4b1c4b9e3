"""SIGTERM and SIGINT: the first starts a graceful shutdown, and the same signal again exits at once.

    SIGTERM, SIGINT ──> Shutdown to the first process ──not ended within shutdown_s──> Kill
                  └───> while the node starts: its start is cancelled, and it leaves the cluster
    the same again ───> all processes get an exit signal, and nothing is waited for

While a callback blocks the loop, no signal handler of the loop runs, so a second SIGINT also raises KeyboardInterrupt
in that callback, and a second SIGTERM ends the program there, as in any Python program. The log says which line it was.

A forked child gets Python's default handlers back, and no wake-up descriptor: through that, the SIGTERM with which a
process pool ends its worker would reach the loop of the parent. Until then the child has both signals blocked.
"""

import asyncio
import contextlib
import logging
import os
import signal
from collections import Counter
from collections.abc import Iterator
from types import FrameType

from zmqcluster.core import Scheduler
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.lifecycle.shutdown import ShutdownTime, stop_program
from zmqcluster.runtime.loop_watchdog import is_idle
from zmqcluster.support.forks import ForkStage, blocked_signals, guard_forks

log = logging.getLogger("zmqcluster.node")

SIGNALS = (signal.SIGTERM, signal.SIGINT)


@contextlib.contextmanager
def restored_handlers() -> Iterator[None]:
    """Put the program's signal handlers back after the block. An event loop leaves Python's defaults in their place."""
    before = {number: signal.getsignal(number) for number in SIGNALS}
    try:
        yield
    finally:
        for number, handler in before.items():
            if handler is not None:  # None: it was not set from Python
                with contextlib.suppress(ValueError):  # not in the main thread
                    signal.signal(number, handler)


class StopSignals:
    """``with StopSignals():`` around the start of a node and its program. It works in the main thread only."""

    def __init__(self, time: ShutdownTime) -> None:
        self._time = time
        self._loop = asyncio.get_running_loop()
        self._start = asyncio.current_task()
        self._first: tuple[Scheduler, Pid] | None = None
        self._installed: list[signal.Signals] = []
        self._arrived: Counter[int] = Counter()
        self._handled: Counter[int] = Counter()
        self.has_cancelled_start = False

    def __enter__(self) -> StopSignals:
        for number in SIGNALS:
            with contextlib.suppress(NotImplementedError, RuntimeError, ValueError):  # not in the main thread
                self._loop.add_signal_handler(number, self._on_signal, number)
                self._installed.append(number)
        for number in self._installed:
            signal.signal(number, self._on_arrival)  # the loop still gets it, by its wake-up descriptor
        return self

    def __exit__(self, *_: object) -> None:
        for number in self._installed:
            self._loop.remove_signal_handler(number)
        if self.has_cancelled_start and self._start is not None:
            self._start.uncancel()  # the cancellation was for the start alone, not for the task around it

    def send_to(self, scheduler: Scheduler, first: Pid) -> None:
        """From now on a signal stops ``first``, the first process of the started node."""
        self._first = scheduler, first

    def _on_arrival(self, number: int, frame: FrameType | None) -> None:
        """The plain signal handler of Python, which also runs while a callback blocks the loop."""
        self._time.on_signal()  # the program may end before the loop handles the signal
        self._arrived[number] += 1
        if self._arrived[number] < 2 or (frame and is_idle(frame)):  # an idle loop calls ``_on_signal``
            return
        place = f", at {frame.f_code.co_filename}:{frame.f_lineno}" if frame else ""
        if not self._time.stop_now.done():
            self._end_at_once(signal.Signals(number), place)
        if number == signal.SIGINT:
            raise KeyboardInterrupt
        signal.signal(number, signal.SIG_DFL)
        os.kill(os.getpid(), number)

    def _on_signal(self, number: signal.Signals) -> None:
        if self._time.stop_now.done():
            return
        self._handled[number] += 1
        if self._handled[number] >= 2:
            self._end_at_once(number)
            return
        log.info("%s: shutting down gracefully, within %.0f s", number.name, self._time.limit_s)
        self._time.on_signal()
        if self._first is None:
            self._time.begin()
            self._cancel_start()
            return
        scheduler, first = self._first
        stop_program(scheduler, self._time, Pid(scheduler.node, scheduler.incarnation, 0), first, Shutdown(number.name))

    def _cancel_start(self) -> None:
        if self._start is not None and not self.has_cancelled_start:
            self.has_cancelled_start = True
            self._start.cancel()

    def _end_at_once(self, number: signal.Signals, place: str = "") -> None:
        log.warning("%s again: exiting at once%s", number.name, place)
        self._time.stop_now.set_result(None)
        if self._first is not None:
            self._first[0].exit_all()  # or a supervisor would restart a server that blocks the loop


def _handled_signals() -> set[signal.Signals]:
    """Return the signals that have our handler. One that the program has set is its own, also in a child."""
    return {each for each in SIGNALS if isinstance(getattr(signal.getsignal(each), "__self__", None), StopSignals)}


def _restore_defaults() -> None:
    for number in _handled_signals():
        signal.set_wakeup_fd(-1)
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


guard_forks(ForkStage.SIGNALS, lambda: blocked_signals(_handled_signals(), _restore_defaults))
