"""The signals that a Bus handles. Only the main thread can install a handler.

    during ``bus.wait()``                        Ctrl-C and SIGTERM end the wait, and the program goes on
    else, in the block of a queue group          SIGTERM leaves the block, and the program exits with status 143

Without the second rule, SIGTERM would end the process at once, and the consumer could not hand over its unread
messages. That rule replaces only the default action of SIGTERM, never a handler of the program. A second SIGTERM has
the default action again.

SIGTERM raises ``SystemExit`` in a ``with`` block, and cancels the task of an ``async with`` block. Cancelling a task
does not end a program, so the event loop raises ``SystemExit`` when those tasks have ended.
"""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any

from zmqcluster.support.forks import reset_in_child

__all__ = ["call_at_signal", "forget_at_signal", "forget_block", "leave_at_sigterm"]

TERMINATED = 128 + signal.SIGTERM  # the exit status that a shell reports for the default action

_callbacks: list[Callable[[], None]] = []  # several tasks may wait, and end in any order
_replaced: dict[int, Any] = {}
_blocks: dict[object, asyncio.Task[Any] | None] = {}  # the open blocks, each with its task if it is an ``async with``
_has_had_sigterm = False  # since the outermost block began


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


def _on_signal(number: int, frame: FrameType | None) -> None:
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
    """Have SIGTERM leave a block that the caller is entering. Pass the ``task`` of an ``async with`` block."""
    global _has_had_sigterm
    if _is_main_thread():
        _has_had_sigterm = _has_had_sigterm and bool(_blocks)
        _blocks[block] = task
        _update_default_action()


def forget_block(block: object) -> None:
    """Idempotent."""
    _blocks.pop(block, None)
    _update_default_action()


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
    tasks = {task for task in list(_blocks.values()) if task and not task.done() and task.get_loop().is_running()}
    if not tasks.issuperset(list(_blocks.values())):
        raise SystemExit(TERMINATED)
    for task in tasks:
        task.add_done_callback(partial(_exit_after_last, tasks))
        task.get_loop().call_soon_threadsafe(task.cancel)


def _exit_after_last(tasks: set[asyncio.Task[Any]], task: asyncio.Task[Any]) -> None:
    tasks.remove(task)
    if not tasks:
        raise SystemExit(TERMINATED)


def _after_fork() -> None:
    """The waits and blocks of the parent never end here, and would keep their handlers installed."""
    _blocks.clear()
    _restore()
    _callbacks.clear()


reset_in_child(_after_fork)
