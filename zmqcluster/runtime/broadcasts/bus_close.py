"""The close of a Bus on a node of its own: it waits for each program that lives, and may lack one of its messages.

    a program     counts as living                              may lack a message
    connected     always                                        that it wants, and has not acknowledged
    lost          while its name's lock on this host is held;   the same, by its last known subscriptions
                  elsewhere, if it is named or was just lost
    never met     while that lock is held, or a peer names it   always, unless its entry shows no subscription

Each program of this host holds a *lock* on its name, and has an *entry*: a file that lists its subscribed scopes.
A program is *named* if a peer has told this node of it. A *mark* asks a peer to confirm all that precedes it.

During the wait the node still reconnects and replays. The close gives up after ``PATIENCE_S`` without progress.
Once it has waited that long in all, it takes on no further program, or new subscriptions could prolong it without end.
The last Bus of the node waits for all scopes. Any other waits for what its scope has published while it was open.
Only *promised* messages count, which are all but the best-effort copies of ``enqueue``: see promises.py.
Invariant: each program that it has waited for has its messages, has ended, or is in the result of ``unreached``.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import NamedTuple

from zmqcluster.network.discovery.local_nodes import LocalNodes
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.broadcasts.addressing import Addressing
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.named_clients import NamedClients
from zmqcluster.runtime.broadcasts.promises import Owed
from zmqcluster.runtime.broadcasts.protocol.ledger import LOST_NODES_MAX, RETURN_S, PeerAccount, forget_oldest
from zmqcluster.runtime.broadcasts.protocol.peer_interest import PeerInterest
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTableMember
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER, STALL_S
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.fairness import wait_until

__all__ = ["BusClose", "CloseWait"]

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


@dataclass(slots=True, eq=False)
class CloseWait:
    """One close, for the messages of ``scope``. With None it is for all scopes, and the node stops afterwards."""

    scope: str | None
    owed: Owed
    is_interrupted: Callable[[], bool]
    began_s: float
    reviewed_s: float
    waited_s: float = 0.0
    stalled_s: float = 0.0
    has_given_up: bool = False
    of_this_host: set[str] = field(default_factory=set)  # the programs there that it may have yet to meet
    absent: set[str] = field(default_factory=set)  # all that it has waited for without a session
    beyond_repair: set[str] = field(default_factory=set)  # those of them whose messages cannot be sent again
    marked: set[Link] = field(default_factory=set)  # these have yet to answer its mark
    confirmed: set[Link] = field(default_factory=set)  # these have answered it, while other Buses may publish
    acked_bytes: dict[str, int] = field(default_factory=dict)  # by awaited program, at the last review
    remaining: set[str] | None = None  # once it takes on no further program, those that have yet to confirm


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
        addressing: Addressing,
        clients: NamedClients,
        timing: Timing,
        local_nodes: Callable[[], LocalNodes | None],
        local_peers: Container[str],
    ) -> None:
        self._publishing = publishing
        self._links = publishing.links
        self._ledger = publishing.ledger
        self._connections = connections
        self._addressing = addressing
        self._clients = clients
        self._queues = addressing.table
        self._timing = timing
        self._local_nodes = local_nodes
        self._local_peers = local_peers
        self._lost: dict[str, LostProgram] = {}  # the oldest first
        self._named: dict[str, tuple[str, ...]] = {}  # see ``on_named``
        self._named_here: set[str] = set()  # the same, for the programs of this host
        self._waits: set[CloseWait] = publishing.closes
        self._failed_s: dict[str, float] = {}  # by scope, the start of the last close that has reported a program
        self._dialled_s = -inf

    # --- events

    def on_named(self, node: str, endpoints: tuple[str, ...]) -> None:
        """A peer has named another to this node, which listens.

        The name counts only during this node's start. A client has no ``endpoints``: see named_clients.py.
        """
        if not self._ledger.first.is_open or node in self._links:
            return
        if self._holds_lock(node):
            self._named_here.add(node)
        elif endpoints:
            self._named[node] = endpoints
            forget_oldest(self._named, LOST_NODES_MAX)

    def on_up(self, node: str) -> None:
        self._lost.pop(node, None)
        self._named.pop(node, None)

    def on_lost(self, link: Link) -> None:
        """Call this while the link still has its replays and its members of queues."""
        members = self._queues.members_on(link.node)
        is_of_this_host = link.node in self._local_peers
        is_pending = self._is_pending(link) or any(link in wait.marked for wait in self._waits)
        was_lacking = is_pending and self._is_owed(link, self._owed(self._ledger.latest_s))
        self._lost[link.node] = LostProgram(link.account, link.interest, members, was_lacking, is_of_this_host)
        forget_oldest(self._lost, LOST_NODES_MAX)

    # --- waiting

    def begin(self, scope: str | None, is_interrupted: Callable[[], bool], since_s: float = -inf) -> CloseWait:
        now_s = self._publishing.now_s()
        owed = self._owed(self._unreported_scopes() if scope is None else [scope], since_s)
        wait = CloseWait(scope, owed, is_interrupted, began_s=now_s, reviewed_s=now_s)
        local_nodes = self._local_nodes()
        if local_nodes is not None and (scopes := _published_scopes(owed)):
            if scope is None:
                local_nodes.begin_close(scopes)
            dialled = [*self._connections.awaited_nodes(), *self._connections.problems]  # also by other topologies
            running = {*local_nodes.sought_nodes(skipped=self._links), *filter(self._holds_lock, dialled)}
            wait.of_this_host = {node for node in running if local_nodes.may_subscribe(node, scopes)}
        self._waits.add(wait)
        return wait

    def _owed(self, scopes: Iterable[str], since_s: float = -inf) -> Owed:
        return {scope: self._publishing.promised_topics(scope, since_s) for scope in scopes}

    def _unreported_scopes(self) -> list[str]:
        promised_s = self._publishing.promised_s
        return [each for each in self._ledger.latest_s if promised_s.get(each, -inf) >= self._failed_s.get(each, -inf)]

    def forget_failure(self, scope: str) -> None:
        self._failed_s.pop(scope, None)

    def end(self, wait: CloseWait, *, has_failed: bool) -> None:
        """The node goes on. Its stop does not wait again for the messages whose failure was reported."""
        self._waits.discard(wait)
        if has_failed and wait.scope is not None:
            self._failed_s[wait.scope] = max(wait.began_s, self._failed_s.get(wait.scope, -inf))

    def review(self, wait: CloseWait) -> list[str]:
        """Ask for acknowledgements, and return the programs to wait for: none, once the patience is used up."""
        acked_bytes = dict.fromkeys(self._review_absent(wait), NO_SESSION)
        acked_bytes |= {link.node: link.connection.acked_bytes for link in self._review_links(wait)}
        now_s = self._publishing.now_s()
        has_progress = any(acked_bytes.get(node, inf) > before for node, before in wait.acked_bytes.items())
        step_s = min(now_s - wait.reviewed_s, STEP_S_MAX)
        if wait.acked_bytes:
            wait.waited_s += step_s
        if has_progress or not wait.acked_bytes:
            wait.stalled_s = 0.0
        else:
            wait.stalled_s += step_s
        wait.acked_bytes = acked_bytes
        wait.reviewed_s = now_s
        patience_s = max(PATIENCE_S, self._timing.setup_ms / 1000)
        self._review_remaining(wait, patience_s)
        wait.has_given_up = wait.stalled_s >= (STALL_S if wait.is_interrupted() else patience_s)
        return [] if wait.has_given_up else sorted(acked_bytes)

    def _review_remaining(self, wait: CloseWait, patience_s: float) -> None:
        if wait.remaining is None and wait.waited_s >= patience_s:
            hubs = [link for link in self._links.values() if not link.is_client and not link.is_hidden]
            if all(link.up_s <= wait.reviewed_s - patience_s for link in hubs):  # they have had time to name the others
                wait.remaining = set(wait.absent)
        if wait.remaining is not None:
            wait.remaining = {*wait.acked_bytes, *wait.remaining.difference(self._links)}

    def _is_late(self, node: str, wait: CloseWait) -> bool:
        """A member of a queue is never too late, because it may have taken over the work of another."""
        if wait.remaining is None or node in wait.remaining:
            return False
        members = self._lost[node].members if node in self._lost else self._queues.members_on(node)
        return not self._has_work(members, wait.owed)

    async def unreached(self, wait: CloseWait) -> set[str]:
        """Return the living programs that may lack a message. Even after the deadline, they get one round trip."""
        await wait_until(lambda: not self._review_links(wait), self._timing.round_trip_ms / 1000)
        unconfirmed = [link.node for link in self._review_links(wait)]
        return {*unconfirmed, *self._review_absent(wait), *wait.beyond_repair.intersection(self._links)}

    def doubtful_clients(self, wait: CloseWait) -> set[str]:
        """Return the named clients that may lack a message, but may as well have ended."""
        if not self._ledger.first.is_open or not _published_scopes(wait.owed):
            return set()
        return {node for node, each in self._clients.expected.items() if not each.witnesses} - self._named_here

    def _review_links(self, wait: CloseWait) -> list[Link]:
        """Return those that may lack a message. A mark spares the wait for the acknowledgement at the peer's tick."""
        returned = [link for node, link in self._links.items() if node in wait.absent]
        wait.beyond_repair.update(link.node for link in returned if self._has_lost_promised(link, wait.owed))
        if wait.scope is None or self._addressing.has_unassigned:  # further messages may follow a mark
            wait.confirmed = set()
        replays = self._publishing.replays
        links = [link for node, link in self._links.items() if link not in wait.confirmed or replays[node].is_pending]
        links = [link for link in links if not self._is_late(link.node, wait)]
        links = [link for link in links if link in wait.marked or self._is_pending(link)]
        unconfirmed = [link for link in links if self._is_owed(link, wait.owed)]
        for link in unconfirmed:
            if link.may_lack_promised and link not in wait.marked:
                wait.marked.add(link)
                link.marks.send(partial(self._on_mark_reached, link, wait, wait.confirmed), after=BUS_SENDER)
        return unconfirmed

    def _on_mark_reached(self, link: Link, wait: CloseWait, confirmed: set[Link]) -> None:
        wait.marked.discard(link)
        confirmed.add(link)

    def _review_absent(self, wait: CloseWait) -> list[str]:
        """Return the living programs without a session that may lack a message."""
        named = self._named_nodes()
        lost = [node for node in self._lost if node in named or self._may_return(node, wait.began_s)]
        lost = [node for node in lost if self.has_missed(node, wait.owed) and not self._is_late(node, wait)]
        for node in lost:
            program = self._lost[node]
            if program.was_lacking and self._has_work(program.members, wait.owed):
                wait.beyond_repair.add(node)  # a queue gets no replay
        unmet = []
        if _published_scopes(wait.owed):
            strangers = {*named, *self._named_here, *wait.of_this_host} - self._links.keys() - self._lost.keys()
            living = [node for node in sorted(strangers) if node in named or self._holds_lock(node)]
            unmet = [node for node in living if self._may_subscribe(node, wait.owed) and not self._is_late(node, wait)]
            unmet = [node for node in unmet if not self._connections.is_of_other_cluster(node)]
        self._dial_named(unmet)
        wait.absent.update(lost, unmet)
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

    def forget_dead_clients(self) -> list[str]:
        """Forget and return those of this host. Their names are never used again, so no close need test their locks."""
        named = self._named_nodes()
        dead = [node for node, lost in self._lost.items() if lost.is_of_this_host and lost.account.has_died]
        clients = [node for node in dead if is_client_name(node) and node not in named and not self._holds_lock(node)]
        for node in clients:
            del self._lost[node]
        return clients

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
        listeners = {node for node in self._named if not connections.is_port_closed(node)}
        clients = {node for node, each in self._clients.expected.items() if each.witnesses}
        return listeners | (clients - self._named_here)

    def _may_return(self, node: str, began_s: float) -> bool:
        """Between hosts, a pause or a short cut looks like a loss of power.

        A session without a greeting does not count: a script that ends during its handshake leaves one behind.
        """
        lost = self._lost[node]
        if lost.is_of_this_host:
            return self._holds_lock(node)
        account = lost.account
        return account.has_greeted and not account.has_died and account.lost_s > began_s - PATIENCE_S

    # --- who may lack a message

    def has_missed(self, node: str, owed: Owed) -> bool:
        """Return whether a program is lost, and may lack a message."""
        lost = self._lost.get(node)
        if lost is None or lost.account.peer.is_hidden:
            return False
        if lost.was_lacking:
            is_lacking = self._is_receiver(lost.interest, lost.members, owed)
        else:
            sole_members = [each for each in lost.members if not self._queues.is_covered(each.notice)]
            is_lacking = _wants_any(lost.interest, sole_members, owed, since_s=lost.account.lost_s)
        return is_lacking and self._may_subscribe(node, owed)

    def _is_pending(self, link: Link) -> bool:
        return link.may_lack_promised or self._publishing.replays[link.node].is_pending

    def _is_owed(self, link: Link, owed: Owed) -> bool:
        if link.is_hidden:
            return False
        if not link.account.has_greeted:  # it seems to want everything, but its entry may know better
            is_ending = link.node in self._local_peers and not self._holds_lock(link.node)
            if is_ending or not self._may_subscribe(link.node, owed):
                return False
        return self._is_receiver(link.interest, self._queues.members_on(link.node), owed)

    def _is_receiver(self, interest: PeerInterest, members: list[QueueTableMember], owed: Owed) -> bool:
        """Return whether a program wants any of the messages that this node has published, or has handed over."""
        return self._has_work(members, owed) or _wants_any(interest, members, owed)

    def _has_work(self, members: list[QueueTableMember], owed: Owed) -> bool:
        busy = [each for each in members if each.has_unfinished_work and each.notice.scope in owed]
        return not all(self._has_only_offers(each.notice.scope, each.matches, owed) for each in busy)

    def _has_lost_promised(self, link: Link, owed: Owed) -> bool:
        return not all(self._has_only_offers(scope, lost.matches, owed) for scope, lost in link.losses.items())

    def _has_only_offers(self, scope: str, matches: Callable[[str], bool], owed: Owed) -> bool:
        """Return whether none of the topics that match has a promised message."""
        if scope not in self._publishing.offering_scopes or scope in self._publishing.handed_over_s:
            return False
        return not any(topic is None or matches(topic) for topic in owed.get(scope, ()))

    def _may_subscribe(self, node: str, owed: Owed) -> bool:
        local_nodes = self._local_nodes()
        return local_nodes is None or local_nodes.may_subscribe(node, _published_scopes(owed))


def _wants_any(interest: PeerInterest, members: list[QueueTableMember], owed: Owed, *, since_s: float = -inf) -> bool:
    for scope, promised_s in owed.items():
        of_scope = [each for each in members if each.notice.scope == scope]
        for topic in (topic for topic, time_s in promised_s.items() if time_s >= since_s):
            if interest.may_want(scope, topic) or any(topic is None or each.matches(topic) for each in of_scope):
                return True
    return False


def _published_scopes(owed: Owed) -> list[str]:
    return [scope for scope, promised_s in owed.items() if promised_s]
