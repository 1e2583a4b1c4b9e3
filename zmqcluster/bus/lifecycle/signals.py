"""The signals that a Bus handles. Only the main thread can install a handler.

    during ``bus.wait()``      Ctrl-C and SIGTERM end the wait, and the program goes on
    else, in a *block*         the loops finish their messages, SIGTERM leaves the blocks, and the exit status is 143

A block is the ``with`` block of a Bus or a subscription. A Bus without one begins a block with its first handler or
waiting ``publish`` for a queue group, because it then has the messages of that group in its memory.

The handler replaces only the default action of SIGTERM, never a handler of the program. The signal starts one deadline,
which is the greatest ``shutdown_s`` of the blocks and waits:

    SIGTERM ──DRAIN_SHARE of it──> busy loops are interrupted ──> the close gives up ──KILL_DELAY_S──> SIGKILL

support/system/sigterm_watchdog.pyx keeps that time, and ends the process at a second SIGTERM. If the signal has ended
a wait, the deadline ends with the last block. ``BusyLoops`` knows when the loops have finished.

SIGTERM raises ``SystemExit`` in blocking code, and cancels a task that has begun a block. Cancelling a task does not
end a program, so the event loop raises ``SystemExit`` when those tasks have ended. Python ignores ``SystemExit`` after
the end of the main thread, so SIGTERM then runs the exit functions, and ends the process itself.
"""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from math import inf
from types import FrameType
from typing import Any
from weakref import ref

from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import Consumer, current_consumer
from zmqcluster.core import ReadingLoop, ThreadLoop
from zmqcluster.program.host.child_exit import is_handler_of_child
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.introspection import (
    cancellers_of,
    is_joining_threads,
    is_sending_result,
    run_pending_exit_functions,
)
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE
from zmqcluster.support.forks import ForkStage, blocked_signals, guard_forks, reset_in_child
from zmqcluster.support.system import sigterm_watchdog

# --- ``BusyLoops``: the loops over subscriptions that SIGTERM waits for, so that each finishes its current message.
#
#     SIGTERM ──> every loop is busy ──it asks for a message, or its block or task ends──> no longer busy
#
# A loop that is waiting for a message is woken, and so asks again at once. A loop that has ended with ``break`` stays
# busy until the end of its block, because the code after the loop may still work on the message.
#
# A loop is *enclosed* by the loops in whose body it began, also if that was in another task. It is part of their work,
# so it gets further messages for as long as one of those loops is busy and has not ended.
#
# Rule: all of this runs in the main thread, and some of it in a signal handler.

BEGUN_LOOPS: ContextVar[tuple[ref[ReadingLoop], ...]] = ContextVar("zmqcluster.begun_loops", default=())


def note_enclosing_loops(iterator: ReadingLoop) -> None:
    """The caller begins this loop."""
    enclosing = tuple(each for each in BEGUN_LOOPS.get() if each() is not None)
    iterator.begin_within(enclosing)
    BEGUN_LOOPS.set((*enclosing, ref(iterator)))


def runs_in_main_thread(consumer: Consumer) -> bool:
    if isinstance(consumer, threading.Thread):
        return consumer is threading.main_thread()
    return not consumer.done() and consumer.get_loop() is asyncio._get_running_loop()


class BusyLoop:
    """A loop in the block of ``owner``. It has ended when its ``iterator`` is freed."""

    def __init__(self, owner: object, backlog: Backlog, iterator: ReadingLoop, consumer: Consumer) -> None:
        self.owner = owner
        self.backlog = backlog
        self.iterator = ref(iterator)
        self.enclosing = iterator.enclosing
        self.consumer = consumer

    def encloses(self, other: BusyLoop) -> bool:
        return self.iterator() is not None and self.iterator in other.enclosing

    def wake(self) -> None:
        """If it waits for a message, have it ask again."""
        self.backlog.wake()
        if isinstance(self.consumer, asyncio.Task) and runs_in_main_thread(self.consumer):
            self.consumer.get_loop().call_soon_threadsafe(self.backlog.wake)  # also ends the sleep of that event loop


