"""Driver of the sessions: it gives them their inputs, and performs their actions.

    Session ──actions──> SessionDriver ──> transport   dial, close, send, reply
       ^                     ├───────────> scheduler   connection_up, connection_down
       └──── dial events ────┤ ──────────> observer    on_up, on_down
                             └───────────> waiters     True, False

Invariants: all actions of one input are performed before those of the next, also if an action causes that input. ``up``
has exactly the peers between SessionUp and SessionDown, and changes before the observer is called.
"""

import asyncio
import logging
import secrets
from collections import Counter, deque
from collections.abc import Callable, Container, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from math import inf
from typing import Any, Final, Protocol

from zmqcluster import telemetry
from zmqcluster.core import Scheduler
from zmqcluster.errors import ClusterError, ConfigError, DecodeError
from zmqcluster.ids import other_spelling
from zmqcluster.network.discovery.local_nodes import LOCAL_NODES
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.protocol.failure_detector.detector_events import Probe
from zmqcluster.network.protocol.session import handshake, nodedown_reasons, session_events
from zmqcluster.network.protocol.session.handshake import (
    CLIENT,
    DIALS,
    DUPLEX,
    HIDDEN,
    RELAYED,
    Control,
    Hello,
    Neighbour,
    Neighbours,
    NodeDescription,
    Refused,
    Welcome,
)
from zmqcluster.network.protocol.session.session_events import DialConnected, DialLost
from zmqcluster.network.transport.addresses import (
    is_loopback,
    published_ports_advice,
    source_address,
    tcp_address,
    tcp_endpoint,
)
from zmqcluster.network.transport.interface import Dial, DialEvent, Transport
from zmqcluster.network.transport.security.cookie import GENERATE_ADVICE
from zmqcluster.network.transport.security.mutual_auth import AuthenticatedDial
from zmqcluster.network.transport.shared_memory.sharing import Sharing
from zmqcluster.network.wire.control_messages import decode_control, encode_control
from zmqcluster.runtime.connections.peers import PeerRecord, PeerRecords
from zmqcluster.runtime.connections.relay.tunnels import TUNNEL_SOURCE, Tunnels
from zmqcluster.support.constants import ACCEPTED
from zmqcluster.support.node_log import RateLimit, log_fields

log = logging.getLogger("zmqcluster.node")

# Begins the source of the frames that come back on a dial of this node. It is secret because such frames count as
# authenticated, and whoever connects to the ROUTER may choose its own source.
DIAL_SOURCE = b"\x02" + secrets.token_bytes(16)
PROBLEMS_MAX = 1_000  # nodes whose last problem is kept
WRONG_COOKIE: Final = "cookie"  # a reason of a refusal, besides those of the handshake
UNREACHABLE_MS = 10_000  # warn about a peer that is unreachable for this long; before that it may be starting
DYING_MS = 10_000  # for this long after its session, a failed handshake is blamed on the exit of the peer
UNSENT_MAX = 8  # control frames that wait for a full connection
LINGER_S = 0.1  # delay before a connection is closed, so that its last control frame is sent


PROBLEMS = {
    DialEvent.REFUSED: "nobody listens there",
    DialEvent.DISCONNECTED: "the connection broke",
    DialEvent.AUTH_FAILED: "it does not share our cookie",
    DialEvent.HANDSHAKE_FAILED: "its handshake did not finish: it is overloaded or stopped, or has another cookie",
}
NEEDS_COOKIE = (
    f"{PROBLEMS[DialEvent.REFUSED]} in this user's run directory, and a node of another user, container or host "
    f"needs a cookie: {GENERATE_ADVICE}"
)
DIAL_BACK_ADVICE = (
    "name this node by an address that its peer can reach, or make it a client, which needs no open port: "
    "zc.client, or a Bus without an address in its name"
)


