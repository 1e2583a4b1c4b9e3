"""The memory transport: many nodes in one loop, connected by a simulated network with faults.

    MemoryTransport a                 MemoryNetwork                   MemoryTransport b
      MemoryDial ──frame_sender──> MemoryConnection.forward ──────> handler.frame_receiver     source = connection id
        on_reply <──────────────── MemoryConnection.backward <───── reply(source)
      publish ───────────────────> GossipSubscription ────────────> handler.on_gossip

Its nodes see the same behaviour as with ``ZmqTransport``. Frames of one connection arrive in order, each at most once.
A push into a full window returns False, and WRITABLE follows. If no node listens, the dial reports REFUSED and tries
again. During a network cut there is no event. When a node dies, its connections end.

Invariant: all callbacks of a node (frames, events, gossip) run in the context in which its transport was opened.
Rule: ``NetworkFaults`` decides when a fault occurs, and for which nodes.
"""

import asyncio
import struct
from bisect import bisect_right
from collections.abc import Callable, Mapping, Set
from contextvars import Context, copy_context
from typing import Protocol

from zmqcluster.errors import NameInUse
from zmqcluster.ids import NodeName
from zmqcluster.native.frame_io import CallableFrameSender
from zmqcluster.native.lease_table import ACK_PREFIX_BYTES, LeaseTable
from zmqcluster.network.transport.interface import DialEvent, Endpoints, TransportHandler
from zmqcluster.network.transport.memory.dial import MemoryConnection, MemoryDial, NetworkState, NodeTransport, keep_all
from zmqcluster.network.transport.memory.pipe import NetworkFaults, NoFaults
from zmqcluster.support.constants import ACCEPTED, DEFAULT_PORT

WINDOW_FRAMES_MAX = 1_000  # in flight on one connection; as libzmq's high-water mark
HEARTBEAT = struct.Struct(">QI")  # number, lag_ms


class GossipSubscriber(Protocol):
    """The part of ``MemoryTransport`` that a subscription uses."""

    name: str
    context: Context

    def receive_gossip(self, frame: bytes) -> None: ...


class GossipSubscription:
    """The gossip from one publisher to one subscriber: in order, unless ``NetworkFaults`` loses or reorders frames."""

    def __init__(self, network: NetworkState, endpoint: str, subscriber: GossipSubscriber) -> None:
        self._network = network
        self._endpoint = endpoint
        self._subscriber = subscriber
        self._receive, self._call_at = subscriber.receive_gossip, network.loop.call_at
        self._is_cut = False
        self._last_due_s = 0.0
        self.pause_ms(network.faults.latency_ms(*self.route))

    @property
    def route(self) -> tuple[str, str]:
        """The names of publisher and subscriber. The publisher may become known later."""
        return self._network.owner(self._endpoint), self._subscriber.name

    def send(self, publisher: str, frame: bytes, now_s: float) -> None:
        """Send a frame that the subscriber has selected; it may be lost."""
        network, subscriber = self._network, self._subscriber
        if now_s < self._active_from_s:
            return
        for delay_ms, overtakes in network.faults.gossip_copies(publisher, subscriber.name):
            due_s = now_s + delay_ms / 1000
            if not overtakes:
                if due_s < self._last_due_s:
                    due_s = self._last_due_s
                self._last_due_s = due_s
            self._call_at(due_s, self._receive, frame, context=subscriber.context)

    def pause_ms(self, ms: float) -> None:
        """Lose the frames that are published within ``ms``, the time that it takes to connect."""
        self._active_from_s = self._network.loop.time() + ms / 1000

    def on_routes_changed(self) -> None:
        """Stay silent for a while after a partition heals. Measured on TCP: seconds after a long one."""
        was_cut, self._is_cut = self._is_cut, not self._network.faults.passes(*self.route)
        if was_cut and not self._is_cut:
            self.pause_ms(self._network.faults.notice_ms())


