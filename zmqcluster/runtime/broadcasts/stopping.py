"""``Stopping``: the graceful shutdown of a node's broadcasts. It waits for receivers, says goodbye, and reports losses.

    begin ──> wait until ``unsent_nodes`` is empty ──> the node's other parts stop ──> leave
    leave:    wait for peers that have subscribed meanwhile ──> gather the final facts ──> say goodbye ──> report

protocol/verdicts.py decides about each peer. For a node that Buses have started, ``BusClose`` supplies the facts.

A script may end before its first connection is up. If it has broadcast, it also waits while it is *joining*: until its
topologies have answered, its peers have named the other nodes, and no first attempt to connect is under way. So a node
that is down does not prolong this, and neither does a *bystander*, which runs none of this node's scopes.

A script that listens knows nothing of the programs on other hosts that dial it, nor how many there are. So it stays
until it has listened for one round of connection attempts, in which each of them tries once.

A script may also have sent everything before it learns that a subscription is full. So its end waits while that
subscription is *overfull*, or a series of scripts would make the subscription overflow.

A node that has sent only the best-effort copies of ``bus.enqueue`` waits at most ``OFFERS_S``, and reports nobody.
"""

import logging
from collections.abc import Awaitable, Callable, Container, Iterable
from functools import partial
from math import inf
from typing import NamedTuple

from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.meetings import HIDDEN_PROGRAMS
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import Neighbour
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.broadcasts.known_peers import KnownPeer, KnownPeers, LostSession
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.promises import Owed, PeerTopics
from zmqcluster.runtime.broadcasts.protocol.interest import PeerInterest
from zmqcluster.runtime.broadcasts.protocol.ledger import RETURN_S
from zmqcluster.runtime.broadcasts.protocol.verdicts import Contact, PeerFacts, Verdict, judge
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER, STALL_S
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.node_log import log_fields

log = logging.getLogger("zmqcluster.node")


# --- The close of a Bus on a node of its own: the facts that protocol/verdicts.py needs, and the wait.
#
#     a peer      is known to be running                        lacks a message
#     connected   always                                        that it wants, and has not acknowledged
#     lost        on this host, while it holds its lock;        the same, by its last known subscriptions
#                 elsewhere, if it is named or was just lost
#     never met   while it holds its lock, or is named          always, unless its entry has no matching subscription
#
# known_peers.py defines these terms. A *mark* asks a peer to confirm all that precedes the mark.
#
# During the wait the node still reconnects and replays. The close gives up after ``PATIENCE_S`` without progress,
# except on a connected peer whose subscriptions make their publishers wait. Once the close has waited that long in all,
# it admits no further peer, or new subscriptions could prolong it without end.

PATIENCE_S = RETURN_S  # a subscriber waits as long for a lost publisher
STEP_S_MAX = 0.1  # twice the time between two reviews. Beyond it, this program was paused or its host is overloaded
NO_SESSION = -1  # in place of the acknowledged bytes, so that the start of a session is progress


