"""The publishing side of a node over time: its sessions, what each node has missed between them, and its stop.

publishing.py sends the broadcasts to the nodes that are connected. For each of the others, the ``Link`` of its last
session remains here, so that it can be told of a gap when it returns, or be named when this node stops.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from zmqcluster.core import Scheduler, current_scheduler
from zmqcluster.node_local import NodeKey
from zmqcluster.node_log import log_fields
from zmqcluster.protocol.session import nodedown_reasons
from zmqcluster.protocol.session.handshake import CLIENT, HIDDEN, NodeDescription
from zmqcluster.protocol.timing import Timing
from zmqcluster.runtime.broadcasts.delivery import Fanout
from zmqcluster.runtime.broadcasts.joining import Joining, Waiting
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.notices import Listening
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.overload import report_overload

__all__ = ["LOST_NODES_MAX", "OUTBOUND", "Outbound", "on_subscribed"]

log = logging.getLogger("zmqcluster.node")

LOST_NODES_MAX = 1_000  # the oldest is forgotten. If it returns, it reports a gap by itself: see inbound.py
OUTBOUND: NodeKey[Outbound] = NodeKey("runtime.broadcasts")  # on a node with a name
NO_NODES: Mapping[str, bool] = {}
JOINING_S_MAX = 10.0  # a node that has run for longer without a session is not just starting
ANY_NODE = "any node"  # in place of names that are not known


class Outbound:
    """The publishing side of a node. For ``is_searching`` see ``Joining``."""

    def __init__(
        self, scheduler: Scheduler, connections: PeerConnections, timing: Timing, is_searching: Callable[[], bool]
    ) -> None:
        self._scheduler = scheduler
        self._connections = connections
        self._timing = timing
        self._is_searching = is_searching
        is_client = CLIENT in connections.own.capabilities
        self._joining = Joining(scheduler, connections, is_searching) if is_client else None
        self.publishing = Publishing(scheduler, self._joining)
        self._links = self.publishing.links  # of the sessions that are up
        self._lost: dict[str, Link] = {}  # of sessions that ended without a goodbye, the oldest first
        self._late: dict[str, float] = {}  # by node that has connected after broadcasts for it, when it did
        self._last_running: list[str] = []  # as far as a client knew when it last lost a peer
        self._now_s = self.publishing.now_s
        self._started_s = self._now_s()
        self._wants_broadcasts = False  # this node is hidden, and has a subscriber
        self.unreached: list[str] = []  # after ``leave``: the nodes that may have missed a broadcast, and were not told

    def publish_to(self, node: str, scope: str, key: str, message: Any) -> None:
        """Send a broadcast to the receivers on one other node. If that is not connected, it is dropped and reported."""
        self.publishing.published_s = self._now_s()
        if (link := self._links.get(node)) is not None:
            self.publishing.send_to_link(link, scope, key, message)
        elif self._joining is None or not self._joining.send(Fanout((scope, key), message), only_to=node):
            report_overload(self._scheduler, "node_unreachable", node)
            if (lost := self._lost.get(node)) is not None:
                lost.totals[scope] += 1
                lost.was_unconfirmed = True

    def late_nodes(self) -> Mapping[str, bool]:
        """Return the nodes that have connected after broadcasts for them, each with whether that was only recently.

        Until the members of such a node are known, a broadcast to a group must go there too, or it would be lost
        after the ``Lagged``. A node that has not greeted a replica within ``Timing.hung_ms`` has none.
        """
        if not self._late:
            return NO_NODES
        since_s = self._now_s() - self._timing.hung_ms / 1000
        return {node: up_s > since_s for node, up_s in self._late.items()}

    # --- sessions

    def on_up(self, node: str, peer: NodeDescription) -> None:
        """Begin a session. A node that has missed broadcasts is told before any later one."""
        connection = self._scheduler.connection_to(node)
        assert connection is not None
        link = self._links[node] = Link(peer, connection)
        connection.pace_publishers(link.can_pace and self.publishing.pacing.paces(node))
        lost = self._lost.pop(link.node, None)
        if lost is not None and lost.connection.incarnation == connection.incarnation:
            link.totals = lost.totals
            link.has_asked = lost.has_asked
            self._tell_of_broadcasts_since(link, lost.down_number)
        elif self._joining is not None:
            self._tell_of_early_broadcasts(link, self._joining.waiting.pop(node, None))
        if self._wants_broadcasts:
            link.notify(Listening())
        self.publishing.has_published_alone = False
        self.publishing.update_audience()

    def _tell_of_early_broadcasts(self, link: Link, waiting: Waiting | None) -> None:
        """Begin the first session of a client with a node. One that has just started, after the client, is not told."""
        self._late[link.node] = self._now_s()
        link.last_count = 0 if waiting is None else link.connection.sent_count
        if waiting is None or waiting.connection is not link.connection:
            since_s = max(self._started_s, self.publishing.published_s - JOINING_S_MAX)
            self._tell_of_broadcasts_since(link, 0, uptime_ms=round((self._now_s() - since_s) * 1000))
        elif waiting.has_gap or waiting.count < self.publishing.number:
            self._tell_of_broadcasts_since(link, 0)
            link.repeat_gap_after_queues()

    def _tell_of_broadcasts_since(self, link: Link, number: int, uptime_ms: int = 0) -> None:
        if link.gets_broadcasts:
            # One more is enough for the totals to differ. How many were meant for that node is not known.
            for scope, latest in self.publishing.latest.items():
                if latest > number:
                    link.totals[scope] += 1
            link.send_totals(uptime_ms)
            self._late[link.node] = self._now_s()

    def on_down(self, node: str, reason: str) -> None:
        link = self._links.pop(node)
        self._late.pop(node, None)
        if self._joining is not None:
            self._last_running = [node, *self._connections.relay.named_nodes()]
        self.publishing.update_audience()
        if reason == nodedown_reasons.LEFT or not link.gets_broadcasts:
            return
        link.was_unconfirmed = link.is_unconfirmed
        link.down_number = self.publishing.number
        link.gaps.clear()
        self._lost[node] = link
        if len(self._lost) > LOST_NODES_MAX:
            del self._lost[next(iter(self._lost))]

    def on_publisher_left(self, scopes: Iterable[str]) -> None:
        """Note a gap in ``scopes`` for each lost node, because another node that has broadcast there has stopped.

        That publisher can no longer tell them what they have missed, and they may never have met it. They learn of the
        gap when they return, because the totals of this node then differ from theirs.
        """
        for scope in scopes:
            for lost in self._lost.values():
                lost.totals[scope] += 1

    def on_listening(self, node: str) -> None:
        """``node`` has a receiver. If it is hidden, it gets all broadcasts from now on."""
        if (link := self._links.get(node)) is not None:
            link.heard_s = self._now_s()
            if link.is_hidden and not link.has_asked:
                link.has_asked = True
                self.publishing.update_audience()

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

    # --- stopping

    def unsent_nodes(self) -> list[str]:
        """Return the nodes for which a graceful shutdown waits: broadcasts wait for them, and they make progress."""
        behind = [link.node for link in self._links.values() if link.is_behind and not link.is_hidden]
        return [*(node for node in behind if not self.publishing.pacing.is_stalled(node)), *self._nodes_to_join()]

    def _nodes_to_join(self) -> list[str]:
        """Return the nodes to which a client that has broadcast is still connecting."""
        if self._joining is None or not (self.publishing.number or self._joining.waiting):
            return []
        awaited = self._connections.awaited_nodes()
        if self._joining.is_over():
            return [node for node in awaited if node in self._connections.relay.named_nodes()]
        is_in_time = self._now_s() < self._started_s + self._timing.setup_ms / 1000
        return awaited or (["the other nodes"] if is_in_time else [])

    async def leave(self) -> None:
        """End all sessions gracefully. Set ``unreached`` and log it, if nodes may have missed broadcasts."""
        if self._connections.is_leaving:
            await self._connections.leave()
            return
        self.publishing.stop_reviews()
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
        number = self.publishing.number
        missed = [link for link in self._lost.values() if link.was_unconfirmed or link.down_number < number]
        if self._joining is None:  # no peer tells it which nodes run; a client that is lost seldom returns
            sought = connections.awaited_nodes() or ([ANY_NODE] if self._is_searching() else [])
            lost_nodes = [link.node for link in missed if not link.is_client]
            return [*lost_nodes, *sought] if self.publishing.has_published_alone else lost_nodes
        owed = [*(link.node for link in missed), *self._joining.waiting]
        if self.publishing.has_published_alone:
            return [*owed, *connections.problems] or [ANY_NODE]
        has_peers = any(not link.is_hidden for link in self._links.values())
        running = connections.relay.named_nodes() if has_peers else self._last_running
        absent = [node for node in running if node not in self._links]
        return [node for node in absent if node in owed or (number and not connections.has_had_session(node))]


def on_subscribed() -> None:
    """Call this when a process has subscribed to a topic or joined a group."""
    if (outbound := current_scheduler().node_local.get(OUTBOUND)) is not None:
        outbound.ask_for_broadcasts()
