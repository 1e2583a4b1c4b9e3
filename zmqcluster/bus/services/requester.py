"""A task whose ``bus.request`` cannot skip the outbox, and the errors of all callers: see native/bus/requests.pxi.

    a task ──> outbox ──> PendingRequest.start ──> native/bus/requests.pxi ──> the caller wakes
"""

import asyncio
from typing import Any

from zmqcluster.bus.awaits import AWAIT_CHECKS, MISSING, MissingAwait
from zmqcluster.bus.checks import checked_service_name, checked_timeout
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.payloads import PlainDecoder
from zmqcluster.bus.services.servers import Services
from zmqcluster.core import BaseRequester, PendingRequest, TaskWaiter
from zmqcluster.errors import CallTimeout


class Requester(BaseRequester):
    async def await_through_outbox(self, request: PendingRequest, lifetime: Lifetime) -> Any:
        attachment = await lifetime.async_attachment()
        waiter = TaskWaiter()
        queued = None
        try:
            queued = self.put_in_outbox(request, attachment, waiter.wake)
            attachment.portal.requests[request] = asyncio.current_task()  # a close waits for the requests of servers
            await waiter.wait(self.limit_s(request), attachment.portal.check_of_wait())
        finally:
            self.withdraw(request, attachment.portal, queued)
        return request.decoder.decode(self.result_or_error(request, attachment))

    def result_or_error(self, request: PendingRequest, attachment: BusAttachment | None) -> bytes:
        """As ``request.result``, in the caller's task. A timeout says if a server has waited for itself."""
        try:
            return request.result()
        except CallTimeout as error:
            services = attachment.endpoint.services if attachment is not None and attachment.is_open else None
            for server in services.servers() if services is not None else ():
                if server.name == request.name and (method := server.method_of_caller()):
                    error.with_details(own_method=method)
            raise

    def start_first(self, request: PendingRequest, attachment: BusAttachment) -> None:
        """On the node's loop: start a request that has entered the outbox before the Bus had services."""
        attachment.endpoint.start_services(Services).caller.start(request)

    def checked(self, name: object, timeout_s: object) -> str:
        """Return the name as a plain ``str``. Raises ConfigError."""
        text = checked_service_name(name)
        checked_timeout(timeout_s)
        return text

    def missing_await(self) -> Exception:
        return MissingAwait(MISSING.format("bus.request(name, ...)"))


class PlainResultDecoder(PlainDecoder):
    def __init__(self) -> None:
        super().__init__(None)
        self.reads_results = True


REQUESTER = Requester(PlainResultDecoder(), AWAIT_CHECKS)
