"""``KnownPeers``: one record for each peer that a close may have to wait for or report.

A record begins when the peer connects, or when another peer *names* it to a starting node. The record ends with the
peer's goodbye. A session that ends without a goodbye is *lost*, and the peer may return, as after a pause.
Each program of this host holds a *lock* on its name, and has an *entry*: a file that lists its subscriptions.

A listening node, or *hub*, is named with its endpoints. A client cannot be dialled, so this node relies on *witnesses*:
the peers whose greetings have named the client, and which send ``ClientEnded`` when the client ends.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import NamedTuple

from zmqcluster.network.discovery.local_nodes import LocalNodes
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.protocol.session.handshake import CLIENT, QUIET, NodeDescription
from zmqcluster.runtime.broadcasts.addressing import Addressing
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.promises import Owed, PeerTopics
from zmqcluster.runtime.broadcasts.protocol.ledger import LOST_NODES_MAX, PeerAccount
from zmqcluster.runtime.broadcasts.protocol.notices import ClientEnded
from zmqcluster.runtime.broadcasts.protocol.verdicts import CloseFacts
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.support.frozen import mutable


class LostSession(NamedTuple):
    """The state of a session when it was lost."""

    account: PeerAccount
    is_client: bool
    was_receiver: bool  # the peer ran one of this node's scopes
    was_unconfirmed: bool  # it had not acknowledged every broadcast
    was_lacking: bool  # the close of a Bus would have waited for it
    was_abandoned: bool  # the peer seems to have stopped during its handshake
    subscribed: PeerTopics


@mutable
class KnownPeer:
    is_of_this_host: bool = False  # it has held its lock, so that lock tells whether it is running
    lost: LostSession | None = None
    endpoints: tuple[str, ...] = ()  # of a named hub
    witnesses: set[str] | None = None  # of a named client. Empty if all have ended, so that nobody knows its state
    due_s: float = -inf  # a named client that is healthy has dialled by then
    told_clients: tuple[str, ...] = ()  # the clients that this node has named to a connected peer


class KnownPeers:
    """The records of one node. ``local_nodes`` returns the entries of this host, if a topology has any."""

    def __init__(
        self,
        publishing: Publishing,
        connections: PeerConnections,
        addressing: Addressing,
        local_nodes: Callable[[], LocalNodes | None],
    ) -> None:
        self.records: dict[str, KnownPeer] = {}  # the oldest first
        self.last_cluster: list[str] = []  # the nodes that a client knew to be running when it last lost a peer
        self.is_client = CLIENT in connections.own.capabilities
        self.publishing = publishing
        self.connections = connections
        self.addressing = addressing
        self.local_nodes = local_nodes
        self._links = publishing.links
        self._start = publishing.ledger.first

    def record(self, node: str) -> KnownPeer:
        return self.records.get(node) or KnownPeer()

    def _get_or_add(self, node: str) -> KnownPeer:
        if node not in self.records and len(self.records) >= LOST_NODES_MAX + len(self._links):
            del self.records[next(each for each in self.records if each not in self._links)]
        return self.records.setdefault(node, KnownPeer())

    def hubs(self) -> list[Link]:
        return [link for link in self._links.values() if not link.is_client and not link.is_hidden]

    def close_facts(self, *, is_bus: bool, can_wait: bool) -> CloseFacts:
        return CloseFacts(is_bus, self.is_client, can_wait, self.publishing.has_published_alone)

    # --- sessions

    def on_up(self, node: str, description: NodeDescription) -> None:
        self.records[node] = peer = KnownPeer()
        if self.local_nodes() is not None:  # a Bus that is about to end has released its lock already
            is_over_ipc = self.connections.dialled_endpoint(node).startswith("ipc://")
            peer.is_of_this_host = (QUIET in description.capabilities and is_over_ipc) or self.holds_lock(node)

    def on_down(self, link: Link, lost: LostSession | None, *, is_bus: bool) -> None:
        is_of_this_host = self.records.pop(link.node).is_of_this_host
        if lost is not None:
            self._get_or_add(link.node).is_of_this_host = is_of_this_host
            self.records[link.node].lost = lost
        if not link.is_hidden and not (is_bus and link.is_client):  # local Buses come and go during an outage
            self.last_cluster = [link.node, *self.connections.relay.named_nodes()]

    def subscribed(self, link: Link) -> PeerTopics:
        return PeerTopics(link.interest, self.addressing.table.members_on(link.node))

    def wants(self, link: Link, owed: Owed) -> bool:
        """Until its greeting a peer seems to want every message, but its lock and its entry may know better."""
        is_excused = not link.account.has_greeted and (
            self.has_died_here(link.node) or not self.may_subscribe(link.node, owed)
        )
        subscribed = self.subscribed(link)
        return not (link.is_hidden or is_excused) and (owed.has_work(subscribed) or owed.is_wanted_by(subscribed))

    # --- the programs of this host

    def holds_lock(self, node: str) -> bool:
        local_nodes = self.local_nodes()
        return local_nodes is not None and local_nodes.is_running(node)

    def has_died_here(self, node: str) -> bool:
        return self.record(node).is_of_this_host and not self.holds_lock(node)

    def may_subscribe(self, node: str, owed: Owed) -> bool:
        local_nodes = self.local_nodes()
        return local_nodes is None or local_nodes.may_subscribe(node, owed)

    def on_close(self, owed: Owed, *, is_last: bool) -> None:
        """Add the subscribers of this host that are not connected, and forget the programs that cannot return."""
        for node, peer in list(self.records.items()):
            is_gone = peer.lost is None or (peer.lost.account.has_died and is_client_name(node))  # names are not reused
            if is_gone and node not in self._links and self.has_died_here(node):
                del self.records[node]
        local_nodes = self.local_nodes()
        if local_nodes is not None and owed.scopes:
            if is_last:
                local_nodes.begin_close(owed)
            dialled = [*self.connections.awaited_nodes(), *self.connections.problems]  # also by other topologies
            for node in (*local_nodes.sought_nodes(skipped=self._links), *filter(self.holds_lock, dialled)):
                if local_nodes.may_subscribe(node, owed):
                    self._get_or_add(node).is_of_this_host = True

    # --- named peers

    def named_nodes(self) -> set[str]:
        """Return the nodes that other peers report as running. A listening node hears of them only during its start."""
        connections = self.connections
        if connections.relay.tunnels is not None:
            mesh = connections.relay.tunnels.mesh()
            return {each.name for each in mesh if connections.is_wanted(each.name, each.incarnation)}
        if not self._start.is_open:
            return set()
        hubs = {node for node, peer in self.records.items() if peer.endpoints and not connections.is_port_closed(node)}
        return hubs | {node for node, peer in self.records.items() if peer.witnesses and not peer.is_of_this_host}

    def on_named(self, node: str, endpoints: tuple[str, ...]) -> None:
        if self._start.is_open and node not in self._links:
            if self.holds_lock(node):
                self._get_or_add(node).is_of_this_host = True
            else:
                self._get_or_add(node).endpoints = endpoints

    def on_greeting(self, witness: str, clients: Iterable[str], due_s: float) -> None:
        """The clients replace those of the peer's earlier greeting, because ends between sessions are not reported."""
        if not self._start.is_open:
            return
        self._remove_witness(witness)
        for client in clients:
            if client not in self._links and not self.connections.has_had_session(client):
                self.on_named(client, ())
                peer = self.records[client]
                if peer.witnesses is None:
                    peer.witnesses = set()
                    peer.due_s = due_s
                peer.witnesses.add(witness)

    def on_client_ended(self, witness: str, client: str) -> None:
        """Another witness may know better, as after a restart of the client under the same name."""
        peer = self.record(client)
        if peer.witnesses is not None:
            peer.witnesses.discard(witness)
            if not peer.witnesses:
                peer.witnesses = None
                peer.due_s = -inf

    def on_greeting_sent(self, node: str, clients: tuple[str, ...]) -> None:
        self.record(node).told_clients = clients

    def on_ended(self, node: str) -> None:
        """A peer has said goodbye or has died. It is no witness any longer, and this node reports its end."""
        if self._start.is_open:
            self._remove_witness(node)
        for link in list(self._links.values()):
            peer = self.record(link.node)  # empty if an earlier notice has found the connection broken
            if node in peer.told_clients:
                peer.told_clients = tuple(each for each in peer.told_clients if each != node)
                link.notify(ClientEnded(node))

    def _remove_witness(self, witness: str) -> None:
        for peer in self.records.values():
            if peer.witnesses:
                peer.witnesses.discard(witness)