class SessionObserver(Protocol):
    """The callbacks of the sessions."""

    def on_session_input(self) -> None:
        """A session has had an input, so it may have a new deadline."""

    def on_opening(self, peer: str, node: NodeDescription) -> None:
        """A session begins. What is written now precedes the messages that have waited for it."""

    def on_up(self, peer: str, node: NodeDescription) -> None:
        """A session began."""

    def on_down(self, peer: str, reason: str) -> None:
        """A session ended, for one of ``nodedown_reasons``."""

    def on_died_at_relay(self, peer: str, incarnation: int) -> None:
        """A node has seen its client ``peer`` die."""

    def on_gossip(self, frame: bytes, /) -> None:
        """A gossip frame arrived through a tunnel."""

    def on_probe(self, peer: str, probe: Probe) -> None:
        """A probe arrived in a session that is up."""

    def on_neighbours(self, neighbours: Sequence[Neighbour]) -> None:
        """A peer is connected to ``neighbours``."""

    def has_heartbeat(self, peer: str) -> bool:
        """Return whether ``peer`` was heard just now."""
        ...

    def unwatched(self) -> Container[str]:
        """Return the peers whose heartbeats this node does not expect: quiet ones, or most of a large cluster."""
        ...


class SessionDriver:
    """Performs the actions of all sessions of one node.

    Args:
        own: this node.
        counters: the node's counters, for refusals and malformed frames.
        is_everywhere: see ``transport.interface.Endpoints``.
        rejoin_ms: see ``Timing``.
    """

    def __init__(
        self,
        own: NodeDescription,
        peers: PeerRecords,
        scheduler: Scheduler,
        transport: Transport,
        observer: SessionObserver,
        counters: Counter[str],
        *,
        is_everywhere: bool,
        rejoin_ms: int,
    ) -> None:
        self.up: dict[str, NodeDescription] = {}
        self.tunnels: Tunnels | None = None  # a node that only dials reaches others of that kind through these
        self.problems: dict[str, str] = {}
        self._failing_ms: dict[str, int] = {}  # the time of the first failure, for the nodes in ``problems``
        self.latest_up_ms = -inf  # when the last handshake succeeded
        self.all_down = asyncio.Event()
        self._name = own.name
        self._shares_memory = handshake.MEMORY in own.capabilities
        self._peers = peers
        self._scheduler = scheduler
        self._transport = transport
        self._observer = observer
        self._counters = counters
        self._is_everywhere = is_everywhere
        self._rejoin_ms = rejoin_ms
        self._loop = asyncio.get_running_loop()
        self._actions: deque[tuple[PeerRecord, session_events.Action]] = deque()
        self._is_performing = False
        self._lingering: dict[Dial, asyncio.TimerHandle] = {}
        self._warnings = RateLimit()

    def now_ms(self) -> int:
        return int(self._loop.time() * 1000)

    def has_just_left(self, peer: PeerRecord) -> bool:
        """Return whether ``peer`` has shut down gracefully within ``rejoin_ms``, so that its absence is no fault."""
        return peer.session.has_left and self.now_ms() - peer.left_ms < self._rejoin_ms

    # --- inputs

    def handle(self, peer: PeerRecord, event: object, source: bytes = b"") -> None:
        """Give the peer's session an input, and perform its actions."""
        self._peers.activate(peer)
        self._observer.on_session_input()
        self.perform(peer, peer.session.on(event, self.now_ms(), source))

    def perform(self, peer: PeerRecord, actions: list[session_events.Action]) -> None:
        """Perform the actions of the peer's session, after those that are being performed."""
        self._actions.extend((peer, action) for action in actions)
        if self._is_performing:
            return
        self._is_performing = True
        try:
            while self._actions:
                next_peer, action = self._actions.popleft()
                ACTION_HANDLERS[type(action)](self, next_peer, action)
        finally:
            self._is_performing = False
        self._peers.remove_if_unknown(peer)

    def parse(self, frame: bytes, sender: PeerRecord | None) -> Control | Probe | None:
        """Return the control message in ``frame``. If it is malformed, log that with the sender, and return None."""
        try:
            return decode_control(frame)
        except DecodeError as error:
            self._counters["control_malformed"] += 1
            name = sender.name if sender else "an unidentified node"
            self.warn((name, "malformed"), "%s got a malformed control frame from %s: %s", self._name, name, error)
            return None

    def warn(self, key: object, text: str, *fields: object, extra: dict[str, Any] | None = None) -> None:
        """Log a warning, unless one with the same ``key`` was logged within the last minute."""
        if self._warnings.allows(key, self.now_ms()):
            log.warning(text, *fields, extra=extra)

    def _on_reply(self, peer: PeerRecord, number: int, frame: bytes) -> None:
        message = self.parse(frame, peer) if frame else None
        if message is None or number != peer.dial_number:
            return
        if isinstance(message, Welcome) and peer.dial and self._is_duplex(peer.dial.endpoint):
            self._on_duplex_welcome(peer, peer.dial, message)
        elif isinstance(message, Refused):
            self.handle(peer, message)

    def _is_duplex(self, endpoint: str) -> bool:
        """Whether this node asks the peer at ``endpoint`` to answer on the same connection."""
        return self.tunnels is not None and endpoint.startswith("tcp://")

    def _on_duplex_welcome(self, peer: PeerRecord, dial: Dial, welcome: Welcome) -> None:
        source = DIAL_SOURCE + f"{peer.dial_number} {peer.name}".encode()
        identity = dial.identity if isinstance(dial, AuthenticatedDial) else None
        if identity is not None and identity != (welcome.node.name, welcome.node.incarnation):
            self.refuse_impostor(source, welcome, f"{identity.name} ({identity.incarnation})")
            self.handle(peer, DialLost(f"{identity.name} ({identity.incarnation}) answers in its place"))
        elif welcome.node.name == peer.name:
            self.handle(peer, as_dialled(dial.endpoint, welcome), source)
            if peer.session.source == source:
                self._peers.bind(peer, source)

    def _on_dial_event(self, peer: PeerRecord, number: int, event: DialEvent) -> None:
        if number != peer.dial_number:
            return  # a stale event of an earlier dial, which is being closed
        if event is DialEvent.WRITABLE:
            self._send_unsent(peer)
        elif event is DialEvent.CONNECTED:
            self.handle(peer, DialConnected())
        elif event is DialEvent.HANDSHAKE_FAILED and peer.left_ms and self.now_ms() - peer.left_ms < DYING_MS:
            # It has just shared our cookie, and a killed process may still accept a connection.
            self.handle(peer, DialLost("its handshake did not finish"))
        elif event is DialEvent.HANDSHAKE_FAILED and self._is_known_to_share_cookie(peer):
            other_cause = ", or encryption= differs" if _is_over_tcp(peer) else ""
            self.handle(peer, DialLost(f"its handshake did not finish: it is overloaded or stopped{other_cause}"))
        else:
            if event in (DialEvent.AUTH_FAILED, DialEvent.HANDSHAKE_FAILED):
                refusal = PROBLEMS[event]
                if event is DialEvent.HANDSHAKE_FAILED and _is_over_tcp(peer):  # a proxy accepts without a backend
                    refusal += f"; {published_ports_advice(peer.name)}"
                peer.refusal = refusal
                self._report_refusal(peer, "%s can't connect to %s: %s", WRONG_COOKIE, refusal, by_peer=True)
            self.handle(peer, DialLost(PROBLEMS[event]))

    def _is_known_to_share_cookie(self, peer: PeerRecord) -> bool:
        local_nodes = self._scheduler.node_local.get(LOCAL_NODES)
        return local_nodes is not None and local_nodes.shares_cookie(peer.name)

    # --- actions: connections and frames

    def _dial(self, peer: PeerRecord, dial: session_events.OpenDial) -> None:
        if self._is_out_of_reach(dial.endpoint):
            self.handle(peer, DialLost(PROBLEMS[DialEvent.REFUSED]))
            return
        try:
            peer.open_dial(partial(self._open_dial, peer, dial.endpoint))
        except (OSError, ClusterError) as error:
            self.handle(peer, DialLost(f"{dial.endpoint}: {error}"))

    def _is_out_of_reach(self, endpoint: str) -> bool:
        """Whether this node has no cookie, and ``endpoint`` is an address but no socket in its run directories."""
        if not self._transport.is_private or endpoint in (ACCEPTED, handshake.RELAYED):
            return False
        return self._transport.usable_endpoint((endpoint,)) is None

    def _open_dial(self, peer: PeerRecord, endpoint: str, number: int) -> Dial:
        on_event = partial(self._on_dial_event, peer, number)
        on_reply = partial(self._on_reply, peer, number)
        if endpoint == ACCEPTED:
            return self._transport.answer(peer.session.source, on_event, peer.name)
        if endpoint == handshake.RELAYED and self.tunnels:
            return self.tunnels.dial(peer.name, on_event, on_reply)
        usable = self._transport.usable_endpoint((endpoint,))
        if usable is None:
            raise ConfigError("not on this host")
        return self._transport.dial(usable, on_event, on_reply, peer.name, self._is_duplex(usable))

    def _close_dial(self, peer: PeerRecord, close: session_events.CloseDial) -> None:
        dial = peer.take_dial()
        if dial and close.lingers:
            self._lingering[dial] = self._loop.call_later(LINGER_S, self._close_after_linger, dial)
        elif dial:
            dial.close()

    def _close_after_linger(self, dial: Dial) -> None:
        if closing := self._lingering.pop(dial, None):
            closing.cancel()
            dial.close()

    async def close_lingering(self) -> None:
        """Wait until the last control frames of ended sessions have been sent."""
        for dial, closing in list(self._lingering.items()):
            await asyncio.sleep(closing.when() - self._loop.time())
            self._close_after_linger(dial)

    def _send_control(self, peer: PeerRecord, send: session_events.SendControl) -> None:
        self.send_control(peer, send.message)

    def send_control(self, peer: PeerRecord, message: Control | Probe) -> None:
        """Send ``message`` on the dialled connection, before all later frames of the core. It may be lost."""
        if peer.dial is None:
            return
        if not isinstance(message, Probe):
            message = as_seen_from(peer.dial.endpoint, message, is_everywhere=self._is_everywhere)
        frame = encode_control(message)
        if not peer.unsent and peer.dial.frame_sender.push_bytes(frame):
            return
        if len(peer.unsent) < UNSENT_MAX:
            peer.unsent.append(frame)

    def _send_unsent(self, peer: PeerRecord) -> None:
        """The connection has room again, first for relayed frames and those of the core, then for control frames."""
        if peer.outbox:
            peer.outbox.flush()
        if peer.connection and peer.name in self.up:
            peer.connection.writable()
        while peer.unsent and peer.dial and peer.dial.frame_sender.push_bytes(peer.unsent[0]):
            del peer.unsent[0]

    def send_back(self, source: bytes, message: Control) -> None:
        """Send ``message`` on the inbound connection ``source``. It may be lost."""
        if self.tunnels and source.startswith(TUNNEL_SOURCE):
            self.tunnels.reply(source, encode_control(message))
        elif not source.startswith(DIAL_SOURCE):
            self._transport.reply(source, encode_control(message))

    def _send_back(self, _: PeerRecord, send: session_events.SendBack) -> None:
        self.send_back(send.source, send.message)

    # --- actions: sessions

    def _up(self, peer: PeerRecord, up: session_events.SessionUp) -> None:
        assert peer.dial is not None
        if peer.dial.endpoint == ACCEPTED:  # nothing else reaches it from another host
            up = replace(up, node=replace(up.node, endpoints=handshake.local_endpoints(up.node.endpoints), gossip=()))
        connection = peer.on_opening(self._scheduler)
        if self._shares_memory and handshake.MEMORY in up.node.capabilities:
            connection.share_memory(Sharing(peer.name, self._loop, is_local=peer.dial.endpoint.startswith("ipc://")))
        on_opening = partial(self._observer.on_opening, peer.name, up.node)
        self._scheduler.connection_up(
            connection, peer.dial.frame_sender, up.epoch, up.source, up.node.incarnation, on_opening
        )
        self.up[peer.name] = up.node
        self.latest_up_ms = self.now_ms()
        self.all_down.clear()
        self.forget_problem(peer.name)
        self.forget_problem(other_spelling(peer.name) or peer.name)
        peer.on_up(is_transient=HIDDEN in up.node.capabilities or CLIENT in up.node.capabilities)
        peer.dial.established(up.source if up.source.startswith(DIAL_SOURCE) else b"")
        self._log_up(peer, up)
        telemetry.emit("zmqcluster.node.up", node=self._name, peer=peer.name, node_type=_node_type(up.node))
        self._observer.on_up(peer.name, up.node)
        peer.settle_waiters(True)

    def _down(self, peer: PeerRecord, down: session_events.SessionDown) -> None:
        described = self.up.pop(peer.name)
        node_type = _node_type(described)
        peer.left_ms = self.now_ms()
        # The peer may or may not have handled the unacknowledged messages; they are not sent again.
        unacked_count = peer.connection.unacked_count if peer.connection else 0
        fields = {"reason": down.reason, "unacked_count": unacked_count}
        if down.crash:
            fields["crash"] = down.crash
        self._drop_connection(peer, down.reason)
        extra = log_fields("node.down", node=self._name, peer=peer.name, **fields)
        if down.reason != nodedown_reasons.STOPPED:  # otherwise this node is stopping, and the peer is healthy
            is_member = node_type == "visible" and CLIENT not in described.capabilities
            is_planned = down.reason in (nodedown_reasons.LEFT, nodedown_reasons.DISCONNECT)
            level = logging.WARNING if is_member and not is_planned else logging.INFO
            log.log(level, "%s: %s is down: %s", self._name, peer.name, down.reason, extra=extra)
        telemetry.emit("zmqcluster.node.down", node=self._name, peer=peer.name, node_type=node_type, **fields)
        self._observer.on_down(peer.name, down.reason)
        if not self.up:
            self.all_down.set()

    def _failed(self, peer: PeerRecord, failed: session_events.ConnectFailed) -> None:
        refusal = peer.take_refusal()
        problem, is_logged = refusal or failed.problem, refusal is not None
        if problem == PROBLEMS[DialEvent.REFUSED] and self._may_need_cookie(peer):
            problem = NEEDS_COOKIE
        since_ms = self._failing_ms.get(peer.name, self.now_ms())
        self.forget_problem(peer.name)
        self.problems[peer.name], self._failing_ms[peer.name] = problem, since_ms
        if len(self.problems) > PROBLEMS_MAX:
            self.forget_problem(next(iter(self.problems)))
        if not is_logged and not self.has_just_left(peer):
            self._log_unreachable(peer.name, problem, self.now_ms() - since_ms)
        self.fail_attempt(peer, problem)

    def _may_need_cookie(self, peer: PeerRecord) -> bool:
        """A client cannot be dialled by its name with a cookie either, and a former peer has needed none."""
        return self._transport.is_private and not peer.left_ms and not is_client_name(peer.name)

    def forget_problem(self, peer: str) -> None:
        self.problems.pop(peer, None)
        self._failing_ms.pop(peer, None)

    def _log_unreachable(self, peer: str, problem: str, failing_ms: int) -> None:
        level = logging.WARNING if failing_ms >= UNREACHABLE_MS else logging.INFO
        if self._warnings.allows((peer, "unreachable", level), self.now_ms()):
            fields = {"node": self._name, "peer": peer, "problem": problem, "failing_ms": failing_ms}
            extra = log_fields("node.unreachable", **fields)
            log.log(level, "%s cannot connect to %s: %s", self._name, peer, problem, extra=extra)

    def fail_attempt(self, peer: PeerRecord, problem: str) -> None:
        """No session was established: drop the messages that waited for it, and settle ``connect``."""
        self._drop_connection(peer, problem)
        peer.settle_waiters(False)

    def _drop_connection(self, peer: PeerRecord, reason: str) -> None:
        self._peers.unbind(peer)
        connection = peer.take_connection()
        if connection:
            self._scheduler.connection_down(connection, reason)

    def _neighbours_received(self, _: PeerRecord, received: session_events.NeighboursReceived) -> None:
        self._observer.on_neighbours(received.nodes)

    # --- logs and telemetry

    def _log_up(self, peer: PeerRecord, up: session_events.SessionUp) -> None:
        fields = log_fields(
            "node.up",
            node=self._name,
            peer=peer.name,
            node_type=_node_type(up.node),
            incarnation=up.node.incarnation,
            version=up.version,
            capabilities=up.node.capabilities,
            links=up.node.endpoints,
        )
        log.info("%s: %s is up", self._name, peer.name, extra=fields)

    def _log_refusal(self, peer: PeerRecord, action: session_events.LogRefusal) -> None:
        self._counters["refused"] += 1
        detail = action.refused.detail
        if action.by_peer:
            detail = _with_advice(action.refused, peer.name)
            peer.refusal = f"refused: {detail or action.refused.reason}"
        text = "%s was refused by %s: %s" if action.by_peer else "%s refused %s: %s"
        self._report_refusal(peer, text, action.refused.reason, detail, by_peer=action.by_peer)

    def refuse_impostor(self, source: bytes, offer: Hello | Welcome, authenticated: str) -> None:
        """Refuse an offer whose name is not the one that was authenticated on its connection."""
        detail = f"this connection belongs to {authenticated}, not to {offer.node.name} ({offer.node.incarnation})"
        self._counters["refused"] += 1
        self.warn((offer.node.name, handshake.IMPOSTOR), "%s refused %s: %s", self._name, offer.node.name, detail)
        self.send_back(source, Refused(offer.epoch, handshake.IMPOSTOR, detail))

    def _report_refusal(self, peer: PeerRecord, text: str, reason: str, detail: str, *, by_peer: bool) -> None:
        fields = {"node": self._name, "peer": peer.name, "reason": reason, "detail": detail, "by_peer": by_peer}
        extra = log_fields("node.refused", **fields)
        if peer.connection is None and handshake.is_spelled_otherwise(peer.name, detail):  # no message is lost
            log.info(text, self._name, peer.name, detail, extra=extra)
        else:
            self.warn((peer.name, reason, by_peer), text, self._name, peer.name, detail, extra=extra)
        telemetry.emit("zmqcluster.node.refused", **fields)


