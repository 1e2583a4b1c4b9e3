"""Response bodies of server-sent events. There are two classes, because Django tells WSGI from ASGI by ``iter``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent import futures
from contextlib import ExitStack, closing
from typing import Self

from zmqcluster.errors import UsageError
from zmqcluster.program.event_stream.encoding import HEADERS
from zmqcluster.program.event_stream.response import Response
from zmqcluster.program.web_server import CHECK_S

__all__ = ["AsyncEvents", "Events"]


class _Body:
    def __init__(self, response: Response) -> None:
        self._response = response
        self.headers = dict(HEADERS)

    def close(self) -> None:
        """Stop the source."""
        self._response.close()

    def __del__(self) -> None:  # a route or a middleware may drop the body unread
        self.close()


class Events(_Body):
    """The body of a WSGI response, which needs ``headers``."""

    def _begin(self) -> Self:
        with ExitStack() as on_error:
            on_error.callback(self.close)
            while not self._response.first_chunk:
                self._wait()
                self._response.begin()
            on_error.pop_all()
        return self

    def __iter__(self) -> Iterator[bytes]:
        with closing(self._response) as response:
            yield response.first_chunk
            while not response.is_closed:
                self._wait()
                yield response.next_chunk()

    def _wait(self) -> None:
        pending, test_loop = self._response.pending, self._response.test_loop
        if test_loop is None:
            futures.wait([pending], CHECK_S)
        else:  # in virtual time
            wait = asyncio.wait([asyncio.wrap_future(pending, loop=test_loop)], timeout=CHECK_S)
            asyncio.run_coroutine_threadsafe(wait, test_loop).result()


class AsyncEvents(_Body):
    """The body of an ASGI response, which needs ``headers``."""

    def __init__(self, response: Response) -> None:
        super().__init__(response)
        self._loop = asyncio.get_running_loop()
        self._pending = response.pending
        self._wrapped = asyncio.wrap_future(self._pending)

    async def _begin(self) -> Self:
        with ExitStack() as on_error:
            on_error.callback(self.close)
            while not self._response.first_chunk:
                await self._wait()
                self._response.begin()
            on_error.pop_all()
        return self

    async def __aiter__(self) -> AsyncIterator[bytes]:
        with closing(self._response) as response:
            if asyncio.get_running_loop() is not self._loop:  # Django would collect the endless body in a list
                raise UsageError("aevents needs an ASGI server: under WSGI and runserver, use events in a plain def")
            yield response.first_chunk
            while not response.is_closed:
                await self._wait()
                yield response.next_chunk()

    async def _wait(self) -> None:
        if self._pending is not self._response.pending:  # each wrapper adds a callback, so heartbeats share one
            self._pending = self._response.pending
            self._wrapped = asyncio.wrap_future(self._pending)
        await asyncio.wait([self._wrapped], timeout=CHECK_S)
