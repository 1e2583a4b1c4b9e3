"""The streams that a Bus reads: each is a block, during which its reader fetches batches of items and decodes them.

Invariant: the loop ends without an error only after the generator has returned.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from copy import copy
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, ClassVar, Self

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.services.reading import ServiceReading
from zmqcluster.bus.services.requester import GRACE_S, REQUESTER
from zmqcluster.core import PendingRequest
from zmqcluster.errors import CallTimeout, UsageError
from zmqcluster.support.constants import CLEANUP_S_MAX

__all__ = ["AsyncServiceStream", "ServiceStream"]


class StreamBlock:
    """One block of a stream, in its reader's thread. The reader keeps the time too, because the loop may be blocked.

    Attributes:
        pending: the start, or the next batch. It outlasts a wait that is cancelled, so that no item is lost.
    """

    def __init__(self, attachment: BusAttachment, request: PendingRequest) -> None:
        self.portal = attachment.portal
        self.items: deque[bytes] = deque()
        self.is_complete = False
        self.limit_s = inf if request.timeout_s is None else request.timeout_s + GRACE_S
        self._request = request
        self._reading = ServiceReading(request)
        self._reader = threading.Lock()
        self._error: Exception | None = None
        self.pending: Future[Any] | None = self.portal.submit(partial(self._open, attachment))
        self._cleanup = ExitStack()
        self._cleanup.enter_context(self.portal.calling_at_end(self._reading.close_soon))

    async def _open(self, attachment: BusAttachment) -> None:
        await self._reading.open(attachment.endpoint.start_services().caller)

    @contextmanager
    def waiting(self) -> Iterator[Future[Any]]:
        """Yield the future to wait for, and then take its items. After an error, each further wait raises it again."""
        if self.portal.error is not None:  # first, because in a forked child no lock is released and no future ends
            raise copy(self.portal.error)
        if not self._reader.acquire(blocking=False):
            raise UsageError(f"the stream {self._request.name!r} has another reader: give each reader its own")
        try:
            self.pending = pending = self.pending or self.portal.submit(self._reading.next_batch)
            yield pending
            self._take(pending)
        except Exception as error:
            self._error = error
            raise
        finally:
            self._reader.release()

    def _take(self, pending: Future[Any]) -> None:
        if pending.cancelled():
            raise UsageError(f"the block of the stream {self._request.name!r} has ended")
        if not pending.done():
            raise CallTimeout(f"the stream {self._request.name!r}", self._request.timeout_s)
        batch = pending.result()
        self.pending = None
        if batch is not None:
            self.items.extend(batch)
            self.is_complete = not batch

    def close(self, error: BaseException | None) -> Future[None] | None:
        """Return the future of the generator's end, or None after a timeout, Ctrl-C or a cancellation."""
        self.abandon()
        if isinstance(self._error, TimeoutError) or not isinstance(error, Exception | None):
            return None
        return self.portal.clean_up(self._reading.until_closed)

    def abandon(self) -> None:
        """End the stream without a wait."""
        self._cleanup.close()
        if self._request.span is not None:
            self._request.span.end(self._error)
        if self.pending is not None:
            self.pending.cancel()
        self.close_soon()

    def close_soon(self) -> None:
        """Let the server close its generator. It takes no lock, so a finalizer may call it in any thread."""
        if self.portal.error is None:  # otherwise it has ended with the Bus, or is that of this process's parent
            self._reading.close_soon()


class BaseServiceStream:
    """What does not depend on how the reader waits."""

    _PREFIX: ClassVar[str]  # of ``with`` and ``for``

    def __init__(self, lifetime: Lifetime, request: PendingRequest) -> None:
        self._lifetime = lifetime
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


class ServiceStream(BaseServiceStream):
    """What ``Bus.stream`` returns. In its ``with`` block, ``for`` yields the items of the server's generator."""

    _PREFIX = ""

    def __enter__(self) -> Self:
        attachment = self._lifetime.attachment()
        attachment.portal.check_may_block()
        block = self._begin_block(attachment)
        try:
            self._wait(block)
        except BaseException:
            self._end_block().abandon()
            raise
        return self

    def __exit__(self, error_type: object = None, error: BaseException | None = None, *_: object) -> None:
        block = self._end_block()
        closed = block.close(error)
        if closed is not None:
            block.portal.wait_for(closed, CLEANUP_S_MAX + GRACE_S)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        block = self._current_block()
        if not block.items and not block.is_complete:
            block.portal.check_may_block()
            self._wait(block)
        if block.is_complete:
            raise StopIteration
        return REQUESTER.decoder.decode(block.items.popleft())

    def _wait(self, block: StreamBlock) -> None:
        with block.waiting() as pending:
            block.portal.wait_for(pending, block.limit_s)


class AsyncServiceStream(BaseServiceStream):
    """``ServiceStream`` for an ``AsyncBus``, with ``async with`` and ``async for``."""

    _PREFIX = "async "

    async def __aenter__(self) -> Self:
        attachment = await self._lifetime.async_attachment()
        block = self._begin_block(attachment)
        try:
            await self._wait(block)
        except BaseException:
            self._end_block().abandon()
            raise
        return self

    async def __aexit__(self, error_type: object = None, error: BaseException | None = None, *_: object) -> None:
        block = self._end_block()
        closed = block.close(error)
        if closed is not None:
            await block.portal.until_done(closed, CLEANUP_S_MAX + GRACE_S)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        """Cancelling it loses no item."""
        block = self._current_block()
        if not block.items and not block.is_complete:
            await self._wait(block)
        if block.is_complete:
            raise StopAsyncIteration
        return REQUESTER.decoder.decode(block.items.popleft())

    async def _wait(self, block: StreamBlock) -> None:
        with block.waiting() as pending:
            await block.portal.until_done(pending, block.limit_s)