class BusyLoops:
    """False when no loop is busy."""

    def __init__(self) -> None:
        self._loops: list[BusyLoop] = []

    def __bool__(self) -> bool:
        return bool(self._loops)

    def add(self, loop: BusyLoop) -> None:
        self._loops.append(loop)

    def on_asking(self, loop: BusyLoop) -> bool:
        """``loop`` asks for a message. Return whether it gets one, because it is enclosed."""
        if any(each.encloses(loop) for each in self._loops):
            return True
        if loop in self._loops:
            loop.backlog.finish()
            self.on_consumer_done(loop.consumer)
        return False

    def on_consumer_done(self, consumer: Consumer) -> None:
        self._keep([each for each in self._loops if each.consumer is not consumer])

    def on_block_ended(self, owner: object) -> None:
        self._keep([each for each in self._loops if each.owner is not owner])

    def clear(self) -> None:
        self._loops = []

    def _keep(self, loops: list[BusyLoop]) -> None:
        self._loops = loops
        for loop in loops:
            if loop.enclosing:
                loop.wake()


# --- The state of the handlers

TERMINATED = 128 + signal.SIGTERM  # the exit status that a shell reports for the default action
KILL_DELAY_S = 2.0  # for a close that has used all of its time to say goodbye, and for the rest of the exit


class SigtermPhase(Enum):
    FINISHING = auto()  # the loops finish their messages, and a Bus finishes its close
    LEAVING = auto()
    AFTER_WAIT = auto()


@dataclass
class SigtermBlock:
    shutdown_s: float
    task: asyncio.Task[Any] | None  # of an ``async with``
    backlog: Backlog | None = None  # of a subscription, from its first loop on
    is_closing: bool = False


class WorkerExit(SystemExit):
    """A ``ProcessPoolExecutor`` catches ``SystemExit``, and pickles it for the parent. The worker ends then."""

    def __reduce__(self) -> tuple[Any, ...]:
        if is_sending_result(sys._getframe()):
            HOST.exit_early(_exit_now)
        return SystemExit, self.args


_waits: dict[Callable[[], None], float] = {}  # the callback and ``shutdown_s`` of each; they may end in any order
_waiters: dict[Callable[[], None], Consumer] = {}  # the thread or task of each wait
_replaced: dict[int, Any] = {}  # the handlers that the waits have replaced by ``_on_signal``
_last_of_wait: int | None = None  # the signal that has ended the latest wait
_blocks: dict[object, SigtermBlock] = {}  # by their owners, the innermost last
_busy_loops = BusyLoops()
_default_action: Any = None  # which ``_on_sigterm`` has replaced
_shutdown_s = inf
_phase: SigtermPhase | None = None


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


# --- bus.wait()


def call_at_signal(callback: Callable[[], None], shutdown_s: float) -> None:
    """Call ``callback`` at either signal, unless it is ignored."""
    if not _is_main_thread():
        return
    _waits[callback] = shutdown_s
    _waiters[callback] = current_consumer()
    _replace_handler(signal.SIGINT)
    _update_handler()
    _replace_handler(signal.SIGTERM)
    if _phase is not None:
        _end_waits(signal.SIGTERM)


def _replace_handler(number: int) -> None:
    handler = signal.getsignal(number)
    if number not in _replaced and handler not in (signal.SIG_IGN, _on_sigterm):
        _replaced[number] = handler
        signal.signal(number, _on_signal)


def forget_at_signal(callback: Callable[[], None]) -> None:
    """Idempotent."""
    if list(_waits) == [callback]:
        _restore()
    _waits.pop(callback, None)
    _waiters.pop(callback, None)
    _update_handler()


def is_waiting_for_signal(consumer: Consumer) -> bool:
    """In any thread: return whether this thread or task is in a ``bus.wait()`` that a signal would end."""
    return consumer in _waiters.copy().values()


def was_ctrl_c() -> bool:
    """Return whether the latest signal that has ended a wait was Ctrl-C."""
    return _last_of_wait == signal.SIGINT


def _on_signal(number: int, frame: FrameType | None) -> None:
    _end_waits(number)
    if _is_of_program(_replaced.get(number)):
        _replaced[number](number, frame)


def _end_waits(number: int) -> None:
    global _last_of_wait
    _last_of_wait = number
    for callback in list(_waits):
        callback()


def _is_of_program(handler: object) -> bool:
    """Return whether this is a handler such as a web server's, and none that only raises an exception."""
    owner = getattr(getattr(handler, "func", None), "__self__", None)
    only_raises = handler is signal.default_int_handler or isinstance(owner, asyncio.Runner)
    return callable(handler) and not only_raises


