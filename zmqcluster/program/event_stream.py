"""Server-sent events: a stream or a followed Log as the body of an HTTP response.

A *body* waits, in a thread or on an event loop. Its ``Response`` decides what is sent.
"""

import asyncio
import json
import logging
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from concurrent import futures
from contextlib import ExitStack, closing
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from time import monotonic
from typing import Any, Self
from uuid import UUID

from zmqcluster.errors import NoMember, PositionError, UsageError
from zmqcluster.native.shapes.record_shapes import has_fields, record_fields
from zmqcluster.otp.streams.resumable import ON_FOLLOW, ResumableReader, ResumePosition
from zmqcluster.program.iteration import Iteration
from zmqcluster.program.web_server import CHECK_S, ServerShutdown, WaitingClient, is_hypercorn_wsgi
from zmqcluster.runtime.lazy_nodes import current_test

log = logging.getLogger("zmqcluster.node")

BEGIN_S_MAX = 6.0  # above the default timeout of a call, so a stream that cannot be opened has raised by then
AGE_S_MAX = 5.0  # so that the server stops before Docker kills it, 10 s after SIGTERM
TEST_IDLE_S_MAX = 60.0  # in a test, the response of an idle Log ends, because test clients wait for the whole body

HEADERS = {
    "Content-Type": "text/event-stream",
    "Cache-Control": "no-store, no-transform",
    "Content-Encoding": "identity",  # compressing middleware, which may buffer, skips a response with an encoding
    "X-Accel-Buffering": "no",  # for nginx
}
RETRY_MS = 500  # until an EventSource reconnects by itself; its default of about 3 s would be a visible pause
HEARTBEAT = b":\n\n"
END = b"event: end\ndata: null\n\n"
RESET = b"event: reset\ndata: null\nid:\n\n"  # the empty id clears the browser's Last-Event-ID


# --- the bodies; there are two classes, because Django tells WSGI from ASGI by ``iter``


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


# --- one response: when it begins, what it sends next, and how it ends
#
# The body waits for ``pending`` for at most CHECK_S, and then calls ``begin`` or ``next_chunk``.
# Invariant: the event ``end`` is sent only after the source has ended without an error.
#
# A web server that shuts down waits for its responses, so an endless one must end itself:
#
#                                     the shutdown is visible             it is not
#     a followed Log                  at once                             ``resume`` after AGE_S_MAX, always
#     a generator with its positions  ``failed`` after the grace period   the same ``resume``
#     any other source                ``failed`` after the grace period   at the server's graceful timeout


