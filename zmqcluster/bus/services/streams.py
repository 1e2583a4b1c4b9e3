"""The streams that a Bus reads: the block of each, and its errors. native/bus/stream_reader.pxi reads the items."""

from collections.abc import Callable
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Self

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.services.requester import REQUESTER
from zmqcluster.bus.services.servers import Services
from zmqcluster.core import STREAM_BEGINNING, STREAM_OUTCOME, BaseDecoder, PendingRequest, StreamInbox, StreamReader
from zmqcluster.errors import CallTimeout, ServerExited, UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.support.constants import CLEANUP_S_MAX
from zmqcluster.support.interrupts import GuardedBlock, run_to_end


class StreamBlock:
    """The open request of one stream. The Bus refers to this, and not to the stream, whose finalizer ends it."""

    def __init__(self, attachment: BusAttachment, request: PendingRequest) -> None:
        self.portal = attachment.portal
        self.inbox = StreamInbox(request, self.portal)
        self._attachment = attachment
        self._request = request
        self._queued: object = None

    def open(self) -> None:
        self.portal.call_at_end(self._on_bus_ended)
        self._queued = REQUESTER.put_in_outbox(self._request, self._attachment, self.inbox.on_outcome)

    def check_beginning(self) -> None:
        """After the wait for it: raise the error of a request that has not begun."""
        if self.inbox.has_begun:
            self.portal.requests.pop(self._request, None)  # or it would keep other requests from their fast paths
        else:
            REQUESTER.withdraw(self._request, self.portal, self._queued)
            self._request.result()

    def leave(self) -> None:
        """Let the server close its generator. Idempotent, and a finalizer may call it in any thread."""
        if self.portal.error is not None:  # it has ended with the Bus, or is that of this process's parent
            return
        if self.inbox.leave():
            self.portal.requests.pop(self._request, None)
            self.portal.call_soon(self.inbox.send_credit)
        else:
            REQUESTER.withdraw(self._request, self.portal, self._queued)
        self.portal.forget_at_end(self._on_bus_ended)

    def count_timeout(self) -> None:
        """On the node's loop."""
        if self.portal.error is None:
            caller = self._attachment.endpoint.start_services(Services).caller
            caller.timeouts.add(self.inbox.node or "", self._request.name, ())

    def _on_bus_ended(self) -> None:
        assert self.portal.error is not None
        self._request.abandon(copy(self.portal.error))
        self.inbox.leave()
        self.portal.call_soon(self.inbox.send_credit)
        self.portal.call_soon(self._request.cancel)


class BaseServiceStream(StreamReader):
    """What does not depend on how the reader waits. ``decoder`` is that of the items."""

    _PREFIX: ClassVar[str]  # of ``with`` and ``for``

    def __init__(self, lifetime: Lifetime, request: PendingRequest, decoder: BaseDecoder = REQUESTER.decoder) -> None:
        self._block: StreamBlock | None = None
        self._lifetime = lifetime
        super().__init__(request, decoder)

    def __del__(self) -> None:
        if self._is_in_block and self._block is not None:  # it was entered, and never left
            self._block.leave()

    def __repr__(self) -> str:
        return f"<stream {self._request.name!r}>"

    def _new_block(self, attachment: BusAttachment) -> StreamBlock:
        if self._block is not None:
            raise UsageError(f"a stream has only one block. For another one, {self._usage()}")
        block = StreamBlock(attachment, self._request)
        self._begin_reading(attachment, block.inbox)
        self._block = block
        return block

    def _end_block(self, error: BaseException | None) -> bool:
        """Idempotent. Return whether the generator is yet to be closed."""
        block = self._block
        if block is None:
            return False
        self._end_reading()
        block.leave()
        if self._request.span is not None:
            self._request.span.end(error if isinstance(error, Exception) else None)
        return block.portal.error is None and not block.inbox.has_outcome

    def _end_and_must_wait(self, error_type: object) -> bool:
        """Nobody waits for the generator's end after a timeout, Ctrl-C or a cancellation."""
        is_open = self._end_block(self._error)
        is_interrupted = isinstance(error_type, type) and not issubclass(error_type, Exception)
        return is_open and not is_interrupted and not isinstance(self._error, TimeoutError)

    def _usage(self) -> str:
        block = f"{self._PREFIX}with bus.stream({self._request.name!r}, ...) as items:"
        return f"write `{block}`, and in that block `{self._PREFIX}for item in items:`"

    def _refuse(self, *_: object) -> None:
        raise UsageError(f"this is a stream of zc.{self._PREFIX.strip().title()}Bus: {self._usage()}")

    # --- called by the core

    def _misuse(self) -> Exception:
        if self._block is None:
            return UsageError(f"a stream is read inside its block: {self._usage()}")
        if not self._is_in_block:
            return UsageError(f"the block of the stream {self._request.name!r} has ended: read it inside its block")
        if self._block.portal.error is not None:  # in a forked child, the other reader is a thread of the parent
            return copy(self._block.portal.error)
        return UsageError(f"the stream {self._request.name!r} has another reader: give each reader its own")

    def _timeout_error(self) -> Exception:
        return CallTimeout(self._whom(), self._request.timeout_s)

    def _cut_off_error(self) -> Exception:
        return ServerExited(self._whom(), Shutdown("the service was stopped"))

    def _whom(self) -> str:
        assert self._block is not None
        return f"the stream {self._request.name!r} on {self._block.inbox.node}"

    def _on_timeout(self) -> None:
        assert self._block is not None
        self._block.leave()
        self._block.portal.call_soon(self._block.count_timeout)


