"""The streams that a Bus reads: each is a block, during which its reader fetches batches of items and decodes them.

Invariant: the loop ends without an error only after the generator has returned.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Self

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.portal import PortalCall
from zmqcluster.bus.services.reading import ServiceReading
from zmqcluster.bus.services.requester import REQUESTER
from zmqcluster.bus.services.servers import Services
from zmqcluster.core import REQUEST_GRACE_S, BaseDecoder, PendingRequest
from zmqcluster.errors import CallTimeout, UsageError
from zmqcluster.support.constants import CLEANUP_S_MAX
from zmqcluster.support.interrupts import GuardedBlock

__all__ = ["AsyncServiceStream", "ServiceStream"]


class StreamBlock:
    """One block of a stream, in its reader's thread. The reader keeps the time too, because the loop may be blocked.

    Invariant: the call for a batch outlasts a wait that is interrupted or cancelled, so that no batch is lost.
    """

    def __init__(self, attachment: BusAttachment, request: PendingRequest) -> None:
        self.portal = attachment.portal
        self.items: deque[bytes] = deque()
        self.is_complete = False  # no batch follows ``items``
        self._limit_s = REQUESTER.limit_s(request)
        self._request = request
        self._reading = ServiceReading(request)
        self._readers: dict[object, None] = {}  # a token for each call that waits
        self._error: Exception | None = None
        opening = PortalCall(self.portal, partial(self._open, attachment), undo=lambda _: self.close_soon())
        self._pending: PortalCall[Any] | None = opening  # and later the call for the next batch

    async def _open(self, attachment: BusAttachment) -> None:
        await self._reading.open(attachment.endpoint.start_services(Services).caller)
        self.portal.call_at_end(self._reading.close_soon)

    def wait(self) -> None:
        """Wait for the start, or for the next batch. After an error, each further wait raises it again."""
        token = object()
        try:
            pending = self._begin_wait(token)
            self.portal.wait_for(pending, self._limit_s)
            self._take(pending)
        finally:
            self._readers.pop(token, None)

    async def wait_in_task(self) -> None:
        token = object()
        try:
            pending = self._begin_wait(token)
            await self.portal.until_done(pending, self._limit_s)
            self._take(pending)
        finally:
            self._readers.pop(token, None)

    def _begin_wait(self, token: object) -> Future[Any]:
        if self.portal.error is not None:  # first, because in a forked child no reader leaves and no future ends
            raise copy(self.portal.error)
        self._readers[token] = None
        if len(self._readers) > 1:
            raise UsageError(f"the stream {self._request.name!r} has another reader: give each reader its own")
        self._pending = pending = self._pending or PortalCall(self.portal, self._reading.next_batch)
        pending.start()
        return pending.future

    def _take(self, pending: Future[Any]) -> None:
        try:
            if pending.cancelled():
                raise UsageError(f"the block of the stream {self._request.name!r} has ended")
            if not pending.done():
                raise CallTimeout(f"the stream {self._request.name!r}", self._request.timeout_s)
            batch = pending.result()
        except Exception as error:
            self._error = error
            raise
        if batch is not None:
            is_complete = not batch or self._reading.is_complete
            self.items = deque(batch)  # an interrupt after ``extend`` would have it taken twice
            self.is_complete = is_complete
        self._pending = None

    def close(self, error_type: object) -> Future[None] | None:
        """Return the future of the generator's end, or None after a timeout, Ctrl-C or a cancellation."""
        self.abandon()
        is_interrupted = isinstance(error_type, type) and not issubclass(error_type, Exception)
        if is_interrupted or isinstance(self._error, TimeoutError):
            return None
        return self.portal.clean_up(self._reading.until_closed)

    def abandon(self) -> None:
        """End the stream without a wait. Idempotent."""
        if self._request.span is not None:
            self._request.span.end(self._error)
        if (pending := self._pending) is not None:
            pending.abandon()
        self.close_soon()

    def close_soon(self) -> None:
        """Let the server close its generator. It takes no lock, so a finalizer may call it in any thread."""
        if self.portal.error is None:  # otherwise it has ended with the Bus, or is that of this process's parent
            self._reading.close_soon()
            self.portal.forget_at_end(self._reading.close_soon)


