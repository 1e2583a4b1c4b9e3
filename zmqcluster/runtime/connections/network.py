"""Network of a node: it connects the transport, the sessions, the failure detector, gossip, and node monitors.

    transport ──────── gossip, datagrams ──> Network ──> GossipChannel, DetectorDriver
    PeerConnections ── up, down, probes ───────┤ ──────> NodeSubscriptions, NodeMonitors       NodeUp, NodeDown
    event loop ─────── tick ───────────────────┘ ──────> PeerConnections, DetectorDriver

A node that a Bus has started *rests* while nothing waits, and each of its peers is quiet or behind a tunnel: it ticks
rarely. Traffic, or any input of a session, ends the rest. While all its peers are quiet, it also publishes no
heartbeats unless a peer asks for them.

Order: a new session is up in the core, then in ``Node.nodes``, then NodeUp is in the mailboxes, then its first frame is
read. The end of a session has the same order.
"""

import asyncio
import contextlib
import logging
import time
from collections import Counter
from collections.abc import Callable, Container, Sequence
from functools import partial
from math import inf
from random import Random

from zmqcluster.core import Scheduler
from zmqcluster.errors import DecodeError
from zmqcluster.ids import NodeName, other_spelling
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.protocol.failure_detector.detector_events import Probe
from zmqcluster.network.protocol.node_events import NodeDown, NodeType, NodeUp
from zmqcluster.network.protocol.session.handshake import (
    DIALS,
    HIDDEN,
    QUIET,
    RELAYED,
    WATCH,
    Neighbour,
    NodeDescription,
)
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.addresses import free_ports, is_loopback, resolve, tcp_endpoint
from zmqcluster.network.transport.interface import Endpoints, Transport
from zmqcluster.network.transport.name_lock import tcp_endpoint_of
from zmqcluster.network.transport.run_directory import (
    BLOCKED_SUFFIX,
    RunDirectories,
    is_of_this_host,
    local_endpoint,
    socket_path,
)
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER, BroadcastDriver
from zmqcluster.runtime.connections.detector_driver import DetectorDriver
from zmqcluster.runtime.connections.gossip_channel import GossipChannel, paces_digests
from zmqcluster.runtime.connections.gossip_reader import GossipReader
from zmqcluster.runtime.connections.lost_peers import LostPeers
from zmqcluster.runtime.connections.node_monitors import NodeMonitors, NodeSubscriptions, deliver
from zmqcluster.runtime.connections.peer_connections import PeerConnections, Resolve
from zmqcluster.runtime.connections.ticker import Ticker
from zmqcluster.runtime.loop_watchdog import Watchdog
from zmqcluster.runtime.metrics import LoopLag
from zmqcluster.support.constants import ACCEPTED, DEFAULT_PORT
from zmqcluster.support.node_log import RateLimit, log_fields

LOOPBACK_HOSTS = ("127.0.0.1", "localhost", "[::1]")
NEIGHBOUR_DIALS_MAX = 512  # neighbours that are dialled or wait for it; each dial needs three sockets
MANY_NODES, DIALS_AMONG_MANY = 20, 2  # a large cluster that dials all at once may finish no handshake in time

log = logging.getLogger("zmqcluster.node")


