"""The last casts of a Django application under uvicorn, which ends its process by SIGTERM, without exit hooks.

Django has no lifespan in which the node could stop. But uvicorn waits for unfinished requests before it exits, and
Django sends ``request_finished`` after the response. The request that has finished last therefore stays open while
casts are unconfirmed. No response is delayed, and only one request waits, however long an outage lasts.

The requests of a keep-alive connection may share one thread, because asyncio leaks the context of a request with a
large body into the later ones. A request therefore stops waiting when its thread has other work.
"""

import logging
import time

from zmqcluster.core import Scheduler
from zmqcluster.program.web_server import ServerShutdown, is_asgi_view, is_uvicorn
from zmqcluster.runtime.introspection import is_pool_thread_wanted
from zmqcluster.runtime.lifecycle.first_process import FINISH_S_MAX
from zmqcluster.support.lazy_imports import uses_durable

log = logging.getLogger("zmqcluster.node")

POLL_S = 0.01


class LastCasts:
    """Keeps uvicorn running for the casts of one node.

    Args:
        shutdown_s: the longest delay of uvicorn's shutdown.
    """

    def __init__(self, scheduler: Scheduler, shutdown_s: float) -> None:
        self._scheduler = scheduler
        self._shutdown_s = shutdown_s
        self._last_request = object()

    def on_request_finished(self, **_: object) -> None:
        """Wait in the request's thread until the casts are confirmed, or until a later request waits for them."""
        count = self._count()
        if not (count and is_uvicorn() and is_asgi_view()):
            return
        request = object()
        self._last_request = request
        shutdown = ServerShutdown()
        progress_s = time.monotonic()
        while count and self._last_request is request and not is_pool_thread_wanted():
            time.sleep(POLL_S)
            count, count_before = self._count(), count
            if count < count_before or not shutdown.has_lasted(0.0):
                progress_s = time.monotonic()
            if count and (time.monotonic() - progress_s > FINISH_S_MAX or shutdown.has_lasted(self._shutdown_s)):
                log.warning("uvicorn exits before workers have confirmed %d cast(s), which may be lost", count)
                return

    def _count(self) -> int:
        if not uses_durable() or self._scheduler.has_left:
            return 0
        from zmqcluster.durable.workers.send_queue import SEND_QUEUE

        queue = self._scheduler.node_local.get(SEND_QUEUE)
        return 0 if queue is None else sum(tuple(queue.casts_counts.values()))  # a copy: the node's thread adds kinds
