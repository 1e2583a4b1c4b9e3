"""Gossip channel of a node: it publishes frames, and delivers messages to the processes that subscribed.

    publish(topic, message) ──DELTA──> the peers that subscribed to the topic
    LOST of peers ──> DetectorDriver
    DELTA of peers ──> Gossip messages to the subscribers of the topic
    HEARTBEAT of a peer whose loop is blocked ──> BlockedHeartbeat to the voters here ──BEAT_ACK──> that peer

Gossip is the node's own traffic over ZeroMQ's PUB/SUB. The broadcasts of programs use sessions instead.

The channel knows who is connected and what each peer must send. It therefore serves three purposes:

- Topics. A *replica*, such as a registry on one node, publishes to the other replicas under its name, in DELTA frames.
  A LOST frame reports a node that its sender has lost.
- Digests. A *digest* is a checksum of a replica's table, by which the others notice that theirs differ. In a large
  cluster ``pace`` has the replicas publish fewer of them, unless an *eager* peer expects each one.
- Blocked loops. A *voter* is a node that grants the leases of a strong registry. The heartbeat thread of a holder whose
  event loop is blocked renews its leases, so a voter receives all heartbeats, and acknowledges those of such a holder.

The channel connects to a quiet peer only while it needs frames of it. Most programs with a Bus never do.

Any frame may be lost.
Invariant: only frames of an incarnation with a session are accepted; others are dropped and counted. A Gossip message
therefore arrives after the NodeUp of its node and before its NodeDown.
"""

import logging
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from zmqcluster.core import decode
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.ids import Pid
from zmqcluster.native.codec import encode_noted
from zmqcluster.network.protocol.node_events import BlockedHeartbeat, Gossip
from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule
from zmqcluster.network.protocol.session.handshake import DIALS, HIDDEN, MESH, WATCH, NodeDescription
from zmqcluster.network.transport.interface import Transport
from zmqcluster.network.wire.frames import (
    DeltaFrame,
    HeartbeatFrame,
    Kind,
    LostFrame,
    decode_gossip,
    delta_frame,
    heartbeat_ack,
    heartbeat_prefix,
)
from zmqcluster.runtime.connections.detector_driver import DetectorDriver

ALL_HEARTBEATS, ALL_LOST = bytes((Kind.BEAT,)), bytes((Kind.LOST_GOSSIP,))  # a frame begins with its kind

log = logging.getLogger("zmqcluster.node")

Deliver = Callable[[Pid, Any], bool]  # False: the process has exited


def paces_digests(node: NodeDescription) -> bool:
    """Whether ``node`` publishes and expects few digests in a large cluster."""
    return WATCH in node.capabilities or (DIALS in node.capabilities and MESH in node.capabilities)


