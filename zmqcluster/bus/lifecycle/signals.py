"""Ctrl-C and SIGTERM during ``bus.wait()``. At any other time a Bus handles no signal."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

from zmqcluster.support.forks import reset_in_child

__all__ = ["call_at_signal", "forget_at_signal"]

_callbacks: list[Callable[[], None]] = []  # several tasks may wait, and end in any order
_replaced: dict[int, Any] = {}


def call_at_signal(callback: Callable[[], None]) -> None:
    """Call ``callback`` at either signal, unless it is ignored. Only the main thread can install the handlers."""
    if threading.current_thread() is not threading.main_thread():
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
    """Return whether this is a handler such as a web server's, and none that only raises KeyboardInterrupt."""
    owner = getattr(getattr(handler, "func", None), "__self__", None)
    return callable(handler) and handler is not signal.default_int_handler and not isinstance(owner, asyncio.Runner)


def _restore() -> None:
    for number, handler in _replaced.items():
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, handler or signal.SIG_DFL)
    _replaced.clear()


def _after_fork() -> None:
    """The waits of the parent never end here, and would keep the handlers of a later wait installed."""
    _restore()
    _callbacks.clear()


reset_in_child(_after_fork)