class BusClose:
    """One close, which waits for the messages ``owed``. If it ``is_last``, the node stops afterwards."""

    def __init__(
        self, peers: KnownPeers, timing: Timing, owed: Owed, is_interrupted: Callable[[], bool], *, is_last: bool
    ) -> None:
        self.admits_peers = True
        self.has_given_up = False
        self._is_settled = False  # the last review found nobody to wait for
        self.marked: set[Link] = set()  # these have yet to answer a mark
        self.began_s = self._reviewed_s = peers.publishing.now_s()
        self._peers = peers
        self._links = peers.publishing.links
        self._timing = timing
        self._owed = owed
        self._is_interrupted = is_interrupted
        self._is_last = is_last
        self._covered: set[Link] = set()  # their mark follows all owed messages, whatever other Buses publish later
        self._acked_bytes: dict[str, int] = {}  # of the awaited peers, at the last review
        self._admitted: set[str] = set()  # the awaited peers, until each is connected and lacks nothing
        self._has_gap: dict[str, bool] = {}  # for each peer that was awaited while it was not connected
        self._waited_s = self._stalled_s = 0.0
        self._dialled_s = -inf

    def review(self) -> list[str]:
        """Ask for acknowledgements, and return the peers to wait for: none, once the patience is used up."""
        waiting = self._ask()
        links = self._links
        acked_bytes = {node: links[node].connection.acked_bytes if node in links else NO_SESSION for node in waiting}
        is_stalled = all(acked_bytes.get(node, inf) <= before for node, before in self._acked_bytes.items())
        now_s = self._peers.publishing.now_s()
        step_s = min(now_s - self._reviewed_s, STEP_S_MAX) if self._acked_bytes else 0.0
        self._stalled_s = self._stalled_s + step_s if is_stalled and self._acked_bytes else 0.0
        self._waited_s += step_s
        self._reviewed_s = now_s
        self._acked_bytes = acked_bytes
        self._is_settled = not waiting
        self._admitted = {*waiting, *self._admitted.difference(links)}
        patience_s = max(PATIENCE_S, self._timing.setup_ms / 1000)
        if self.admits_peers and self._waited_s >= patience_s:  # a new hub gets as long to name the other peers
            self.admits_peers = any(link.up_s > now_s - patience_s for link in self._peers.hubs())
        if any(map(self._peers.addressing.allowances.has_backlogs_on, waiting)):
            patience_s = inf
        self.has_given_up = self._stalled_s >= (STALL_S if self._is_interrupted() else patience_s)
        return [] if self.has_given_up else sorted(waiting)

    async def resume(self, time_left_s: Callable[[], float]) -> None:
        """Wait for the peers that have begun to lack a message since the wait ended, as with a new subscription."""
        if self._is_settled:
            addressing = self._peers.addressing
            await wait_until(lambda: time_left_s() <= 0 or not (self.review() or addressing.has_unassigned), None)

    async def conclude(self) -> list[PeerFacts]:
        """Return the final facts. Even after the deadline, the connected peers get one round trip."""
        await wait_until(lambda: self._links.keys().isdisjoint(self._ask()), self._timing.round_trip_ms / 1000)
        facts = self._facts()
        local_nodes = self._peers.local_nodes()
        if self._owed.scopes and local_nodes is not None and local_nodes.has_sent_unchecked():
            facts.append(PeerFacts(HIDDEN_PROGRAMS, Contact.FAILED))
        return facts

    def _ask(self) -> list[str]:
        """Return the peers whose verdict is to wait. Send each a mark, or dial it if no topology would do so again."""
        close = self._peers.close_facts(is_bus=True, can_wait=True)
        waiting = [peer.node for peer in self._facts() if judge(peer, close) is Verdict.WAIT]
        now_s = self._peers.publishing.now_s()
        if may_dial := now_s >= self._dialled_s + self._timing.dial_ms / 1000:
            self._dialled_s = now_s
        for node in waiting:
            link = self._links.get(node)
            if link is None:
                peer = self._peers.record(node)
                has_lost_work = peer.lost and peer.lost.was_lacking and self._owed.has_work(peer.lost.subscribed)
                self._has_gap[node] = bool(has_lost_work or self._has_gap.get(node))  # a queue group gets no replay
                if peer.lost is None and peer.endpoints and may_dial:
                    self._peers.connections.connect(node, peer.endpoints)
            elif link.may_lack_promised and link not in self.marked:  # the peer would acknowledge only at its tick
                self.marked.add(link)
                if not self._is_last and not self._peers.addressing.has_unassigned:
                    self._covered.add(link)
                link.marks.send(partial(self.marked.discard, link), after=BUS_SENDER)
        return waiting

    def _facts(self) -> list[PeerFacts]:
        if self._peers.addressing.has_unassigned:  # the first broadcasts will follow the marks
            self._covered.clear()
        facts = []
        named = self._peers.named_nodes()
        for node in sorted({*named, *self._peers.records} - self._links.keys()):
            peer = self._peers.record(node)
            if peer.lost is not None and self._has_missed(node, peer.lost):
                facts.append(self._of_lost(node, peer.lost, is_named=node in named))
            elif peer.lost is None and self._owed.scopes:
                facts.append(self._of_unmet(node, peer, is_named=node in named))
        return facts + [self._of_connected(node, link) for node, link in self._links.items()]

    def _of_connected(self, node: str, link: Link) -> PeerFacts:
        if node in self._has_gap and self._owed.is_among(link.losses):
            self._has_gap[node] = True
        has_gap = self._has_gap.get(node, False)
        is_unconfirmed = link in self.marked or (link.may_lack_promised and link not in self._covered)
        if not is_unconfirmed and not self._peers.publishing.replays[node].is_pending:
            return PeerFacts(node, Contact.CONNECTED, lacks_message=False, has_gap=has_gap)
        is_late = self._is_late(node) and not self._owed.has_work(self._peers.subscribed(link))
        return PeerFacts(node, Contact.CONNECTED, self._peers.wants(link, self._owed), is_late=is_late, has_gap=has_gap)

    def _of_lost(self, node: str, lost: LostSession, *, is_named: bool) -> PeerFacts:
        account = lost.account
        seems_ended = account.has_died or lost.was_abandoned
        has_died_here = self._peers.has_died_here(node)
        if self._peers.record(node).is_of_this_host:
            may_return = not has_died_here
        else:  # between hosts, a pause or a short outage looks like a loss of power
            may_return = not seems_ended and account.lost_s > self.began_s - PATIENCE_S
        last_cluster = self._peers.last_cluster  # empty with Multicast, where no hub lists the others
        return PeerFacts(
            node,
            Contact.LOST,
            is_running=is_named or may_return,
            may_be_running=lost.was_receiver and not has_died_here and not (lost.is_client and seems_ended),
            is_client=lost.is_client,
            is_in_cluster=not self._peers.hubs() and (not last_cluster or node in last_cluster),
            is_late=self._is_late(node) and not self._owed.has_work(lost.subscribed),
        )

    def _has_missed(self, node: str, lost: LostSession) -> bool:
        subscribed = lost.subscribed
        if not lost.was_lacking:  # later messages have gone to the other members of its queue groups, if there are any
            sole = [each for each in subscribed.members if not self._peers.addressing.table.is_covered(each.notice)]
            subscribed = subscribed._replace(members=sole)
        elif self._owed.has_work(subscribed):
            return True
        is_wanted = self._owed.is_wanted_by(subscribed, since_s=-inf if lost.was_lacking else lost.account.lost_s)
        return is_wanted and not lost.account.peer.is_hidden and self._peers.may_subscribe(node, self._owed)

    def _of_unmet(self, node: str, peer: KnownPeer, *, is_named: bool) -> PeerFacts:
        peers = self._peers
        if not is_named and not (peer.is_of_this_host and peers.holds_lock(node)):
            has_lost_witnesses = peer.witnesses == set() and peers.publishing.ledger.first.is_open
            return PeerFacts(node, Contact.UNMET, may_be_running=has_lost_witnesses and not peer.is_of_this_host)
        lacks_message = peers.may_subscribe(node, self._owed) and not peers.connections.is_of_other_cluster(node)
        return PeerFacts(node, Contact.UNMET, lacks_message, is_running=True, is_late=self._is_late(node))

    def _is_late(self, node: str) -> bool:
        """The callers exempt a member of a queue group that has work, which it may have taken over from another."""
        return not self.admits_peers and node not in self._admitted