class GossipChannel:
    """Publishes frames to all peers, and receives theirs.

    Args:
        name, incarnation: the identity of this node.
        beat_ms: the interval between its heartbeats.
        eager_max: the most nodes and clients among which each digest is published; None: any number.
        up: the peers with a session; the caller updates it.
        deliver: puts a message into the mailbox of a process of this node.
        detector: receives the LOST frames.
        counters: the node's counters, for dropped frames.
    """

    def __init__(
        self,
        name: str,
        incarnation: int,
        transport: Transport,
        *,
        beat_ms: int,
        eager_max: int | None = None,
        up: Mapping[str, NodeDescription],
        deliver: Deliver,
        detector: DetectorDriver,
        counters: Counter[str],
    ) -> None:
        self._name = name
        self._incarnation = incarnation
        self._transport = transport
        self.publishers: list[Callable[[bytes], None]] = [transport.publish]
        self._up = up
        self._deliver = deliver
        self._detector = detector
        self._counters = counters
        self._endpoints: dict[str, str] = {}
        self._optional: dict[str, str] = {}  # the endpoints of the peers that are connected only while they are needed
        self._watched: list[str] | None = []  # the peers whose heartbeats are needed; None: all
        self._has_failed_to_connect = False
        self.peers: dict[bytes, str] = {}  # by the prefix of their heartbeats
        self._subscribers: dict[str, list[Pid]] = {}
        self._eager: set[str] = set()  # visible peers whose replicas expect every digest
        self._paced: set[str] = set()  # the other visible peers
        self._eager_max = eager_max
        self._incarnations: dict[str, int] = {}  # by peer
        self.blocked_ms = beat_ms  # a peer with a longer lag is blocked, and stalled for the failure detector
        self._watchers: dict[Pid, None] = {}  # the processes that get a BlockedHeartbeat
        self._heartbeats = [ALL_HEARTBEATS]  # the prefixes of those that the failure detector needs
        self._topics: dict[str, list[bytes]] = {}  # by peer, the prefixes of the topics that have subscribers here
        detector.call_on_watched_changed(self._select_heartbeats)
        transport.start_heartbeats(heartbeat_prefix(name, incarnation), beat_ms)
        self._select()

    # --- topics

    def subscribe(self, topic: str, pid: Pid) -> None:
        """Send ``pid`` the messages that other nodes publish to ``topic``. Idempotent."""
        subscribers = self._subscribers.setdefault(topic, [])
        if pid not in subscribers:
            subscribers.append(pid)
        if len(subscribers) == 1:
            self._select_topics()
            self._update_connections()

    def unsubscribe(self, topic: str, pid: Pid) -> None:
        """Send ``pid`` no more messages of ``topic``."""
        self._subscribers[topic] = [each for each in self._subscribers.get(topic, ()) if each != pid]
        if not self._subscribers[topic]:
            del self._subscribers[topic]
            self._select_topics()

    def publish(self, topic: str, message: Any) -> None:
        """Send ``message`` to the subscribers of ``topic`` on all connected nodes. It may be lost."""
        encoded, _ = encode_noted(message)
        frame = delta_frame(self._name, self._incarnation, topic, encoded)
        for publish in self.publishers:
            publish(frame)

    # --- digests

    def pace(self, digests: DigestSchedule) -> None:
        """Tell a replica whether the cluster is large, so that it must send fewer digests."""
        is_large = self._eager_max is not None and len(self._paced) >= self._eager_max and not self._eager
        digests.set_pace(is_cluster_large=is_large)

    # --- heartbeats of blocked loops

    def watch_all(self) -> None:
        """Exchange heartbeats with quiet peers too from now on, and never rest: leases depend on both."""
        self._detector.watch_all()
        self._update_connections()

    def watch_blocked(self, pid: Pid) -> None:
        """Send ``pid`` a ``BlockedHeartbeat`` for each heartbeat of a peer whose loop is blocked. Idempotent."""
        self._watchers[pid] = None
        self._select()

    def on_blocked(self, peer: str, number: int) -> None:
        """Handle a heartbeat whose lag exceeds ``blocked_ms``."""
        if peer not in self._incarnations:
            return  # it hangs, so the failure detector has just ended the session
        heartbeat = BlockedHeartbeat(peer, self._incarnations[peer], number)
        for pid in list(self._watchers):
            if not self._deliver(pid, heartbeat):
                del self._watchers[pid]

    def acknowledge(self, acks: bytes, number: int) -> None:
        """Tell the heartbeat thread that subscribed to ``acks`` that its heartbeat ``number`` has arrived."""
        self._transport.publish(heartbeat_ack(acks, number))

    # --- subscriptions

    def _select(self) -> None:
        """Let the peers send only heartbeats, reports of lost nodes, and the topics that have subscribers here.

        A voter receives all heartbeats in any cluster: the first one of a blocked loop may have to renew a lease.
        """
        heartbeats = [ALL_HEARTBEATS] if self._watchers else self._heartbeats
        self._transport.select_gossip(frozenset((ALL_LOST,)).union(heartbeats, *self._topics.values()))

    def _select_heartbeats(self, peers: list[str] | None) -> None:
        if peers is None:
            self._heartbeats = [ALL_HEARTBEATS]
        else:
            self._heartbeats = [heartbeat_prefix(peer, self._incarnations[peer]) for peer in peers]
        self._select()
        self._watched = peers
        self._update_connections()

    def _needs_all_peers(self) -> bool:
        return bool(self._subscribers) or self._detector.is_watching_all

    def _update_connections(self) -> None:
        """Connect to the optional peers that are needed, and disconnect from the others."""
        self._has_failed_to_connect = False
        needed = self._optional if self._watched is None or self._needs_all_peers() else self._watched
        for peer, endpoint in self._optional.items():
            if peer not in needed:
                self._disconnect(peer)
            elif peer not in self._endpoints:
                try:
                    self._connect(peer, endpoint, is_duplex=False)
                except ConfigError:  # a cleanup job has removed the run directory, which is back within seconds
                    self._has_failed_to_connect = True

    def on_tick(self) -> None:
        """Retry the connections that have failed."""
        if self._has_failed_to_connect:
            self._update_connections()

    def _select_topics(self) -> None:
        self._topics = {peer: self._topics_of(peer) for peer in self._incarnations}
        self._select()

    def _topics_of(self, peer: str) -> list[bytes]:
        return [delta_frame(peer, self._incarnations[peer], topic, b"") for topic in self._subscribers]

    # --- sessions and frames of peers

    def on_up(self, peer: str, node: NodeDescription, *, is_duplex: bool = False, is_optional: bool = False) -> None:
        """A session began: subscribe to the peer's gossip. With ``is_optional``, only while that is needed."""
        self.peers[heartbeat_prefix(peer, node.incarnation)] = peer
        self._incarnations[peer] = node.incarnation
        if paces_digests(node):
            self._paced.add(peer)
        elif HIDDEN not in node.capabilities:
            self._eager.add(peer)
        self._topics[peer] = self._topics_of(peer)
        if self._subscribers:
            self._select()
        endpoint = self._transport.usable_endpoint(node.gossip)
        if endpoint is None:
            return
        if is_optional:
            self._optional[peer] = endpoint
            if self._needs_all_peers():
                self._update_connections()
            return
        try:
            self._connect(peer, endpoint, is_duplex=is_duplex)
        except ConfigError as error:  # the peer is misconfigured or of a later version; the session continues
            log.warning("%s: no heartbeats can come from %s: %s", self._name, peer, error)

    def _connect(self, peer: str, endpoint: str, *, is_duplex: bool) -> None:
        self._transport.subscribe(endpoint, peer)
        if is_duplex:
            self._transport.publish_to(endpoint, peer)
        self._endpoints[peer] = endpoint

    def on_down(self, peer: str) -> None:
        """A session ended: unsubscribe."""
        if (incarnation := self._incarnations.pop(peer, None)) is not None:
            del self.peers[heartbeat_prefix(peer, incarnation)]
        self._optional.pop(peer, None)
        self._eager.discard(peer)
        self._paced.discard(peer)
        if self._topics.pop(peer, None):
            self._select()
        self._disconnect(peer)

    def _disconnect(self, peer: str) -> None:
        endpoint = self._endpoints.pop(peer, None)
        if endpoint is not None:
            self._transport.unsubscribe(endpoint)

    def endpoint_of(self, peer: str) -> str | None:
        """Return the endpoint at which ``peer`` publishes; None: it is not connected."""
        return self._endpoints.get(peer)

    def on_frame(self, frame: bytes) -> None:
        """Handle any frame but the heartbeat of a peer, which ``GossipReader`` handles."""
        try:
            gossip = decode_gossip(frame)
        except DecodeError:
            self._counters["gossip_malformed"] += 1
            return
        node = self._up.get(gossip.name)
        if node is None or node.incarnation != gossip.incarnation or isinstance(gossip, HeartbeatFrame):
            self._counters["gossip_foreign"] += 1
        elif isinstance(gossip, LostFrame):
            self._detector.on_lost(gossip)
        else:
            self._on_delta(gossip)

    def _on_delta(self, delta: DeltaFrame) -> None:
        subscribers = self._subscribers.get(delta.topic)
        if not subscribers:
            return
        try:
            message = Gossip(delta.name, delta.topic, decode(delta.message))
        except DecodeError as error:
            self._counters["gossip_malformed"] += 1
            log.warning("%s published a message to %r that cannot be decoded here: %s", delta.name, delta.topic, error)
            return
        for pid in list(subscribers):
            if not self._deliver(pid, message):
                self.unsubscribe(delta.topic, pid)
