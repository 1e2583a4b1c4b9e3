"""The reader's end of a Bus's stream, on the node's loop: a request that stays open, and the reader of otp/streams.

The request makes a server start a source: a process from which this reader fetches batches of items. Its reply comes
when the generator is closed. generator.py has the picture.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import cast

from zmqcluster.bus.services.caller import ServiceCaller, raised_by_service
from zmqcluster.core import Call, PendingRequest, current_scheduler
from zmqcluster.errors import CallTimeout, RemoteError, UsageError
from zmqcluster.ids import Pid
from zmqcluster.otp.streams.reading import Reading
from zmqcluster.otp.streams.source import NEXT
from zmqcluster.support.constants import CLEANUP_S_MAX

__all__ = ["ServiceReading"]


class ServiceReading(Reading):
    """The stream that ``asked`` describes. That request is never sent: its timeout is that of each single wait."""

    def __init__(self, asked: PendingRequest) -> None:
        super().__init__(repr(asked.name), asked.timeout_s)
        self._asked = asked
        self._has_answer = asyncio.Event()  # the source is known, or the request has ended
        self._has_request_ended = asyncio.Event()

    @property
    def is_complete(self) -> bool:
        """Whether no batch follows the last result of ``next_batch``."""
        return self._is_complete

    async def open(self, caller: ServiceCaller) -> None:
        """Wait until a server has begun the stream. Raises as a request does."""
        self._caller = caller
        try:
            await self._open()
        except BaseException as error:
            self._break(type(error).__name__)
            raise

    async def next_batch(self) -> list[bytes]:
        """Return the items that are ready, at least one. After the last item, it returns none."""
        try:
            if not self._is_complete:
                await self._fetch()
        except RemoteError as error:
            restored_error = raised_by_service(error, self._asked.raises)
            raise restored_error from restored_error.__cause__
        except CallTimeout:
            self._caller.timeouts.add(cast(Pid, self._source).node, self._asked.name, ())
            raise
        batch = list(self._items)
        self._items.clear()
        return batch

    async def until_closed(self) -> None:
        """After ``close_soon``: wait a while until the server has closed its generator."""
        with suppress(TimeoutError):
            async with asyncio.timeout(CLEANUP_S_MAX):
                await self._has_request_ended.wait()

    async def _start_source(self, stand_in: Pid) -> Pid:
        asked = self._asked
        request = PendingRequest(asked.name, (stand_in, *asked.arguments), None, asked.span, asked.raises)
        request.call_when_settled(self._on_request_ended)
        self._caller.start(request)
        try:
            async with asyncio.timeout(asked.timeout_s):
                await self._has_answer.wait()
        except TimeoutError:
            request.cancel()
            if request.may_have_run:
                self._caller.timeouts.add("", asked.name, ())
                raise CallTimeout(f"the service {asked.name!r}", asked.timeout_s) from None
            raise self._caller.timeout_error(asked, self._caller.has_instances(asked.name)) from None
        except BaseException:
            request.cancel()
            raise
        if self._source is None:
            raise self._error_of(request)
        return self._source

    def _error_of(self, request: PendingRequest) -> Exception:
        """Return why the request has ended without a source."""
        try:
            request.result()
        except Exception as error:
            return error
        return UsageError(f"the stream {self.name} was closed before it began")

    async def _receive_source(self) -> Pid:
        self._source = source = await super()._receive_source()
        self._has_answer.set()
        return source

    def _ask_for_batch(self, source: Pid) -> Call:
        """An internal call has no span of its own, and gets through a connection that messages have filled."""
        return current_scheduler().call_internal(source, NEXT, self._timeout_s, None)

    def _on_request_ended(self) -> None:
        self._has_request_ended.set()
        self._has_answer.set()
