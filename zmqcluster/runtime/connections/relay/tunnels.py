"""Routing table of a peer that only dials: whom else to dial, and which nodes can carry a tunnel to whom."""

import asyncio
import secrets
from collections.abc import Callable, Sequence
from dataclasses import field
from itertools import count

from zmqcluster.core import hash64
from zmqcluster.errors import ConnectionFailed
from zmqcluster.native.frame_io import CallableFrameSender
from zmqcluster.network.protocol.session.handshake import (
    DIALS,
    MESH,
    RELAYED,
    Neighbour,
    NodeDescription,
    local_endpoints,
)
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.wire.frames import Kind
from zmqcluster.runtime.connections.relay import protocol
from zmqcluster.runtime.connections.relay.protocol import ACK, DATA, MISSING, PROBE, REPLY, Packet, SendWindow
from zmqcluster.support.frozen import mutable

# Then the number of the tunnel, and the name of its sender. Random, because a dialler may choose its own routing id.
TUNNEL_SOURCE = b"\x03" + secrets.token_bytes(16)
NUMBER, SENDER = slice(len(TUNNEL_SOURCE), len(TUNNEL_SOURCE) + 8), slice(len(TUNNEL_SOURCE) + 8, None)
DELTA = bytes((Kind.DELTA,))
# The body of a PROBE before the first ACK, which MISSING repeats. An ACK may overtake that answer through another node.
EARLY = b"\x01"
NO_ROUTE = "it accepts no connections, and no node has a session with both"
CHECKS_PER_PROBE_MAX = 32  # about three seconds with the default timing


class Tunnel:
    """A ``Dial`` to a peer that only dials, through the nodes that have a session with it.

    ``number`` grows with each tunnel of this node. ``via`` is the node that carries it now.
    """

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
        self._overdue_count = 0  # the consecutive checks that have found the oldest frame unacknowledged

    def established(self, source: bytes = b"") -> None:
        """Nothing to do."""

    @property
    def has_unacked_frames(self) -> bool:
        return bool(self._window.unacked)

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
        elif packet.kind == MISSING and not packet.number and self._probes_count and packet.body != EARLY:
            self.report(DialEvent.DISCONNECTED)  # the peer has dropped its end

    def switch_to(self, via: str) -> None:
        self.via = via
        for number, frame in enumerate(self._window.unacked, self._window.acked_count):
            self._send(via, Packet(DATA, self.peer, self.number, number, frame))

    def check(self, routes: Sequence[str]) -> None:
        """Called periodically. If a frame is overdue, ask through each node in turn whether it has arrived.

        The interval between probes doubles. A frame is usually overdue because its node is busy, and frequent probes
        of hundreds of tunnels would keep that node busy.
        """
        window = self._window
        is_overdue = window.unacked and window.acked_count < self._awaited_count
        self._overdue_count = self._overdue_count + 1 if is_overdue else 0
        if is_overdue and (self._overdue_count.bit_count() == 1 or self._overdue_count % CHECKS_PER_PROBE_MAX == 0):
            via = routes[(routes.index(self.via) + self._probes_count) % len(routes)]
            self._probes_count += 1
            body = b"" if window.acked_count else EARLY
            self._send(via, Packet(PROBE, self.peer, self.number, window.sent_count, body))
        self._awaited_count = min(window.sent_count, window.acked_count + 1)

    def _push(self, frame: bytes) -> bool:
        self._is_blocked = self.is_closed or not self._window.has_room
        if not self._is_blocked:
            self._send(self.via, Packet(DATA, self.peer, self.number, self._window.add(frame), frame))
        return not self._is_blocked


@mutable
class Known:
    """A peer of the nodes in ``routes``, with the tunnel to it, and the receiving end of its own."""

    neighbour: Neighbour
    capabilities: list[str]
    routes: list[str] = field(default_factory=list)
    tunnel: Tunnel | None = None
    received_tunnel: int = 0
    received_count: int = 0


