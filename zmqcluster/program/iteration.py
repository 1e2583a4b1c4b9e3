"""Iteration from another thread over an async iterable of the node's event loop.

One task of that loop reads all items, each when it is asked for, so a slow reader keeps the source's back pressure.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import Generic, TypeVar

__all__ = ["Iteration"]

T = TypeVar("T")


class Iteration(Generic[T]):
    """``ended`` is done after the last item, or has the exception of the iterable. Cancel it to stop early."""

    def __init__(self, loop: asyncio.AbstractEventLoop, function: Callable[[], AsyncIterable[T]]) -> None:
        self._loop = loop
        self._is_wanted = asyncio.Event()
        self._next: Future[list[T]] = Future()
        self.ended = asyncio.run_coroutine_threadsafe(self._read(function), loop)
        self.ended.add_done_callback(lambda _: self._answer([]))

    def next(self) -> Future[list[T]]:
        """Return the future of a list with the next item, which is empty if the iteration has ended."""
        self._next = Future()
        if self.ended.done():
            self._answer([])
        else:
            self._loop.call_soon_threadsafe(self._is_wanted.set)
        return self._next

    def _answer(self, items: list[T]) -> None:
        with suppress(InvalidStateError):  # the reader has not asked, or was cancelled
            self._next.set_result(items)

    async def _read(self, function: Callable[[], AsyncIterable[T]]) -> None:
        await self._is_wanted.wait()
        items = aiter(function())
        try:
            async for item in items:
                self._is_wanted.clear()
                self._answer([item])
                await self._is_wanted.wait()
        finally:
            if close := getattr(items, "aclose", None):
                await close()