class BaseServiceStream:
    """What does not depend on how the reader waits."""

    _PREFIX: ClassVar[str]  # of ``with`` and ``for``

    def __init__(self, lifetime: Lifetime, request: PendingRequest, decoder: BaseDecoder | None = None) -> None:
        self._lifetime = lifetime
        self._decoder = decoder or REQUESTER.decoder
        self._request = request
        self._block: StreamBlock | None = None
        self._was_opened = False

    def __del__(self) -> None:
        if self._block is not None:  # it was entered, and never left
            self._block.close_soon()

    def __repr__(self) -> str:
        return f"<stream {self._request.name!r}>"

    def _usage(self) -> str:
        block = f"{self._PREFIX}with bus.stream({self._request.name!r}, ...) as items:"
        return f"write `{block}`, and in that block `{self._PREFIX}for item in items:`"

    def _begin_block(self, attachment: BusAttachment) -> StreamBlock:
        if self._was_opened:
            raise UsageError(f"a stream has only one block. For another one, {self._usage()}")
        self._was_opened = True
        self._block = StreamBlock(attachment, self._request)
        return self._block

    def _current_block(self) -> StreamBlock:
        if self._block is None:
            raise UsageError(f"a stream is read inside its block: {self._usage()}")
        return self._block

    def _end_block(self) -> StreamBlock:
        block = self._current_block()
        self._block = None
        return block

    if not TYPE_CHECKING:  # a type checker reports these mistakes itself. Each subclass overrides its own forms.

        def _refuse(self, *_: object) -> None:
            raise UsageError(f"this is a stream of zc.{self._PREFIX.strip().title()}Bus: {self._usage()}")

        __enter__ = __exit__ = __aenter__ = __aexit__ = _refuse
        __iter__ = __next__ = __aiter__ = __anext__ = __await__ = _refuse


class ServiceStream[T = Any](GuardedBlock, BaseServiceStream):
    """The items of a remote generator, as returned by ``Bus.stream``. Iterate over them inside a ``with`` block.

    Iteration ends normally only if the generator has returned; otherwise it raises one of the errors of
    ``Bus.request``. Leaving the block closes the generator. A stream can be entered once, and has one reader at a time.
    """

    _PREFIX = ""

    def __enter__(self) -> Self:
        attachment = self._lifetime.attachment()
        attachment.portal.check_may_block()
        block = self._begin_block(attachment)
        try:
            block.wait()
        except BaseException:
            self._end_block().abandon()
            raise
        return self

    def _begin_exit(self, error_type: object) -> Callable[[], object] | None:
        block = self._block
        if block is None:
            return None
        closed = block.close(error_type)
        self._block = None
        return None if closed is None else partial(block.portal.wait_for, closed, CLEANUP_S_MAX + REQUEST_GRACE_S)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        block = self._current_block()
        if not block.items and not block.is_complete:
            block.portal.check_may_block()
            block.wait()
        if not block.items:
            raise StopIteration
        item: T = self._decoder.decode(block.items.popleft())
        return item


class AsyncServiceStream[T = Any](BaseServiceStream):
    """The items of a remote generator, as returned by ``AsyncBus.stream``. Use ``async for`` inside ``async with``.

    Iteration ends normally only if the generator has returned; otherwise it raises one of the errors of
    ``AsyncBus.request``. Leaving the block closes the generator. A stream can be entered once, and has one reader at a
    time. Cancelling a read does not lose an item.
    """

    _PREFIX = "async "

    async def __aenter__(self) -> Self:
        attachment = await self._lifetime.async_attachment()
        block = self._begin_block(attachment)
        try:
            await block.wait_in_task()
        except BaseException:
            self._end_block().abandon()
            raise
        return self

    async def __aexit__(self, error_type: object = None, *_: object) -> None:
        block = self._end_block()
        closed = block.close(error_type)
        if closed is not None:
            await block.portal.until_done(closed, CLEANUP_S_MAX + REQUEST_GRACE_S)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        """Cancelling it loses no item."""
        block = self._current_block()
        if not block.items and not block.is_complete:
            await block.wait_in_task()
        if not block.items:
            raise StopAsyncIteration
        item: T = self._decoder.decode(block.items.popleft())
        return item
