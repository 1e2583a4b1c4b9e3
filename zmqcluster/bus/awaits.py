# cython: language_level=3, annotation_typing=False
"""Errors for a missing or surplus ``await``. Python's own come late, and do not say what to write.

Compiled as a part of the path of a published message. So these functions have no frame, and ``sys._getframe(0)`` is
that of the method which calls them.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine, Generator
from types import CodeType, FrameType
from typing import Any, NoReturn, TypeVar

from zmqcluster.errors import UsageError
from zmqcluster.private_names import PYTHON, private_attribute
from zmqcluster.runtime.introspection import is_awaited, is_dropped_or_tested, place_of

__all__ = ["Done", "MustAwait", "mark_async", "refuse_await", "require_await"]

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

MISSING = "a call of zc.AsyncBus does nothing until it is awaited: write `await {}`"
AWAITED_PLACES: dict[int, CodeType] = {}
AWAITED_PLACES_MAX = 256

frame_at = sys._getframe
running_loop = asyncio._get_running_loop


def refuse_await(call: str) -> None:
    """In a blocking method: raise UsageError if its caller is about to await the result."""
    if running_loop() is None:
        return
    caller = _caller()
    if caller is not None and is_awaited(caller):
        raise UsageError(f"zc.Bus blocks: write `{call}` without await, or use `async with zc.AsyncBus(...) as bus:`")


def require_await(call: str) -> None:
    """In a method that returns a coroutine: raise UsageError if its caller is about to drop the result."""
    caller = _caller()
    if caller is None or _is_awaited(caller):
        return
    method = frame_at(0)
    if not is_dropped_or_tested(caller, method.f_code.co_name):
        return
    # Compiled callers have no frame. In ``zc.spawn(bus.wait)`` the dropped result is that of ``spawn``.
    names = caller.f_code.co_names
    if method.f_code.co_name in names and not any(name.startswith("spawn") for name in names):
        raise UsageError(MISSING.format(call))


def _caller() -> FrameType | None:
    try:
        return frame_at(1)
    except ValueError:  # the method was called from C
        return None


def _is_awaited(caller: FrameType) -> bool:
    """``is_awaited``, with a cache for the place that a loop calls from."""
    code, position = place_of(caller)
    if AWAITED_PLACES.get(position) is code:
        return True
    if not is_awaited(caller):
        return False
    if len(AWAITED_PLACES) >= AWAITED_PLACES_MAX:
        AWAITED_PLACES.clear()
    AWAITED_PLACES[position] = code
    return True


def mark_async(function: F) -> F:
    """Let frameworks and mocks know that a plain function returns a coroutine."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        vars(function)["_is_coroutine"] = private_attribute(PYTHON, asyncio.coroutines, "_is_coroutine")
    return function


class Done:
    """The result of a method that has nothing to wait for. It is harmless to await it."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()


class MissingAwait(UsageError, AttributeError):
    """A coroutine was used in place of its result."""


class MustAwait(Coroutine[Any, Any, T]):
    """A coroutine that says what to write if it is taken for its result."""

    __slots__ = ("_call", "_coroutine")

    def __init__(self, coroutine: Coroutine[Any, Any, T], call: str) -> None:
        self._coroutine = coroutine
        self._call = call

    def __await__(self) -> Generator[Any, None, T]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("_", "cr_", "gi_", "ag_")):  # asyncio and debuggers look for these
            return getattr(self._coroutine, name)
        raise MissingAwait(MISSING.format(self._call))

    def __getitem__(self, _: object) -> NoReturn:
        raise MissingAwait(MISSING.format(self._call))
