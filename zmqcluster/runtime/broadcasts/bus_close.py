"""The close of a Bus on a node of its own: the facts that protocol/verdicts.py needs, and the wait.

    a peer      is known to be running                        lacks a message
    connected   always                                        that it wants, and has not acknowledged
    lost        on this host, while it holds its lock;        the same, by its last known subscriptions
                elsewhere, if it is named or was just lost
    never met   while it holds its lock, or is named          always, unless its entry has no matching subscription

known_peers.py defines these terms. A *mark* asks a peer to confirm all that precedes the mark.

During the wait the node still reconnects and replays. The close gives up after ``PATIENCE_S`` without progress,
except on a connected peer whose subscriptions make their publishers wait. Once the close has waited that long in all,
it admits no further peer, or new subscriptions could prolong it without end.
"""

from collections.abc import Callable
from functools import partial
from math import inf

from zmqcluster.network.discovery.meetings import HIDDEN_PROGRAMS
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.broadcasts.known_peers import KnownPeer, KnownPeers, LostSession
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.promises import Owed
from zmqcluster.runtime.broadcasts.protocol.ledger import RETURN_S
from zmqcluster.runtime.broadcasts.protocol.verdicts import Contact, PeerFacts, Verdict, judge
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER, STALL_S
from zmqcluster.runtime.fairness import wait_until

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
