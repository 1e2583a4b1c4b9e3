"""The start of a service instance, which ``Bus.serve`` and ``AsyncBus.serve`` share."""

import asyncio
from collections.abc import Callable
from typing import Any

from zmqcluster.bus.handlers.binding import HandlerBinding, Start
from zmqcluster.bus.handlers.server_method import ServerMethod
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.reruns import origin_of, replace_earlier
from zmqcluster.bus.services.function import ServiceFunction, ServiceMethod
from zmqcluster.bus.services.generator import ServiceGenerator
from zmqcluster.bus.services.instance import ServiceInstance
from zmqcluster.bus.services.parameters import may_be_generator
from zmqcluster.bus.services.servers import Server, Services
from zmqcluster.cluster.groups.handle import start_for_node
from zmqcluster.core import current_scheduler
from zmqcluster.errors import ConfigError
from zmqcluster.native.declared_errors import ErrorClasses, Raises, declare
from zmqcluster.network.discovery.meetings import meet, need
from zmqcluster.network.discovery.protocol.needs import TAKE
from zmqcluster.otp.server.start import start_server


def prepare_service(
    scope: str, name: str, binding: HandlerBinding, concurrency: int, cancellable: bool, raises: Raises
) -> Start[Server]:
    """Call this in the caller of ``serve``. The result starts the instance, on the node's loop."""
    declared = declare(raises)
    if declared and binding.method is not None:  # the server would crash before the service sees the error
        raise ConfigError(f"declare the errors of {binding.name} at the method: @zc.{binding.method.kind}(raises=...)")
    function = binding.for_service()
    origin = origin_of(scope, "serve", name, function)

    async def start(attachment: BusAttachment, loop: asyncio.AbstractEventLoop | None) -> Server:
        services = attachment.endpoint.start_services(Services)
        server = await serve(
            services,
            name,
            function,
            concurrency=concurrency,
            loop=loop,
            cancellable=cancellable,
            raises=declared,
            method=binding.method,
        )
        attachment.endpoint.on_server_started()
        if origin is not None:
            try:
                await replace_earlier(server, origin)
            except asyncio.CancelledError:
                server.abandon()
                raise
        return server

    return binding.starting(start)


async def serve(
    services: Services,
    name: str,
    function: Callable[..., Any],
    *,
    concurrency: int = 1,
    loop: asyncio.AbstractEventLoop | None = None,
    cancellable: bool = False,
    raises: ErrorClasses = (),
    method: ServerMethod | None = None,
) -> Server:
    """Add an instance to the service ``name``. An async function runs on ``loop``, by default on the node's."""
    served: ServiceFunction
    if method is not None and method.kind == "call":
        served = ServiceMethod(name, function, concurrency, loop, cancellable, method)
    else:
        served_class = ServiceGenerator if may_be_generator(function) else ServiceFunction
        served = served_class(name, function, concurrency, loop, cancellable)
    served.declare(raises if method is None else method.raises)
    await start_for_node(services.groups)
    need(current_scheduler(), TAKE, services.groups.scope, name)
    await meet(current_scheduler())
    instance = await start_server(ServiceInstance, (served, services.groups), {})
    return await services.add(served, instance, method)
