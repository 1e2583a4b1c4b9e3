"""Base class of the processes that run a protocol core: it performs effects, sets the timer, and handles bad peers.

The driver has the same local name on every node, so peers need not know its pid. Only a peer that sends an invalid
message is disconnected. Every core drops its state of a peer at node down and resynchronizes in the next session, so no
message is missed silently.

A connection accepts the messages of a core however full it is. So a core bounds them by the answers of the peer, or
sends a ``Transfer``, whose parts wait for room.
"""

import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar, NamedTuple

from zmqcluster.core import PeerConnection, Scheduler, message
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid, Ref
from zmqcluster.network.protocol.effects import Broadcast, Effect, Emit, Respond, Send
from zmqcluster.network.protocol.transfer import Transfer
from zmqcluster.support.constants import INTERNAL_BYTES_MAX
from zmqcluster.support.frozen import frozen

log = logging.getLogger("zmqcluster.cluster")

ROUND_BYTES_MIN = 64 * 1024
ROUND_BYTES_MAX = INTERNAL_BYTES_MAX // 4
USERS_PER_OWN_BYTE = 4
STEP_PARTS_MAX = 8  # in one turn of the event loop; they take about a millisecond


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


# --- pacing of transfers


class PacedTransfer(NamedTuple):
    """A transfer of the process ``sender``, and the function that sends one of its parts."""

    transfer: Transfer
    sender: Pid
    send: Callable[[Any], None]


def start_transfer(
    scheduler: Scheduler, peer: str, transfer: Transfer, sender: Pid, send: Callable[[Any], None]
) -> None:
    """Call ``send`` with each part of ``transfer``, from the next turn of the event loop on.

    The rest is dropped when the session ends or ``sender`` exits: the next session or process begins anew.
    """
    connection = scheduler.connection_to(peer)
    if connection is None or connection.state != "up":
        return
    pacer = connection.pacer
    if pacer is None:
        pacer = TransferPacer(scheduler, connection)
        connection.pace_transfers_with(pacer)
    pacer.add(PacedTransfer(transfer, sender, send))


def is_transferring(scheduler: Scheduler, peer: str, sender: Pid) -> bool:
    """Whether parts of a transfer of ``sender`` to ``peer`` are not sent yet."""
    connection = scheduler.connection_to(peer)
    return connection is not None and connection.pacer is not None and connection.pacer.has_parts_of(sender)


class TransferPacer:
    """Sends the transfers of one session as fast as the connection takes them.

        a round:   a part of each transfer in turn, up to the round's bytes ──> wait until these are sent ──> next round

    All transfers to one peer share one pacer, so only one round waits in the connection, whatever their number and
    size. A round is as large as the free part of the window, so it fills a fast link, and calls on a slow one wait for
    little more than one part. If users keep the connection full, a round waits behind their bytes, and grows with them:
    the transfers then get about a tenth of the link.
    """

    def __init__(self, scheduler: Scheduler, connection: PeerConnection) -> None:
        self._scheduler = scheduler
        self._connection = connection
        self._waiting: deque[PacedTransfer] = deque()
        self._senders: dict[Pid, None] = {}  # the processes with parts in the current round
        self._is_running = False

    def add(self, paced: PacedTransfer) -> None:
        # A transfer that was replaced must not pile up here while the peer reads nothing.
        self._waiting = deque(each for each in self._waiting if self._has_parts(each))
        self._waiting.append(paced)
        if not self._is_running:
            self._is_running = True
            self._scheduler.loop.call_soon(self._begin_round, context=self._scheduler.context)

    def has_parts_of(self, sender: Pid) -> bool:
        return sender in self._senders or any(each.sender == sender and each.transfer for each in self._waiting)

    def _has_parts(self, paced: PacedTransfer) -> bool:
        return bool(paced.transfer) and self._scheduler.is_alive(paced.sender)

    def _begin_round(self) -> None:
        self._senders.clear()
        if not self._waiting:
            self._is_running = False
            return
        connection = self._connection
        free_bytes = connection.window_bytes - (connection.sent_bytes - connection.acked_bytes)
        share_bytes = connection.shared_buffered_bytes // USERS_PER_OWN_BYTE
        self._step(min(max(ROUND_BYTES_MIN, free_bytes, share_bytes), ROUND_BYTES_MAX))

    def _step(self, left_bytes: int) -> None:
        """Send the next parts of a round that still has ``left_bytes``."""
        connection = self._connection
        for _ in range(STEP_PARTS_MAX):
            if connection.state != "up":
                return
            if left_bytes <= 0 or not self._waiting:
                connection.when_sent(list(self._senders), self._begin_round)
                return
            written_bytes = connection.sent_bytes + connection.buffered_bytes
            self._send_part(self._waiting.popleft())
            left_bytes -= connection.sent_bytes + connection.buffered_bytes - written_bytes
        self._scheduler.loop.call_soon(self._step, left_bytes, context=self._scheduler.context)

    def _send_part(self, paced: PacedTransfer) -> None:
        if not self._has_parts(paced):
            return
        self._senders[paced.sender] = None
        try:
            paced.send(paced.transfer.next_part())
        except Exception:  # such as a value that was changed in place, and can no longer be encoded
            log.exception("%r cannot send to %s, and is killed", paced.sender, self._connection.node)
            self._scheduler.exit(paced.sender, paced.sender, Kill())  # the peer must not wait for the rest
            return
        if paced.transfer:
            self._waiting.append(paced)
