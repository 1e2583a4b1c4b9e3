"""Tunnel: a ``Dial`` to a peer that only dials, through the nodes that have a session with it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from zmqcluster.native.frame_io import CallableFrameSender
from zmqcluster.network.protocol.session.handshake import RELAYED
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.runtime.connections.relay.protocol.packets import ACK, DATA, MISSING, PROBE, REPLY, Packet
from zmqcluster.runtime.connections.relay.protocol.send_window import SendWindow

__all__ = ["Tunnel"]


class Tunnel:
    """``number`` grows with each tunnel of this node. ``via`` is the node that carries it now."""

    endpoint = RELAYED

    def __init__(
        self,
        peer: str,
        number: int,
        via: str,
        send: Callable[[str, Packet], None],
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
    ) -> None:
        self.peer, self.number, self.via = peer, number, via
        self.frame_sender = CallableFrameSender(self._push)
        self.is_closed = False
        self._send, self._on_event, self._on_reply = send, on_event, on_reply
        self._window = SendWindow()
        self._is_blocked = False
        self._awaited_count = self._probes_count = 0  # sent by the last check; since the last progress

    def established(self, source: bytes = b"") -> None:
        """Nothing to do."""

    def close(self) -> None:
        self.is_closed, self._window = True, SendWindow()

    def report(self, event: DialEvent) -> None:
        if not self.is_closed:
            self._on_event(event)

    def on_packet(self, via: str, packet: Packet) -> None:
        window = self._window
        if packet.kind == REPLY:
            self._on_reply(packet.body)
        elif packet.kind in (ACK, MISSING) and packet.number >= window.acked_count:
            window.on_ack(packet.number)
            if packet.kind == MISSING and self._probes_count:
                self.switch_to(via)
            self._probes_count = 0
            if self._is_blocked and window.has_room:
                self._is_blocked = False
                self.report(DialEvent.WRITABLE)
        elif packet.kind == MISSING and not packet.number and self._probes_count:  # the peer has dropped its end
            self.report(DialEvent.DISCONNECTED)

    def switch_to(self, via: str) -> None:
        self.via = via
        for number, frame in enumerate(self._window.unacked, self._window.acked_count):
            self._send(via, Packet(DATA, self.peer, self.number, number, frame))

    def check(self, routes: Sequence[str]) -> None:
        """Called periodically. If a frame is overdue, ask through each node in turn whether it has arrived."""
        window = self._window
        if window.unacked and window.acked_count < self._awaited_count:
            via = routes[(routes.index(self.via) + self._probes_count) % len(routes)]
            self._probes_count += 1
            self._send(via, Packet(PROBE, self.peer, self.number, window.sent_count))
        self._awaited_count = min(window.sent_count, window.acked_count + 1)

    def _push(self, frame: bytes) -> bool:
        self._is_blocked = self.is_closed or not self._window.has_room
        if not self._is_blocked:
            self._send(self.via, Packet(DATA, self.peer, self.number, self._window.add(frame), frame))
        return not self._is_blocked
