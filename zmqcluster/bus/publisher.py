# cython: language_level=3, annotation_typing=False
"""The caller's side of ``bus.publish``: it checks and encodes in its own thread, and gives the bytes to the outbox.

A blocking ``publish`` waits for the start, and while the outbox is full. Some callers would wait forever: one on the
node's own loop, a handler of logging, and a signal handler that has interrupted the start. They use the reserve of the
outbox instead.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

from asyncio import _get_running_loop
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any

from zmqcluster.bus.checks import check_flag, checked_text, checked_topic
from zmqcluster.bus.lifetime import Lifetime
from zmqcluster.bus.log_calls import LogCall, current_log_call
from zmqcluster.bus.session import CLOSED, Session
from zmqcluster.bus.values import encode_published
from zmqcluster.bus.waiting import Turns
from zmqcluster.core import Encoded
from zmqcluster.errors import ClusterError, NoConnectionError, UsageError
from zmqcluster.native.long_payload import Payload
from zmqcluster.program.host.node_host import HOST

__all__ = ["Publisher"]


class Outlet:
    """What each message needs of an open session."""

    def __init__(self, session: Session) -> None:
        loop = session.portal.loop
        assert loop is not None
        self.session = session
        self.portal = session.portal
        self.outbox = session.portal.outbox
        self.loop = loop
        self.turns = Turns(loop)
        self._is_loop_running = loop.is_running
        self._broadcast = session.endpoint.topics.broadcast
        self._try_broadcast = session.endpoint.topics.try_broadcast

    def is_usable(self) -> bool:
        return self.outbox.is_accepting() and self._is_loop_running()

    def send_at_once(self, topic: str, payload: Payload) -> bool:
        """Only a plain task on the node's loop can: links order messages by process, and the outbox is none."""
        return self.outbox.is_accepting() and not self.outbox.steps and self._try_broadcast(topic, payload)

    def offer(self, topic: str, payload: Payload) -> bool:
        """Return whether the outbox has taken the message, without a wait."""
        return self.outbox.offer(self._broadcast, (topic, Encoded(payload)), len(payload))

    def queue(self, topic: str, payload: Payload, retain: bool) -> Future[None] | None:
        """Return a future if the caller has to wait."""
        if retain:
            return self.outbox.put(self.session.endpoint.publish_retained, (topic, payload), len(payload), True)
        is_on_loop = _get_running_loop() is self.loop
        return self.outbox.put(self._broadcast, (topic, Encoded(payload)), len(payload), is_on_loop)


class Publisher:
    """Publishes for one Bus, in any thread.

    Its Outlet lies in a list. Without the GIL, a thread could free a compiled attribute while another reads it.
    """

    def __init__(self, lifetime: Lifetime) -> None:
        self._lifetime = lifetime
        self._outlet: list[Outlet | None] = [None]

    def publish(self, topic: str, value: object, retain: bool) -> None:
        topic = _checked(topic, retain)
        payload = encode_published(value)
        outlet = self._usable_outlet()
        if outlet is None or retain or not outlet.offer(topic, payload):
            self._publish_with_care(topic, payload, retain)
        if not self._lifetime.blocks_count and HOST.has_exited and current_log_call() is None:
            HOST.stop()  # in a late handler of ``atexit``

    def _publish_with_care(self, topic: str, payload: Payload, retain: bool) -> None:
        """The Bus is not open, or its outbox is full, or the value is retained."""
        session = self._lifetime.current
        log_call = current_log_call()
        if log_call is not None:
            self._publish_record(log_call, topic, payload, retain)
        elif session is not None and session.is_stopped_by_wait():
            session.publish_or_drop(topic, payload, retain)
        else:
            outlet = self._outlet_of(self._lifetime.session())
            try:
                sent = outlet.queue(topic, payload, retain)
                if sent is not None:
                    outlet.portal.result(sent)
            except (UsageError, NoConnectionError):
                HOST.end_daemon_thread()
                raise

    def _publish_record(self, log_call: LogCall, topic: str, payload: Payload, retain: bool) -> None:
        """A record that the Bus cannot take goes to stderr. An exception would end whatever has logged it."""
        try:
            session = self._lifetime.running()
            if session is None and (log_call.is_of_node or HOST.is_exiting or HOST.has_exited):
                raise UsageError(CLOSED)
            if session is None:
                session = self._lifetime.started(will_block=False)
            session.publish_or_drop(topic, payload, retain)
        except ClusterError:
            if not log_call.use_last_resort():
                raise
        else:
            if session.is_open:
                self._outlet_of(session)

    def prepare(self, topic: str, value: object, retain: bool) -> Coroutine[Any, Any, None]:
        """Take the value as it is now, and return the coroutine that publishes it."""
        return self._publish(_checked(topic, retain), encode_published(value), retain)

    def _usable_outlet(self) -> Outlet | None:
        outlet = self._outlet[0]
        if outlet is not None and outlet.session is self._lifetime.current and outlet.is_usable():
            return outlet
        return None

    def _outlet_of(self, session: Session) -> Outlet:
        outlet = self._outlet[0]
        if outlet is None or outlet.session is not session:
            outlet = Outlet(session)
            self._outlet[0] = outlet
        return outlet

    async def _publish(self, topic: str, payload: Payload, retain: bool) -> None:
        outlet = self._usable_outlet()
        may_skip_queue = True
        if outlet is None:
            outlet = self._outlet_of(await self._lifetime.async_session())
            may_skip_queue = _get_running_loop() is outlet.loop
        if retain or not (may_skip_queue and outlet.send_at_once(topic, payload)):
            sent = outlet.queue(topic, payload, retain)
            if sent is not None:
                await outlet.portal.outcome(sent)
                return
        if outlet.turns.is_over():
            await outlet.turns.pass_on()


def _checked(topic: str, retain: bool) -> str:
    if retain is not False:
        check_flag(retain, "retain")
    if type(topic) is str:
        return checked_text(topic)
    return checked_topic(topic)
