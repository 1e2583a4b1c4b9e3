"""``BusQueues``: what one Bus has for stored queues, from its first use of them until its end."""

import asyncio

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.stored_queues.appender import Appender
from zmqcluster.bus.stored_queues.node_queues import acquire_queues
from zmqcluster.bus.stored_queues.shared_timer import SharedTimer


def queues_of(attachment: BusAttachment) -> BusQueues:
    """The first call must be on the node's loop. Raises ConfigError, and UsageError after the close."""
    queues = attachment.endpoint.start_stored_queues(lambda: BusQueues(attachment))
    assert isinstance(queues, BusQueues)
    return queues


class BusQueues:
    """It lives on the node's loop.

    Attributes:
        of_node: the connections and wake-ups, which it keeps open for its appender, consumers and handles.
        is_open: False once its close has begun.
        timers: by event loop, the timer of the tasks that wait for a commit.
    """

    def __init__(self, attachment: BusAttachment) -> None:
        self.of_node = acquire_queues()
        self.appender = Appender(attachment, self.of_node)
        self.timers: dict[object, SharedTimer] = {}
        self.is_open = True
        self._releasing: asyncio.Task[None] | None = None
        attachment.portal.call_at_end(lambda: attachment.portal.call_soon(self._release))

    async def close(self, limit_s: float) -> None:
        self.is_open = False
        await self.appender.wait_for_calls(limit_s)
        await asyncio.shield(self._release())

    def _release(self) -> asyncio.Task[None]:
        if self._releasing is None:
            self.is_open = False
            self.appender.stop()
            self._releasing = asyncio.create_task(self.of_node.release())
        return self._releasing
