"""The caller of ``bus.request``, unless it is a task on the node's loop: see native/bus/requester.pxi.

    a thread, or a task ──> outbox ──> PendingRequest.start ──> native/bus/requests.pxi ──> the caller wakes

Such a caller keeps the time too, because its request may wait behind messages, or for a blocked loop.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from math import inf
from typing import Any

from zmqcluster.bus.awaits import AWAIT_CHECKS, MISSING, MissingAwait
from zmqcluster.bus.checks import checked_service_name, checked_timeout
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.payloads import PlainDecoder
from zmqcluster.bus.portal import Portal
from zmqcluster.core import BaseRequester, PendingRequest, TaskWaiter, ThreadWaiter
from zmqcluster.support.interrupts import run_to_end

__all__ = ["GRACE_S", "REQUESTER", "REQUEST_TIMEOUT_S"]

REQUEST_TIMEOUT_S = 5.0
GRACE_S = 0.25  # the node's own timeout should come first, because its error says more


class Requester(BaseRequester):
    def request(self, lifetime: Lifetime, name: str, arguments: tuple[object, ...], timeout_s: float | None) -> Any:
        """The body of ``Bus.request``."""
        request = self.new_request(name, arguments, timeout_s)
        if request.span is None:
            return self._wait_through_outbox(request, lifetime)
        with request.span:
            return self._wait_through_outbox(request, lifetime)

    def _wait_through_outbox(self, request: PendingRequest, lifetime: Lifetime) -> Any:
        attachment = lifetime.attachment()
        waiter = ThreadWaiter()
        queued = None
        try:
            queued = _put_in_outbox(request, attachment, waiter.wake)
            waiter.wait(_limit_s(request), attachment.portal.check_of_wait())
        finally:
            run_to_end(_withdraw, request, attachment.portal, queued)
        return self.decoder.decode(request.result())

    async def await_through_outbox(self, request: PendingRequest, lifetime: Lifetime) -> Any:
        attachment = await lifetime.async_attachment()
        waiter = TaskWaiter()
        queued = None
        try:
            queued = _put_in_outbox(request, attachment, waiter.wake)
            await waiter.wait(_limit_s(request), attachment.portal.check_of_wait())
        finally:
            _withdraw(request, attachment.portal, queued)
        return self.decoder.decode(request.result())

    def checked(self, name: object, timeout_s: object) -> str:
        """Return the name as a plain ``str``. Raises ConfigError."""
        text = checked_service_name(name)
        checked_timeout(timeout_s)
        return text

    def missing_await(self) -> Exception:
        return MissingAwait(MISSING.format("bus.request(name, ...)"))


REQUESTER = Requester(PlainDecoder(exact=None, record=None, fields={}), AWAIT_CHECKS)


def _put_in_outbox(request: PendingRequest, attachment: BusAttachment, wake: Callable[[], None]) -> Future[None] | None:
    request.call_when_settled(wake)
    attachment.portal.requests[request] = None
    return attachment.portal.outbox.put(attachment.start_request, (request,))


def _limit_s(request: PendingRequest) -> float:
    return inf if request.timeout_s is None else request.timeout_s + GRACE_S


def _withdraw(request: PendingRequest, portal: Portal, queued: Future[None] | None) -> None:
    portal.requests.pop(request, None)
    if request.withdraw():
        if queued is not None:
            queued.cancel()
        portal.call_soon(request.cancel)
