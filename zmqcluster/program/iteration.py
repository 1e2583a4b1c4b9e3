"""Iteration from another thread or task over an async iterable of the node's event loop.

One task of that loop reads all items, each when it is asked for, so a slow reader keeps the source's back pressure.
"""

import asyncio
import time
from collections.abc import AsyncIterable, Callable, Iterator
from concurrent.futures import Future, InvalidStateError, wait
from contextlib import suppress

from zmqcluster.program.web_server import CHECK_S, ServerShutdown, check_wsgi_response, is_gunicorn


class Iteration[T]:
    """``ended`` is done after the last item, or has the exception of the iterable. Cancel it to stop early."""

    def __init__(self, loop: asyncio.AbstractEventLoop, function: Callable[[], AsyncIterable[T]]) -> None:
        self._loop = loop
        self._is_wanted = asyncio.Event()
        self._next: Future[list[T]] = Future()
        self.source: AsyncIterable[T] | None = None  # once the function has returned it
        self.ended = asyncio.run_coroutine_threadsafe(self._read(function), loop)
        self.ended.add_done_callback(lambda _: self._answer([]))

    def next(self) -> Future[list[T]]:
        """Return the future of a list with the next item, which is empty if the iteration has ended."""
        self._next = Future()
        if self.ended.done():
            self._answer([])
        elif asyncio._get_running_loop() is self._loop:
            self._is_wanted.set()
        else:
            self._loop.call_soon_threadsafe(self._is_wanted.set)
        return self._next

    def __iter__(self) -> Iterator[T]:
        """Block for each item. The body of a response must not hold a web server's thread after its reader has left."""
        shutdown, check_at_s = ServerShutdown(), time.monotonic() + CHECK_S
        pending, is_checked = self.next(), is_gunicorn()
        while True:
            if not is_checked or wait([pending], CHECK_S).done:
                if not (items := pending.result()):
                    return
                yield items[0]
                pending = self.next()
            if is_checked and time.monotonic() >= check_at_s:
                check_at_s = time.monotonic() + CHECK_S
                check_wsgi_response(shutdown)

    def _answer(self, items: list[T]) -> None:
        with suppress(InvalidStateError):  # the reader has not asked, or was cancelled
            self._next.set_result(items)

    async def _read(self, function: Callable[[], AsyncIterable[T]]) -> None:
        await self._is_wanted.wait()
        self.source = function()
        items = aiter(self.source)
        try:
            async for item in items:
                self._is_wanted.clear()
                self._answer([item])
                await self._is_wanted.wait()
        finally:
            if close := getattr(items, "aclose", None):
                await close()
