"""Connects the relay to the sessions: a node runs the switchboard, and a peer that only dials runs the tunnels."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping

from zmqcluster.core import Scheduler
from zmqcluster.errors import DecodeError
from zmqcluster.network.discovery.meetings import MEETINGS
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import DIALS, MESH, RELAYED, Neighbour, NodeDescription
from zmqcluster.network.protocol.session.session_events import EndRequested, LeaveRequested
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.runtime.connections.peers import PeerRecord, PeerRecords
from zmqcluster.runtime.connections.relay.outbox import decode_packet
from zmqcluster.runtime.connections.relay.protocol import DIED, DOWN, UP, Packet
from zmqcluster.runtime.connections.relay.tunnels import NO_ROUTE, Tunnels
from zmqcluster.runtime.connections.session_driver import SessionDriver, SessionObserver, moved_to

ONLY_DIALS = "it accepts no connections, and has not connected to this node again"


class RelayDriver:
    """``dial`` connects to a peer that a node has named. For the other arguments see ``PeerConnections``."""

    def __init__(
        self,
        own: NodeDescription,
        peers: PeerRecords,
        driver: SessionDriver,
        scheduler: Scheduler,
        observer: SessionObserver,
        timing: Timing,
        counters: Counter[str],
        dial: Callable[[Neighbour], None],
    ) -> None:
        self._peers, self._driver, self._up = peers, driver, driver.up
        self._observer, self._timing, self._counters, self._dial = observer, timing, counters, dial
        self._switchboard = Switchboard(own, driver.up, self._send_packet)
        tunnels = Tunnels(own, self._send_packet, scheduler.feed_bytes, observer.on_gossip, self._on_routes_lost)
        self.tunnels = tunnels if DIALS in own.capabilities else None
        if self.tunnels is not None:
            driver.tunnels = self.tunnels
        self._mesh_ms = 0
        self._node_local = scheduler.node_local

    def endpoints_of(self, peer: PeerRecord, announced: tuple[str, ...]) -> tuple[str, ...] | None:
        """Return the ways to a peer that only dials, and set its refusal if there are none. None: dial it as usual.

        A client that has ``announced`` a port listens there, whoever has dialled the last session.
        """
        if self.tunnels and (known := self.tunnels.neighbour(peer.name)) and RELAYED in known.endpoints:
            return known.endpoints
        if peer.only_dials and not any(map(tcp_address, announced)):
            peer.refusal = NO_ROUTE if self.tunnels else ONLY_DIALS
            return ()
        return None

    def on_up(self, node: NodeDescription) -> None:
        self._peers.get_or_add(node.name).remember_route()
        if self.tunnels is None:
            self._switchboard.on_up(node)

    def on_down(self, peer: str) -> None:
        (self.tunnels or self._switchboard).on_down(peer)

    def on_died(self, peer: str, incarnation: int) -> None:
        """Tell the other clients of this node that one has died."""
        self._switchboard.on_died(peer, incarnation)

    def on_tick(self, now_ms: int) -> None:
        if self.tunnels:
            self.tunnels.check()
            if now_ms >= self._mesh_ms:  # nobody else can repair a lost session
                self._mesh_ms = now_ms + self._timing.retry_ms_max
                self._mesh(self.tunnels.mesh())

    async def say_goodbye(self, request: LeaveRequested, limit_s: float) -> None:
        """The sessions in tunnels end first, because they need the others."""
        relayed = [peer for peer in self._peers.all() if peer.is_relayed]
        until_ms = self._driver.now_ms() + limit_s * 1000
        for peer in relayed:
            self._driver.handle(peer, request)
        while any(peer.name in self._up for peer in relayed) and self._driver.now_ms() < until_ms:
            await asyncio.sleep(self._timing.tick_ms / 10_000)

    def is_meshed(self) -> bool:
        """Return whether each peer that the nodes have named has a session, or a failed attempt at one."""
        return all(name in self._up or name in self._driver.problems for name in self.named_nodes())

    def named_nodes(self) -> list[str]:
        """Return the peers with which the nodes say that this client should have a session."""
        return [each.name for each in self.tunnels.mesh()] if self.tunnels else []

    def _mesh(self, named: list[Neighbour]) -> None:
        """Connect to peers that the nodes have named. Tunnels are cheap, and do not queue behind other dials."""
        for each in named:
            if RELAYED in each.endpoints:
                self._dial(each)
        self._observer.on_neighbours([each for each in named if RELAYED not in each.endpoints])

    def _on_routes_lost(self, peer: str) -> None:
        """End a session of which only the peer's half is a tunnel, as when both have dialled at once."""
        if peer in self._up and RELAYED in self._up[peer].endpoints:
            self._driver.handle(self._peers.get_or_add(peer), EndRequested(nodedown_reasons.CONNECTION_CLOSED))

    def is_repaired_by_mesh(self, peer: PeerRecord) -> bool:
        """Whether the peer dials again if it loses this session, which therefore needs no READY through the nodes."""
        return peer.is_relayed and peer.name in self._up and bool(self.tunnels and self.tunnels.mesh(peer.name))

    def _send_packet(self, to: str, packet: Packet) -> None:
        if (peer := self._peers.get(to)) and peer.outbox:
            peer.outbox.send(packet)

    def _capabilities_in(self, introduction: Packet) -> list[str]:
        """A node introduces all its clients to each other, but two Buses of one host still connect only on need."""
        meetings = self._node_local.get(MEETINGS)
        is_on_need = meetings is not None and meetings.decides_on(introduction.peer)
        return [each for each in introduction.body[0] if each != MESH or not is_on_need]

    def on_frame(self, sender: PeerRecord, frame: bytes) -> None:
        try:
            packet = decode_packet(frame)
        except DecodeError:
            self._counters["control_malformed"] += 1
            return
        if self.tunnels is None:
            self._switchboard.on_packet(sender.name, packet)
        elif packet.kind == DIED:
            self._observer.on_died_at_relay(packet.peer, packet.number)
        elif packet.kind == UP and sender.dial:
            known = self.tunnels.neighbour(packet.peer)
            if known is None or known.incarnation < packet.number:  # the other nodes only add a route to that peer
                body = [self._capabilities_in(packet), moved_to(sender.dial.endpoint, tuple(packet.body[1]))]
                packet = packet._replace(body=body)
            self.tunnels.on_packet(sender.name, packet)
            if DIALS in packet.body[0]:  # a topology may have named it, and a dial has failed for lack of a tunnel
                self._driver.forget_problem(packet.peer)
            self._mesh(self.tunnels.mesh(packet.peer))
        else:
            self.tunnels.on_packet(sender.name, packet)


