"""A task whose ``bus.request`` cannot skip the outbox, and the errors of all callers: see native/bus/requester.pxi.

    a task ──> outbox ──> PendingRequest.start ──> native/bus/requests.pxi ──> the caller wakes
"""

from __future__ import annotations

import asyncio
from typing import Any

from zmqcluster.bus.awaits import AWAIT_CHECKS, MISSING, MissingAwait
from zmqcluster.bus.checks import checked_service_name, checked_timeout
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.payloads import PlainDecoder
from zmqcluster.core import BaseRequester, PendingRequest, TaskWaiter

__all__ = ["REQUESTER", "REQUEST_TIMEOUT_S"]

REQUEST_TIMEOUT_S = 5.0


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
        return self.decoder.decode(request.result())

    def checked(self, name: object, timeout_s: object) -> str:
        """Return the name as a plain ``str``. Raises ConfigError."""
        text = checked_service_name(name)
        checked_timeout(timeout_s)
        return text

    def missing_await(self) -> Exception:
        return MissingAwait(MISSING.format("bus.request(name, ...)"))


REQUESTER = Requester(PlainDecoder(exact=None, record=None, fields={}), AWAIT_CHECKS)
