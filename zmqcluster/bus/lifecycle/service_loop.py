"""Stops an async service with its event loop, if its node outlives that loop. It would fail all further requests."""

import asyncio
import logging
from concurrent.futures import Future

from zmqcluster.bus.portal import Portal
from zmqcluster.bus.services.servers import Server
from zmqcluster.program.host.futures import SharedFuture, settle

log = logging.getLogger("zmqcluster.bus")

NO_LOOP = "the service %r has ended, because its event loop has: it gets no further requests"


def stop_with_loop(portal: Portal, server: Server, loop: asyncio.AbstractEventLoop) -> None:
    """On the node's loop: start a task on ``loop``, which the end of ``asyncio.run`` cancels and waits for."""
    stopped: Future[None] = SharedFuture()
    server.call_when_stopped(lambda _: settle(stopped))

    async def watch() -> None:
        try:
            await portal.until_done(stopped)
        except asyncio.CancelledError:
            if not stopped.done() and portal.error is None:
                log.warning(NO_LOOP, server.name)
                await portal.outcome(portal.clean_up(server.stop))
            raise

    asyncio.run_coroutine_threadsafe(watch(), loop)
