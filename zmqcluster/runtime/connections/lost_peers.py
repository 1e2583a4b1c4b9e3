"""The peers whose session has ended without a goodbye: which of them have died, and which are dialled again.

The reason of a nodedown does not tell a death from a cut, a pause or a reset connection. The evidence is:

    a peer that listens        its endpoint refuses a probe
    a client that dials us     its connection has closed without notice while it was healthy, and it does not dial again
    a client behind a relay    the relay has either evidence, and sends DIED
    any peer                   its next incarnation begins a session

After a silence over tcp a refusal is no evidence, because a firewall that rejects packets causes both. A proxy that
goes down cannot be told from a death. The peer's next session then works as after any cut.

Only a node with a Bus probes. If a probe finds the peer alive, the node connects to it: a topology would not, if it has
learned of that peer from another one. A probe has its own connection, because an attempt at a session would keep a
topology from dialling the peer's new address.

Invariant: a death is reported at most once, after the end of the session, and before the next one of that name begins.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, NamedTuple

from zmqcluster.core import Scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import MESH, RELAYED, NodeDescription
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.interface import DialEvent, Transport
from zmqcluster.runtime.broadcasts.driver import BroadcastDriver
from zmqcluster.runtime.broadcasts.protocol.ledger import LOST_NODES_MAX, forget_oldest
from zmqcluster.runtime.connections.detector_driver import DetectorDriver
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.support.constants import ACCEPTED
from zmqcluster.support.frozen import frozen

PROBING_S_MAX = 600.0  # a host that is switched off never answers
SILENCES = (nodedown_reasons.SILENCE, nodedown_reasons.CUT_OFF)
PROBED_REASONS = (*SILENCES, nodedown_reasons.CONNECTION_CLOSED)


class ReachedPeer(NamedTuple):
    """One incarnation of a peer, with the endpoint at which its session has reached it."""

    node: str
    incarnation: int
    endpoint: str
    is_meshed: bool


@frozen
class SessionLoss:
    """The end of a session. ``was_healthy``: until then neither node was silent or paused."""

    peer: ReachedPeer
    lost_ms: int
    was_healthy: bool


class LostPeers:
    """Follows the lost peers of one node, and reports their deaths to ``broadcasts``."""

    def __init__(
        self,
        scheduler: Scheduler,
        transport: Transport,
        connections: PeerConnections,
        detector: DetectorDriver,
        broadcasts: BroadcastDriver,
        timing: Timing,
    ) -> None:
        self._scheduler = scheduler
        self._transport = transport
        self._connections = connections
        self._detector = detector
        self._broadcasts = broadcasts
        self._timing = timing
        self._return_ms = timing.retry_ms_max + timing.catch_up_ms  # a client that lives has dialled again by then
        self._up: dict[str, ReachedPeer] = {}
        self._losses: dict[str, SessionLoss] = {}  # the oldest first
        self._tasks: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # --- events

    def on_opening(self, node: str, description: NodeDescription) -> None:
        loss = self._losses.get(node)
        if loss is not None and loss.peer.incarnation != description.incarnation:
            self._report_death(loss)
        self._losses.pop(node, None)
        is_meshed = MESH in description.capabilities and MESH in self._connections.own.capabilities
        self._up[node] = ReachedPeer(node, description.incarnation, self._connections.dialled_endpoint(node), is_meshed)

    def on_down(self, node: str, reason: str) -> None:
        """Call this while the failure detector still has the peer."""
        peer = self._up.pop(node)
        now_ms = self._connections.now_ms()
        if reason == nodedown_reasons.LEFT:
            self._connections.peers.on_ended(node, now_ms)
            return
        if self._connections.is_leaving:
            return
        state = self._detector.state(node)
        has_broken = self._connections.peers.get_or_add(node).session.has_broken
        is_sudden = has_broken or reason == nodedown_reasons.INCARNATION
        was_healthy = is_sudden and state != "suspect" and not self._detector.was_paused(now_ms)
        loss = self._losses[node] = SessionLoss(peer, now_ms, was_healthy)
        forget_oldest(self._losses, LOST_NODES_MAX)

        if peer.endpoint == ACCEPTED:
            if has_broken and was_healthy and state != "stalled":  # a blocked loop cannot dial again
                self._start(self._await_client(loss))
        elif peer.endpoint != RELAYED and reason in PROBED_REASONS and self._has_bus():
            is_silent = reason in SILENCES
            trusts_refusal = not is_silent or peer.endpoint.startswith("ipc://")
            # A peer that has ended the session may have called ``disconnect``. Otherwise it reconnects by itself.
            reconnects = peer.is_meshed and (has_broken or is_silent)
            self._start(self._follow_listener(loss, trusts_refusal=trusts_refusal, reconnects=reconnects))

    def on_died_at_relay(self, node: str, incarnation: int) -> None:
        loss = self._losses.get(node)
        if loss is not None and loss.peer.incarnation == incarnation and loss.peer.endpoint == RELAYED:
            self._report_death(loss, waited_ms=self._return_ms)

    def _report_death(self, loss: SessionLoss, waited_ms: int = 0) -> None:
        """If the evidence took longer than it had to, the peer may have published after its session."""
        del self._losses[loss.peer.node]
        now_ms = self._connections.now_ms()
        self._connections.peers.on_ended(loss.peer.node, now_ms)
        is_prompt = now_ms - loss.lost_ms <= waited_ms + self._timing.catch_up_ms
        self._broadcasts.on_died(loss.peer.node, was_connected=loss.was_healthy and is_prompt)

    def _has_bus(self) -> bool:
        return bool(self._broadcasts.addressing.addressees) or self._broadcasts.stopping.is_of_bus  # also in its close

    def _is_open(self, loss: SessionLoss) -> bool:
        """Return whether the peer has neither returned nor been reported."""
        return self._losses.get(loss.peer.node) is loss and not self._connections.is_leaving

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = self._scheduler.loop.create_task(coroutine, context=self._scheduler.context.copy())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # --- a client that dials this node

    async def _await_client(self, loss: SessionLoss) -> None:
        node = loss.peer.node
        record = self._connections.peers.get_or_add(node)
        last_offer = record.session.offers.last
        await asyncio.sleep(self._return_ms / 1000)
        while self._detector.was_paused(self._connections.now_ms()):  # its offer may not have been read yet
            await asyncio.sleep(self._return_ms / 1000)
        if self._is_open(loss) and record.session.offers.last == last_offer:
            self._report_death(loss, waited_ms=self._return_ms)
            self._connections.relay.on_died(node, loss.peer.incarnation)

    # --- a peer that listens

    async def _follow_listener(self, loss: SessionLoss, *, trusts_refusal: bool, reconnects: bool) -> None:
        """Probe the peer until it has died or returned. A process that is being killed may still accept a dial."""
        peer = loss.peer
        ends_s = self._scheduler.loop.time() + PROBING_S_MAX
        pause_ms = self._timing.retry_ms
        while self._is_open(loss) and self._has_bus() and self._scheduler.loop.time() < ends_s:
            event = await self._probe(peer)
            if not self._is_open(loss) or event is DialEvent.AUTH_FAILED:
                return
            if event is DialEvent.REFUSED and trusts_refusal:
                self._report_death(loss)
                if loss.was_healthy and is_client_name(peer.node):  # a client of this host listens on its ipc socket
                    self._connections.relay.on_died(peer.node, peer.incarnation)
                return
            if event is DialEvent.CONNECTED:
                if not reconnects:
                    return
                await self._connections.connect(peer.node, (peer.endpoint,))
            if event is not None:
                await asyncio.sleep(pause_ms / 1000)
                pause_ms = min(2 * pause_ms, self._timing.retry_ms_max)

    async def _probe(self, peer: ReachedPeer) -> DialEvent | None:
        """Dial the peer, and return the first event; None if there is none within ``silence_ms``."""
        events: asyncio.Queue[DialEvent] = asyncio.Queue()
        try:
            dial = self._transport.dial(peer.endpoint, events.put_nowait, lambda _reply: None, peer.node)
        except (OSError, ClusterError):  # no descriptors left, or the run directory is gone
            return DialEvent.DISCONNECTED
        try:
            async with asyncio.timeout(self._timing.silence_ms / 1000):
                return await events.get()
        except TimeoutError:
            return None
        finally:
            dial.close()