class Network:
    """Handles the events of the transport and of the sessions of a node with a name.

    Args:
        run_dirs: where nodes of this host have their sockets; None if the transport has no sockets.
        counters: the node's counters, for refused and malformed input.
        subscriptions, monitors: receive NodeUp and NodeDown.
        is_searching: returns whether a topology has yet to give its first answer, or to try the nodes in it.
    """

    connections: PeerConnections
    detector: DetectorDriver
    gossip: GossipChannel
    _broadcasts: BroadcastDriver
    _lost_peers: LostPeers

    def __init__(
        self,
        scheduler: Scheduler,
        transport: Transport,
        *,
        timing: Timing,
        random: Random,
        run_dirs: RunDirectories | None,
        counters: Counter[str],
        subscriptions: NodeSubscriptions,
        monitors: NodeMonitors,
        is_searching: Callable[[], bool],
    ) -> None:
        self._scheduler = scheduler
        self.hidden: set[str] = set()  # hidden peers with a session
        self.dialled_neighbours: set[str] = set()  # neighbours of peers that this node is connecting to
        self._waiting_neighbours: dict[str, Neighbour] = {}  # those that are dialled next
        self._is_open = False
        self._transport = transport
        self._timing = timing
        self._random = random
        self._run_dirs = run_dirs
        self._counters = counters
        self._subscriptions = subscriptions
        self._monitors = monitors
        self._is_searching = is_searching
        self._refusal_warnings = RateLimit()
        self.on_gossip = GossipReader(scheduler.loop)
        self._ticker: Ticker | None = None
        self._has_heartbeats_on_demand = False
        self._watchdog: Watchdog | None = None
        self.loop_lag = LoopLag(timing.tick_ms / 1000, inf if scheduler.virtual else time.monotonic())

    @property
    def frame_receiver(self) -> Scheduler:
        """Takes the frames of all peers."""
        return self._scheduler

    async def open(self, name: NodeName, describe: Callable[[Endpoints], NodeDescription]) -> None:
        """Accept connections.

        Args:
            describe: returns the description of this node, given its endpoints.
        Raises:
            NameInUse, ConfigError: as ``Transport.open``.
        """
        endpoints = await self._transport.open(self)
        own = describe(endpoints)
        self.connections = PeerConnections(
            own,
            self._scheduler,
            self._transport,
            timing=self._timing,
            random=self._random,
            is_everywhere=endpoints.is_everywhere,
            resolve=self._resolver(name),
            observer=self,
            counters=self._counters,
        )
        self.detector = DetectorDriver(
            name,
            own.incarnation,
            self._timing,
            random=self._random,
            sessions=self.connections,
            publish=self._transport.publish,
            send_udp_probe=self._transport.send_udp_probe,
            end_session=self.connections.disconnect,
            can_watch=WATCH in own.capabilities,
            awaited=self._awaited_peers,
            loop_lag_ms=self._transport.loop_lag_ms,
            reported=self._reported_peers,
            is_host_overloaded=self.connections.is_host_overloaded,
        )
        self.gossip = GossipChannel(
            name,
            own.incarnation,
            self._transport,
            beat_ms=self._timing.beat_ms,
            eager_max=self._timing.all_to_all_max if paces_digests(own) else None,
            up=self.connections.up,
            deliver=partial(deliver, self._scheduler),
            detector=self.detector,
            counters=self._counters,
        )
        self._broadcasts = BroadcastDriver(self._scheduler, self.connections, self._timing, self._has_untried_nodes)
        self._scheduler.node_local[BROADCAST_DRIVER] = self._broadcasts
        self._lost_peers = LostPeers(
            self._scheduler, self._transport, self.connections, self.detector, self._broadcasts, self._timing
        )
        if self.connections.relay.tunnels:
            self.gossip.publishers.append(self.connections.relay.tunnels.publish)
        self._is_open = True
        if self._run_dirs is not None:
            paths = [socket_path(each, name, BLOCKED_SUFFIX) for each in self._run_dirs.paths]
            self._watchdog = Watchdog(name, self._timing.stalled_ms, self._transport.answer_udp_probes, paths)
        self.on_gossip.open(self.detector, self.gossip)
        self._start_ticks()

    def _resolver(self, name: NodeName) -> Resolve:
        if self._run_dirs is not None and self._transport.is_private:
            return partial(private_endpoints, self._run_dirs)
        return partial(dial_endpoints, name, self._run_dirs)

    async def close(self) -> None:
        """End all sessions gracefully, and close the transport. Idempotent, also after an ``open`` that failed."""
        if self._is_open:
            await self._broadcasts.leave()
            await self._lost_peers.close()
        if self._ticker:
            self._ticker.cancel()
            self._scheduler.call_on_traffic(None)
        if self._watchdog:
            self._watchdog.stop()
            self._watchdog = None
        await self._transport.close()

    def _has_untried_nodes(self) -> bool:
        return self._is_searching() or bool(self._waiting_neighbours)

    def _awaited_peers(self) -> dict[str, int]:
        return self.connections.awaited(also=self._broadcasts.addressing.table.nodes_with_unfinished_work())

    def _reported_peers(self) -> list[str]:
        inquiries = self._broadcasts.addressing.inquiries
        return [] if inquiries is None else inquiries.watched_nodes()

    def _start_ticks(self) -> None:
        each: list[Callable[[], object]] = [self._transport.turned, self._scheduler.acknowledge]
        is_real = not self._scheduler.virtual
        if is_real:  # a virtual clock is never late
            each.append(self._measure_lag)
        if self._watchdog:
            each.append(self._watchdog.turned)
        may_rest = QUIET in self.connections.own.capabilities
        if may_rest:
            each.append(self.gossip.on_tick)
        tick_s, checks = self._timing.tick_ms / 1000, (self.connections.on_tick, self.detector.on_tick)
        self._ticker = Ticker(self._scheduler.loop, tick_s, each, *checks, is_aligned=is_real)
        if may_rest:
            self._ticker.allow_rests(self._timing.resting_tick_ms / 1000, self._try_rest)
            self.detector.call_on_work(self._on_detector_changed)
            self._on_detector_changed()
        self._ticker()

    def _measure_lag(self) -> None:
        self.loop_lag.ticked(time.monotonic(), self._ticker.delay_s if self._ticker else None)

    # --- rests

    def _try_rest(self, rest_s: float) -> bool:
        """If nothing waits, tell each part that would take a postponed tick for a pause or a blocked loop."""
        if not self.detector.can_rest or self.connections.is_leaving or self.connections.has_attempts():
            return False
        if (tunnels := self.connections.relay.tunnels) and tunnels.has_unacked_frames():
            return False
        self.detector.core.health.rest(round(rest_s * 1000))
        self._transport.rest(rest_s)
        self.loop_lag.rest(rest_s)
        if self._watchdog:
            self._watchdog.rest(rest_s)
        self._scheduler.call_on_traffic(self._wake)
        return True

    def _wake(self) -> None:
        """End a rest. For the same parts, this counts as a tick."""
        if not (self._ticker and self._ticker.wake()):
            return
        self.detector.core.health.on_tick(self.connections.now_ms())
        self._transport.rest(0.0)
        if not self._scheduler.virtual:
            self.loop_lag.wake(time.monotonic())
        if self._watchdog:
            self._watchdog.wake()

    def _on_detector_changed(self) -> None:
        self._wake()
        is_on_demand = QUIET in self.connections.own.capabilities and self.detector.has_only_quiet_peers
        if is_on_demand != self._has_heartbeats_on_demand:
            self._has_heartbeats_on_demand = is_on_demand
            self._transport.set_heartbeats_on_demand(is_on_demand)

    # --- callbacks of the transport; the first may come before ``open`` returns. ``on_gossip`` is one, too

    def on_datagram(self, datagram: bytes, source: str) -> None:
        if self._is_open and not self.connections.is_leaving:
            try:
                self.detector.on_datagram(datagram, source, self.connections.now_ms())
            except DecodeError:
                self._counters["datagram_malformed"] += 1

    def on_datagram_threadsafe(self, datagram: bytes, source: str) -> None:
        if self._is_open:
            with contextlib.suppress(DecodeError):
                self.detector.on_datagram_threadsafe(datagram, source)

    def on_refused(self, address: str, problem: str) -> None:
        self._counters["auth_failed"] += 1
        host = address.rpartition(":")[0] or address  # each attempt comes from another port
        if self._refusal_warnings.allows((host, problem.partition(" (")[0]), int(self._scheduler.loop.time() * 1000)):
            fields = log_fields("door.refused", node=self._scheduler.node, address=address, problem=problem)
            log.warning("%s refused a connection from %s: %s", self._scheduler.node, address, problem, extra=fields)

    # --- callbacks of the sessions

    def on_session_input(self) -> None:
        self._wake()

    def on_opening(self, peer: str, node: NodeDescription) -> None:
        self._lost_peers.on_opening(peer, node)
        self._broadcasts.on_opening(peer, node)

    def on_up(self, peer: str, node: NodeDescription) -> None:
        endpoint = self.connections.dialled_endpoint(peer)
        is_quiet = self._is_quiet(node, endpoint)
        is_optional = is_quiet and self._may_subscribe_later(node)
        self.gossip.on_up(peer, node, is_duplex=self.connections.is_duplex(peer), is_optional=is_optional)
        self.detector.on_up(peer, node, self.connections.now_ms(), is_quiet=is_quiet, needs_relay=endpoint == ACCEPTED)
        self._on_detector_changed()
        is_hidden = HIDDEN in node.capabilities
        if is_hidden:
            self.hidden.add(peer)
        self._subscriptions.publish(self._scheduler, NodeUp(peer, "hidden" if is_hidden else "visible"))
        self.connections.send_neighbours(peer)
        self.connections.relay.on_up(node)

    def _is_quiet(self, node: NodeDescription, endpoint: str) -> bool:
        """Return whether a Bus has started both nodes, and their session stays on this host."""
        are_of_buses = QUIET in node.capabilities and QUIET in self.connections.own.capabilities
        return are_of_buses and RELAYED not in node.endpoints and self._transport.is_local(endpoint)

    def _may_subscribe_later(self, node: NodeDescription) -> bool:
        """Nodes that listen subscribe at once, or all would connect to all when a node that depends on them joins."""
        has_client = DIALS in node.capabilities or DIALS in self.connections.own.capabilities
        return has_client and not self._transport.authenticates_in_loop

    def on_down(self, peer: str, reason: str) -> None:
        self.gossip.on_down(peer)
        self._broadcasts.on_down(peer, reason)
        self._lost_peers.on_down(peer, reason)
        self.detector.on_down(peer, reason, self.connections.now_ms())
        self._on_detector_changed()
        node_type: NodeType = "hidden" if peer in self.hidden else "visible"
        self.hidden.discard(peer)
        self._subscriptions.publish(self._scheduler, NodeDown(peer, reason, node_type))
        self._monitors.fire(self._scheduler, peer, reason, node_type)
        self.connections.relay.on_down(peer)

    def on_died_at_relay(self, peer: str, incarnation: int) -> None:
        self._lost_peers.on_died_at_relay(peer, incarnation)

    def on_neighbours(self, neighbours: Sequence[Neighbour]) -> None:
        """A peer is connected to ``neighbours``: connect to them too, so that all nodes become one mesh."""
        self._broadcasts.stopping.on_neighbours(neighbours)
        for each in neighbours:
            if each.name in self.connections.up or each.name in self.dialled_neighbours:
                continue
            if len(self.dialled_neighbours) + len(self._waiting_neighbours) < NEIGHBOUR_DIALS_MAX:
                self._waiting_neighbours[each.name] = each
        self._dial_neighbours()

    def _dial_neighbours(self) -> None:
        """Dial the neighbours that wait: all at once, or in a large cluster a few at a time."""
        waiting, dialled = self._waiting_neighbours, self.dialled_neighbours
        is_large = len(self.connections.up.keys() | waiting.keys() | dialled) > MANY_NODES
        while waiting and not (is_large and len(dialled) >= DIALS_AMONG_MANY):
            each = waiting.pop(self._random.choice(list(waiting)) if is_large else next(iter(waiting)))
            if each.name not in self.connections.up and self.connections.is_wanted(each.name, each.incarnation):
                dialled.add(each.name)
                is_up = self.connections.connect(each.name, each.endpoints)
                is_up.add_done_callback(partial(self._on_neighbour_dialled, each.name))

    def _on_neighbour_dialled(self, node: str, _: asyncio.Future[bool]) -> None:
        self.dialled_neighbours.discard(node)
        self._dial_neighbours()

    def has_heartbeat(self, peer: str) -> bool:
        return self.detector.has_heartbeat(peer, self.connections.now_ms())

    def unwatched(self) -> Container[str]:
        return self.detector.watch_list.unwatched

    def on_probe(self, peer: str, probe: Probe) -> None:
        self.detector.on_probe(peer, probe, self.connections.now_ms())


