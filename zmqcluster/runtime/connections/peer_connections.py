"""Connections of a node to its peers: the inputs of their sessions.

    connect, disconnect, leave ────┐
    control frames ────────────────┼──> Session.on, one per peer ──> SessionDriver
    ticks, broken connections ─────┘

A peer is dialled at the first message to it, and by ``connect``. Each attempt resolves its host name in a new task.

Messages wait for the session; if they are many, their senders are paused. If a lost node does not answer, the waiting
messages are dropped, and so are later ones until it is back. All are dropped together, so a session begins without a
gap.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from random import Random

from zmqcluster.core import PeerConnection, Scheduler
from zmqcluster.errors import ClusterError, ConfigError, ConnectionFailed
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.end_notes import CRASH
from zmqcluster.network.node_identity import NAME_THE_NODE, NO_NAME
from zmqcluster.network.protocol.failure_detector.detector_events import Probe
from zmqcluster.network.protocol.session import handshake, nodedown_reasons
from zmqcluster.network.protocol.session.handshake import (
    DIALS,
    MESH,
    OTHER_CLUSTER,
    Control,
    Hello,
    Neighbour,
    Neighbours,
    NodeDescription,
    Ready,
    Refused,
    Welcome,
)
from zmqcluster.network.protocol.session.session import Session, State
from zmqcluster.network.protocol.session.session_events import ConnectRequested, EndRequested, LeaveRequested
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.interface import DialEvent, Transport
from zmqcluster.network.wire.frames import Kind
from zmqcluster.runtime.connections.peers import PeerRecord, PeerRecords
from zmqcluster.runtime.connections.relay.driver import RelayDriver
from zmqcluster.runtime.connections.relay.outbox import RELAY
from zmqcluster.runtime.connections.relay.tunnels import TUNNEL_SOURCE
from zmqcluster.runtime.connections.session_driver import (
    DIAL_SOURCE,
    NEEDS_COOKIE,
    PROBLEMS,
    SessionDriver,
    SessionObserver,
)
from zmqcluster.support.constants import BUSY_BYTES, CONTROL_BYTES_MAX
from zmqcluster.support.node_log import RateLimit
from zmqcluster.support.system import processes

log = logging.getLogger("zmqcluster.node")

NEIGHBOURS_BYTES_MAX = CONTROL_BYTES_MAX * 3 // 4  # leaves a reserve in the frame, because sizes are estimated
WAITING_BYTES_MAX = BUSY_BYTES // 2  # buffered for an unreachable node; at BUSY_BYTES the senders would be paused
REDIALS_MAX = 1_000  # unreachable nodes that new messages may cause to be redialled within one retry_ms
OFFERS = (Kind.HELLO, Kind.WELCOME)
READY = bytes((Kind.READY,))  # a frame begins with its kind
OFFER_MS = 1_000  # minimum interval between equal offers on a connection; a correct peer sends each once
OFFERS_MAX = 10_000  # offers accepted from all connections within OFFER_MS

Resolve = Callable[[NodeName], Awaitable[tuple[str, ...]]]


class PeerConnections:
    """All connections of one node.

    Args:
        own: the description of this node, with its endpoints.
        scheduler: has a PeerConnection for each session.
        transport: already open.
        random: draws epochs.
        is_everywhere: see ``transport.interface.Endpoints``.
        resolve: returns the endpoints of a node from its name.
        observer: gets the events of the sessions.
        counters: the node's counters, for refused and malformed frames.
    """

    def __init__(
        self,
        own: NodeDescription,
        scheduler: Scheduler,
        transport: Transport,
        *,
        timing: Timing,
        random: Random,
        is_everywhere: bool,
        resolve: Resolve,
        observer: SessionObserver,
        counters: Counter[str],
    ) -> None:
        self.own = own
        self.peers = PeerRecords(self._make_session)
        self._scheduler = scheduler
        self._timing = timing
        self._random = random
        self._resolve = resolve
        self._observer = observer
        self._counters = counters
        self._transport = transport
        self._catch_up: Callable[[], None] = getattr(transport, "catch_up", lambda: None)  # only sockets fall behind
        self._driver = SessionDriver(
            own,
            self.peers,
            scheduler,
            transport,
            observer,
            counters,
            is_everywhere=is_everywhere,
            rejoin_ms=timing.rejoin_ms,
        )
        self.now_ms = self._driver.now_ms
        self._loop = asyncio.get_running_loop()
        self._attempts = count(1)
        self._redials = RateLimit(timing.retry_ms, keys_max=REDIALS_MAX)
        self._offers = RateLimit(OFFER_MS, keys_max=OFFERS_MAX)
        self._is_leaving = False
        self._is_host_overloaded = False
        self._load_due_ms = 0
        self.relay = RelayDriver(own, self.peers, self._driver, scheduler, observer, timing, counters, self._dial_named)

    def _make_session(self, name: str) -> Session:
        return Session(
            self.own,
            name,
            draw=partial(self._random.getrandbits, 64),
            next_attempt=partial(next, self._attempts),
            setup_ms=self._timing.setup_ms,
            dial_ms=self._timing.silence_ms,
            verify_ms=self._timing.verify_ms,
            has_heartbeat=partial(self._observer.has_heartbeat, name),
        )

    @property
    def up(self) -> dict[str, NodeDescription]:
        """The peers with a session; always the same dict."""
        return self._driver.up

    @property
    def problems(self) -> Mapping[str, str]:
        """Why the last attempt to connect failed, by the name of the node."""
        return self._driver.problems

    @property
    def is_leaving(self) -> bool:
        """Whether the node is leaving: it opens no more sessions."""
        return self._is_leaving

    def is_meshed(self) -> bool:
        return self.relay.is_meshed()

    def awaited_nodes(self) -> list[str]:
        """Return the nodes to which a first attempt to connect is under way, or due because a peer has named them."""
        dialled = [peer.name for peer in self.peers.active_except(self.up)]
        candidates = sorted({*dialled, *self.relay.named_nodes()} - self.up.keys() - self.problems.keys())
        return [node for node in candidates if not self.has_had_session(node)]

    def has_attempts(self) -> bool:
        """Return whether an attempt to connect is under way, to or from any node."""
        return bool(self.peers.active_except(self.up))

    def has_had_session(self, node: str) -> bool:
        """Return whether a session with ``node`` has ended."""
        peer = self.peers.get(node)
        return (peer is not None and peer.left_ms > 0) or self.peers.was_removed(node)

    def is_of_other_cluster(self, node: str) -> bool:
        """Return whether the last attempt has shown that ``node`` has another cookie or cluster, or is too old."""
        problem = self.problems.get(node, "")
        return problem == PROBLEMS[DialEvent.AUTH_FAILED] or OTHER_CLUSTER in problem or handshake.TOO_OLD in problem

    def is_port_closed(self, node: str) -> bool:
        """Return whether nobody has listened at the address of ``node`` in the last attempt."""
        return self.problems.get(node) in (PROBLEMS[DialEvent.REFUSED], NEEDS_COOKIE)

    # --- connect and disconnect

    def connect_on_use(self, node: str) -> PeerConnection | None:
        """Handle the first message to ``node``: return a connection that waits for its session; None: unreachable."""
        peer = self._peer(node)
        if peer is None:
            return None
        if peer.connection is None:
            now_ms = self.now_ms()
            has_failed = node in self.problems
            if has_failed and peer.is_idle and not self._redials.allows(node, now_ms):
                self.peers.remove_if_unknown(peer)
                return None
            if now_ms < peer.unanswered_until_ms:
                self._drop_until_answered(peer, now_ms)
                self._start(peer, ())
                return None
            peer.keep_messages(self._scheduler, now_ms, has_failed=has_failed)
            self._start(peer, ())
        return peer.connection  # None: the attempt failed at once

    def _drop_until_answered(self, peer: PeerRecord, now_ms: int) -> None:
        """Keep no messages for ``peer`` until it is back, or nobody has used it for the time of two attempts."""
        peer.unanswered_until_ms = now_ms + 2 * self._timing.setup_ms

    def _drop_waiting(self, peer: PeerRecord, now_ms: int) -> None:
        """Drop the messages that wait for a lost node, if there are many and it was silent for ``beat_ms``."""
        connection = peer.connection
        if connection is None or peer.awaited_ms is None or peer.name in self.up:
            return
        if now_ms - peer.awaited_ms >= self._timing.beat_ms and connection.buffered_bytes > WAITING_BYTES_MAX:
            peer.take_connection()
            self._drop_until_answered(peer, now_ms)
            self._scheduler.connection_down(connection, "it does not answer")

    def why_unreachable(self, node: str) -> str:
        """Return why ``connect_on_use`` returned None, as text."""
        if self._is_leaving:
            return "this node is shutting down"
        if node == NO_NAME:
            return f"it has no name, so no other node reaches it. {NAME_THE_NODE}"
        return self.problems.get(node, "it cannot be reached")

    def connect(self, node: str, endpoints: tuple[str, ...] = ()) -> asyncio.Future[bool]:
        """Connect to ``node``. The result is whether a session is up."""
        waiter: asyncio.Future[bool] = self._loop.create_future()
        peer = self._peer(node)
        if peer is None or node in self.up:
            waiter.set_result(peer is not None)
            return waiter
        peer.waiters.append(waiter)
        self._start(peer, endpoints)
        return waiter

    def _peer(self, node: str) -> PeerRecord | None:
        """Return the record of a node to dial; None: ``node`` is this node or no valid name, or this node leaves."""
        if self._is_leaving or node in (self.own.name, NO_NAME):
            return None
        try:
            return self.peers.get(node) or self.peers.get_or_add(NodeName.parse(node))
        except ConfigError:
            return None

    def _start(self, peer: PeerRecord, endpoints: tuple[str, ...]) -> None:
        if not peer.is_idle:
            return
        if (relayed := self.relay.endpoints_of(peer, endpoints)) is not None:
            self._driver.handle(peer, ConnectRequested(relayed))
        elif endpoints:
            self._driver.handle(peer, ConnectRequested(endpoints))
        else:
            self.peers.activate(peer)
            peer.resolving = self._loop.create_task(self._resolve_and_connect(peer))

    def _dial_named(self, named: Neighbour) -> None:
        if self.is_wanted(named.name, named.incarnation) and (peer := self._peer(named.name)):
            self._start(peer, named.endpoints)

    async def _resolve_and_connect(self, peer: PeerRecord) -> None:
        endpoints: tuple[str, ...] = ()
        try:
            endpoints = await self._resolve(NodeName.parse(peer.name))
            if not endpoints:
                peer.refusal = "nobody listens there"
        except (OSError, ClusterError) as error:
            peer.refusal = error.problem if isinstance(error, ConnectionFailed) else str(error)
            if not self._driver.has_just_left(peer):  # the name of a container resolves only while it runs
                self._driver.warn((peer.name, "resolve"), "%s can't dial %s: %s", self.own.name, peer.name, error)
        finally:
            peer.resolving = None
        self._driver.handle(peer, ConnectRequested(endpoints))

    def disconnect(self, node: str, reason: str) -> bool:
        """End the session with ``node``, or the attempt at one; return whether a session was up."""
        was_up = node in self.up
        if peer := self.peers.get(node):
            self._driver.handle(peer, EndRequested(reason))
        return was_up

    def is_wanted(self, node: str, incarnation: int | None) -> bool:
        """Return whether topologies should connect to ``node``.

        False only for an incarnation that has just shut down. A name alone may stand for the next one, which need not
        know this node.
        """
        peer = self.peers.get(node)
        if peer is None or peer.session.offers.last is None or incarnation != peer.session.offers.last[0]:
            return True
        return not self._driver.has_just_left(peer)

    def lost_nodes(self) -> list[str]:
        """Return the visible nodes whose session ended without a goodbye; they may connect again."""
        lost = [peer for peer in self.peers.all() if peer.name not in self.up and not peer.session.has_left]
        return [peer.name for peer in lost if peer.session.offers.connected is not None and not peer.is_transient]

    def is_duplex(self, peer: str) -> bool:
        """Whether ``peer`` answers on this node's own connection."""
        return self.peers.get_or_add(peer).session.source.startswith(DIAL_SOURCE)

    def dialled_endpoint(self, peer: str) -> str:
        """Return the endpoint at which the session reaches ``peer``; it may be ``ACCEPTED`` or ``RELAYED``."""
        dial = self.peers.get_or_add(peer).dial
        assert dial is not None
        return dial.endpoint

    def send_neighbours(self, node: str) -> None:
        """Send a new peer the names of all other peers, if both want to mesh."""
        epoch = self.peers.get_or_add(node).session.epoch
        if epoch is None or not self._can_mesh(self.up[node]):
            return
        others = [their for name, their in self.up.items() if name != node and self._can_mesh(their)]
        neighbours = [Neighbour(each.name, each.incarnation, each.endpoints) for each in others]
        for part in split_neighbours(neighbours):
            self._driver.send_control(self.peers.get_or_add(node), Neighbours(epoch, part))

    def _can_mesh(self, their: NodeDescription) -> bool:
        """Return whether this node and a peer both want to mesh. One that only dials gets RELAY frames instead."""
        return MESH in self.own.capabilities and MESH in their.capabilities and DIALS not in their.capabilities

    # --- for the failure detector

    def send_probe(self, peer: str, probe: Probe) -> None:
        """Send a probe in the session with ``peer``; it may be lost."""
        if peer in self.up:
            self._driver.send_control(self.peers.get_or_add(peer), probe)

    def received_bytes(self, peer: str) -> int:
        """Return how much data the session with ``peer`` has received."""
        connection = self.peers.get_or_add(peer).connection
        return connection.received_bytes if connection else 0

    def unacknowledged(self) -> dict[str, int]:
        """Return the peers that have not acknowledged all data, and how many bytes each has acknowledged."""
        return {
            peer.name: connection.acked_bytes
            for peer in self.peers.active_except(())
            if (connection := peer.connection) is not None and connection.unacked_count
        }

    def awaited(self, also: Container[str]) -> dict[str, int]:
        """Return the peers for which data or a call waits, and those in ``also``, each with a count of its progress."""
        progress = {}
        for name in self.up:
            connection = self._scheduler.connection_to(name)
            if connection is not None and (connection.is_awaited or name in also):
                progress[name] = connection.acked_bytes + connection.received_bytes
        return progress

    def epoch_of(self, peer: str) -> int | None:
        """Return the epoch of the session with ``peer``; None until both halves are known."""
        return self.peers.get_or_add(peer).session.epoch

    # --- leaving

    async def leave(self, limit_s: float = inf, bystanders: Set[str] = frozenset()) -> list[str]:
        """Send all waiting messages and a goodbye to each peer. Return the peers that have not acknowledged it.

        This takes at most ``goodbye_ms`` or ``limit_s``. A peer that does not take its messages in that time gets no
        goodbye, and the others get theirs in one more round trip. ``bystanders`` have only a round trip to answer.
        """
        self._is_leaving = True
        round_trip_s = self._timing.round_trip_ms / 1000
        deadline_s = self._loop.time() + min(self._timing.goodbye_ms / 1000, max(limit_s, round_trip_s))
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline_s):
                await self._flush()
        stuck = self._with_unsent_messages()
        for name in stuck:
            self.disconnect(name, nodedown_reasons.STOPPED)
        left_s = max(deadline_s - self._loop.time(), round_trip_s)
        request = LeaveRequested(self._scheduler.node_local.get(CRASH, ""))
        await self.relay.say_goodbye(request, left_s / 2)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(max(deadline_s, self._loop.time() + round_trip_s)):
                await self._say_goodbye(request, bystanders)
        if unanswered := [*stuck, *self.up]:
            log.info("%s shuts down; its goodbye was not acknowledged by %s", self.own.name, ", ".join(unanswered))
        for peer in self.peers.all():
            self._driver.handle(peer, EndRequested(nodedown_reasons.STOPPED))
            if peer.resolving:
                peer.resolving.cancel()
                self._driver.fail_attempt(peer, "this node is shutting down")
        await self._driver.close_lingering()
        return unanswered

    async def _flush(self) -> None:
        pause_s = 0.0  # the core sends the messages of this turn at its end
        while self._with_unsent_messages():
            await asyncio.sleep(pause_s)
            pause_s = self._timing.tick_ms / 1000

    def _with_unsent_messages(self) -> list[str]:
        connections = [peer.connection for peer in self.peers.active_except(()) if peer.name in self.up]
        return [connection.node for connection in connections if connection and connection.buffered_bytes]

    async def _say_goodbye(self, request: LeaveRequested, bystanders: Set[str]) -> None:
        for peer in self.peers.all():
            is_up = peer.name in self.up
            self._driver.handle(peer, request if is_up else EndRequested(nodedown_reasons.STOPPED))
        while self.up:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._timing.round_trip_ms / 1000):
                    await self._driver.all_down.wait()
            if self.up.keys() <= bystanders:
                return

    # --- control frames and ticks

    def on_control(self, source: bytes, frame: bytes) -> None:
        """Handle a control frame, if its connection is authenticated."""
        is_own = source.startswith((DIAL_SOURCE, TUNNEL_SOURCE))  # an empty frame only tests such a connection
        if not (frame if is_own else self._transport.admits(source, frame)) or self._is_repeated_offer(source, frame):
            return
        sender = self.peers.by_source(source)
        if frame.startswith(RELAY):
            if sender and sender.name in self.up and not sender.is_relayed:
                self.relay.on_frame(sender, frame)
            return
        if frame.startswith(READY) and sender and sender.name in self.up:
            return  # repeated by a peer that has the session too, as it should
        message = self._driver.parse(frame, sender)
        if isinstance(message, Probe):
            self._on_probe(message, source)
        elif isinstance(message, Hello | Welcome):
            self._on_offer(message, source)
        elif message and (peer := self._sender(message, source)):
            self._driver.handle(peer, message, source)

    def _is_repeated_offer(self, source: bytes, frame: bytes) -> bool:
        """Return whether the connection has just made the same offer.

        This node dials for each offer. A peer that repeats them faster would fill the memory with unread frames.
        """
        if not frame or frame[0] not in OFFERS or self._offers.allows((source, frame[0]), self.now_ms()):
            return False
        self._counters["offer_surplus"] += 1
        return True

    def _on_probe(self, probe: Probe, source: bytes) -> None:
        """Handle a probe of a session that is up, unless this node is leaving: its view of others is stale."""
        peer = self.peers.by_source(source)
        if peer and peer.name in self.up and not self._is_leaving:
            self._observer.on_probe(peer.name, probe)

    def _sender(self, message: Control, source: bytes) -> PeerRecord | None:
        """Return the peer of a connection. A READY may be of a session that has ended here: then the peer it names."""
        known = self.peers.by_source(source)
        if known or self._is_leaving or not isinstance(message, Ready):
            return known
        return self.peers.get(message.name)

    def _on_offer(self, offer: Hello | Welcome, source: bytes) -> None:
        if source.startswith(DIAL_SOURCE):  # its session is up, and nothing would check the name in the offer
            return
        if self._is_leaving:
            self._driver.send_back(source, Refused(offer.epoch, handshake.LEAVING))
            return
        carrier = self.relay.tunnels if self.relay.tunnels and source.startswith(TUNNEL_SOURCE) else self._transport
        identity = carrier.identity(source)
        if identity is not None and identity != (offer.node.name, offer.node.incarnation):
            self._driver.refuse_impostor(source, offer, f"{identity[0]} ({identity[1]})")
            return
        peer = self.peers.get_or_add(offer.node.name)
        self._driver.handle(peer, offer, source)
        if peer.session.source == source:
            self.peers.bind(peer, source)

    def on_connection_broken(self, connection: PeerConnection, problem: str) -> None:
        """The peer sent the core a frame that the protocol does not allow."""
        peer = self.peers.get(connection.node)
        if peer and peer.connection is connection:
            log.warning("%s ends the session with %s: %s", self.own.name, connection.node, problem)
            self._driver.handle(peer, EndRequested(nodedown_reasons.PROTOCOL_ERROR))

    def on_tick(self, now_ms: int) -> int:
        """Call the sessions whose deadline has passed; return when to check again, as no deadline is urgent.

        A session is verified only while its peer is watched. One that the peer has lost causes that: a PING or data
        gets no answer.
        """
        self.relay.on_tick(now_ms)
        self.peers.remove_ended(now_ms)
        for peer in self.peers.active_except(self._observer.unwatched()):
            if peer.awaited_ms is not None:
                self._drop_waiting(peer, now_ms)
            deadline_ms = peer.session.deadline_ms()
            if deadline_ms is not None and now_ms >= deadline_ms and not self.relay.is_repaired_by_mesh(peer):
                if peer.session.state is State.WELCOME_SENT:
                    self._catch_up()  # its READY may be unread, followed by first broadcasts that it sends only once
                if not self._is_only_slow(peer, now_ms, deadline_ms):
                    self._driver.perform(peer, peer.session.on_tick(now_ms))
        return now_ms + self._timing.beat_ms - self._timing.tick_ms // 4  # ticks jitter

    def _is_only_slow(self, peer: PeerRecord, now_ms: int, deadline_ms: int) -> bool:
        """Return whether an overdue handshake only waits for its turn on a busy host. A new attempt would add load.

        That is so while the host is overloaded, or other handshakes of this node succeed and the peer's loop turns.
        A peer behind a tunnel is running too, because the tunnel ends when no node has a session with that peer.
        """
        timing = self._timing
        if peer.name in self.up or peer.dial is None:
            return False
        if not peer.is_relayed and not self._transport.is_local(peer.dial.endpoint):
            return False
        lag_ms = 0 if peer.is_relayed else self._transport.loop_lag_ms(peer.name)
        if lag_ms is None or max(lag_ms, now_ms - deadline_ms) >= timing.hung_ms:
            return False
        has_progress = now_ms - self._driver.latest_up_ms < timing.setup_ms and lag_ms < timing.setup_ms
        return has_progress or self.is_host_overloaded()

    def is_host_overloaded(self) -> bool:
        """Return whether the host is overloaded. In a simulation it never is, whatever the load of the real host.

        Each tick asks this for every peer that is late, so the answer is cached for half a tick.
        """
        if not self._scheduler.virtual and (now_ms := self.now_ms()) >= self._load_due_ms:
            self._load_due_ms = now_ms + self._timing.tick_ms // 2
            self._is_host_overloaded = processes.is_host_overloaded()
        return self._is_host_overloaded


def split_neighbours(neighbours: Iterable[Neighbour]) -> Iterator[tuple[Neighbour, ...]]:
    """Split ``neighbours`` into parts that each fit into a control frame."""
    part: list[Neighbour] = []
    room_bytes = NEIGHBOURS_BYTES_MAX
    for each in neighbours:
        need_bytes = len(each.name) + 16 + sum(len(endpoint.encode()) + 3 for endpoint in each.endpoints)
        if need_bytes > NEIGHBOURS_BYTES_MAX:
            continue
        if part and need_bytes > room_bytes:
            yield tuple(part)
            part, room_bytes = [], NEIGHBOURS_BYTES_MAX
        part.append(each)
        room_bytes -= need_bytes
    if part:
        yield tuple(part)
