"""``BusPublisher``: the calls of ``bus.publish`` that the core cannot finish by itself. See native/bus/publisher.pxi.

A blocking ``publish`` waits for the start, and while the outbox is full. Some callers would wait forever: one on the
node's own loop, a handler of logging, and a signal handler that has interrupted the start. They use the reserve of the
outbox instead.
"""

from __future__ import annotations

from zmqcluster.bus.awaits import AWAIT_CHECKS
from zmqcluster.bus.checks import check_flag, checked_topic
from zmqcluster.bus.headers import checked_headers, encode_headers
from zmqcluster.bus.lifecycle.attachment import CLOSED
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.log_calls import LogCall, current_log_call
from zmqcluster.bus.payloads import allocate_shared
from zmqcluster.core import BasePublisher, Delivery
from zmqcluster.errors import ClusterError, NoConnectionError, UsageError
from zmqcluster.program.host.node_host import HOST

__all__ = ["BusPublisher"]


class BusPublisher(BasePublisher):
    """Publishes for one Bus, in any thread. The core calls these methods."""

    checked_headers = staticmethod(checked_headers)
    encode_headers = staticmethod(encode_headers)

    def __init__(self, lifetime: Lifetime) -> None:
        super().__init__(lifetime, HOST, allocate_shared, AWAIT_CHECKS)
        self._lifetime = lifetime

    def checked(self, topic: object, retain: object) -> str:
        """Return the topic as a plain ``str``. Raises ConfigError."""
        check_flag(retain, "retain")
        return checked_topic(topic)

    def may_trace(self) -> bool:
        """A record of the log gets no span, because the export of that span may log the next record."""
        return current_log_call() is None

    def publish_with_care(self, message: Delivery) -> None:
        """The Bus is not open, or its outbox is full, or the value is retained."""
        session = self._lifetime.current
        log_call = current_log_call()
        if log_call is not None:
            self._publish_record(log_call, message)
        elif session is not None and session.is_stopped_by_wait():
            session.publish_or_drop(message)
        else:
            session = self._lifetime.session()
            try:
                session.enqueue(message)
            except (UsageError, NoConnectionError):
                HOST.end_daemon_thread()
                raise

    def _publish_record(self, log_call: LogCall, message: Delivery) -> None:
        """A record that the Bus cannot take goes to stderr. An exception would end whatever has logged it."""
        try:
            session = self._lifetime.running()
            if session is None and (log_call.is_of_node or HOST.is_exiting or HOST.has_exited):
                raise UsageError(CLOSED)
            if session is None:
                session = self._lifetime.started(will_block=False)
            session.publish_or_drop(message)
        except ClusterError:
            if not log_call.use_last_resort():
                raise

    def on_published_after_exit(self) -> None:
        """A late handler of ``atexit`` has published. Nothing else would stop the node that it has started."""
        if not self._lifetime.blocks_count and current_log_call() is None:
            HOST.stop()

    async def await_with_care(self, message: Delivery) -> None:
        """``publish_with_care`` for a task, and also for a process or a busy link."""
        session = await self._lifetime.async_session()
        outbox = session.outbox
        is_routed = not message.is_retained and outbox.route_at_once(message)
        has_waited = not is_routed and await session.enqueue_from_task(message)
        if not has_waited and outbox.turns.is_over():
            await outbox.turns.pass_on()