def _is_over_tcp(peer: PeerRecord) -> bool:
    return peer.dial is not None and peer.dial.endpoint.startswith("tcp://")


def _with_advice(refused: Refused, peer: str) -> str:
    """Return the detail of a refusal by ``peer``, with the way out if NAT may be the cause."""
    if refused.reason == handshake.UNREACHABLE:
        return f"{refused.detail}; {DIAL_BACK_ADVICE}"
    if handshake.is_spelled_otherwise(peer, refused.detail):
        return f"{refused.detail}; only a topology finds a node both with and without the default port"
    short_name = peer.partition("@")[0]
    if refused.reason == handshake.WRONG_NAME and refused.detail.startswith(f"this is {short_name}@"):
        return f"{refused.detail}; dial its own name, or, {published_ports_advice(peer)}"
    return refused.detail


def _node_type(node: NodeDescription) -> str:
    return "hidden" if HIDDEN in node.capabilities else "visible"


ACTION_HANDLERS: dict[type, Callable[[SessionDriver, PeerRecord, Any], None]] = {
    session_events.OpenDial: SessionDriver._dial,
    session_events.CloseDial: SessionDriver._close_dial,
    session_events.SendControl: SessionDriver._send_control,
    session_events.SendBack: SessionDriver._send_back,
    session_events.SessionUp: SessionDriver._up,
    session_events.SessionDown: SessionDriver._down,
    session_events.ConnectFailed: SessionDriver._failed,
    session_events.LogRefusal: SessionDriver._log_refusal,
    session_events.NeighboursReceived: SessionDriver._neighbours_received,
}