async def private_endpoints(run_dirs: RunDirectories, node: NodeName) -> tuple[str, ...]:
    """Return the ipc endpoints at which a node without a cookie dials ``node``.

    A node whose name differs only by the default port, or by the spelling of loopback, is dialled too, as over tcp: its
    refusal tells its name.
    """
    spellings = [str(node)]
    if is_of_this_host(node):
        port = "" if node.port is None else f":{node.port}"
        spellings += [f"{node.name}@{host}{port}" for host in LOOPBACK_HOSTS]
    names = [NodeName(name) for each in dict.fromkeys(spellings) for name in (each, other_spelling(each)) if name]
    found = tuple(filter(None, (local_endpoint(name, run_dirs.paths, name.host) for name in names)))
    if found or is_client_name(node):
        return found
    return (f"ipc://{socket_path(run_dirs.paths[0], node)}",)  # the dial fails, and is logged like one to a closed port


async def dial_endpoints(own: NodeName, run_dirs: RunDirectories | None, node: NodeName) -> tuple[str, ...]:
    """Return the endpoints of ``node`` that follow from its name: its ipc socket on this host first, then tcp.

    A node on loopback without a port in its name may have taken any. If it is not in the run directories, as that of
    another user, it is sought at the default port, and then at the one that it tries first. The name of a client
    is unique and implies no port, so only its ipc socket follows from it.

    Args:
        own: the node that dials.
        run_dirs: where nodes of this host have their sockets; None: use tcp only.
    Raises:
        ConnectionFailed: its host name can't be resolved.
    """
    if run_dirs and is_client_name(node):
        local = local_endpoint(node, run_dirs.paths, node.host)
        return () if local is None else (local,)
    local = local_endpoint(node, run_dirs.paths, own.host) if run_dirs else None
    address = await resolve(node.host)
    tcp = tcp_endpoint(address, node.port or DEFAULT_PORT)
    if run_dirs and node.port is None and is_of_this_host(node, own.host):
        tcp = tcp_endpoint_of(run_dirs.paths, node) or tcp  # it may have any port
    if local:
        return local, tcp
    if run_dirs and is_loopback(address) and tcp == tcp_endpoint(address, DEFAULT_PORT):
        first_free = next(free_ports(node.removesuffix(f":{DEFAULT_PORT}"), "links"))
        return tcp, tcp_endpoint(address, first_free)
    return (tcp,)