class ServiceStream[T = Any](GuardedBlock, BaseServiceStream):
    """The items of a remote generator, as returned by ``Bus.stream``. Iterate over them inside a ``with`` block.

    Iteration ends normally only if the generator has returned; otherwise it raises one of the errors of
    ``Bus.request``. Leaving the block closes the generator. A stream can be entered once, and has one reader at a time.
    Ctrl-C during a read does not lose an item.
    """

    _PREFIX = ""

    def __enter__(self) -> Self:
        attachment = self._lifetime.attachment()
        attachment.portal.check_may_block()
        block = self._new_block(attachment)
        try:
            block.open()
            self._wait(STREAM_BEGINNING, REQUESTER.limit_s(self._request))
            block.check_beginning()
        except BaseException as error:
            run_to_end(self._end_block, error)
            raise
        return self

    def _begin_exit(self, error_type: object) -> Callable[[], object] | None:
        return partial(self._wait, STREAM_OUTCOME, CLEANUP_S_MAX) if self._end_and_must_wait(error_type) else None

    if TYPE_CHECKING:  # a type checker reports the wrong forms itself

        def __iter__(self) -> Self: ...
        def __next__(self) -> T: ...

    else:
        __aenter__ = __aexit__ = __aiter__ = __anext__ = __await__ = BaseServiceStream._refuse


class AsyncServiceStream[T = Any](BaseServiceStream):
    """The items of a remote generator, as returned by ``AsyncBus.stream``. Use ``async for`` inside ``async with``.

    Iteration ends normally only if the generator has returned; otherwise it raises one of the errors of
    ``AsyncBus.request``. Leaving the block closes the generator. A stream can be entered once, and has one reader at a
    time. Cancelling a read does not lose an item.
    """

    _PREFIX = "async "

    async def __aenter__(self) -> Self:
        attachment = await self._lifetime.async_attachment()
        block = self._new_block(attachment)
        try:
            block.open()
            await self._wait_in_task(STREAM_BEGINNING, REQUESTER.limit_s(self._request))
            block.check_beginning()
        except BaseException as error:
            run_to_end(self._end_block, error)
            raise
        return self

    async def __aexit__(self, error_type: object = None, *_: object) -> None:
        if self._end_and_must_wait(error_type):
            await self._wait_in_task(STREAM_OUTCOME, CLEANUP_S_MAX)

    if TYPE_CHECKING:

        def __aiter__(self) -> Self: ...
        async def __anext__(self) -> T: ...

    else:
        __enter__ = __exit__ = __iter__ = __next__ = __await__ = BaseServiceStream._refuse