class MemoryAnswer:
    """The way back to a peer that only dials. See ``transport.interface.Dial``."""

    endpoint = ACCEPTED

    def __init__(
        self, network: NetworkState, transport: NodeTransport, source: bytes, on_event: Callable[[DialEvent], None]
    ) -> None:
        self.frame_sender = CallableFrameSender(self._push)
        self._network, self._transport, self._on_event = network, transport, on_event
        self._connection: MemoryConnection | None = transport.incoming.get(source)
        self._is_closed = self._is_full = False
        if self._connection is not None:
            self._connection.call_on_change(self._on_changed)
        self._report_soon(DialEvent.DISCONNECTED if self._connection is None else DialEvent.CONNECTED)

    def established(self, source: bytes = b"") -> None:
        """Nothing to do."""

    def close(self) -> None:
        self._is_closed, self._connection = True, None

    def _push(self, frame: bytes) -> bool:
        connection = self._connection
        if connection is None or connection.backward.unacked_count >= self._network.window_frames:
            self._is_full = True
            return False
        connection.backward.push(frame)
        return True

    def _on_changed(self) -> None:
        if (connection := self._connection) is None:
            return
        if connection.source not in self._transport.incoming:
            self._connection = None
            is_noticed = self._network.faults.passes(connection.dialler, connection.acceptor)
            if is_noticed and not connection.has_timed_out:  # else only silence shows it
                self._report_soon(DialEvent.DISCONNECTED)
        elif self._is_full:
            self._is_full = False
            self._report_soon(DialEvent.WRITABLE)

    def _report_soon(self, event: DialEvent) -> None:
        self._network.loop.call_soon(self._report, event, context=self._transport.context)

    def _report(self, event: DialEvent) -> None:
        if not self._is_closed and self._network.listeners.get(self._transport.endpoint) is self._transport:
            self._on_event(event)


class MemoryNetwork(NetworkState):
    """The network between the transports of one loop.

    Args:
        faults: by default there are none.
        window_frames: the most frames in flight on one connection.
        unacked_ms_max: a connection breaks if frames are not acknowledged within this time; None: never.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        faults: NetworkFaults | None = None,
        *,
        window_frames: int = WINDOW_FRAMES_MAX,
        unacked_ms_max: float | None = None,
    ) -> None:
        super().__init__(loop, faults or NoFaults(), window_frames, unacked_ms_max)
        self.context = copy_context()  # for callbacks that run while a node's own callbacks are suspended
        self.subscriptions: dict[str, dict[MemoryTransport, GossipSubscription]] = {}  # by gossip endpoint
        self.acks: dict[bytes, MemoryTransport] = {}  # the subscriber of each prefix of heartbeat acks
        self._transports: dict[str, MemoryTransport] = {}  # the open ones, by frame endpoint

    def transport(self, name: str, *, cookie: bytes = b"") -> MemoryTransport:
        """Return a transport for the node ``name``; it listens at the address after the ``@``."""
        return MemoryTransport(self, name, cookie)

    def crash(self, name: str) -> None:
        """Kill the node ``name``. Its connections end, as after SIGKILL, and reachable peers get DISCONNECTED."""
        self.stalled.pop(name, None)
        for transport in [each for each in self._transports.values() if each.name == name]:
            transport.leave(self.faults.kept)

    def stall(self, name: str) -> None:
        """Stop heartbeats and handshakes, as SIGSTOP does. The caller also suspends the node's callbacks."""
        self.stalled[name] = None

    def resume(self, name: str) -> None:
        """End a stall, as SIGCONT does."""
        self.stalled.pop(name, None)
        self.routes_changed()

    def reset(self, dialler: str, acceptor: str) -> None:
        """Break the connections from one node to another, as a kernel or a firewall may; new ones succeed."""
        for connection in list(self.connections):
            if (connection.dialler, connection.acceptor) == (dialler, acceptor):
                connection.reset()

    def routes_changed(self) -> None:
        """Apply a change of ``faults.passes`` to all connections, dials and subscriptions."""
        for connection in list(self.connections):
            connection.on_routes_changed()
        for dial in list(self.dials):
            dial.on_routes_changed()
        for subscribers in self.subscriptions.values():
            for subscription in subscribers.values():
                subscription.on_routes_changed()

    def transport_at(self, endpoint: str) -> MemoryTransport | None:
        """Return the transport that listens at ``endpoint``."""
        return self._transports.get(endpoint)

    def add(self, transport: MemoryTransport) -> None:
        """Let the transport listen. Subscriptions to an earlier transport at its endpoint connect to it.

        Raises:
            NameInUse: another transport listens there.
        """
        if transport.endpoint in self.listeners:
            raise NameInUse(transport.name, f"{transport.endpoint} is taken")
        self._transports[transport.endpoint] = self.listeners[transport.endpoint] = transport
        self.owners[transport.endpoint] = self.owners[transport.gossip] = transport.name
        for subscription in self.subscriptions.get(transport.gossip, {}).values():
            subscription.pause_ms(self.faults.retry_ms())

    def remove(self, transport: MemoryTransport) -> None:
        """End the transport's listener and subscriptions. Idempotent."""
        if self._transports.get(transport.endpoint) is transport:
            del self._transports[transport.endpoint], self.listeners[transport.endpoint]
        for subscribers in self.subscriptions.values():
            subscribers.pop(transport, None)
        self.acks = {prefix: reader for prefix, reader in self.acks.items() if reader is not transport}


