"""``prepare_handler``: checks the arguments of ``bus.on``, and chooses the kind of its handler."""

import asyncio
from typing import Any

from zmqcluster.bus.checks import check_callback
from zmqcluster.bus.handlers.binding import HandlerBinding, Start
from zmqcluster.bus.handlers.handler import Handlers
from zmqcluster.bus.handlers.kept_handler import KeptHandler, start_kept_handler
from zmqcluster.bus.handlers.message_handler import MessageHandler
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.reruns import origin_of
from zmqcluster.bus.subscriptions.plan import SubscriptionOptions, SubscriptionPlan


def prepare_handler(
    scope: str, topic: object, binding: HandlerBinding, kind: Any, options: SubscriptionOptions
) -> Start[MessageHandler]:
    """Call it in the caller of ``bus.on``. The result starts the handler, on the node's loop."""
    function = binding.for_notices()
    if (on_lagged := options.get("on_lagged")) is not None:
        options = {**options, "on_lagged": binding.for_gaps(on_lagged)}
    plan = SubscriptionPlan(scope, topic, kind, **options)
    if binding.method is None:  # the binding has checked a method
        check_callback(function, "on", ("message",))
    if plan.queue is None:
        binding.check_single_delivery(plan.topic)
    origin = origin_of(scope, "on", (plan.filters, plan.queue), function, warns_of_doubt=True)

    async def start(attachment: BusAttachment, loop: asyncio.AbstractEventLoop | None) -> MessageHandler:
        if binding.is_kept:
            return await start_kept_handler(attachment, plan, function, loop, binding, origin)
        handlers = attachment.endpoint.start_handlers(Handlers, attachment.outbox.flush)
        handler = MessageHandler(attachment, plan, function, loop, binding)
        await handlers.start(handler, origin)
        return handler

    async def start_with_values(attachment: BusAttachment, loop: asyncio.AbstractEventLoop | None) -> MessageHandler:
        handler = await binding.starting(start)(attachment, loop)
        if isinstance(handler, KeptHandler):  # its server owns the handler by now, and may exit during this wait
            await handler.until_values_delivered()
        return handler

    return start_with_values