class Response:
    """``pending`` is the future of the next item. ``first_chunk`` is empty until the response may begin."""

    def __init__(self, loop: asyncio.AbstractEventLoop, function: Callable[[], AsyncIterable[object]]) -> None:
        self.test_loop = loop if (test := current_test()) is not None and test.loop is loop else None
        self._now_s: Callable[[], float] = monotonic if self.test_loop is None else loop.time
        self._reader: ResumableReader | None = None  # the source, or the first one that it reads
        self._is_resumable = True  # as far as seen: there is only one reader, and each item had a position
        self._last_id: str | None = None
        self._iteration = Iteration(loop, partial(self._open, function))
        self._shutdown = ServerShutdown()
        self._opened_s = self._idle_since_s = self._now_s()
        self.pending = self._iteration.next()
        self.first_chunk = b""
        self.is_closed = False

    def begin(self) -> None:
        """Set ``first_chunk`` if it is time.

        Raises:
            what the source raises. NoMember: the Log cannot be read.
            UsageError, ConfigError: the source cannot be resumed, and could keep this server from stopping.
        """
        reader = self._reader
        if self.pending.done() or (reader is not None and reader.has_reached_store()):
            self.first_chunk = self._take()
        elif self._is_idle_for(BEGIN_S_MAX):
            if reader is not None:
                raise NoMember(f"{reader!r} has reached neither a store nor a node within {BEGIN_S_MAX:g} s")
            self.first_chunk = HEARTBEAT
        if self.first_chunk and not self.is_closed and not self._can_resume():
            self._check_server()

    def next_chunk(self) -> bytes:
        """Return an event or a heartbeat. The text of an error may hold secrets, so the browser gets only its class."""
        if self._shutdown.is_visible():
            if self._shutdown.has_lasted(0):
                if isinstance(self._iteration.source, ResumableReader):
                    return self._last(HEARTBEAT)
                if self._shutdown.has_used_grace():
                    return self._last(failed("Shutdown"))
        elif self._is_too_old() and (after := self._resume_position()) is not None:
            return self._last(resume(after))
        if self.test_loop is not None and self._reader is not None and self._is_idle_for(TEST_IDLE_S_MAX):
            return self._last(HEARTBEAT)
        try:
            return self._take()
        except Exception as error:
            log.exception("the server-sent events of %r have failed", self._iteration.source)
            return self._last(failed(type(error).__name__))

    def close(self) -> None:
        self.is_closed = True
        self._iteration.ended.cancel()

    def _open(self, function: Callable[[], AsyncIterable[object]]) -> AsyncIterable[object]:
        ON_FOLLOW.set(self._on_follow)
        return function()

    def _on_follow(self, reader: ResumableReader) -> None:
        if self._reader is None:
            self._idle_since_s, self._reader = self._now_s(), reader
        elif reader is not self._reader:  # one id cannot say where two readers stand
            self._is_resumable = False

    def _check_server(self) -> None:
        if is_hypercorn_wsgi():
            raise UsageError(
                "under WSGI, hypercorn neither reports a closed tab nor stops a response, so events can only follow a "
                "Log there: for a stream, use aevents under ASGI, or another server"
            )
        self._shutdown.check()

    def _can_resume(self) -> bool:
        return self._reader is not None and self._is_resumable

    def _is_too_old(self) -> bool:
        """A test client does not reconnect, so a response in a test has no maximum age."""
        return self.test_loop is None and self._now_s() - self._opened_s >= AGE_S_MAX

    def _resume_position(self) -> str | None:
        """Return the id with which the browser continues without a loss or a repetition, or None if it cannot now.

        A generator is not interrupted while it works on an item: a slow one would start that item again for ever.
        """
        if self._reader is None or not self._is_resumable:
            return None
        if not self.pending.done():
            # Without an id, a view that starts at the current end would skip what is appended before the reconnect.
            return (self._last_id or self._reader.started_after()) if self._reader.is_at_end() else None
        items = self.pending.result()
        begins_next_position = bool(items) and position_of(items[0]) not in (None, self._last_id)
        return self._last_id if begins_next_position else None

    def _is_idle_for(self, duration_s: float) -> bool:
        return not self.pending.done() and self._now_s() - self._idle_since_s >= duration_s

    def _take(self) -> bytes:
        if not self.pending.done():
            return HEARTBEAT
        if items := self.pending.result():
            chunk = message(items[0])  # first, because the source may change the item when it continues
            self._last_id = position_of(items[0])
            if self._last_id is None:
                self._is_resumable = False
            self.pending = self._iteration.next()
            self._idle_since_s = self._now_s()
            return chunk
        try:
            self._iteration.ended.result()
        except PositionError:  # an event also before the first byte, because an EventSource cannot read a status
            return self._last(RESET)
        return self._last(END)

    def _last(self, chunk: bytes) -> bytes:
        self.close()
        return chunk


# --- the format; all data is JSON in ASCII, so no text of a user can end a line or add a field


def message(item: object) -> bytes:
    """Return the event of an item; that of a Log has its position as the id. Raises UsageError."""
    match item:
        case (ResumePosition() as position, value):
            return f"data: {_json(value)}\nid: {position!s}\n\n".encode()
        case _:
            return f"data: {_json(item)}\n\n".encode()


def position_of(item: object) -> str | None:
    """Return the id that ``message`` gives an item, if any."""
    match item:
        case (ResumePosition() as position, _):
            return str(position)
        case _:
            return None


def resume(after: str) -> bytes:
    """Return the event that asks the browser to reconnect, and to continue after this position."""
    return f"event: resume\ndata: null\nid: {after}\nretry: {RETRY_MS}\n\n".encode()


def failed(cause: str) -> bytes:
    return f"event: failed\ndata: {_json(cause)}\n\n".encode()


def _json(value: object) -> str:
    try:
        return _ENCODER.encode(value)
    except (TypeError, ValueError) as error:
        raise UsageError(f"an event is sent as JSON: {error}. Convert the items in an async generator") from None


def _plain(value: Any) -> object:
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, Decimal | UUID):
        return str(value)
    if isinstance(value, set | frozenset):
        return list(value)
    if hasattr(value, "model_dump"):  # pydantic
        return value.model_dump(mode="json", by_alias=True)
    if has_fields(type(value)):
        return {field.name: getattr(value, field.name) for field in record_fields(type(value))}
    raise TypeError(f"it has no form for {type(value).__name__}")


_ENCODER = json.JSONEncoder(default=_plain, allow_nan=False)