def _endpoint_of(name: str) -> str:
    address = name.rpartition("@")[2]
    if "@" in name and NodeName(name).port is None:
        address += f":{DEFAULT_PORT}"
    return f"tcp://{address}"


class MemoryTransport:
    """The transport of one node: see ``transport.interface.Transport``."""

    def __init__(self, network: MemoryNetwork, name: str, cookie: bytes) -> None:
        self.network = network
        self.name = name
        self.cookie = cookie
        self.endpoint = _endpoint_of(name)
        self.gossip = self.endpoint.replace("tcp", "gossip", 1)
        self.context: Context = network.context
        self.incoming: dict[bytes, MemoryConnection] = {}
        self._selected: Set[bytes] = {b""}  # the prefixes of the gossip frames that this node receives
        self._prefixes: list[bytes] = []  # the same, sorted; none begins with another
        self._handler: TransportHandler | None = None
        self._is_open = False
        self._dials: dict[MemoryDial, None] = {}
        self._heartbeat_timer: asyncio.TimerHandle | None = None
        self._heartbeat_count = 0
        self._uplinks: dict[str, MemoryTransport] = {}
        self._turned_s = 0.0
        self._rest_s = 0.0  # after that turn
        self.leases = LeaseTable()  # the OS process never exits at their deadline: it runs all simulated nodes
        self._acks: dict[str, Mapping[bytes, tuple[str, str]]] = {}  # those that ``leases`` gets, by lease

    @property
    def handler(self) -> TransportHandler:
        assert self._handler is not None, "open() comes first"
        return self._handler

    async def open(self, handler: TransportHandler) -> Endpoints:
        self._handler = handler
        self.context = copy_context()
        self._turned_s = self.network.loop.time()
        self.network.add(self)
        self._is_open = True
        return Endpoints(frames=(self.endpoint,), gossip=(self.gossip,))

    @property
    def is_private(self) -> bool:
        return False

    def usable_endpoint(self, endpoints: tuple[str, ...]) -> str | None:
        return endpoints[0] if endpoints else None

    def is_local(self, endpoint: str) -> bool:
        return endpoint.rpartition(":")[0] == self.endpoint.rpartition(":")[0]

    def dial(
        self,
        endpoint: str,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
        node: str = "",
        is_duplex: bool = False,
    ) -> MemoryDial:
        dial = MemoryDial(self.network, self, endpoint, on_event, on_reply)
        self._dials[dial] = None
        return dial

    def answer(self, source: bytes, on_event: Callable[[DialEvent], None], node: str = "") -> MemoryAnswer:
        return MemoryAnswer(self.network, self, source, on_event)

    def forget(self, dial: MemoryDial) -> None:
        self._dials.pop(dial, None)

    def admits(self, source: bytes, frame: bytes) -> bool:
        return True

    def identity(self, source: bytes) -> None:
        return None

    def receive(self, source: bytes, frames: list[bytes]) -> None:
        frame_receiver = self.handler.frame_receiver
        frame_receiver.begin_batch()
        for frame in frames:
            frame_receiver.feed_bytes(source, frame)
        frame_receiver.end_batch()

    def reply(self, source: bytes, frame: bytes) -> bool:
        connection = self.incoming.get(source)
        if connection is None:
            return False
        connection.backward.push(frame)
        return True

    @property
    def authenticates_in_loop(self) -> bool:
        return False

    def subscribe(self, endpoint: str, node: str = "") -> None:
        subscribers = self.network.subscriptions.setdefault(endpoint, {})
        if self not in subscribers:
            subscribers[self] = GossipSubscription(self.network, endpoint, self)

    def publish_to(self, endpoint: str, node: str = "") -> None:
        if receiver := self.network.transport_at(endpoint.replace("gossip", "tcp", 1)):
            self._uplinks[endpoint] = receiver
            receiver.subscribe(self.gossip)

    def unsubscribe(self, endpoint: str) -> None:
        if receiver := self._uplinks.pop(endpoint, None):
            receiver.unsubscribe(self.gossip)
        self.network.subscriptions.get(endpoint, {}).pop(self, None)

    def select_gossip(self, prefixes: Set[bytes]) -> None:
        self._selected, self._prefixes = prefixes, []

    def _selects(self, frame: bytes) -> bool:
        prefixes = self._prefixes or self._sort_prefixes()
        index = bisect_right(prefixes, frame)
        return index > 0 and frame.startswith(prefixes[index - 1])

    def _sort_prefixes(self) -> list[bytes]:
        """Fill ``_prefixes``. That waits until a frame needs them, because each node that joins changes them."""
        found = self._prefixes
        for prefix in sorted(self._selected):
            if not found or not prefix.startswith(found[-1]):
                found.append(prefix)
        return found

    def publish(self, frame: bytes) -> None:
        network = self.network
        if network.acks and (reader := network.acks.get(frame[:ACK_PREFIX_BYTES])):
            self._acknowledge(reader, frame)
        elif self._is_open and (subscriptions := network.subscriptions.get(self.gossip)):
            name, now_s, kind = self.name, network.loop.time(), frame[:1]
            for subscriber, subscription in subscriptions.items():
                if kind in subscriber._selected or subscriber._selects(frame):  # most heartbeats need no search
                    subscription.send(name, frame, now_s)

    def _acknowledge(self, reader: MemoryTransport, ack: bytes) -> None:
        """Deliver an ack to the leases of another node, also while its loop is blocked."""
        network, route = self.network, (self.name, reader.name)
        delay_ms = network.faults.gossip_ms(*route)
        if delay_ms is not None and network.faults.passes(*route):
            network.loop.call_later(delay_ms / 1000, reader.leases.note_ack, ack, context=network.context)

    def receive_gossip(self, frame: bytes) -> None:
        """Give the frame to the handler, unless the transport was closed while the frame was in flight."""
        if self._is_open and self._handler is not None:
            self._handler.on_gossip(frame)

    def send_udp_probe(self, endpoint: str, datagram: bytes) -> None:
        network, target = self.network, self.network.transport_at(endpoint)
        if target is None or not network.faults.passes(self.name, target.name):
            return
        delay_ms = network.faults.gossip_ms(self.name, target.name)
        if delay_ms is not None:
            receive, context = target.receive_datagram, target.context
            network.loop.call_later(delay_ms / 1000, receive, datagram, self.endpoint, context=context)

    def receive_datagram(self, datagram: bytes, source: str) -> None:
        """Give the datagram to the handler, unless the transport was closed while it was in flight."""
        if self._is_open:
            self.handler.on_datagram(datagram, source)

    def start_heartbeats(self, prefix: bytes, interval_ms: int) -> None:
        if self._heartbeat_timer is not None:
            self._heartbeat_timer.cancel()
        self._publish_heartbeat(prefix, interval_ms)

    def _publish_heartbeat(self, prefix: bytes, interval_ms: int) -> None:
        network, loop = self.network, self.network.loop
        if self.name not in network.stalled:
            now_s = loop.time()
            self._heartbeat_count += 1
            lag_ms = max(0, round((now_s - self._turned_s - self._rest_s) * 1000))
            self.leases.note_heartbeat(self._heartbeat_count, int(now_s * 1000), lag_ms)
            self.publish(prefix + HEARTBEAT.pack(self._heartbeat_count, lag_ms))
        # In the network's context: like the native heartbeat thread, this continues while the node's loop is blocked.
        self._heartbeat_timer = loop.call_later(
            interval_ms / 1000, self._publish_heartbeat, prefix, interval_ms, context=network.context
        )

    def set_heartbeats_on_demand(self, is_on_demand: bool) -> None:
        """Do nothing: a heartbeat without a subscriber has no effect here."""

    def answer_udp_probes(self) -> None:
        """Do nothing: a simulated node has no other thread."""

    def select_acks(self, name: str, publishers: Mapping[bytes, tuple[str, str]]) -> None:
        self._acks[name] = publishers
        others = {prefix: reader for prefix, reader in self.network.acks.items() if reader is not self}
        self.network.acks = others | {prefix: self for each in self._acks.values() for prefix in each}

    def turned(self) -> None:
        self.rest(0.0)

    def rest(self, rest_s: float) -> None:
        self._turned_s, self._rest_s = self.network.loop.time(), rest_s

    def loop_lag_ms(self, node: str) -> int | None:
        peer = self.network.transport_at(_endpoint_of(node))
        if peer is None or not self.network.is_reachable(self.name, node):
            return None
        return round((self.network.loop.time() - peer._turned_s) * 1000)

    async def close(self) -> None:
        self.leave(keep_all)

    def leave(self, kept: Callable[[int], int]) -> None:
        """End every connection; ``kept`` returns how many of the frames in flight still arrive."""
        self._is_open = False
        self.network.remove(self)
        if self._heartbeat_timer is not None:
            self._heartbeat_timer.cancel()
        for dial in list(self._dials):
            dial.leave(kept)
        for connection in list(self.incoming.values()):
            connection.acceptor_left(kept)
