# cython: language_level=3, annotation_typing=False
"""The caller's side of ``bus.publish``: it checks and encodes in its own thread, and gives the bytes to the outbox.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

from asyncio import _get_running_loop
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any

from zmqcluster.bus.checks import check_flag, checked_text, checked_topic
from zmqcluster.bus.lifetime import Lifetime
from zmqcluster.bus.placement import OWN_NODES
from zmqcluster.bus.session import Session
from zmqcluster.bus.values import encode_published
from zmqcluster.core import Encoded
from zmqcluster.errors import NoConnectionError, UsageError
from zmqcluster.native.long_payload import Payload

__all__ = ["Publisher"]


class Outlet:
    """What each message needs of an open session."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.outbox = session.outbox
        self.turns = session.turns
        self._is_loop_running = session.loop.is_running
        self._broadcast = session.endpoint.topics.broadcast
        self._try_broadcast = session.endpoint.topics.try_broadcast

    def is_usable(self) -> bool:
        return self.outbox.is_accepting() and self._is_loop_running()

    def send_at_once(self, topic: str, payload: Payload) -> bool:
        """Only a plain task on the node's loop can: links order messages by process, and the outbox is none."""
        return self.outbox.is_accepting() and not self.outbox.steps and self._try_broadcast(topic, payload)

    def queue(self, topic: str, payload: Payload, retain: bool) -> Future[None] | None:
        """Return a future if the caller has to wait."""
        if retain:
            self.session.has_state = True
            return self.outbox.put(self.session.endpoint.publish_retained, (topic, payload), len(payload), True)
        loop = _get_running_loop()
        is_on_loop = loop is not None and loop is self.session.loop
        return self.outbox.put(self._broadcast, (topic, Encoded(payload)), len(payload), is_on_loop)


class Publisher:
    """Publishes for one Bus, in any thread.

    The session holds its Outlet. Without the GIL, a thread could free a compiled attribute while another reads it.
    """

    def __init__(self, lifetime: Lifetime) -> None:
        self._lifetime = lifetime

    def publish(self, topic: str, value: object, retain: bool) -> None:
        topic = _checked(topic, retain)
        payload = encode_published(value)
        outlet = self._usable_outlet()
        if outlet is None or _get_running_loop() is not None:
            outlet = _outlet_of(self._lifetime.session())
        try:
            sent = outlet.queue(topic, payload, retain)
            if sent is not None:
                outlet.session.result(sent)
        except (UsageError, NoConnectionError):
            OWN_NODES.end_daemon_thread()
            raise
        if not self._lifetime.blocks_count and OWN_NODES.has_exited:  # in a late handler of ``atexit``
            OWN_NODES.stop()

    def prepare(self, topic: str, value: object, retain: bool) -> Coroutine[Any, Any, None]:
        """Take the value as it is now, and return the coroutine that publishes it."""
        return self._publish(_checked(topic, retain), encode_published(value), retain)

    def _usable_outlet(self) -> Outlet | None:
        session = self._lifetime.current
        if session is None:
            return None
        outlet: Outlet | None = session.outlet
        if outlet is not None and outlet.is_usable():
            return outlet
        return None

    async def _publish(self, topic: str, payload: Payload, retain: bool) -> None:
        outlet = self._usable_outlet()
        may_skip_queue = True
        if outlet is None:
            outlet = _outlet_of(await self._lifetime.async_session())
            may_skip_queue = _get_running_loop() is outlet.session.loop
        if retain or not (may_skip_queue and outlet.send_at_once(topic, payload)):
            sent = outlet.queue(topic, payload, retain)
            if sent is not None:
                await outlet.session.outcome(sent)
                return
        if outlet.turns.is_over():
            await outlet.turns.pass_on()


def _outlet_of(session: Session) -> Outlet:
    outlet: Outlet | None = session.outlet
    if outlet is None:
        outlet = session.outlet = Outlet(session)
    return outlet


def _checked(topic: str, retain: bool) -> str:
    if retain is not False:
        check_flag(retain, "retain")
    if type(topic) is str:
        return checked_text(topic)
    return checked_topic(topic)