class Tunnels:
    """The routes and tunnels of one peer.

    Args:
        send: sends a packet to a node.
        on_frame: takes a source and a frame, within a batch of frames.
        on_lost: takes a peer that no node has a session with any more.
    """

    def __init__(
        self,
        own: NodeDescription,
        send: Callable[[str, Packet], None],
        on_frame: Callable[[bytes, bytes], object],
        on_gossip: Callable[[bytes], None],
        on_lost: Callable[[str], None],
    ) -> None:
        self._on_lost = on_lost
        self._own, self._send, self._on_frame, self._on_gossip = own, send, on_frame, on_gossip
        self._loop = asyncio.get_running_loop()
        self._known: dict[str, Known] = {}
        self._numbers = count(1)
        self._unacked: dict[str, str] = {}  # the peers that get an ack in the next turn, and through which node

    def neighbour(self, peer: str) -> Neighbour | None:
        return known.neighbour if (known := self._known.get(peer)) else None

    def mesh(self, *peers: str) -> list[Neighbour]:
        """Return those with which this one should have a session, by default of all."""
        found = [self._known[each] for each in peers or self._known if each in self._known]
        return [each.neighbour for each in found if MESH in each.capabilities and MESH in self._own.capabilities]

    # --- as a transport

    def dial(self, peer: str, on_event: Callable[[DialEvent], None], on_reply: Callable[[bytes], None]) -> Tunnel:
        if (known := self._known.get(peer)) is None:
            raise ConnectionFailed(peer, NO_ROUTE)
        known.tunnel = Tunnel(peer, next(self._numbers), self._route(known), self._send, on_event, on_reply)
        self._loop.call_soon(known.tunnel.report, DialEvent.CONNECTED)
        return known.tunnel

    def reply(self, source: bytes, frame: bytes) -> None:
        if known := self._known.get(peer := source[SENDER].decode()):
            self._send(self._route(known), Packet(protocol.REPLY, peer, int.from_bytes(source[NUMBER]), 0, frame))

    def identity(self, source: bytes) -> tuple[str, int]:
        known = self._known[source[SENDER].decode()]
        return known.neighbour.name, known.neighbour.incarnation

    def publish(self, frame: bytes) -> None:
        """Send gossip through all tunnels. Those that are full lose it."""
        for known in self._known.values():
            if known.tunnel is not None:
                known.tunnel.frame_sender.push_bytes(frame)

    # --- events

    def on_packet(self, via: str, packet: Packet) -> None:
        if packet.kind == protocol.UP:
            self._add_route(via, packet)
        elif (known := self._known.get(packet.peer)) is None or via not in known.routes:
            return
        elif packet.kind == protocol.DOWN:
            self._remove_route(via, known)
        elif packet.kind in (protocol.DATA, protocol.PROBE):
            self._receive(via, known, packet)
        elif known.tunnel is not None and known.tunnel.number == packet.tunnel and not known.tunnel.is_closed:
            known.tunnel.on_packet(via, packet)

    def on_down(self, node: str) -> None:
        for known in [each for each in self._known.values() if node in each.routes]:
            self._remove_route(node, known)

    def check(self) -> None:
        for known in self._known.values():
            if known.tunnel is not None:
                known.tunnel.check(known.routes)

    def has_unacked_frames(self) -> bool:
        """Return whether ``check`` may have to ask for a frame."""
        return any(known.tunnel is not None and known.tunnel.has_unacked_frames for known in self._known.values())

    def _receive(self, via: str, known: Known, packet: Packet) -> None:
        if not known.received_tunnel <= packet.tunnel < 2**64:
            return
        if packet.tunnel > known.received_tunnel:
            known.received_tunnel, known.received_count = packet.tunnel, 0
        if packet.kind == protocol.PROBE and packet.number > known.received_count:
            self._send(via, Packet(protocol.MISSING, packet.peer, packet.tunnel, known.received_count, packet.body))
        elif packet.number <= known.received_count:
            if not self._unacked:
                self._loop.call_soon(self._acknowledge)
            self._unacked[packet.peer] = via
            if packet.kind == protocol.DATA and packet.number == known.received_count:
                known.received_count += 1
                self._deliver(packet)

    def _deliver(self, packet: Packet) -> None:
        if packet.body.startswith(DELTA):
            self._on_gossip(packet.body)
        else:
            self._on_frame(TUNNEL_SOURCE + packet.tunnel.to_bytes(8) + packet.peer.encode(), packet.body)

    def _acknowledge(self) -> None:
        unacked, self._unacked = self._unacked, {}
        for peer, via in unacked.items():
            if known := self._known.get(peer):
                self._send(via, Packet(protocol.ACK, peer, known.received_tunnel, known.received_count))

    # --- routes

    def _route(self, known: Known) -> str:
        """All tunnels of this peer take the same node if they can, and those of others take other nodes."""
        return max(known.routes, key=lambda each: hash64(f"{self._own.name} {each}".encode()))

    def _add_route(self, via: str, packet: Packet) -> None:
        known, (capabilities, endpoints) = self._known.get(packet.peer), packet.body[:2]
        if known is not None and packet.number < known.neighbour.incarnation:
            return
        if known is None or packet.number > known.neighbour.incarnation:
            if known is not None:
                self._forget(known)
            reachable = (*local_endpoints(endpoints), RELAYED) if DIALS in capabilities else tuple(endpoints)
            known = self._known[packet.peer] = Known(Neighbour(packet.peer, packet.number, reachable), capabilities)
        if via not in known.routes:
            known.routes.append(via)

    def _remove_route(self, via: str, known: Known) -> None:
        known.routes.remove(via)
        if not known.routes:
            self._forget(known)
        elif known.tunnel is not None and known.tunnel.via == via:
            known.tunnel.switch_to(self._route(known))

    def _forget(self, known: Known) -> None:
        del self._known[known.neighbour.name]
        if known.tunnel is not None:
            known.tunnel.report(DialEvent.DISCONNECTED)
        self._on_lost(known.neighbour.name)
