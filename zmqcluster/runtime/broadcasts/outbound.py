"""The broadcasts that a node sends to the others.

    publish ──> a Link for each node that gets it ──> sent, queued, or dropped and counted: see link.py
       └──────> the number of the latest broadcast in its scope, for the nodes that are not connected now

A process is paused while too many of its broadcasts wait for a node that paces: see protocol/pacing.py. Code that
escapes the pause gets ``LinkBusy`` at the bound, if no receiver keeps up. Otherwise the broadcast is dropped for the
node that is behind.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf

from zmqcluster.constants import BUSY_BYTES, MESSAGE_BYTES_MAX
from zmqcluster.core import Scheduler, current_scheduler, encode, encode_noted, running_sender
from zmqcluster.errors import FrameTooLarge, LinkBusy
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.node_log import RateLimit, log_fields
from zmqcluster.protocol.session import nodedown_reasons
from zmqcluster.protocol.session.handshake import CLIENT, HIDDEN, NodeDescription
from zmqcluster.protocol.timing import Timing
from zmqcluster.runtime.broadcasts.delivery import Fanout, deliver_locally
from zmqcluster.runtime.broadcasts.joining import Joining, Waiting
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.notices import Listening
from zmqcluster.runtime.broadcasts.protocol.pacing import REVIEW_MS, Pacing
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.remote.service import node_pid

__all__ = ["OUTBOUND", "Outbound", "broadcast", "on_subscribed"]

log = logging.getLogger("zmqcluster.node")

LOST_NODES_MAX = 1_000  # the oldest is forgotten. If it returns, it reports a gap by itself: see inbound.py
OVERHEAD_BYTES = 64  # an envelope is at most this much longer than its head and its payload, also as a Fanout
OUTBOUND: NodeKey[Outbound] = NodeKey("runtime.broadcasts")  # on a node with a name
NO_NODES: Mapping[str, bool] = {}
JOINING_S_MAX = 10.0  # a node that has run for longer without a session is not just starting
ANY_NODE = "any node"  # in place of names that are not known
RECENT_S = 60.0  # a node is a receiver if a broadcast had a subscriber there within this time before the latest one


class Outbound:
    """The publishing side of a node. For ``is_searching`` see ``Joining``."""

    def __init__(
        self, scheduler: Scheduler, connections: PeerConnections, timing: Timing, is_searching: Callable[[], bool]
    ) -> None:
        self._scheduler = scheduler
        self._loop = scheduler.loop
        self._connections = connections
        self._timing = timing
        self._is_searching = is_searching
        self._links: dict[str, Link] = {}  # of the sessions that are up
        self._audience: tuple[Link, ...] = ()  # those that get each broadcast of a PubSub
        self._hidden_audience: list[Link] = []  # the hidden ones among them
        self._lost: dict[str, Link] = {}  # of sessions that ended without a goodbye, the oldest first
        self._late: dict[str, float] = {}  # by node that has connected after broadcasts for it, when it did
        self._last_running: list[str] = []  # as far as a client knew when it last lost a peer
        self._number = 0  # of the latest broadcast to the whole cluster
        self._latest: dict[str, int] = {}  # the same for each scope
        self._started_s = self._loop.time()
        self._published_s = -inf
        self._heard_here_s = -inf  # when a broadcast last had a receiver on this node
        self._pacing = Pacing()
        self._review_timer: asyncio.TimerHandle | None = None
        self._reviewed_s = 0.0
        self._warnings = RateLimit()
        self._wants_broadcasts = False  # this node is hidden, and has a subscriber
        self._has_published_alone = False  # a broadcast has reached nobody, and no node has connected since
        self.unreached: list[str] = []  # after ``leave``: the nodes that may have missed a broadcast, and were not told
        is_client = CLIENT in connections.own.capabilities
        self._joining = Joining(scheduler, connections, is_searching) if is_client else None

    # --- publishing

    def publish(self, fanout: Fanout, pids: Sequence[Pid], nodes: Iterable[str] | None) -> None:
        """Send a broadcast that is meant for the whole cluster. See ``broadcast`` for the arguments and errors."""
        self._published_s = self._loop.time()
        links = self._audience if nodes is None else self._links_to(nodes)
        busy = self._send(links, fanout, bool(pids)) if links else None
        self._number += 1
        self._latest[fanout.key[0]] = self._number
        if self._joining is not None:
            self._joining.send(fanout)
        if pids:
            deliver_locally(pids, fanout)
        elif not self._audience:
            self._has_published_alone = True
        if busy is not None:
            raise busy

    def _links_to(self, nodes: Iterable[str]) -> list[Link]:
        """The members of a hidden node are in no other node's view of a group, so it gets each broadcast."""
        links = [link for node in nodes if (link := self._links.get(node)) is not None and not link.is_hidden]
        return links + self._hidden_audience

    def publish_to(self, node: str, fanout: Fanout) -> None:
        """Send a broadcast to the receivers on one other node. If that is not connected, it is dropped and reported."""
        self._published_s = self._loop.time()
        if (link := self._links.get(node)) is not None:
            if (busy := self._send([link], fanout, False)) is not None:
                raise busy
        elif self._joining is None or not self._joining.send(fanout, only_to=node):
            report_overload(self._scheduler, "node_unreachable", node)
            if (lost := self._lost.get(node)) is not None:
                lost.totals[fanout.key[0]] += 1
                lost.was_unconfirmed = True

    def _send(self, links: Sequence[Link], fanout: Fanout, is_heard_here: bool) -> LinkBusy | None:
        """Send to all ``links``, or raise and send to none. Return the error of a node of 0.3 whose queue is full."""
        scope, key = fanout.key
        head = encode((scope, key, fanout.skipped))
        payload, _ = encode_noted(fanout.message)
        if (size_bytes := len(head) + len(payload) + OVERHEAD_BYTES) > MESSAGE_BYTES_MAX:
            raise FrameTooLarge(size_bytes, MESSAGE_BYTES_MAX)
        if is_heard_here:
            self._heard_here_s = self._published_s
        full = [link for link in links if link.may_drop()] if self._review_timer is not None else ()
        if full and not is_heard_here:
            self._refuse_if_all_are_behind(links, full)
        busy = None
        for link in links:
            connection = link.connection
            link.totals[scope] += 1
            if not link.reads_notices:
                busy = self._send_to_old_node(link, fanout) or busy
            elif link in full and link.drops(running_sender(), scope, key):
                report_overload(self._scheduler, "broadcast_dropped", link.node)
            elif connection.send_broadcast(head, payload) and self._review_timer is None:
                self._review_soon()
            link.last_count = connection.sent_count
        return busy

    def _refuse_if_all_are_behind(self, links: Sequence[Link], full: Sequence[Link]) -> None:
        """Raise LinkBusy if a node that paces is full, and no receiver keeps up: the publisher is too fast for all."""
        pacing = [link for link in full if link.connection.paces_publishers and not link.gaps]
        busy = next((link for link in pacing if link.is_full_for(running_sender())), None)
        if busy is None:
            return
        recent_s = self._published_s - RECENT_S
        receivers = [link for link in links if link.is_receiver(recent_s)]
        if all(link.connection.buffered_bytes > BUSY_BYTES for link in receivers):
            report_overload(self._scheduler, "send_refused", busy.node)
            raise LinkBusy(busy.node, f"{busy.connection.broadcast_bytes} bytes of broadcasts wait")

    def _send_to_old_node(self, link: Link, fanout: Fanout) -> LinkBusy | None:
        """A node of 0.3 cannot be told of a loss, so it has the back pressure of direct messages."""
        try:
            self._scheduler.deliver(node_pid(link.node), fanout)
        except LinkBusy as busy:
            return busy
        return None

    def late_nodes(self) -> Mapping[str, bool]:
        """Return the nodes that have connected after broadcasts for them, each with whether that was only recently.

        Until the members of such a node are known, a broadcast to a group must go there too, or it would be lost
        after the ``Lagged``. A node that has not greeted a replica within ``Timing.hung_ms`` has none.
        """
        if not self._late:
            return NO_NODES
        since_s = self._loop.time() - self._timing.hung_ms / 1000
        return {node: up_s > since_s for node, up_s in self._late.items()}

    # --- back pressure

    def _review_soon(self) -> None:
        if self._review_timer is None:
            self._reviewed_s = self._loop.time()
            context = self._scheduler.context.copy()
            self._review_timer = self._loop.call_later(REVIEW_MS / 1000, self._review, context=context)

    def _review(self) -> None:
        """Decide which nodes pace the publishers, and report the gaps that have ended."""
        elapsed_ms = round((self._loop.time() - self._reviewed_s) * 1000)
        recent_s = self._published_s - RECENT_S
        samples = {node: link.sample(recent_s) for node, link in self._links.items()}
        self._pacing.review(samples, self._heard_here_s >= recent_s, elapsed_ms)
        self._review_timer = None
        if self._pacing.is_watching:
            self._review_soon()
        for link in list(self._links.values()):
            paces = link.can_pace and self._pacing.paces(link.node)
            if link.connection.paces_publishers and not paces and link.connection.broadcast_bytes > BUSY_BYTES:
                self._warn_of_slow_node(link)
            link.close_gaps()
            link.connection.pace_publishers(paces)

    def _warn_of_slow_node(self, link: Link) -> None:
        if self._warnings.allows(link.node, self._connections.now_ms()):
            problem = "reads nothing" if self._pacing.is_stalled(link.node) else "is slower than the other receivers"
            log.warning(
                "%s: %s %s. It no longer slows down publishers; above a bound, its subscribers get Lagged",
                self._scheduler.node,
                link.node,
                problem,
                extra=log_fields("node.slow", node=self._scheduler.node, peer=link.node, problem=problem),
            )

    # --- sessions

    def on_up(self, node: str, peer: NodeDescription) -> None:
        """Begin a session. A node that has missed broadcasts is told before any later one."""
        connection = self._scheduler.connection_to(node)
        assert connection is not None
        link = self._links[node] = Link(peer, connection)
        connection.pace_publishers(link.can_pace and self._pacing.paces(node))
        lost = self._lost.pop(link.node, None)
        if lost is not None and lost.connection.incarnation == connection.incarnation:
            link.totals = lost.totals
            link.has_asked = lost.has_asked
            self._tell_of_broadcasts_since(link, lost.down_number)
        elif self._joining is not None:
            self._tell_of_early_broadcasts(link, self._joining.waiting.pop(node, None))
        if self._wants_broadcasts:
            link.notify(Listening())
        self._has_published_alone = False
        self._update_audience()

    def _tell_of_early_broadcasts(self, link: Link, waiting: Waiting | None) -> None:
        """Begin the first session of a client with a node. One that has just started, after the client, is not told."""
        self._late[link.node] = self._loop.time()
        link.last_count = 0 if waiting is None else link.connection.sent_count
        if waiting is None or waiting.connection is not link.connection:
            since_s = max(self._started_s, self._published_s - JOINING_S_MAX)
            self._tell_of_broadcasts_since(link, 0, uptime_ms=round((self._loop.time() - since_s) * 1000))
        elif waiting.has_gap or waiting.count < self._number:
            self._tell_of_broadcasts_since(link, 0)
            link.repeat_gap_after_queues()

    def _tell_of_broadcasts_since(self, link: Link, number: int, uptime_ms: int = 0) -> None:
        if link.gets_broadcasts:
            # One more is enough for the totals to differ. How many were meant for that node is not known.
            for scope, latest in self._latest.items():
                if latest > number:
                    link.totals[scope] += 1
            link.send_totals(uptime_ms)
            self._late[link.node] = self._loop.time()

    def on_down(self, node: str, reason: str) -> None:
        link = self._links.pop(node)
        self._late.pop(node, None)
        if self._joining is not None:
            self._last_running = [node, *self._connections.relay.named_nodes()]
        self._update_audience()
        if reason == nodedown_reasons.LEFT or not link.gets_broadcasts:
            return
        link.was_unconfirmed = link.is_unconfirmed
        link.down_number = self._number
        link.gaps.clear()
        self._lost[node] = link
        if len(self._lost) > LOST_NODES_MAX:
            del self._lost[next(iter(self._lost))]

    def on_listening(self, node: str) -> None:
        """``node`` has a receiver. If it is hidden, it gets all broadcasts from now on."""
        if (link := self._links.get(node)) is not None:
            link.heard_s = self._loop.time()
            if link.is_hidden and not link.has_asked:
                link.has_asked = True
                self._update_audience()

    def tell_listening(self, node: str) -> None:
        """Tell ``node`` that one of its broadcasts had a receiver here."""
        if (link := self._links.get(node)) is not None:
            link.notify(Listening())

    def ask_for_broadcasts(self) -> None:
        """A hidden node gets broadcasts only if it asks for them; any other gets them anyway."""
        if not self._wants_broadcasts and HIDDEN in self._connections.own.capabilities:
            self._wants_broadcasts = True
            for link in list(self._links.values()):
                link.notify(Listening())

    def _update_audience(self) -> None:
        links = [link for _, link in sorted(self._links.items()) if link.gets_broadcasts]
        self._audience = tuple(sorted(links, key=lambda link: link.reads_notices))  # old nodes may raise EncodeError
        self._hidden_audience = [link for link in links if link.is_hidden]

    # --- stopping

    def unsent_nodes(self) -> list[str]:
        """Return the nodes for which a graceful shutdown waits: broadcasts wait for them, and they make progress."""
        behind = [link.node for link in self._links.values() if link.is_behind and not link.is_hidden]
        return [*(node for node in behind if not self._pacing.is_stalled(node)), *self._nodes_to_join()]

    def _nodes_to_join(self) -> list[str]:
        """Return the nodes to which a client that has broadcast is still connecting."""
        if self._joining is None or not (self._number or self._joining.waiting):
            return []
        awaited = self._connections.awaited_nodes()
        if self._joining.is_over():
            return [node for node in awaited if node in self._connections.relay.named_nodes()]
        is_in_time = self._loop.time() < self._started_s + self._timing.setup_ms / 1000
        return awaited or (["the other nodes"] if is_in_time else [])

    async def leave(self) -> None:
        """End all sessions gracefully. Set ``unreached`` and log it, if nodes may have missed broadcasts."""
        if self._connections.is_leaving:
            await self._connections.leave()
            return
        if self._review_timer is not None:
            self._review_timer.cancel()
            self._review_timer = None
        for link in list(self._links.values()):
            link.close_gaps(at_once=True)  # the goodbye must not pass the report
        out_of_reach = self._nodes_out_of_reach()
        unanswered = [self._lost.get(node) for node in await self._connections.leave()]
        unconfirmed = [link.node for link in unanswered if link and link.was_unconfirmed and not link.is_hidden]
        self.unreached = sorted({*out_of_reach, *unconfirmed})
        if self.unreached:
            name, peers = self._scheduler.node, ", ".join(self.unreached)
            fields = log_fields("broadcasts.unsent", node=name, peers=self.unreached)
            log.warning("%s has stopped, and its broadcasts may not have reached %s", name, peers, extra=fields)

    def _nodes_out_of_reach(self) -> list[str]:
        """Return the nodes without a session that have missed a broadcast, and may be running."""
        connections = self._connections
        missed = [link for link in self._lost.values() if link.was_unconfirmed or link.down_number < self._number]
        if self._joining is None:  # no peer tells it which nodes run; a client that is lost seldom returns
            sought = connections.awaited_nodes() or ([ANY_NODE] if self._is_searching() else [])
            lost_nodes = [link.node for link in missed if not link.is_client]
            return [*lost_nodes, *sought] if self._has_published_alone else lost_nodes
        owed = [*(link.node for link in missed), *self._joining.waiting]
        if self._has_published_alone:
            return [*owed, *connections.problems] or [ANY_NODE]
        has_peers = any(not link.is_hidden for link in self._links.values())
        running = connections.relay.named_nodes() if has_peers else self._last_running
        absent = [node for node in running if node not in self._links]
        return [node for node in absent if node in owed or (self._number and not connections.has_had_session(node))]


def on_subscribed() -> None:
    """Call this when a process has subscribed to a topic or joined a group."""
    if (outbound := current_scheduler().node_local.get(OUTBOUND)) is not None:
        outbound.ask_for_broadcasts()


def broadcast(fanout: Fanout, pids: Sequence[Pid], nodes: Iterable[str] | None = None) -> None:
    """Send to ``pids``, which are processes of this node, and to all receivers on ``nodes``, by default on all nodes.

    Raises:
        EncodeError, FrameTooLarge, LinkBusy: nobody gets it. After the ``LinkBusy`` of a node of 0.3, all others do.
    """
    outbound = current_scheduler().node_local.get(OUTBOUND)
    if outbound is None:
        deliver_locally(pids, fanout)
    else:
        outbound.publish(fanout, pids, nodes)
