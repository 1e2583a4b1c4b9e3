"""One response of server-sent events: when it begins, what it sends next, and how it ends.

Its driver waits for ``pending`` for at most CHECK_S, and then calls ``begin`` or ``next_chunk``.
Invariant: the event ``end`` is sent only after the source has ended without an error.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterable, Callable

from zmqcluster.cluster.workers.follow.reader import Reader
from zmqcluster.errors import NoMember, PositionError
from zmqcluster.program.event_stream.encoding import END, HEARTBEAT, RESET, failed, message
from zmqcluster.program.iteration import Iteration
from zmqcluster.program.web_server import GRACE_S, ServerShutdown

__all__ = ["Response"]

log = logging.getLogger("zmqcluster.node")

BEGIN_S_MAX = 6.0  # above the default timeout of a call, so a stream that cannot be opened has raised by then


class Response:
    """``pending`` is the future of the next item. ``first_chunk`` is empty until the response may begin."""

    def __init__(self, loop: asyncio.AbstractEventLoop, function: Callable[[], AsyncIterable[object]]) -> None:
        self._iteration = Iteration(loop, function)
        self._shutdown = ServerShutdown()
        self._begin_by_s = time.monotonic() + BEGIN_S_MAX
        self.pending = self._iteration.next()
        self.first_chunk = b""
        self.is_closed = False

    def begin(self) -> None:
        """Set ``first_chunk`` if it is time. Raises what the source raises, and NoMember for an unreadable Log."""
        source = self._iteration.source
        if self.pending.done() or (isinstance(source, Reader) and source.has_reached_store()):
            self.first_chunk = self._take()
        elif time.monotonic() >= self._begin_by_s:
            if isinstance(source, Reader):
                raise NoMember(f"{source!r} has reached neither a store nor a node within {BEGIN_S_MAX:g} s")
            self.first_chunk = HEARTBEAT

    def next_chunk(self) -> bytes:
        """Return an event or a heartbeat. The text of an error may hold secrets, so the browser gets only its class."""
        can_resume = isinstance(self._iteration.source, Reader)
        if self._shutdown.has_lasted(0 if can_resume else GRACE_S):
            return self._last(HEARTBEAT if can_resume else failed("Shutdown"))
        try:
            return self._take()
        except Exception as error:
            log.exception("the server-sent events of %r have failed", self._iteration.source)
            return self._last(failed(type(error).__name__))

    def close(self) -> None:
        self.is_closed = True
        self._iteration.ended.cancel()

    def _take(self) -> bytes:
        if not self.pending.done():
            return HEARTBEAT
        if items := self.pending.result():
            chunk = message(items[0])  # first, because the source may change the item when it continues
            self.pending = self._iteration.next()
            return chunk
        try:
            self._iteration.ended.result()
        except PositionError:  # an event also before the first byte, because an EventSource cannot read a status
            return self._last(RESET)
        return self._last(END)

    def _last(self, chunk: bytes) -> bytes:
        self.close()
        return chunk
