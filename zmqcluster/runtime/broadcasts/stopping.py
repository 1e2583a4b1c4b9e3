"""The broadcasts of a node that stops: which nodes it waits for, and which it may not have reached.

A script may end before its first connection is up. If it has broadcast, it waits while it is *joining*: until its
topologies have answered, its peers have named the other nodes, and no first attempt to connect is under way. So a node
that is down does not prolong this.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from math import inf
from typing import NamedTuple

from zmqcluster.constants import DEFAULT_PORT
from zmqcluster.ids import NodeName
from zmqcluster.node_log import log_fields
from zmqcluster.protocol.session import nodedown_reasons
from zmqcluster.protocol.session.handshake import CLIENT
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.ledger import LOST_NODES_MAX
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.connections.peer_connections import PeerConnections

__all__ = ["Stopping"]

log = logging.getLogger("zmqcluster.node")

ANY_NODE = "any node"  # in place of names that are not known


class LostLink(NamedTuple):
    """A session that has ended without a goodbye of the peer."""

    lost_s: float
    is_client: bool
    was_unconfirmed: bool


class Stopping:
    """The graceful shutdown of one node.

    Args:
        is_searching: returns whether the node has yet to try nodes that a topology or a peer names.
    Attributes:
        unreached: after ``leave``, the nodes that may have missed a broadcast, and were not told by this node.
        may_be_alone: it is no failure to have broadcast while no other node was known.
        unreached_addresses: returns the nodes that a client has listed, if it has reached none of them.
    """

    def __init__(
        self,
        publishing: Publishing,
        connections: PeerConnections,
        running_scopes: Iterable[str],
        is_searching: Callable[[], bool],
    ) -> None:
        self.unreached: list[str] = []
        self.may_be_alone = False
        self.unreached_addresses: Callable[[], list[str]] = list
        self._publishing = publishing
        self._links = publishing.links
        self._ledger = publishing.ledger
        self._connections = connections
        self._running_scopes = running_scopes
        self._is_searching = is_searching
        self._is_client = CLIENT in connections.own.capabilities
        self._lost: dict[str, LostLink] = {}  # the oldest first
        self._expected: dict[str, float] = {}  # the clients that are about to dial this node, and until when
        self._last_running: list[str] = []  # as far as a client knew when it last lost a peer

    def on_up(self, node: str) -> None:
        self._lost.pop(node, None)
        self._expected.pop(node, None)

    def expect(self, clients: Iterable[str], until_s: float) -> None:
        """A peer has named its clients. This node cannot dial them, but they dial it."""
        for client in clients:
            is_new = client not in self._links and not self._connections.has_had_session(client)
            if is_new and self._ledger.first.is_open:
                self._expected.setdefault(client, until_s)

    def on_down(self, link: Link, reason: str) -> None:
        if link.is_hidden:
            return
        self._last_running = [link.node, *self._connections.relay.named_nodes()]
        if reason == nodedown_reasons.LEFT or self._is_bystander(link):
            return
        self._lost[link.node] = LostLink(self._publishing.now_s(), link.is_client, link.is_unconfirmed)
        if len(self._lost) > LOST_NODES_MAX:
            del self._lost[next(iter(self._lost))]

    def _is_bystander(self, link: Link) -> bool:
        """Return whether a node is a tool, or runs none of this node's scopes."""
        if link.is_hidden:
            return True
        return not any(map(link.interest.may_run, (*self._ledger.latest_s, *self._running_scopes)))

    # --- waiting

    def unsent_nodes(self) -> list[str]:
        """Return the nodes to wait for: broadcasts wait for them, and they make progress or are being connected."""
        behind = [link.node for link in self._links.values() if link.is_behind and not self._is_bystander(link)]
        progressing = [node for node in behind if not self._publishing.pacing.is_stalled(node)]
        if not self._ledger.latest_s:
            return progressing
        return [*progressing, *self._nodes_to_join()]

    def is_joining(self) -> bool:
        """Return whether peers that were discovered or named have yet to answer."""
        return bool(self._nodes_to_join())

    def send_held(self) -> None:
        """Send the last broadcast of each topic to the nodes that want only the latest."""
        for link in list(self._links.values()):
            link.send_held(lambda _scope, _topic: True)
            self._publishing.review_if_behind(link)

    def is_meshed(self) -> bool:
        """Return whether all peers have named the other nodes, and a client has tried each of those."""
        return all(map(_has_named_its_peers, self._links.values())) and self._connections.is_meshed()

    def _nodes_to_join(self) -> list[str]:
        awaited = self._connections.awaited_nodes()
        if not self._ledger.first.is_open:
            return [node for node in awaited if node in self._connections.relay.named_nodes()]
        awaited += [client for client, until_s in self._expected.items() if self._publishing.now_s() < until_s]
        if awaited:
            return awaited
        if self._is_searching() or not all(map(_has_named_its_peers, self._links.values())):
            return ["the other nodes"]
        return []

    # --- leaving

    async def leave(self) -> None:
        """End all sessions gracefully. Set ``unreached`` and log it, if nodes may have missed broadcasts."""
        if self._connections.is_leaving:
            await self._connections.leave()
            return
        self.send_held()
        self._publishing.stop_reviews()
        for link in list(self._links.values()):
            link.close_gaps(at_once=True)  # the goodbye must not pass the report
        out_of_reach = self._out_of_reach_of_client() if self._is_client else self._out_of_reach_of_node()
        if self._is_client and self._publishing.published_s > self._publishing.heard_here_s:
            out_of_reach += self.unreached_addresses()
        unanswered = await self._connections.leave()
        unconfirmed = [node for node in unanswered if node in self._lost and self._lost[node].was_unconfirmed]
        self.unreached = sorted({*out_of_reach, *unconfirmed})
        if self.unreached:
            name = self._connections.own.name
            fields = log_fields("broadcasts.unsent", node=name, peers=self.unreached)
            text = "%s has stopped, and its broadcasts may not have reached %s"
            log.warning(text, name, ", ".join(self.unreached), extra=fields)

    def _out_of_reach_of_node(self) -> list[str]:
        """No peer tells a node which others are running. A client that is lost seldom returns."""
        lost_nodes = [node for node in self._lost_receivers() if not self._lost[node].is_client]
        is_starting = self._ledger.first.is_open
        sought = []
        if is_starting and self._ledger.latest_s:
            sought += self._connections.awaited_nodes()
        if self._publishing.has_published_alone and not self.may_be_alone:
            sought += [node for node in self._connections.problems if not self._connections.has_had_session(node)]
            if not sought and (self._is_searching() or (is_starting and self._has_fixed_port())):
                sought.append(ANY_NODE)
        return [*lost_nodes, *sought]

    def _has_fixed_port(self) -> bool:
        """Return whether others may know this node's address without its knowing them, as clients on other hosts do."""
        own = self._connections.own
        port = NodeName.parse(own.name).port or DEFAULT_PORT
        return any(endpoint.endswith(f":{port}") for endpoint in own.endpoints)

    def _out_of_reach_of_client(self) -> list[str]:
        connections = self._connections
        owed = [*self._lost_receivers(), *self._ledger.absent_receivers()]
        if self._publishing.has_published_alone and not self.may_be_alone:
            return [*owed, *connections.awaited_nodes(), *connections.problems] or [ANY_NODE]
        if self._publishing.has_published_alone:
            return owed
        running = connections.relay.named_nodes() if self._publishing.has_visible_peer else self._last_running
        absent = [node for node in running if node not in self._links]
        if self._latest_s() > -inf:
            owed += [node for node in absent if not connections.has_had_session(node)]
        return [node for node in absent if node in owed]

    def _lost_receivers(self) -> list[str]:
        """Return the lost nodes that may have missed a broadcast."""
        addressed = set(self._ledger.absent_receivers())
        return [
            node
            for node, lost in self._lost.items()
            if lost.was_unconfirmed or lost.lost_s <= self._latest_s() or node in addressed
        ]

    def _latest_s(self) -> float:
        return max(self._ledger.latest_s.values(), default=-inf)


def _has_named_its_peers(link: Link) -> bool:
    """Return whether the node has listed its peers. Any data from it proves that."""
    return link.is_hidden or link.connection.received_bytes > 0
