"""Errors for a missing or surplus ``await``. Python's own come late, and do not say what to write."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable, Coroutine, Generator
from typing import Any, NoReturn, TypeVar

from zmqcluster.errors import UsageError
from zmqcluster.runtime.introspection import awaits_result

__all__ = ["Done", "MustAwait", "refuse_await"]

T = TypeVar("T")

log = logging.getLogger("zmqcluster.bus")


def refuse_await(call: str) -> None:
    """In a blocking method: raise UsageError if its caller is about to await the result."""
    if asyncio._get_running_loop() is not None and awaits_result(sys._getframe(1).f_back):
        raise UsageError(f"zc.Bus blocks: write `{call}` without await, or use `async with zc.AsyncBus(...) as bus:`")


class Done:
    """The result of a method that has nothing to wait for. It is harmless to await it."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()


class MissingAwait(UsageError, AttributeError):
    """A coroutine was used in place of its result."""


class MustAwait(Coroutine[Any, Any, T]):
    """The coroutine of a public method. If it is dropped unused, it logs the caller's line and calls ``on_dropped``."""

    __slots__ = ("_call", "_coroutine", "_file", "_is_used", "_line", "_on_dropped")

    def __init__(
        self, coroutine: Coroutine[Any, Any, T], call: str, on_dropped: Callable[[str], None] | None = None
    ) -> None:
        self._coroutine = coroutine
        self._call = call
        self._on_dropped = on_dropped
        self._is_used = False
        method = sys._getframe(1)
        caller = method.f_back or method
        self._file = caller.f_code.co_filename
        self._line = caller.f_lineno

    def __await__(self) -> Generator[Any, None, T]:
        self._is_used = True
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        self._is_used = True
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        self._is_used = True
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._is_used = True
        self._coroutine.close()

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("_", "cr_", "gi_", "ag_")):  # asyncio and debuggers look for these
            return getattr(self._coroutine, name)
        raise MissingAwait(self._advice())

    def __getitem__(self, _: object) -> NoReturn:
        raise MissingAwait(self._advice())

    def __del__(self) -> None:
        if self._is_used:
            return
        self._coroutine.close()
        log.error("%s", self._advice())
        if self._on_dropped is not None:
            self._on_dropped(self._advice())

    def _advice(self) -> str:
        return f"the call at {self._file}:{self._line} was never awaited, and did nothing: write `await {self._call}`"