def _restore() -> None:
    for number, handler in _replaced.items():
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, handler or signal.SIG_DFL)
    _replaced.clear()


# --- blocks


def leave_at_sigterm(owner: object, shutdown_s: float, task: asyncio.Task[Any] | None) -> None:
    """Have SIGTERM leave a block that the caller is entering. A task passes itself. Idempotent."""
    if _is_main_thread():
        _blocks.setdefault(owner, SigtermBlock(shutdown_s, task))
        _update_handler()


def is_block(owner: object) -> bool:
    return owner in _blocks


def finish_at_sigterm(owner: object, iterator: ReadingLoop, backlog: Backlog) -> None:
    """The caller begins a loop in the block of ``owner``. Have SIGTERM wait for the current message of that loop."""
    block = _blocks.get(owner)
    if block is not None and _is_main_thread():
        note_enclosing_loops(iterator)
        block.backlog = backlog
        if _phase is SigtermPhase.FINISHING:
            _wait_for(owner, backlog, iterator, current_consumer())


def forget_block(owner: object) -> None:
    """In any thread. Idempotent."""
    _blocks.pop(owner, None)
    if _is_main_thread():
        _busy_loops.on_block_ended(owner)
        _update_handler()


def note_closing(owner: object) -> None:
    """The caller waits for the close of a Bus. SIGTERM lets it finish, as its handlers may use an enclosing block."""
    if _is_main_thread() and (block := _blocks.get(owner)) is not None:
        block.is_closing = True


def exit_if_terminated() -> None:
    """A block has ended normally. Raise ``SystemExit`` if SIGTERM was waiting for that."""
    if _is_due():
        _leave_blocks(None)


async def cancel_if_terminated() -> None:
    """``exit_if_terminated`` for a task."""
    if _is_due():
        task = asyncio.current_task()
        _leave_blocks(task)
        if task is not None:
            task.cancel()  # it would run on until its TaskGroup does that
        await asyncio.sleep(0)


def is_terminating() -> bool:
    """Return whether SIGTERM is ending the blocks."""
    return _phase in (SigtermPhase.FINISHING, SigtermPhase.LEAVING)


def time_after_sigterm_s() -> float:
    """In any thread: return the seconds until the deadline of SIGTERM, which are infinite before the signal."""
    elapsed_s = sigterm_watchdog.seconds_since_sigterm()
    return inf if elapsed_s is None else max(0.0, _shutdown_s - elapsed_s)


# --- the handler of SIGTERM


def _update_handler() -> None:
    """The waits and the blocks of several tasks may end in any order. Idempotent."""
    global _default_action, _phase, _shutdown_s
    if not _is_main_thread():
        return
    limits_s = [*_waits.values(), *(block.shutdown_s for block in list(_blocks.values()))]
    handler = signal.getsignal(signal.SIGTERM)
    is_default = (handler == signal.SIG_DFL and sigterm_watchdog.has_default_action()) or is_handler_of_child(handler)
    if limits_s and (is_default or handler is _on_sigterm):
        if _phase is None:
            _shutdown_s = max(limits_s)
        if is_default or _default_action is None:
            _default_action = handler if is_default else signal.SIG_DFL
            signal.signal(signal.SIGTERM, _on_sigterm)
        _watch()
    elif not limits_s and _default_action is not None and not is_terminating():
        if handler is _on_sigterm:
            signal.signal(signal.SIGTERM, _default_action)
        is_missed = _phase is None and sigterm_watchdog.seconds_since_sigterm() is not None
        sigterm_watchdog.unwatch()
        _default_action = _phase = None
        if is_missed:  # it has arrived during the change of the handler
            signal.raise_signal(signal.SIGTERM)


def _watch() -> None:
    sigterm_watchdog.watch(DRAIN_SHARE * _shutdown_s, _shutdown_s + KILL_DELAY_S)


def _on_sigterm(number: int, frame: FrameType | None) -> None:
    """The watchdog calls it a second time, when the time of the loops is over."""
    global _phase
    if _default_action is None:  # the program has saved this handler in a block, and restored it afterwards
        sigterm_watchdog.terminate()
    if _phase is not None:
        _busy_loops.clear()
    else:
        _phase = SigtermPhase.FINISHING
        sigterm_watchdog.begin_deadline()
        _watch()  # a web server that restores this handler does not restore the one in C
        _begin_to_terminate(frame)
    if _is_due():
        _leave_innermost()


