"""The broadcasts of a node that stops: which nodes it waits for, and which it may not have reached.

A script may end before its first connection is up. If it has broadcast, it waits while it is *joining*: until its
topologies have answered, its peers have named the other nodes, and no first attempt to connect is under way. So a node
that is down does not prolong this, and neither does a *bystander*, which runs none of this node's scopes.

A script that listens knows nothing of the programs on other hosts that dial it. So it stays until it has listened for
one round of connection attempts, in which each of them tries once. It stays beyond the first that arrives, because
nobody knows how many there are.

Which receivers a node of Buses waits for is decided by bus_close.py. Any other node waits only for those that are
connected and make progress. A node that has only *offered* messages, the best-effort copies of ``bus.enqueue``, waits
at most ``OFFERS_S``, and reports nobody.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Container, Iterable
from math import inf
from typing import NamedTuple

from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.local_nodes import LocalNodes
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import CLIENT, QUIET, Neighbour, NodeDescription
from zmqcluster.runtime.broadcasts.bus_close import BusClose, CloseWait
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.named_clients import NamedClients
from zmqcluster.runtime.broadcasts.protocol.ledger import LOST_NODES_MAX, PeerAccount, forget_oldest
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.node_log import log_fields

__all__ = ["ANY_NODE", "BusRules", "Stopping"]

log = logging.getLogger("zmqcluster.node")

ANY_NODE = "any node"  # in place of names that are not known
OFFERS_S = 0.25  # for a healthy subscriber that is still connecting, or reading a burst


class BusRules(NamedTuple):
    """How the stop differs for a node that Buses have started."""

    may_be_alone: bool  # it is no failure to have broadcast while no other node was known
    unreached_addresses: Callable[[], list[str]]  # the nodes that the program has listed, if it has reached none
    time_left_s: Callable[[], float]  # of ``shutdown_s``
    dial_round_s: float  # 0 unless other hosts can know the node's address
    is_interrupted: Callable[[], bool] = lambda: False  # the close of the last Bus, by Ctrl-C


class LostLink(NamedTuple):
    """A session that has ended without a goodbye of the peer."""

    account: PeerAccount
    lost_s: float
    is_client: bool
    was_unconfirmed: bool
    is_of_this_host: bool


class Stopping:
    """The graceful shutdown of one node.

    Args:
        is_searching: returns whether the node has yet to try nodes that a topology or a peer names.
        local_nodes: returns the entries of this host, if a topology has any.
        new_close: makes the close of a node of Buses, given its ``local_peers``.
    Attributes:
        unreached: after ``leave``, the nodes that may have missed a broadcast, and were not told by this node.
    """

    def __init__(
        self,
        publishing: Publishing,
        connections: PeerConnections,
        clients: NamedClients,
        running_scopes: Iterable[str],
        is_searching: Callable[[], bool],
        local_nodes: Callable[[], LocalNodes | None],
        new_close: Callable[[Container[str]], BusClose],
    ) -> None:
        self.unreached: list[str] = []
        self._bus: BusRules | None = None
        self._close: BusClose | None = None
        self._last_wait: CloseWait | None = None
        self._began_s = inf
        self._new_close = new_close
        self._local_nodes = local_nodes
        self._of_this_host: set[str] = set()  # the connected nodes that have an entry
        self._publishing = publishing
        self._links = publishing.links
        self._ledger = publishing.ledger
        self._connections = connections
        self._clients = clients
        self._running_scopes = running_scopes
        self._is_searching = is_searching
        self._is_client = CLIENT in connections.own.capabilities
        self._lost: dict[str, LostLink] = {}  # the oldest first
        self._last_running: list[str] = []  # as far as a client knew when it last lost a peer
        self._listened_s = 0  # while the loop was turning, and only during the start
        self._has_met_receiver = False  # among the sessions that have ended

    def use_for_bus(self, rules: BusRules) -> None:
        """Buses have started this node."""
        self._bus = rules
        self._close = self._new_close(self._of_this_host)

    @property
    def is_of_bus(self) -> bool:
        return self._bus is not None

    def on_up(self, node: str, description: NodeDescription) -> None:
        self._lost.pop(node, None)
        if self._close is not None:
            self._close.on_up(node)
        local_nodes = self._local_nodes()
        if local_nodes is None:
            return
        endpoint = self._connections.dialled_endpoint(node)
        is_local_bus = QUIET in description.capabilities and endpoint.startswith("ipc://")
        if is_local_bus or local_nodes.is_running(node):  # a Bus that is about to end has released its lock already
            self._of_this_host.add(node)

    def on_second_of_start(self) -> None:
        self._listened_s += 1

    def expect(self, link: Link, clients: Iterable[str], due_s: float) -> None:
        """A peer has named its clients. This node cannot dial them, but they dial it."""
        if not self._ledger.first.is_open:
            return
        unmet = [each for each in clients if each not in self._links and not self._connections.has_had_session(each)]
        self._clients.on_greeting(link, unmet, due_s)
        if self._close is not None:
            for client in unmet:
                self._close.on_named(client, ())

    def on_neighbours(self, neighbours: Iterable[Neighbour]) -> None:
        if self._close is not None and not self._is_client:
            for each in neighbours:
                self._close.on_named(each.name, each.endpoints)

    def on_down(self, link: Link, reason: str) -> None:
        if self._close is not None and reason != nodedown_reasons.LEFT and not self._connections.is_leaving:
            self._close.on_lost(link)
        is_of_this_host = link.node in self._of_this_host
        self._of_this_host.discard(link.node)
        if link.is_hidden:
            return
        if not (self.is_of_bus and link.is_client):  # the Buses of this host come and go while the others are cut off
            self._last_running = [link.node, *self._connections.relay.named_nodes()]
        if self._is_bystander(link):
            return
        self._has_met_receiver = True
        if reason == nodedown_reasons.LEFT:
            return
        now_s = self._publishing.now_s()
        self._lost[link.node] = LostLink(link.account, now_s, link.is_client, link.is_unconfirmed, is_of_this_host)
        forget_oldest(self._lost, LOST_NODES_MAX)

    def _is_bystander(self, link: Link) -> bool:
        """Return whether a node is a tool, or runs none of this node's scopes."""
        if link.is_hidden:
            return True
        return not any(map(link.interest.may_run, (*self._ledger.latest_s, *self._running_scopes)))

    # --- waiting

    async def close_scope(
        self,
        scope: str,
        opened_s: float,
        is_interrupted: Callable[[], bool],
        wait_for: Callable[[Callable[[], list[str]]], Awaitable[None]],
    ) -> list[str]:
        """A Bus has closed, and others keep the node running. Return the programs that may lack its messages.

        ``wait_for`` waits until its argument names no program, or the Bus's time is over.
        """
        close = self._close
        if close is None:
            return []
        for node in close.forget_dead_clients():
            self._lost.pop(node, None)
        self._send_held()
        wait = close.begin(scope, is_interrupted, opened_s)
        unreached = []
        try:
            await wait_for(lambda: close.review(wait))
            unreached = sorted(await self._unreached_programs(close, wait))
        finally:
            close.end(wait, has_failed=bool(unreached))
        self._warn_of(sorted({*unreached, *close.doubtful_clients(wait)}), "has closed a Bus")
        return unreached

    def has_handed_over(self, scope: str, since_s: float) -> bool:
        """Return whether a scope has ended, and a member of its queues has passed messages on since ``since_s``."""
        return scope not in self._running_scopes and self._publishing.handed_over_s.get(scope, -inf) >= since_s

    def await_at_stop(self, scope: str) -> None:
        """The last Bus has published. It must learn of a failure even if another Bus has reported that."""
        if self._close is not None:
            self._close.forget_failure(scope)

    def begin(self) -> None:
        """The program has made its last broadcast. Idempotent."""
        self._began_s = min(self._began_s, self._publishing.now_s())
        if self._bus is not None and self._close is not None and self._last_wait is None:
            self._last_wait = self._close.begin(None, self._bus.is_interrupted)
        self._send_held()

    def unsent_nodes(self) -> list[str]:
        """Return the nodes to wait for: those that may lack broadcasts, and those that are being connected."""
        if self._publishing.has_only_offered:
            is_over = self._publishing.now_s() >= self._began_s + OFFERS_S
            return [] if is_over else self._progressing_nodes() or self._nodes_to_join()
        if self._close is None or self._last_wait is None:
            receivers = self._progressing_nodes()
        else:
            receivers = self._close.review(self._last_wait)
            if self._last_wait.has_given_up or self._last_wait.remaining is not None:
                return receivers
        if receivers or not self._ledger.latest_s:
            return receivers
        return self._nodes_to_join()

    def _progressing_nodes(self) -> list[str]:
        behind = [link.node for link in self._links.values() if link.is_behind and not self._is_bystander(link)]
        progressing = [node for node in behind if not self._publishing.pacing.is_stalled(node)]
        return progressing + [node for node, replays in self._publishing.replays.items() if replays.is_busy]

    def awaits_dials(self) -> bool:
        """Return whether this node has broadcast, and its first round of connection attempts is not over."""
        return self.is_in_first_round() and self._latest_s() > -inf

    def is_in_first_round(self) -> bool:
        """Return whether programs that were running before this node may have yet to dial it."""
        is_round_over = self._bus is None or self._listened_s >= self._bus.dial_round_s
        return not is_round_over and self._ledger.first.is_open

    def is_joining(self) -> bool:
        """Return whether peers that were discovered or named have yet to answer."""
        return bool(self._nodes_to_join())

    def _send_held(self) -> None:
        """Send the last broadcast of each topic to the nodes that want only the latest."""
        for link in list(self._links.values()):
            link.send_held(lambda _scope, _topic: True)
            self._publishing.review_if_behind(link)

    def is_meshed(self) -> bool:
        """Return whether all peers have named the other nodes, and a client has tried each of those."""
        return all(map(_has_named_its_peers, self._links.values())) and self._connections.is_meshed()

    def _nodes_to_join(self) -> list[str]:
        awaited = self._awaited_nodes()
        if not self._ledger.first.is_open:
            return [node for node in awaited if node in self._connections.relay.named_nodes()]
        awaited += [client for client, each in self._clients.expected.items() if self._publishing.now_s() < each.due_s]
        if awaited:
            return awaited
        # Clients name nobody, and the close of a Bus has its own rule for them as receivers.
        informants = [link for link in self._links.values() if not link.is_client or self._last_wait is None]
        if self._is_searching() or not all(map(_has_named_its_peers, informants)):
            return ["the other nodes"]
        return []

    def _awaited_nodes(self) -> list[str]:
        awaited = self._connections.awaited_nodes()
        local_nodes = self._local_nodes()
        if local_nodes is None:
            return awaited
        return [node for node in awaited if not local_nodes.is_bystander(node)]

    # --- leaving

    async def leave(self) -> None:
        """End all sessions gracefully. Set ``unreached`` and log it, if nodes may have missed broadcasts."""
        if self._connections.is_leaving:
            await self._connections.leave()
            return
        self.begin()
        self._publishing.stop_reviews()
        for link in list(self._links.values()):
            link.close_gaps(at_once=True)  # the goodbye must not pass the report
        if self._publishing.has_only_offered:
            await self._leave_after_offers()
            return
        if self._bus is not None and self._close is not None and self._last_wait is not None:
            missed = await self._leave_as_bus(self._bus, await self._unreached_programs(self._close, self._last_wait))
            missed = sorted({*missed, *self._close.doubtful_clients(self._last_wait)})
        else:
            missed = await self._leave_as_node()
        self._warn_of(missed, "has stopped")

    def _warn_of(self, missed: list[str], event: str) -> None:
        if missed:
            name = self._connections.own.name
            fields = log_fields("broadcasts.unsent", node=name, peers=missed)
            text = "%s %s, and its broadcasts may not have reached %s"
            log.warning(text, name, event, ", ".join(missed), extra=fields)

    async def _leave_after_offers(self) -> None:
        if self._bus is None:
            await self._connections.leave()
        else:
            await self._connections.leave(self._bus.time_left_s(), bystanders=set(self._links))

    async def _leave_as_node(self) -> list[str]:
        out_of_reach = self._out_of_reach_of_client() if self._is_client else self._out_of_reach_of_node()
        unanswered = await self._connections.leave()
        unconfirmed = [node for node in unanswered if node in self._lost and self._lost[node].was_unconfirmed]
        self.unreached = sorted({*out_of_reach, *(node for node in unconfirmed if not self._has_died(node))})
        return self.unreached

    async def _unreached_programs(self, close: BusClose, wait: CloseWait) -> set[str]:
        living = await close.unreached(wait)
        lost = filter(self._is_lost_receiver, self._lost)
        return living | {node for node in lost if close.has_missed(node, wait.owed)}

    async def _leave_as_bus(self, bus: BusRules, unreached: set[str]) -> list[str]:
        """Return the nodes for the log, which may be more than ``unreached``."""
        if self._publishing.has_published_alone and not bus.may_be_alone:
            unreached.update(self._sought_nodes() or ([ANY_NODE] if self._is_client and not unreached else []))
        listed = []
        if self._latest_s() > self._publishing.heard_here_s:
            listed = bus.unreached_addresses()
            if bus.dial_round_s > 0 and not (listed or unreached or self._has_met_any_receiver()):
                listed = [ANY_NODE]
        # A Bus that listens may have had its receivers among those that dial it, so it only warns.
        if self._is_client and listed != [ANY_NODE]:
            unreached.update(listed)
        self.unreached = sorted(unreached)
        bystanders = {link.node for link in self._links.values() if self._is_bystander(link)}
        await self._connections.leave(bus.time_left_s(), bystanders)
        return sorted({*unreached, *listed})

    def _is_lost_receiver(self, node: str) -> bool:
        """Return whether a Bus reports a lost node even if that is not known to live."""
        lost = self._lost[node]
        if self._has_died(node) or (lost.is_client and (lost.account.has_died or not lost.account.has_greeted)):
            return False
        if not self._is_client:
            return not lost.is_client  # a client that is lost seldom returns
        if any(not link.is_client and not link.is_hidden for link in self._links.values()):
            return False  # that peer would name it
        has_met_only_clients = not self._last_running  # as with Multicast, where no peer names the others
        return has_met_only_clients or self._publishing.has_published_alone or node in self._last_running

    def _has_met_any_receiver(self) -> bool:
        return self._has_met_receiver or not all(map(self._is_bystander, self._links.values()))

    def _has_died(self, node: str) -> bool:
        """Return whether a lost node was a process of this host, and is gone. Then it is no receiver any longer."""
        local_nodes = self._local_nodes()
        return local_nodes is not None and self._lost[node].is_of_this_host and not local_nodes.is_running(node)

    def _out_of_reach_of_node(self) -> list[str]:
        """No peer tells a node which others are running. A client that is lost seldom returns."""
        lost_nodes = [node for node in self._lost_receivers() if not self._lost[node].is_client]
        sought = self._awaited_nodes() if self._ledger.first.is_open and self._ledger.latest_s else []
        if self._publishing.has_published_alone:
            sought += self._sought_nodes()
        return [*lost_nodes, *sought]

    def _sought_nodes(self) -> list[str]:
        """Return the nodes that this one has tried to reach, after a broadcast that has reached nobody."""
        connections = self._connections
        if self._is_client:
            return [*connections.awaited_nodes(), *connections.problems]
        is_starting = self._ledger.first.is_open
        sought = self._awaited_nodes() if is_starting else []
        sought += [node for node in connections.problems if not connections.has_had_session(node)]
        if not sought and (self._is_searching() or (is_starting and self._has_fixed_port())):
            return [ANY_NODE]
        return sought

    def _has_fixed_port(self) -> bool:
        """Return whether others may know this node's address without its knowing them, as clients on other hosts do."""
        own = self._connections.own
        port = NodeName.parse(own.name).port or DEFAULT_PORT
        return any(endpoint.endswith(f":{port}") for endpoint in own.endpoints)

    def _out_of_reach_of_client(self) -> list[str]:
        connections = self._connections
        owed = [*self._lost_receivers(), *self._ledger.absent_receivers()]
        if self._publishing.has_published_alone:
            return [*owed, *self._sought_nodes()] or [ANY_NODE]
        running = connections.relay.named_nodes() if self._publishing.has_visible_peer else self._last_running
        absent = [node for node in running if node not in self._links]
        if self._latest_s() > -inf:
            owed += [node for node in absent if not connections.has_had_session(node)]
        return [node for node in absent if node in owed]

    def _lost_receivers(self) -> list[str]:
        """Return the lost nodes that may have missed a broadcast."""
        addressed = set(self._ledger.absent_receivers())
        concerned = [
            node
            for node, lost in self._lost.items()
            if lost.was_unconfirmed or lost.lost_s <= self._latest_s() or node in addressed
        ]
        return [node for node in concerned if not self._has_died(node)]

    def _latest_s(self) -> float:
        return max(self._publishing.promised_s.copy().values(), default=-inf)


def _has_named_its_peers(link: Link) -> bool:
    """Return whether the node has listed its peers. Any data from it proves that."""
    return link.is_hidden or link.connection.received_bytes > 0
