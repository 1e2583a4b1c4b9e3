"""One response of server-sent events: when it begins, what it sends next, and how it ends.

Its driver waits for ``pending`` for at most CHECK_S, and then calls ``begin`` or ``next_chunk``.
Invariant: the event ``end`` is sent only after the source has ended without an error.

A web server that shuts down waits for its responses, so an endless one must end itself:

                                    the shutdown is visible             it is not
    a followed Log                  at once                             ``resume`` after AGE_S_MAX, always
    a generator with its positions  ``failed`` after the grace period   the same ``resume``
    any other source                ``failed`` after the grace period   at the server's graceful timeout
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterable, Callable
from functools import partial

from zmqcluster.errors import NoMember, PositionError, UsageError
from zmqcluster.otp.streams.resumable import ON_FOLLOW, ResumableReader
from zmqcluster.program.event_stream.encoding import END, HEARTBEAT, RESET, failed, message, position_of, resume
from zmqcluster.program.iteration import Iteration
from zmqcluster.program.web_server import ServerShutdown, is_hypercorn_wsgi
from zmqcluster.runtime.lazy_nodes import current_test

log = logging.getLogger("zmqcluster.node")

BEGIN_S_MAX = 6.0  # above the default timeout of a call, so a stream that cannot be opened has raised by then
AGE_S_MAX = 5.0  # so that the server stops before Docker kills it, 10 s after SIGTERM
TEST_IDLE_S_MAX = 60.0  # in a test, the response of an idle Log ends, because test clients wait for the whole body


class Response:
    """``pending`` is the future of the next item. ``first_chunk`` is empty until the response may begin."""

    def __init__(self, loop: asyncio.AbstractEventLoop, function: Callable[[], AsyncIterable[object]]) -> None:
        self.test_loop = loop if (test := current_test()) is not None and test.loop is loop else None
        self._now_s: Callable[[], float] = time.monotonic if self.test_loop is None else loop.time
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
