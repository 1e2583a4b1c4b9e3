"""Errors for a missing or surplus ``await``. Python's own come late, and do not say what to write.

The core remembers which places of the program await their result: see native/bus/coroutines.pxi.
What an ``AsyncBus`` does about Trio and AnyIO is here too.
"""

import asyncio
import sys
from collections.abc import Coroutine, Generator
from contextlib import AbstractContextManager, nullcontext
from math import inf
from types import FrameType
from typing import Any, NoReturn

from zmqcluster.core import BaseAwaitChecks
from zmqcluster.errors import UsageError
from zmqcluster.runtime.introspection import is_awaited, is_dropped_or_tested

MISSING = "a call of zc.AsyncBus does nothing until it is awaited: write `await {}`"
SURPLUS = "zc.Bus blocks: write `{}` without await, or use `async with zc.AsyncBus(...) as bus:`"
NO_ASYNCIO = (
    "zc.AsyncBus needs an event loop of asyncio. Under Trio, use zc.Bus in a thread, as in "
    "`await trio.to_thread.run_sync(bus.publish, topic, value)`, or run AnyIO with backend='asyncio'"
)


class AwaitChecks(BaseAwaitChecks):
    """The core calls these methods. ``call`` is the text of the call, as an error shows it."""

    def is_awaited(self, caller: FrameType) -> bool:
        return is_awaited(caller)

    def on_awaited(self, call: str) -> NoReturn:
        """The caller of a blocking method is about to await its result."""
        raise UsageError(SURPLUS.format(call))

    def on_unawaited(self, call: str, method: FrameType, caller: FrameType) -> None:
        """The caller does not await a coroutine at once. It may still pass it on."""
        if not is_dropped_or_tested(caller, method.f_code.co_name):
            return
        # Compiled callers have no frame. In ``zc.spawn(bus.wait)`` the dropped result is that of ``spawn``.
        names = caller.f_code.co_names
        if method.f_code.co_name in names and not any(name.startswith("spawn") for name in names):
            raise UsageError(MISSING.format(call))


AWAIT_CHECKS = AwaitChecks()
refuse_await = AWAIT_CHECKS.refuse_await
require_await = AWAIT_CHECKS.require_await


def require_asyncio() -> None:
    if asyncio._get_running_loop() is None:
        raise UsageError(NO_ASYNCIO)


def shield_if_cancelled() -> AbstractContextManager[object]:
    """Let a task that AnyIO has cancelled wait for its cleanup. Unlike asyncio, AnyIO cancels each later await too."""
    anyio = sys.modules.get("anyio")
    if anyio is None or anyio.current_effective_deadline() != -inf:
        return nullcontext()
    shield: AbstractContextManager[object] = anyio.CancelScope(shield=True)
    return shield


class Done:
    """The result of a method that has nothing to wait for. It is harmless to await it."""

    def __await__(self) -> Generator[Any]:
        yield from ()


class MissingAwait(UsageError, AttributeError):
    """A coroutine was used in place of its result."""


class MustAwait[T](Coroutine[Any, Any, T]):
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