# --- The shutdown of a node

ANY_NODE = "any node"  # in place of names that are not known
OFFERS_S = 0.25  # for a healthy subscriber that is still connecting, or reading a burst


class BusRules(NamedTuple):
    """How the stop differs for a node that Buses have started."""

    may_be_alone: bool  # it is no failure to have broadcast while no other node was known
    unreached_addresses: Callable[[], list[str]]  # the nodes that the program has listed, if it has reached none
    time_left_s: Callable[[], float]  # of ``shutdown_s``
    dial_round_s: float  # 0 unless other hosts can know the node's address
    is_interrupted: Callable[[], bool] = lambda: False  # the close of the last Bus, by Ctrl-C


class Stopping:
    """The graceful shutdown of one node.

    Args:
        is_searching: returns whether the node has yet to try nodes that a topology or a peer names.
    Attributes:
        unreached: after ``leave``, the nodes for which a Bus or a client raises an error.
    """

    def __init__(
        self, peers: KnownPeers, timing: Timing, running_scopes: Iterable[str], is_searching: Callable[[], bool]
    ) -> None:
        self.unreached: list[str] = []
        self._peers = peers
        self._publishing = peers.publishing
        self._connections = peers.connections
        self._links = peers.publishing.links
        self._ledger = peers.publishing.ledger
        self._timing = timing
        self._running_scopes = running_scopes
        self._is_searching = is_searching
        self._bus: BusRules | None = None
        self._last_close: BusClose | None = None
        self._failed_s: dict[str, float] = {}  # by scope, the start of the last close that has failed
        self._began_s = inf
        self._listened_s = 0  # while the loop was turning, and only during the start
        self._has_met_receiver = False  # among the sessions that have ended

    def use_for_bus(self, rules: BusRules) -> None:
        """Buses have started this node."""
        self._bus = rules

    @property
    def is_of_bus(self) -> bool:
        return self._bus is not None

    def on_second_of_start(self) -> None:
        self._listened_s += 1

    def on_neighbours(self, neighbours: Iterable[Neighbour]) -> None:
        if self.is_of_bus and not self._peers.is_client:
            for each in neighbours:
                self._peers.on_named(each.name, each.endpoints)

    def on_down(self, link: Link, reason: str, *, is_abandoned: bool) -> None:
        """Call this while the link still has its replays and its members of queue groups."""
        is_receiver = not self._is_bystander(link)
        self._has_met_receiver = self._has_met_receiver or is_receiver
        lost = None
        if reason != nodedown_reasons.LEFT and (is_receiver or self.is_of_bus):
            # Only a Bus needs the subscriptions, which may take much memory.
            subscribed = self._peers.subscribed(link) if self.is_of_bus else PeerTopics(PeerInterest(), ())
            is_marked = any(link in close.marked for close in self._publishing.closes)
            is_pending = is_marked or link.may_lack_promised or self._publishing.replays[link.node].is_pending
            is_lacking = self.is_of_bus and is_pending and self._peers.wants(link, self._owed(self._ledger.latest_s))
            lost = LostSession(
                link.account, link.is_client, is_receiver, link.is_unconfirmed, is_lacking, is_abandoned, subscribed
            )
        self._peers.on_down(link, lost, is_bus=self.is_of_bus)

    def _is_bystander(self, link: Link) -> bool:
        return link.is_hidden or not any(map(link.interest.may_run, (*self._ledger.latest_s, *self._running_scopes)))

    # --- the close of a Bus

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
        if not self.is_of_bus:
            return []
        self._send_held()
        close = self._new_close(self._owed([scope], opened_s), is_interrupted, is_last=False)

        def awaited() -> list[str]:
            return close.review() or ([] if is_interrupted() else self._overfull_nodes([scope], opened_s))

        try:
            await wait_for(awaited)
            facts = await close.conclude()
        finally:
            self._publishing.closes.discard(close)
        unreached = self._report(facts, "has closed a Bus")
        if unreached:  # the node's stop does not wait for these messages again
            self._failed_s[scope] = max(close.began_s, self._failed_s.get(scope, -inf))
        return unreached

    def has_handed_over(self, scope: str, since_s: float) -> bool:
        """Return whether a scope has ended, and a member of its queues has passed messages on since ``since_s``."""
        return scope not in self._running_scopes and self._publishing.handed_over_s.get(scope, -inf) >= since_s

    def await_at_stop(self, scope: str) -> None:
        """The last Bus has published. It must learn of a failure even if another Bus has reported that."""
        self._failed_s.pop(scope, None)

    def _new_close(self, owed: Owed, is_interrupted: Callable[[], bool], *, is_last: bool) -> BusClose:
        self._peers.on_close(owed, is_last=is_last)
        close = BusClose(self._peers, self._timing, owed, is_interrupted, is_last=is_last)
        self._publishing.closes.add(close)
        return close

    def _owed(self, scopes: Iterable[str], since_s: float = -inf) -> Owed:
        topics = {scope: self._publishing.promised_topics(scope, since_s) for scope in scopes}
        return Owed(topics, self._publishing.offering_scopes, self._publishing.handed_over_s)

    def _overfull_nodes(self, scopes: Container[str], since_s: float) -> list[str]:
        if not self._publishing.has_paced:
            return []
        nodes = set()
        addressing = self._peers.addressing
        for backlog, patterns in addressing.allowances.overfull():
            owed = self._owed([backlog.scope], since_s)
            if backlog.scope in scopes and any(owed.matches(backlog.scope, each) for each in patterns):
                addressing.ask_for_room(backlog)  # so that the failure detector watches a quiet peer
                nodes.add(backlog.node)
        return sorted(nodes)

    # --- waiting at the stop of the node

    def begin(self) -> None:
        """The program has made its last broadcast. Idempotent."""
        self._began_s = min(self._began_s, self._publishing.now_s())
        if self._bus is not None and self._last_close is None:
            promised_s = self._publishing.promised_s
            failed_s = self._failed_s
            scopes = [each for each in self._ledger.latest_s if promised_s.get(each, -inf) >= failed_s.get(each, -inf)]
            self._last_close = self._new_close(self._owed(scopes), self._bus.is_interrupted, is_last=True)
        self._send_held()
        if self._bus is None:
            for link in list(filter(self._is_held_by, self._links.values())):
                link.marks.send(lambda: None, after=BUS_SENDER)  # the peer would acknowledge only at its tick

    def _send_held(self) -> None:
        """Send the last broadcast of each topic to the nodes that want only the latest."""
        for link in list(self._links.values()):
            link.send_held(lambda _scope, _topic: True)
            self._publishing.review_if_behind(link)

    def unsent_nodes(self) -> list[str]:
        """Return the nodes to wait for: those that may lack broadcasts, or else those that are being connected."""
        has_only_offered = self._publishing.has_only_offered
        if has_only_offered and self._publishing.now_s() >= self._began_s + OFFERS_S:
            return []
        if self._last_close is None or has_only_offered:
            close = self._peers.close_facts(is_bus=False, can_wait=True)
            waiting = [node for node, link in self._links.items() if judge(self._of_link(link), close) is Verdict.WAIT]
        else:
            waiting = self._last_close.review()
            if self._last_close.has_given_up or not self._last_close.admits_peers:
                return waiting
        return waiting or (self._nodes_to_join() if self._ledger.latest_s or has_only_offered else [])

    def overfull_nodes(self) -> list[str]:
        """Return the nodes to wait for after ``unsent_nodes``: their subscriptions must first read some messages."""
        is_interrupted = self._bus is not None and self._bus.is_interrupted()
        return [] if is_interrupted else self._overfull_nodes(self._ledger.latest_s, -inf)

    def awaits_dials(self) -> bool:
        """Return whether this node has broadcast, and its first round of connection attempts is not over."""
        return self.is_in_first_round() and self._latest_s() > -inf

    def is_in_first_round(self) -> bool:
        """Return whether programs that were running before this node may have yet to dial it."""
        return self._bus is not None and self._listened_s < self._bus.dial_round_s and self._ledger.first.is_open

    def is_joining(self) -> bool:
        """Return whether peers that were discovered or named have yet to answer."""
        return bool(self._nodes_to_join())

    def is_meshed(self) -> bool:
        """Return whether all peers have named the other nodes, and a client has tried each of those."""
        return all(map(_has_named_its_peers, self._links.values())) and self._connections.is_meshed()

    def _nodes_to_join(self) -> list[str]:
        awaited = self._awaited_nodes()
        if not self._ledger.first.is_open:
            return [node for node in awaited if node in self._connections.relay.named_nodes()]
        now_s = self._publishing.now_s()
        awaited += [node for node, peer in self._peers.records.items() if now_s < peer.due_s]
        if awaited:
            return awaited
        # Clients name nobody, and the close of a Bus has its own rule for them as receivers.
        informants = [link for link in self._links.values() if not link.is_client or self._last_close is None]
        return ["the other nodes"] if self._is_searching() or not all(map(_has_named_its_peers, informants)) else []

    def _awaited_nodes(self) -> list[str]:
        awaited = self._connections.awaited_nodes()
        local_nodes = self._peers.local_nodes()
        return [node for node in awaited if local_nodes is None or not local_nodes.is_bystander(node)]

    # --- leaving

    async def leave(self) -> None:
        """End all sessions gracefully. Set ``unreached``, and log the nodes that may have missed broadcasts."""
        if self._connections.is_leaving:
            await self._connections.leave()
            return
        self.begin()
        if self._bus is not None and self._last_close is not None:
            await self._last_close.resume(self._bus.time_left_s)  # the node's other parts have stopped meanwhile
        self._publishing.stop_reviews()
        for link in list(self._links.values()):
            link.close_gaps(at_once=True)  # the goodbye must not pass the report
        has_promised = not self._publishing.has_only_offered
        facts = self._of_absent_peers() if self._last_close is None else []
        if self._last_close is not None and has_promised:
            facts = await self._last_close.conclude()
        facts += self._of_missing_cluster(has_failed=Verdict.FAIL in self._verdicts(facts).values())
        if self._bus is None:
            facts += self._of_unanswered(await self._connections.leave())
        else:
            bystanders = {node for node, link in self._links.items() if not has_promised or self._is_bystander(link)}
            await self._connections.leave(self._bus.time_left_s(), bystanders)
        self.unreached = self._report(facts if has_promised else [], "has stopped")

    def _verdicts(self, facts: list[PeerFacts]) -> dict[str, Verdict]:
        close = self._peers.close_facts(is_bus=self.is_of_bus, can_wait=False)
        return dict(sorted((peer.node, judge(peer, close)) for peer in facts))  # a peer's greatest verdict comes last

    def _report(self, facts: list[PeerFacts], event: str) -> list[str]:
        """Log the peers whose verdict is to warn or to fail, and return the latter."""
        verdicts = self._verdicts(facts)
        if missed := [node for node, verdict in verdicts.items() if verdict >= Verdict.WARN]:
            name = self._connections.own.name
            fields = log_fields("broadcasts.unsent", node=name, peers=missed)
            text = "%s %s, and its broadcasts may not have reached %s"
            log.warning(text, name, event, ", ".join(missed), extra=fields)
        return [node for node in missed if verdicts[node] is Verdict.FAIL]

    # --- the facts for a node that no Bus has started

    def _of_link(self, link: Link) -> PeerFacts:
        is_reading = link.is_behind and not (self._is_bystander(link) or self._publishing.pacing.is_stalled(link.node))
        is_busy = is_reading or self._publishing.replays[link.node].is_busy
        return PeerFacts(link.node, Contact.CONNECTED, is_busy or self._is_held_by(link))

    def _is_held_by(self, link: Link) -> bool:
        """A peer whose subscriptions make their publishers wait may have a blocked event loop."""
        is_holding = self._publishing.has_paced and self._peers.addressing.allowances.has_backlogs_on(link.node)
        return is_holding and link.may_lack_promised

    def _of_absent_peers(self) -> list[PeerFacts]:
        connections = self._connections
        latest_s = self._latest_s()
        addressed = self._ledger.absent_receivers()
        cluster = connections.relay.named_nodes() if self._publishing.has_visible_peer else self._peers.last_cluster
        if self._peers.is_client:
            strangers = [node for node in cluster if node not in self._links and not connections.has_had_session(node)]
            unmet = [*addressed, *strangers] if latest_s > -inf else addressed
        else:
            unmet = self._awaited_nodes() if self._ledger.first.is_open and self._ledger.latest_s else []
        facts = [PeerFacts(node, Contact.UNMET) for node in unmet]
        for node, peer in self._peers.records.items():
            if (lost := peer.lost) and (lost.was_unconfirmed or lost.account.lost_s <= latest_s or node in addressed):
                may_be_running = not self._peers.has_died_here(node)
                facts.append(PeerFacts(node, Contact.LOST, may_be_running=may_be_running, is_client=lost.is_client))
        return [peer._replace(is_in_cluster=peer.node in cluster) for peer in facts]

    def _of_unanswered(self, nodes: list[str]) -> list[PeerFacts]:
        lacking = [node for node in nodes if (lost := self._peers.record(node).lost) and lost.was_unconfirmed]
        return [PeerFacts(node, Contact.FAILED) for node in lacking if not self._peers.has_died_here(node)]

    # --- the facts for a node that has found no receiver

    def _of_missing_cluster(self, *, has_failed: bool) -> list[PeerFacts]:
        facts = []
        bus = self._bus
        if self._publishing.has_published_alone and not (bus is not None and bus.may_be_alone):
            sought = self._sought_nodes() or ([ANY_NODE] if self._peers.is_client and not has_failed else [])
            facts += [PeerFacts(node, Contact.FAILED) for node in sought]
        if bus is not None and self._latest_s() > self._publishing.heard_here_s:
            facts += [PeerFacts(address, Contact.LISTED) for address in bus.unreached_addresses()]
            has_met_receiver = self._has_met_receiver or not all(map(self._is_bystander, self._links.values()))
            if bus.dial_round_s > 0 and not (facts or has_failed or has_met_receiver):
                facts.append(PeerFacts(ANY_NODE, Contact.UNMET))
        return facts

    def _sought_nodes(self) -> list[str]:
        """Return the nodes that this one has tried to reach, after a broadcast that has reached nobody."""
        connections = self._connections
        if self._peers.is_client:
            return [*connections.awaited_nodes(), *connections.problems]
        is_starting = self._ledger.first.is_open
        sought = self._awaited_nodes() if is_starting else []
        sought += [node for node in connections.problems if not connections.has_had_session(node)]
        # With a fixed port, others may know this node's address without its knowing them.
        has_default_port = any(endpoint.endswith(f":{DEFAULT_PORT}") for endpoint in connections.own.endpoints)
        has_fixed_port = has_default_port or NodeName.parse(connections.own.name).port is not None
        return sought or ([ANY_NODE] if self._is_searching() or (is_starting and has_fixed_port) else [])

    def _latest_s(self) -> float:
        return max(self._publishing.promised_s.copy().values(), default=-inf)


def _has_named_its_peers(link: Link) -> bool:
    """Return whether the node has listed its peers. Any data from it proves that."""
    return link.is_hidden or link.connection.received_bytes > 0