# --- advertised endpoints


def as_seen_from(peer_endpoint: str, message: Control, *, is_everywhere: bool) -> Control:
    """Return ``message`` with the endpoints of this host as the peer reaches them.

    A peer on another host is never sent a loopback address, which would lead to that peer itself:

        a@box1 listens at 0.0.0.0:7100, and box1 is 127.0.1.1 here
        HELLO to a peer on this host           tcp://127.0.1.1:7100
        HELLO to a peer dialled at 10.0.0.6    tcp://10.0.0.5:7100      this host's address on the way to the peer

    Args:
        peer_endpoint: where the peer was dialled.
        is_everywhere: whether this node listens at all addresses; else its endpoints stay as they are.
    """
    if peer_endpoint == RELAYED and isinstance(message, Hello | Welcome):
        return replace(message, node=replace(message.node, endpoints=(RELAYED,), gossip=()))
    if isinstance(message, Hello) and DIALS in message.node.capabilities and peer_endpoint.startswith("tcp://"):
        message = replace(message, node=replace(message.node, capabilities=(*message.node.capabilities, DUPLEX)))
    is_offer = isinstance(message, Hello | Welcome)
    if not (is_offer and is_everywhere) and not isinstance(message, Neighbours):
        return message
    theirs = tcp_address(peer_endpoint)
    if theirs is None or is_loopback(theirs[0]) or (address := source_address(theirs)) is None:
        return message
    if isinstance(message, Neighbours):
        nodes = tuple(_moved_neighbour(each, address) for each in message.nodes)
        return replace(message, nodes=nodes)
    assert isinstance(message, Hello | Welcome)
    node = message.node
    moved = replace(node, endpoints=_moved(node.endpoints, address), gossip=_moved(node.gossip, address))
    return replace(message, node=moved)


