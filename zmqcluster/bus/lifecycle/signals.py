"""The signals that a Bus handles. Only the main thread can install a handler.

    during ``bus.wait()``                        Ctrl-C and SIGTERM end the wait, and the program goes on
    else, in a *block*                           SIGTERM leaves the block, and the program exits with status 143

A block is the time in which a program has the messages of a queue group in its memory: the ``with`` block of a
subscription, or the life of a Bus from its first handler or waiting ``publish`` for such a group. Under ``up``, which
turns the user's Ctrl-C into SIGTERM, the ``with`` block of any Bus or subscription is a block too.

Without the second rule, SIGTERM would end the process at once, and those messages would be lost. That rule replaces
only the default action of SIGTERM, never a handler of the program. A second SIGTERM has the default action again.

SIGTERM raises ``SystemExit`` in blocking code, and cancels a task that has begun a block. Cancelling a task does not
end a program, so the event loop raises ``SystemExit`` when those tasks have ended. Python ignores ``SystemExit`` after
the end of the main thread, so SIGTERM then runs the exit functions, and ends the process itself.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any

from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.introspection import is_joining_threads, run_pending_exit_functions
from zmqcluster.support.forks import ForkStage, blocked_signals, guard_forks, reset_in_child

__all__ = ["call_at_signal", "forget_at_signal", "forget_block", "is_terminating", "leave_at_sigterm", "was_ctrl_c"]

TERMINATED = 128 + signal.SIGTERM  # the exit status that a shell reports for the default action

_callbacks: list[Callable[[], None]] = []  # several tasks may wait, and end in any order
_replaced: dict[int, Any] = {}
_blocks: dict[object, asyncio.Task[Any] | None] = {}  # the open blocks, each with its task if it is an ``async with``
_has_had_sigterm = False  # since the outermost block began
_last_of_wait: int | None = None  # the signal that has ended the latest wait


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


# --- bus.wait()


def call_at_signal(callback: Callable[[], None]) -> None:
    """Call ``callback`` at either signal, unless it is ignored."""
    if not _is_main_thread():
        return
    _callbacks.append(callback)
    for number in (signal.SIGINT, signal.SIGTERM):
        handler = signal.getsignal(number)
        if number not in _replaced and handler != signal.SIG_IGN:
            _replaced[number] = handler
            signal.signal(number, _on_signal)


def forget_at_signal(callback: Callable[[], None]) -> None:
    """Idempotent."""
    if _callbacks == [callback]:
        _restore()
    if callback in _callbacks:
        _callbacks.remove(callback)


def was_ctrl_c() -> bool:
    """Return whether the latest signal that has ended a wait was Ctrl-C."""
    return _last_of_wait == signal.SIGINT


def _on_signal(number: int, frame: FrameType | None) -> None:
    global _last_of_wait
    _last_of_wait = number
    for callback in list(_callbacks):
        callback()
    if _is_of_program(_replaced.get(number)):
        _replaced[number](number, frame)


def _is_of_program(handler: object) -> bool:
    """Return whether this is a handler such as a web server's, and none that only raises an exception."""
    owner = getattr(getattr(handler, "func", None), "__self__", None)
    only_raises = handler in (signal.default_int_handler, _leave_blocks) or isinstance(owner, asyncio.Runner)
    return callable(handler) and not only_raises


def _restore() -> None:
    for number, handler in _replaced.items():
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, handler or signal.SIG_DFL)
    _replaced.clear()
    _update_default_action()


# --- the blocks of queue groups


def leave_at_sigterm(block: object, task: asyncio.Task[Any] | None = None) -> None:
    """Have SIGTERM leave a block that the caller is entering. A task passes itself. Idempotent."""
    global _has_had_sigterm
    if _is_main_thread():
        _has_had_sigterm = _has_had_sigterm and bool(_blocks)
        _blocks.setdefault(block, task)
        _update_default_action()


def forget_block(block: object) -> None:
    """Idempotent."""
    _blocks.pop(block, None)
    _update_default_action()


def is_terminating() -> bool:
    """Return whether SIGTERM is leaving the blocks."""
    return _has_had_sigterm


def _update_default_action() -> None:
    """The waits and the blocks of several tasks may end in any order."""
    unwanted, wanted = (signal.SIG_DFL, _leave_blocks) if _blocks else (_leave_blocks, signal.SIG_DFL)
    if _is_main_thread() and signal.getsignal(signal.SIGTERM) == unwanted:
        signal.signal(signal.SIGTERM, wanted)


def _leave_blocks(number: int, frame: FrameType | None) -> None:
    global _has_had_sigterm
    if _has_had_sigterm or not _blocks:
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        return
    _has_had_sigterm = True
    if not threading.main_thread().is_alive() or is_joining_threads(frame):
        run_pending_exit_functions(frame)  # they may still use the Bus
        HOST.exit_early(_exit_now)
        return
    tasks = {task for task in list(_blocks.values()) if task and task.get_loop().is_running()}
    if not tasks.issuperset(list(_blocks.values())):
        raise SystemExit(TERMINATED)
    for task in tasks:
        task.add_done_callback(partial(_exit_after_last, tasks))
        task.get_loop().call_soon_threadsafe(task.cancel)


def _exit_after_last(tasks: set[asyncio.Task[Any]], task: asyncio.Task[Any]) -> None:
    tasks.remove(task)
    if not tasks:
        raise SystemExit(TERMINATED)


def _exit_now() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # a stream may block
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):  # it is None or closed, or the signal has interrupted a write
            stream.flush()
    os._exit(TERMINATED)


def _handled_signals() -> set[signal.Signals]:
    return {each for each in (signal.SIGINT, signal.SIGTERM) if signal.getsignal(each) in (_on_signal, _leave_blocks)}


def _after_fork() -> None:
    """The waits and blocks of the parent never end here, and would keep their handlers installed."""
    _blocks.clear()
    _restore()
    _callbacks.clear()


guard_forks(ForkStage.BUS_SIGNALS, lambda: blocked_signals(_handled_signals(), _after_fork))
reset_in_child(_after_fork)  # uWSGI may fork without the guards
