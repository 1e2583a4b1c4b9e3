"""The start of a service instance, which ``Bus.serve`` and ``AsyncBus.serve`` share."""

from __future__ import annotations

import asyncio

from zmqcluster.bus.handlers.binding import HandlerBinding, Start
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.reruns import origin_of
from zmqcluster.bus.services.servers import Server

__all__ = ["prepare_service"]


def prepare_service(
    scope: str, name: str, binding: HandlerBinding, concurrency: int, cancellable: bool
) -> Start[Server]:
    """Call this in the caller of ``serve``. The result starts the instance, on the node's loop."""
    function = binding.for_service()
    origin = origin_of(scope, "serve", name, function)

    async def start(attachment: BusAttachment, loop: asyncio.AbstractEventLoop | None) -> Server:
        return await attachment.endpoint.serve(name, function, concurrency, origin, loop, cancellable, binding.method)

    return binding.starting(start)
