"""Response bodies of server-sent events. There are two classes, because Django tells WSGI from ASGI by ``iter``."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent import futures
from contextlib import ExitStack, closing
from typing import Any, Self

from zmqcluster.errors import UsageError
from zmqcluster.program.event_stream.encoding import HEADERS
from zmqcluster.program.event_stream.response import Response
from zmqcluster.program.web_server import CHECK_S, WaitingClient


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
        self._waiter = _Waiter()

    async def _begin(self) -> Self:
        response, client = self._response, WaitingClient()
        with ExitStack() as on_error:
            on_error.callback(self.close)
            while not (response.first_chunk or response.is_closed):
                await self._waiter.wait(response.pending, bytes)
                if response.pending.done() or not client.has_left():
                    response.begin()
                else:  # the source may be waiting for a busy service, which should not work for nobody
                    response.close()
            on_error.pop_all()
        return self

    async def __aiter__(self) -> AsyncIterator[bytes]:
        with closing(self._response) as response:
            if asyncio.get_running_loop() is not self._waiter.loop:  # Django would collect the endless body in a list
                raise UsageError("aevents needs an ASGI server: under WSGI and runserver, use events in a plain def")
            yield response.first_chunk
            while not response.is_closed:
                yield await self._waiter.wait(response.pending, response.next_chunk)


class _Waiter:
    """Waits on an event loop for one item after another, each for at most CHECK_S.

    ``asyncio.wait`` would start a timer for each item, which costs more than to send the item. Here they share one.
    The item is taken as soon as it arrives, so that a source on the same loop continues without a further wake-up.
    """

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._pending: futures.Future[Any] | None = None
        self._woken: asyncio.Future[bytes] = self.loop.create_future()
        self._take: Callable[[], bytes] | None = None
        self._until_s = 0.0
        self._has_timer = False

    def wait(self, pending: futures.Future[Any], take: Callable[[], bytes]) -> asyncio.Future[bytes]:
        """Return the future of what ``take`` returns at the end of the wait."""
        self._woken, self._take = self.loop.create_future(), take
        self._until_s = self.loop.time() + CHECK_S
        if pending is not self._pending:  # heartbeats share one callback
            self._pending = pending
            pending.add_done_callback(self._on_done)
        elif pending.done():
            self._wake()
        if not self._has_timer:
            self._start_timer()
        return self._woken

    def _on_done(self, _: object) -> None:
        if asyncio._get_running_loop() is self.loop:
            self._wake()
        elif not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self._wake)

    def _start_timer(self) -> None:
        self._has_timer = True
        self.loop.call_at(self._until_s, self._on_timer, self._woken)

    def _on_timer(self, woken: asyncio.Future[bytes]) -> None:
        self._has_timer = False
        if woken is self._woken:
            self._wake()
        elif not self._woken.done():
            self._start_timer()

    def _wake(self) -> None:
        take, self._take = self._take, None  # the last event closes the source, which wakes this waiter again
        if take is not None and not self._woken.done():
            try:
                self._woken.set_result(take())
            except Exception as error:
                self._woken.set_exception(error)
