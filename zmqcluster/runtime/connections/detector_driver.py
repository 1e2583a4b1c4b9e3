"""Driver of the failure detector: it passes heartbeats, probes and data on, and performs the effects.

    heartbeats, probes, data, UDP acks ──> FailureDetector ──> probes to peers
                                                 ├────────> logs and telemetry: stalled, resumed, suspect, refuted
                                                 └────────> end_session
    a session ended here ──LOST──> gossip, several times, and the helpers, so that the peer ends it too
    WatchList ──> whose heartbeats this node subscribes to, in a large cluster
    QuietPeers ──> the same, among the programs with a Bus on one host

Other nodes may *depend* on this one to watch its quiet peers: a node on the same ring of watchers, and a client of
another host for which this node is the relay. While it has such a peer, it watches its quiet peers like all others.

A suspected peer is asked over its connection and, at each tick, by a UDP probe: on the connection, TCP may be busy
retransmitting.

Invariant: only messages of the session that is up count. The epoch in a LOST identifies the session, and UDP probes are
authenticated with the epoch.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any, Protocol

from zmqcluster import telemetry
from zmqcluster.network.protocol.effects import Effect, Emit, Send
from zmqcluster.network.protocol.failure_detector.broadcast_queue import BroadcastQueue
from zmqcluster.network.protocol.failure_detector.detector import FailureDetector
from zmqcluster.network.protocol.failure_detector.detector_events import (
    Lost,
    NodeState,
    PeerHung,
    PeerRefuted,
    PeerResumed,
    PeerSilent,
    PeerStalled,
    PeerSuspected,
    PingRequest,
    Probe,
    Watch,
)
from zmqcluster.network.protocol.failure_detector.watch_list import QuietPeers, WatchList
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import DIALS, HIDDEN, RELAYED, WATCH, NodeDescription
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.wire.frames import Kind, LostFrame, lost_frame
from zmqcluster.network.wire.udp_probe import UdpProbe, decode_udp_probe, encode_udp_probe, is_authentic
from zmqcluster.support.node_log import RateLimit, log_fields

TRANSMITS_MULT = 2  # how often a LOST is published. Source: RetransmitMult of memberlist's local preset
TRANSMITS_PER_TICK_MAX = 32
FIRST_HEARTBEAT_SILENCES_MAX = 3  # log a session that has had no heartbeat after this many silence_ms

log = logging.getLogger("zmqcluster.node")


class PeerSessions(Protocol):
    """The sessions of a node, as its failure detector uses them."""

    @property
    def now_ms(self) -> Callable[[], int]:
        """The node's clock."""
        ...

    def send_probe(self, peer: str, probe: Probe) -> None:
        """Send a probe in the session with ``peer``; it may be lost."""

    def received_bytes(self, peer: str) -> int:
        """Return how much data the session with ``peer`` has received."""
        ...

    def unacknowledged(self) -> Mapping[str, int]:
        """Return the peers that have not acknowledged all data, and how many bytes each has acknowledged."""
        ...

    def epoch_of(self, peer: str) -> int | None:
        """Return the epoch of the session with ``peer``."""
        ...


