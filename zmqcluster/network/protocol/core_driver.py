"""Base class of the processes that run a protocol core: it performs effects, sets the timer, and handles bad peers.

The driver has the same local name on every node, so peers need not know its pid. Only a peer that sends an invalid
message is disconnected. Every core drops its state of a peer at node down and resynchronizes in the next session, so no
message is missed silently.

A connection accepts the messages of a core however full it is. So a core bounds them by the answers of the peer, or
sends a ``Transfer``, whose parts wait for room.
"""

import logging
from functools import partial
from typing import Any, ClassVar

from zmqcluster.core import Scheduler, message
from zmqcluster.ids import Pid, Ref
from zmqcluster.network.protocol.effects import Broadcast, Effect, Emit, Respond, Send
from zmqcluster.network.protocol.transfer import Transfer
from zmqcluster.network.protocol.transfer_pacer import start_transfer
from zmqcluster.support.frozen import frozen


@message(tag="replica.tick")
@frozen
class Tick:
    """The core's deadline has come."""


class CoreDriver:
    """A subclass sets the attributes below, and calls ``_on_tick`` when its process ``_me`` receives a ``Tick``.

    To reorder, drop or add messages between the drivers, it overrides ``_send`` and ``_take_message``.
    """

    _log: ClassVar[logging.Logger]
    _envelope: ClassVar[type[Any]]  # the class of the messages between drivers; it takes the sending node and a content

    _name: str
    _core: Any  # a protocol core; each subclass declares its type
    _scheduler: Scheduler
    _me: Pid
    _timer: Ref | None = None
    _timer_ms = 0

    def now_ms(self) -> int:
        """Return the core's time. It agrees roughly between machines and never goes back."""
        raise NotImplementedError

    def on_event(self, event: Any) -> None:
        """Handle an event that the core emitted."""
        raise NotImplementedError

    def _publish(self, inner: Any) -> None:
        """Publish a message of the core by gossip."""
        raise NotImplementedError

    def _disconnect(self, peer: str) -> None:
        """End the session with ``peer``."""
        raise NotImplementedError

    def perform(self, effects: list[Effect]) -> None:
        for effect in effects:
            if type(effect) is Respond:  # three times as fast as a match statement
                effect.ref.reply(effect.value)
            elif type(effect) is Emit:
                self.on_event(effect.event)
            elif type(effect) is Send:
                self._send(effect.peer, effect.message)
            elif type(effect) is Broadcast:
                self._publish(effect.message)

    def _send(self, peer: str, inner: Any) -> None:
        """Send a message, or start a transfer. Works in a callback or in another process, too."""
        if isinstance(inner, Transfer):
            start_transfer(self._scheduler, peer, inner, self._me, partial(self._send_now, peer))
        else:
            self._send_now(peer, inner)

    def _send_now(self, peer: str, inner: Any) -> None:
        """Send a message without back pressure from the connection, or from the peer's mailboxes."""
        self._scheduler.deliver_internal(self._me, (self._name, peer), self._envelope(self._me.node, inner))

    def _has_room(self, peer: str) -> bool:
        """Whether a message that could also wait in a transfer may be sent at once."""
        connection = self._scheduler.connection_to(peer)
        return connection is None or connection.has_internal_room()

    def _on_peer_message(self, peer: str, inner: Any, now_ms: int) -> None:
        """Pass a peer's message to the core. An invalid one ends the session with that peer, like a malformed frame.

        It must not crash the driver: a peer that repeats the message would exhaust the restarts of our supervisor.
        """
        try:
            self._take_message(peer, inner, now_ms)
        except Exception:
            kind = type(inner).__name__  # its values may be states
            self._log.exception("%s: %s sent an invalid message, ending the session: %s", self._name, peer, kind)
            self._disconnect(peer)

    def _take_message(self, peer: str, inner: Any, now_ms: int) -> None:
        """Give the core a message of a peer. An exception ends the session with that peer."""
        self.perform(self._core.on_message(peer, inner, now_ms))

    def _on_tick(self, now_ms: int) -> None:
        self._timer = None
        self.perform(self._core.on_tick(now_ms))

    def _set_timer(self) -> None:
        """Set the timer to the core's deadline, unless it fires earlier already."""
        deadline_ms = self._core.deadline_ms()
        if deadline_ms is None or (self._timer is not None and self._timer_ms <= deadline_ms):
            return
        if self._timer is not None:
            self._scheduler.cancel_timer(self._timer)
        self._timer_ms = deadline_ms
        self._timer = self._scheduler.send_after(max(deadline_ms - self.now_ms(), 1) / 1000, self._me, Tick())