def _begin_to_terminate(frame: FrameType | None) -> None:
    global _phase
    if not threading.main_thread().is_alive() or is_joining_threads(frame):
        _phase = SigtermPhase.LEAVING
        run_pending_exit_functions(frame)  # they may still use the Bus
        HOST.exit_early(_exit_now)
    elif _waits and not is_handler_of_child(_default_action):  # a pool waits for the exit of its child
        _phase = SigtermPhase.AFTER_WAIT
        _end_waits(signal.SIGTERM)
    else:
        for owner, block in list(_blocks.items()):
            if block.backlog is not None and block.backlog.readers is not None:
                for iterator, consumer in list(block.backlog.readers.loops.items()):
                    _wait_for(owner, block.backlog, iterator, consumer)


def _wait_for(owner: object, backlog: Backlog, iterator: object, consumer: Consumer) -> None:
    if isinstance(iterator, ReadingLoop) and runs_in_main_thread(consumer):
        loop = BusyLoop(owner, backlog, iterator, consumer)
        _busy_loops.add(loop)
        iterator.ask_first(partial(_may_read, loop, is_blocking=isinstance(iterator, ThreadLoop)))
        if isinstance(consumer, asyncio.Task):
            consumer.add_done_callback(_on_task_done)
        loop.wake()


def _may_read(loop: BusyLoop, *, is_blocking: bool) -> bool:
    """A loop asks for a message after SIGTERM. A task that gets none waits until it is cancelled."""
    if not _is_main_thread() or _busy_loops.on_asking(loop):
        return True
    if is_blocking:
        _leave_blocks(None)
    if _is_due():
        _leave_innermost()
    return False


def _on_task_done(task: asyncio.Task[Any]) -> None:
    _busy_loops.on_consumer_done(task)
    if _blocks and _is_due():  # without a block, the exception of that task may be about to end the program
        _leave_innermost()


def _is_due() -> bool:
    if _phase is not SigtermPhase.FINISHING or _busy_loops or not _is_main_thread():
        return False
    return not any(block.is_closing for block in list(_blocks.values()))


def _leave_innermost() -> None:
    blocks = list(_blocks.values())
    _leave_blocks(blocks[-1].task if blocks else None)


def _leave_blocks(innermost: asyncio.Task[Any] | None) -> None:
    """``innermost`` is the task of the innermost block, or None if that block is in blocking code."""
    global _phase
    _phase = SigtermPhase.LEAVING
    _busy_loops.clear()
    candidates = [innermost, *(block.task for block in list(_blocks.values()))]
    tasks = {task for task in candidates if task and task.get_loop().is_running()}
    if innermost not in tasks:
        raise _exit_error()
    for task in tasks:
        task.add_done_callback(partial(_exit_after_last, tasks))
        # A TaskGroup cancels its tasks a little later, and a second cancellation would interrupt their cleanup.
        if tasks.isdisjoint(cancellers_of(task)):
            task.get_loop().call_soon_threadsafe(task.cancel)


def _exit_after_last(tasks: set[asyncio.Task[Any]], task: asyncio.Task[Any]) -> None:
    tasks.remove(task)
    if not tasks:
        raise _exit_error()


def _exit_error() -> SystemExit:
    return (WorkerExit if "concurrent.futures.process" in sys.modules else SystemExit)(TERMINATED)


def _exit_now() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):  # it is None or closed, or the signal has interrupted a write
            stream.flush()
    os._exit(TERMINATED)


# --- forks


def _handled_signals() -> set[signal.Signals]:
    return {each for each in (signal.SIGINT, signal.SIGTERM) if signal.getsignal(each) in (_on_signal, _on_sigterm)}


def _after_fork() -> None:
    """The waits and blocks of the parent never end here, and would keep their handlers installed."""
    global _default_action, _phase
    _restore()
    if signal.getsignal(signal.SIGTERM) is _on_sigterm:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _default_action = _phase = None
    for collection in (_waits, _waiters, _blocks, _busy_loops):
        collection.clear()


guard_forks(ForkStage.BUS_SIGNALS, lambda: blocked_signals(_handled_signals(), _after_fork))
reset_in_child(_after_fork)  # uWSGI may fork without the guards