class DetectorDriver:
    """Runs the failure detector of one node.

    Args:
        name, incarnation: the identity of this node.
        publish: sends a gossip frame to all peers; it may be lost.
        send_udp_probe: sends a datagram to an endpoint; it may be lost.
        end_session: ends the session with a peer, for one of ``nodedown_reasons``.
        can_watch: whether this node has the capability WATCH.
        awaited, loop_lag_ms, reported: see ``QuietPeers``.
    """

    def __init__(
        self,
        name: str,
        incarnation: int,
        timing: Timing,
        *,
        random: Random,
        sessions: PeerSessions,
        publish: Callable[[bytes], None],
        send_udp_probe: Callable[[str, bytes], None],
        end_session: Callable[[str, str], object],
        can_watch: bool = False,
        awaited: Callable[[], Mapping[str, int]] = dict,
        loop_lag_ms: Callable[[str], int | None] = lambda _: None,
        reported: Callable[[], Iterable[str]] = tuple,
        is_host_overloaded: Callable[[], bool] = bool,
    ) -> None:
        self._name = name
        self._incarnation = incarnation
        self._sessions = sessions
        self._publish = publish
        self._send_udp_probe = send_udp_probe
        self._end_session = end_session
        sample = Random(random.getrandbits(64)).sample
        self.core = FailureDetector(timing.limits, sample)
        self.watch_list = WatchList(name, incarnation, self.core, timing.limits, sample, sessions.unacknowledged)
        self._quiet = QuietPeers(
            self.core, timing.limits, self.watch_list.unwatched, awaited, loop_lag_ms, reported, is_host_overloaded
        )
        self._on_watched_changed: Callable[[list[str] | None], None] = lambda _: None
        self._on_work: Callable[[], None] = lambda: None
        self._quiet_nodes: dict[str, NodeDescription] = {}  # all quiet peers, also while they are watched like others
        self._dependants: set[str] = set()  # the peers that depend on this node to watch those
        self._relayed: set[str] = set()  # the peers behind a tunnel, which their relays watch
        self.is_watching_all = False
        self._can_watch = can_watch
        self._epochs: dict[str, int] = {}  # by peer, while its session is up
        self._udp_endpoints: dict[str, str] = {}  # by peer, while its session is up
        self._received: dict[str, int] = {}  # by suspected peer: the bytes received by the last tick
        self._without_heartbeat: dict[str, tuple[int, str]] = {}  # by peer: when to log it, and its gossip endpoint
        self._first_heartbeat_ms_max = FIRST_HEARTBEAT_SILENCES_MAX * timing.silence_ms
        self._lost_frames = BroadcastQueue(TRANSMITS_MULT)
        self._stall_logs = RateLimit()
        self._logged_stalls: set[str] = set()  # the peers whose current stall is in the log

    def call_on_watched_changed(self, callback: Callable[[list[str] | None], None]) -> None:
        """From now on, call it with the peers whose heartbeats are needed; None: all."""
        self._on_watched_changed = callback

    def call_on_work(self, callback: Callable[[], None]) -> None:
        """From now on, call it when a node that rests must tick again, or publish heartbeats without being asked."""
        self._on_work = callback

    def state(self, peer: str) -> NodeState:
        """Return the state of ``peer``."""
        return self.core.state(peer)

    def has_heartbeat(self, peer: str, now_ms: int) -> bool:
        """Return whether the incarnation of ``peer`` that has a session was heard just now."""
        return self.core.has_heartbeat(peer, now_ms)

    def was_paused(self, now_ms: int) -> bool:
        """Return whether this node has just been paused for so long that its peers may have given it up."""
        return self.core.health.was_paused(now_ms)

    @property
    def has_only_quiet_peers(self) -> bool:
        """Whether nobody expects this node's heartbeats without asking for them."""
        return not self.is_watching_all and self.core.peers.keys() <= self._quiet_nodes.keys()

    @property
    def can_rest(self) -> bool:
        """Whether the last tick has left nothing for the next one to do."""
        if self.is_watching_all or not self._quiet.is_idle or self._lost_frames.keys:
            return False
        return self.core.peers.keys() - self._quiet_nodes.keys() <= self._relayed

    # --- sessions

    def on_up(
        self, peer: str, node: NodeDescription, now_ms: int, *, is_quiet: bool = False, needs_relay: bool = False
    ) -> None:
        """A session began. ``needs_relay``: the peer reaches the clients of this host only through this node."""
        epoch = self._sessions.epoch_of(peer)
        if epoch is not None:
            self._epochs[peer] = epoch
        if node.endpoints:
            self._udp_endpoints[peer] = node.endpoints[-1]  # the tcp port, which other hosts reach too
        if node.gossip and not is_quiet:
            self._without_heartbeat[peer] = now_ms + self._first_heartbeat_ms_max, node.gossip[-1]
        self._lost_frames.drop(peer)
        can_help = {HIDDEN, DIALS}.isdisjoint(node.capabilities)
        self.perform(self.core.on_node_up(peer, now_ms, node.incarnation, can_help))
        if is_quiet:
            self._quiet_nodes[peer] = node
        elif needs_relay or self._is_on_ring(node):
            self._dependants.add(peer)
            self._watch_quiet_peers(now_ms)
        if is_quiet and not self._dependants and not self.is_watching_all:
            self._quiet.add(peer, now_ms)
        else:
            self._watch_like_others(peer, node, now_ms)

    def _is_on_ring(self, node: NodeDescription) -> bool:
        return self._can_watch and WATCH in node.capabilities

    def _watch_like_others(self, peer: str, node: NodeDescription, now_ms: int) -> None:
        if RELAYED in node.endpoints:  # the nodes watch it
            self.core.unwatch(peer)
            self._relayed.add(peer)
        elif self._is_on_ring(node):
            self.watch_list.on_node_up(peer, now_ms)
        if self.watch_list.is_partial or self._quiet_nodes:
            self.watch_list.is_changed = True

    def on_down(self, peer: str, reason: str, now_ms: int) -> None:
        """A session ended."""
        epoch = self._epochs.pop(peer, None)
        if epoch is not None and reason in nodedown_reasons.UNKNOWN_TO_PEER:
            self._lost_frames.add(peer, lost_frame(self._name, self._incarnation, peer, epoch))
        self._received.pop(peer, None)
        self._udp_endpoints.pop(peer, None)
        self._without_heartbeat.pop(peer, None)
        self._logged_stalls.discard(peer)
        self.perform(self.core.on_node_down(peer, now_ms))
        self.watch_list.on_node_down(peer, now_ms)
        self._quiet_nodes.pop(peer, None)
        self._relayed.discard(peer)
        self._quiet.remove(peer, now_ms)
        if self._dependants == {peer} and not self.is_watching_all:
            self._release_quiet_peers(now_ms)
        self._dependants.discard(peer)

    # --- quiet peers

    def watch_all(self) -> None:
        """Watch the quiet peers like all others from now on."""
        self.is_watching_all = True
        self._watch_quiet_peers(self._sessions.now_ms())
        self._on_work()

    def _watch_quiet_peers(self, now_ms: int) -> None:
        for peer in list(self._quiet.members):
            self._quiet.remove(peer, now_ms)
            self._watch_like_others(peer, self._quiet_nodes[peer], now_ms)

    def _release_quiet_peers(self, now_ms: int) -> None:
        for peer in self._quiet_nodes:  # first, because a change of the ring may begin to watch any of its members
            self.watch_list.on_node_down(peer, now_ms)
        for peer in self._quiet_nodes:
            if peer in self.core.peers:  # otherwise its session is about to end too
                self._quiet.add(peer, now_ms)

    def _watch_if_quiet(self, peer: str, now_ms: int) -> None:
        if peer in self._quiet.members:
            self._quiet.watch(peer, now_ms)
            self._on_work()

    # --- messages of peers

    def on_lost(self, lost: LostFrame) -> None:
        """A peer has ended its session with some node, and published that."""
        if lost.target == self._name:
            self._on_lost_by(lost.name, lost.epoch)
        else:
            self.watch_list.on_lost(lost.name, lost.target)

    def on_probe(self, peer: str, probe: Probe, now_ms: int) -> None:
        """A probe arrived in the session with ``peer``."""
        if isinstance(probe, Watch):
            self.perform(self.watch_list.on_watch(peer, probe, now_ms))
        elif not isinstance(probe, Lost):
            if isinstance(probe, PingRequest):
                self.watch_list.watch(probe.target, now_ms)
                self._watch_if_quiet(probe.target, now_ms)
            self.perform(self.core.on_message(peer, probe, now_ms))
        elif probe.target == self._name:
            self._on_lost_by(probe.by, probe.epoch)
        elif probe.by == peer:  # this node is the helper; it forwards a LOST only from the node that made it
            self._sessions.send_probe(probe.target, probe)

    def _on_lost_by(self, peer: str, epoch: int) -> None:
        if self._epochs.get(peer) == epoch:
            log.info("%s: %s has ended the session with this node", self._name, peer)
            self._end_session(peer, nodedown_reasons.CONNECTION_CLOSED)

    def on_datagram(self, datagram: bytes, source: str, now_ms: int) -> None:
        """A datagram from the endpoint ``source`` arrived.

        Raises:
            DecodeError: it is not a UDP probe.
        """
        ack = self._answer_ping(datagram, source)
        if ack:  # its number is the time of the PING, so the peer was alive then
            self.perform(self.core.on_udp_ack(ack.name, ack.number, now_ms))

    def on_datagram_threadsafe(self, datagram: bytes, source: str) -> None:
        """Handle a datagram in another thread, because the loop is blocked: answer a PING, ignore an ACK."""
        self._answer_ping(datagram, source)

    def _answer_ping(self, datagram: bytes, source: str) -> UdpProbe | None:
        """Answer a PING, or return an ACK."""
        udp_probe = decode_udp_probe(datagram)
        epoch = self._epochs.get(udp_probe.name)
        if epoch is None or not is_authentic(datagram, epoch):
            return None
        if udp_probe.kind is not Kind.PING:
            return udp_probe
        answer = UdpProbe(Kind.ACK, self._incarnation, self._name, udp_probe.number)
        self._send_udp_probe(source, encode_udp_probe(answer, epoch))
        return None

    # --- time

    def on_tick(self, now_ms: int) -> None:
        """Check all timeouts, probe the suspected peers, and publish queued LOST frames."""
        if self.core.suspicions or self._received:
            self._check_received_data(now_ms)
            self._probe_suspects_by_udp(now_ms)
        watch_list = self.watch_list
        if watch_list.is_active:
            self.perform(watch_list.on_tick(now_ms))
        if effects := self.core.on_tick(now_ms):
            self.perform(effects)
        if self._quiet.members:
            self._quiet.on_tick(now_ms)
        if watch_list.is_changed or self._quiet.is_changed:
            watch_list.is_changed = self._quiet.is_changed = False
            self._on_watched_changed(self._watched())
        if self._without_heartbeat:
            self._log_missing_heartbeats(now_ms)
        if self._lost_frames.keys:
            for frame in self._lost_frames.take(1 + len(self._epochs), TRANSMITS_PER_TICK_MAX):
                self._publish(frame)

    def _watched(self) -> list[str] | None:
        """Return the peers whose heartbeats are needed; None: nearly all."""
        if self._quiet.members:
            return [peer for peer, known in self.core.peers.items() if known.is_watched]
        return self.watch_list.watched()

    def _check_received_data(self, now_ms: int) -> None:
        """A suspected peer that sends data is alive, even if its heartbeats are lost."""
        suspects = list(self.core.suspicions)
        received = {peer: self._sessions.received_bytes(peer) for peer in suspects}
        for peer in suspects:
            if received[peer] != self._received.get(peer, received[peer]):
                self.perform(self.core.on_data(peer, now_ms))
        self._received.clear()
        self._received.update(received)

    def _probe_suspects_by_udp(self, now_ms: int) -> None:
        ping = UdpProbe(Kind.PING, self._incarnation, self._name, now_ms)
        for peer in self.core.suspicions:
            if (endpoint := self._udp_endpoints.get(peer)) and (epoch := self._epochs.get(peer)) is not None:
                self._send_udp_probe(endpoint, encode_udp_probe(ping, epoch))

    def _log_missing_heartbeats(self, now_ms: int) -> None:
        """Log each peer whose session is up and whose heartbeats never arrived: often a firewall blocks that port."""
        for peer, (log_ms, endpoint) in list(self._without_heartbeat.items()):
            watched = self.core.peers.get(peer)
            if watched is None or watched.heartbeat:
                del self._without_heartbeat[peer]
            elif log_ms <= now_ms:
                del self._without_heartbeat[peer]
                extra = log_fields("node.unheard", node=self._name, peer=peer, endpoint=endpoint)
                text = (
                    "%s: no heartbeats come from %s at %s; does a firewall let that port through? "
                    "A container must publish it under the same number"
                )
                log.warning(text, self._name, peer, endpoint, extra=extra)

    # --- effects of the detector

    def perform(self, effects: list[Effect]) -> None:
        """Perform the effects that a method of ``core`` has returned."""
        for effect in effects:
            if isinstance(effect, Send):
                self._sessions.send_probe(effect.peer, effect.message)
            else:
                assert isinstance(effect, Emit)
                EVENT_HANDLERS[type(effect.event)](self, effect.event)

    def _on_stalled(self, event: PeerStalled) -> None:
        """Log one stall of each peer a minute.

        On an overloaded host a busy peer stalls several times a second, and the log lines of all its partners would
        keep the host overloaded.
        """
        is_logged = self._stall_logs.allows(event.peer, self._sessions.now_ms())
        if is_logged:
            self._logged_stalls.add(event.peer)
        text = "the event loop of %s has been blocked for %d ms"
        self._report("stalled", text, not is_logged, peer=event.peer, lag_ms=event.lag_ms)
        self.watch_list.on_stalled(event.peer)
        self._watch_if_quiet(event.peer, self._sessions.now_ms())  # this may be the last heartbeat of an earlier watch

    def _on_resumed(self, event: PeerResumed) -> None:
        is_logged = event.peer in self._logged_stalls
        self._logged_stalls.discard(event.peer)
        self._report("resumed", "the event loop of %s has resumed", not is_logged, peer=event.peer)
        self.watch_list.on_resumed(event.peer)

    def _on_suspected(self, event: PeerSuspected) -> None:
        text = "nothing from %s for %d ms; asked: %s"
        is_routine = self._lacks_gossip(event.peer)
        self._report("suspect", text, is_routine, peer=event.peer, silent_ms=event.silent_ms, helpers=event.helpers)
        self.perform(self.watch_list.on_suspected(event.peer))

    def _on_refuted(self, event: PeerRefuted) -> None:
        self._report("refuted", "%s is alive", self._lacks_gossip(event.peer), peer=event.peer)
        self.watch_list.on_refuted(event.peer)

    def _report(self, event: str, text: str, is_routine: bool, **fields: object) -> None:
        """Log ``text`` with the values of ``fields``, and emit the event with them."""
        level = logging.DEBUG if is_routine else logging.INFO
        extra = log_fields(f"node.{event}", node=self._name, **fields)
        log.log(level, f"%s: {text}", self._name, *fields.values(), extra=extra)
        telemetry.emit(f"zmqcluster.node.{event}", node=self._name, **fields)

    def _lacks_gossip(self, peer: str) -> bool:
        """Behind a closed gossip port a peer is suspected every second. The end that dials it has one warning."""
        known = self.core.peers.get(peer)
        is_unheard = known is not None and not known.heartbeat
        return is_unheard and peer not in self._without_heartbeat and peer not in self._quiet_nodes

    def _on_silent(self, event: PeerSilent) -> None:
        heard = f", though {', '.join(event.heard_by)} can hear it" if event.heard_by else ""
        log.warning("%s: no sign of life from %s for %d ms%s", self._name, event.peer, event.silent_ms, heard)
        epoch = self._epochs.get(event.peer)
        if epoch is not None:
            for helper in event.helpers:
                self._sessions.send_probe(helper, Lost(self._name, event.peer, epoch))
        self._end_session(event.peer, nodedown_reasons.CUT_OFF if event.heard_by else nodedown_reasons.SILENCE)

    def _on_hung(self, event: PeerHung) -> None:
        text = "%s: the event loop of %s has been blocked for %d ms, though its process runs: the session ends"
        log.warning(text, self._name, event.peer, event.lag_ms)
        self._end_session(event.peer, nodedown_reasons.HUNG)


EVENT_HANDLERS: dict[type, Callable[[DetectorDriver, Any], None]] = {
    PeerStalled: DetectorDriver._on_stalled,
    PeerResumed: DetectorDriver._on_resumed,
    PeerSuspected: DetectorDriver._on_suspected,
    PeerRefuted: DetectorDriver._on_refuted,
    PeerSilent: DetectorDriver._on_silent,
    PeerHung: DetectorDriver._on_hung,
}