class Switchboard:
    """The relay of a node: it tells the peers that only dial who else is connected, and forwards their packets.

    ``up`` are the peers with a session. ``send`` sends a packet to one of them.
    """

    def __init__(
        self, own: NodeDescription, up: Mapping[str, NodeDescription], send: Callable[[str, Packet], None]
    ) -> None:
        self._told = (DIALS, MESH) if MESH in own.capabilities else (DIALS,)
        self._up, self._send = up, send
        self._diallers: dict[str, None] = {}

    def on_up(self, node: NodeDescription) -> None:
        for each in self._diallers:
            self._introduce(node, each)
        if DIALS in node.capabilities:
            self._diallers[node.name] = None
            for other in self._up.values():
                self._introduce(other, node.name)

    def on_down(self, peer: str) -> None:
        self._diallers.pop(peer, None)
        for each in self._diallers:
            self._send(each, Packet(DOWN, peer))

    def on_died(self, peer: str, incarnation: int) -> None:
        for each in self._diallers:
            self._send(each, Packet(DIED, peer, 0, incarnation))

    def on_packet(self, sender: str, packet: Packet) -> None:
        if sender in self._diallers and packet.peer in self._diallers and packet.kind not in (UP, DOWN, DIED):
            self._send(packet.peer, packet._replace(peer=sender))

    def _introduce(self, node: NodeDescription, to: str) -> None:
        if node.name != to and (capabilities := [each for each in self._told if each in node.capabilities]):
            self._send(to, Packet(UP, node.name, 0, node.incarnation, [capabilities, list(node.endpoints)]))