def as_dialled(endpoint: str, welcome: Welcome) -> Welcome:
    """Return the WELCOME of a duplex session with the address that has reached the node, which cannot know it."""
    if (dialled := tcp_address(endpoint)) is None:
        return welcome
    node = welcome.node
    gossip = tuple(tcp_endpoint(dialled[0], tcp[1]) if (tcp := tcp_address(each)) else each for each in node.gossip)
    return replace(welcome, node=replace(node, endpoints=(*node.endpoints[:-1], endpoint), gossip=gossip))


def moved_to(endpoint: str, endpoints: tuple[str, ...]) -> tuple[str, ...]:
    """Return the endpoints that the node at ``endpoint`` has named. A loopback address means its own host."""
    tcp = tcp_address(endpoint)
    return endpoints if tcp is None or is_loopback(tcp[0]) else _moved(endpoints, tcp[0])


@lru_cache(maxsize=1_024)
def _moved_neighbour(neighbour: Neighbour, address: str) -> Neighbour:
    """Cached, because every new peer is sent all others."""
    return replace(neighbour, endpoints=_moved(neighbour.endpoints, address))


def _moved(endpoints: tuple[str, ...], address: str) -> tuple[str, ...]:
    """Return the endpoints with ``address`` in place of loopback addresses."""
    here = ((endpoint, tcp_address(endpoint)) for endpoint in endpoints)
    return tuple(tcp_endpoint(address, tcp[1]) if tcp and is_loopback(tcp[0]) else endpoint for endpoint, tcp in here)
