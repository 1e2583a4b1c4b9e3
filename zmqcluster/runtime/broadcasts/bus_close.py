"""The close of a node that Buses have started: it waits for each program that lives, and may lack one of its messages.

    a program     counts as living                              may lack a message
    connected     always                                        that it wants, and has not acknowledged
    lost          while its name's lock on this host is held;   the same, by its last known subscriptions
                  elsewhere, if it is named or was just lost
    never met     while that lock is held, or a peer names it   always, unless its entry shows no subscription

Meanwhile the node runs as before, so it reconnects and replays. It gives up after ``PATIENCE_S`` without progress.
Invariant: each program that it has waited for has its messages, has ended, or is in the result of ``unreached``.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from functools import partial
from math import inf
from typing import NamedTuple

from zmqcluster.network.discovery.local_nodes import LocalNodes
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.ledger import LOST_NODES_MAX, RETURN_S, PeerAccount, forget_oldest
from zmqcluster.runtime.broadcasts.protocol.peer_interest import PeerInterest
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTable, QueueTableMember
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.fairness import wait_until

__all__ = ["BusClose"]

PATIENCE_S = RETURN_S  # a subscriber waits as long for a lost publisher
STEP_S_MAX = 0.1  # twice the time between two reviews. Beyond it, this program was paused or its host is overloaded
NO_SESSION = -1  # in place of the acknowledged bytes, so that the start of a session is progress


class LostProgram(NamedTuple):
    """What was known of a peer when its session ended without a goodbye."""

    account: PeerAccount
    interest: PeerInterest
    members: list[QueueTableMember]
    was_lacking: bool
    is_of_this_host: bool


class BusClose:
    """The programs that may lack a message of one node.

    Args:
        local_nodes: returns the entries of this host, if a topology has any.
        local_peers: the connected nodes that have had such an entry.
    """

    def __init__(
        self,
        publishing: Publishing,
        connections: PeerConnections,
        queues: QueueTable,
        timing: Timing,
        local_nodes: Callable[[], LocalNodes | None],
        local_peers: Container[str],
    ) -> None:
        self._publishing = publishing
        self._links = publishing.links
        self._ledger = publishing.ledger
        self._connections = connections
        self._queues = queues
        self._timing = timing
        self._local_nodes = local_nodes
        self._local_peers = local_peers
        self._lost: dict[str, LostProgram] = {}  # the oldest first
        self._named: dict[str, tuple[str, ...]] = {}  # see ``on_named``
        self._of_this_host: set[str] = set()  # the programs there that it may have yet to meet
        self._marked: set[Link] = set()  # these have yet to answer a mark that follows the last message
        self._absent: set[str] = set()  # all that the close has waited for without a session
        self._beyond_repair: set[str] = set()  # those of them that lack a message which cannot be sent again
        self._acked_bytes: dict[str, int] = {}  # by awaited program, at the last review
        self._began_s = inf
        self._reviewed_s = inf
        self._dialled_s = -inf
        self._stalled_s = 0.0

    @property
    def has_begun(self) -> bool:
        return self._began_s < inf

    # --- events

    def on_named(self, node: str, endpoints: tuple[str, ...]) -> None:
        """A peer has named another to this node, which listens.

        Only clients are told when that one ends. So the name counts only during this node's start.
        """
        if not self._ledger.first.is_open or node in self._links:
            return
        if self._holds_lock(node):
            self._of_this_host.add(node)
        else:
            self._named[node] = endpoints
            forget_oldest(self._named, LOST_NODES_MAX)

    def on_up(self, node: str) -> None:
        self._lost.pop(node, None)
        self._named.pop(node, None)

    def on_lost(self, link: Link) -> None:
        """Call this while the link still has its replays and its members of queues."""
        members = self._queues.members_on(link.node)
        is_of_this_host = link.node in self._local_peers
        was_lacking = self._is_unconfirmed(link)
        self._lost[link.node] = LostProgram(link.account, link.interest, members, was_lacking, is_of_this_host)
        forget_oldest(self._lost, LOST_NODES_MAX)

    # --- waiting

    def begin(self) -> None:
        """The last Bus of the node has closed. Only the first call counts."""
        if self.has_begun:
            return
        self._began_s = self._reviewed_s = self._publishing.now_s()
        self._publishing.keep_closed_histories()
        local_nodes = self._local_nodes()
        if local_nodes is not None and (scopes := self._published_scopes()):
            local_nodes.begin_close(scopes)
            dialled = [*self._connections.awaited_nodes(), *self._connections.problems]  # also by other topologies
            self._of_this_host.update(local_nodes.sought_nodes(skipped=self._links), filter(self._holds_lock, dialled))
            self._of_this_host = set(filter(local_nodes.may_subscribe, self._of_this_host))

    def review(self) -> list[str]:
        """Ask for acknowledgements, and return the programs to wait for: none, once the patience is used up."""
        acked_bytes = dict.fromkeys(self._review_absent(), NO_SESSION)
        acked_bytes |= {link.node: link.connection.acked_bytes for link in self._review_links()}
        now_s = self._publishing.now_s()
        has_progress = any(acked_bytes.get(node, inf) > before for node, before in self._acked_bytes.items())
        if has_progress or not self._acked_bytes:
            self._stalled_s = 0.0
        else:
            self._stalled_s += min(now_s - self._reviewed_s, STEP_S_MAX)
        self._acked_bytes = acked_bytes
        self._reviewed_s = now_s
        return sorted(acked_bytes) if self._stalled_s < max(PATIENCE_S, self._timing.setup_ms / 1000) else []

    async def unreached(self) -> set[str]:
        """Return the living programs that may lack a message. Even after the deadline, they get one round trip."""
        self.begin()
        await wait_until(lambda: not self._review_links(), self._timing.round_trip_ms / 1000)
        unconfirmed = [link.node for link in self._review_links()]
        return {*unconfirmed, *self._review_absent(), *self._beyond_repair.intersection(self._links)}

    def _review_links(self) -> list[Link]:
        """Return those that may lack a message. A mark spares the wait for the acknowledgement at the peer's tick."""
        self._beyond_repair.update(node for node, link in self._links.items() if link.has_loss and node in self._absent)
        unconfirmed = [link for link in self._links.values() if self._is_unconfirmed(link)]
        for link in unconfirmed:
            if link.is_unconfirmed and link not in self._marked:
                self._marked.add(link)
                link.marks.send(partial(self._marked.discard, link), after=BUS_SENDER)
        return unconfirmed

    def _review_absent(self) -> list[str]:
        """Return the living programs without a session that may lack a message."""
        named = self._named_nodes()
        lost = [node for node in self._lost if (node in named or self._may_return(node)) and self.has_missed(node)]
        for node in lost:
            program = self._lost[node]
            if program.was_lacking and any(member.has_unfinished_work for member in program.members):
                self._beyond_repair.add(node)  # a queue gets no replay
        living = {*named, *filter(self._holds_lock, self._of_this_host)} if self._published_scopes() else set()
        unmet = sorted(filter(self._may_subscribe, living - self._links.keys() - self._lost.keys()))
        unmet = [node for node in unmet if not self._connections.is_of_other_cluster(node)]
        self._dial_named(unmet)
        self._absent.update(lost, unmet)
        return [*lost, *unmet]

    def _dial_named(self, nodes: Iterable[str]) -> None:
        """No topology dials a node again that only a peer has named."""
        now_s = self._publishing.now_s()
        if now_s >= self._dialled_s + self._timing.dial_ms / 1000:
            self._dialled_s = now_s
            for node in nodes:
                if endpoints := self._named.get(node):
                    self._connections.connect(node, endpoints)

    # --- who lives

    def _holds_lock(self, node: str) -> bool:
        local_nodes = self._local_nodes()
        return local_nodes is not None and local_nodes.is_running(node)

    def _named_nodes(self) -> set[str]:
        connections = self._connections
        if connections.relay.tunnels is not None:
            named = connections.relay.tunnels.mesh()
            return {each.name for each in named if connections.is_wanted(each.name, each.incarnation)}
        if not self._ledger.first.is_open:
            return set()
        return {node for node in self._named if not self._has_ended(node)}

    def _has_ended(self, named: str) -> bool:
        is_client = not self._named[named]
        return self._ledger.has_ended(named) if is_client else self._connections.is_port_closed(named)

    def _may_return(self, node: str) -> bool:
        """Between hosts, a pause or a short cut looks like a loss of power.

        A session without a greeting does not count: a script that ends during its handshake leaves one behind.
        """
        lost = self._lost[node]
        if lost.is_of_this_host:
            return self._holds_lock(node)
        account = lost.account
        return account.has_greeted and not account.has_died and account.lost_s > self._began_s - PATIENCE_S

    # --- who may lack a message

    def has_missed(self, node: str) -> bool:
        """Return whether a program is lost, and may lack a message."""
        lost = self._lost.get(node)
        if lost is None or lost.account.peer.is_hidden:
            return False
        sole_members = [each for each in lost.members if not self._queues.is_covered(each.notice)]
        is_lacking = lost.was_lacking or self._wants_any(lost.interest, sole_members, since_s=lost.account.lost_s)
        return is_lacking and self._may_subscribe(node)

    def _is_subscriber(self, link: Link) -> bool:
        """Return whether a connected program wants any of the messages that this node has sent."""
        if link.is_hidden:
            return False
        if not link.account.has_greeted:  # it seems to want everything, but its entry may know better
            is_ending = link.node in self._local_peers and not self._holds_lock(link.node)
            if is_ending or not self._may_subscribe(link.node):
                return False
        members = self._queues.members_on(link.node)
        has_work = any(each.has_unfinished_work for each in members)  # it may have been handed over, not published
        return has_work or self._wants_any(link.interest, members, since_s=self._ledger.started_s)

    def _is_unconfirmed(self, link: Link) -> bool:
        is_pending = link.is_unconfirmed or link in self._marked or self._publishing.replays[link.node].is_pending
        return is_pending and self._is_subscriber(link)

    def _wants_any(self, interest: PeerInterest, members: list[QueueTableMember], *, since_s: float) -> bool:
        for scope in self._published_scopes():
            of_scope = [each for each in members if each.notice.scope == scope]
            for topic in self._publishing.topics_since(scope, since_s):
                if interest.may_want(scope, topic) or any(topic is None or each.matches(topic) for each in of_scope):
                    return True
        return False

    def _may_subscribe(self, node: str) -> bool:
        local_nodes = self._local_nodes()
        return local_nodes is None or local_nodes.may_subscribe(node)

    def _published_scopes(self) -> list[str]:
        return [scope for scope, time_s in self._ledger.latest_s.copy().items() if time_s > -inf]
