"""Membership of a node among the holders of copies: feeds events to its ``CopyQuorum``, and sends peers the result.

    up, down, pause ──> view, ping ──> peers ──> view, answer ──> CopyQuorum.review ──> view, if it has changed

A ping is a request for no rows, which nodes of every release answer. A session keeps its order, so with the answer the
view of that peer is up to date, and a holder knows the term in which a request was made.
While it has peers, the node wants a tick several times in ``pause_ms``: a longer gap between two events is a pause.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any

from zmqcluster.core import HashRing
from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.stores.copies.protocol.copy_holders import COPIES, can_spread, find_holders, host_of
from zmqcluster.stores.copies.protocol.copy_messages import FindRows, HolderLoss, MemberView
from zmqcluster.stores.copies.protocol.copy_quorum import UNKNOWN, CopyLimits, CopyQuorum, QuorumGate
from zmqcluster.stores.copies.protocol.copy_requests import CopyRequests

TICKS_PER_PAUSE = 4


class CopyMembership:
    """The membership of the node ``me``. Each event begins with ``advance``, and ends with ``review``."""

    def __init__(
        self, me: str, incarnation: int, limits: CopyLimits, requests: CopyRequests, *, is_voter: bool
    ) -> None:
        self._me = me
        self._incarnation = incarnation
        self._limits = limits
        self._requests = requests
        self.quorum = CopyQuorum(me, incarnation, limits, is_voter=is_voter)
        self.gate = QuorumGate(self.quorum, limits.agree_ms)
        self.lost = LostHolders(limits.give_up_ms)
        self._told: dict[str, MemberView | None] = {}  # the peers, and the last view sent to each
        self._heard: dict[str, MemberView] = {}
        self._ping_number = 0
        self._is_ping_due = False
        self._has_voters = False  # among the peers
        self.deadline_ms: int | None = None  # of the next review; it also ends requests that have waited too long

    def advance(self, now_ms: int) -> list[Effect]:
        """Note the time of an event, before it is handled."""
        elapsed_ms = self.gate.advance(now_ms)
        if elapsed_ms <= self._limits.pause_ms or not self._is_watching():
            return []
        self.quorum.on_pause()
        self._is_ping_due = True
        return self.review()

    def on_up(self, peer: str, *, is_voter: bool) -> None:
        self._told[peer] = None
        if is_voter:
            self.quorum.on_up(peer)
            self._is_ping_due = True

    def on_down(self, peer: str, *, has_left: bool) -> None:
        self._told.pop(peer, None)
        self._heard.pop(peer, None)
        if peer not in self.quorum.present:
            return
        if has_left:
            self.lost.on_left(peer)
        else:
            self.lost.on_lost(peer, self.quorum.present[peer], self.gate.now_ms)
        self.quorum.on_down(peer, has_left=has_left)
        self._is_ping_due = True

    def on_view(self, peer: str, view: MemberView) -> None:
        if peer not in self._told:
            return  # it has left
        self._heard[peer] = view
        if peer in self.quorum.present:
            self.lost.on_back(peer, view.incarnation)
            if self.quorum.on_view(peer, view, self.gate.now_ms) and view.members.get(self._me) != self._incarnation:
                self.lost.on_joined(view.members.keys() - {self._me})

    def review(self) -> list[Effect]:
        """Review the quorum, send the view to the peers, and release the waiting requests."""
        self.lost.give_up(self.gate.now_ms)
        self.quorum.review(self.gate.now_ms)
        self._has_voters = bool(self.quorum.present.keys() - {self._me})
        tick_ms = self.gate.now_ms + self._limits.pause_ms // TICKS_PER_PAUSE if self._is_watching() else None
        times_ms = (tick_ms, self.quorum.deadline_ms, self.lost.deadline_ms())
        self.deadline_ms = min((time_ms for time_ms in times_ms if time_ms is not None), default=None)
        return [*self._tell(), *self._ping(), *self.gate.release()]

    def term_of(self, node: str) -> int:
        """Return the term of the changes that arrive from ``node`` now; 0 if it has won none."""
        known = self.quorum if node == self._me else self._heard.get(node)
        return known.term if known is not None and known.has_won else 0

    def losses(self) -> list[HolderLoss]:
        """Return the losses that this node or a peer has seen, unless all of those nodes are connected again."""
        known = [*self.lost.losses(), *(HolderLoss(*loss) for view in self._heard.values() for loss in view.losses)]
        return [loss for loss in known if not self.quorum.present.keys() >= set(loss.gone)]

    def _is_watching(self) -> bool:
        """Whether a pause would matter: a node that is alone has nobody who could continue without it."""
        return self._has_voters or self.quorum.problem is not None

    def _tell(self) -> list[Effect]:
        quorum = self.quorum
        members = dict(sorted(quorum.members.items()))
        present = sorted(quorum.present)
        losses = [tuple(loss) for loss in self.lost.losses()]
        view = MemberView(self._incarnation, quorum.term, quorum.number, quorum.has_won, members, present, losses)
        peers = sorted(peer for peer, told in self._told.items() if told != view)
        self._told.update(dict.fromkeys(peers, view))
        return [Send(peer, view) for peer in peers]

    def _ping(self) -> list[Effect]:
        if not self._is_ping_due:
            return []
        self._is_ping_due = False
        self._ping_number += 1
        effects: list[Effect] = []
        for peer in sorted(self.quorum.unconfirmed):
            effects += self._requests.ask(peer, FindRows([]), partial(self._on_pong, self._ping_number, peer))
        return effects

    def _on_pong(self, number: int, peer: str, answer: Any) -> list[Effect]:
        if answer is None or number != self._ping_number:
            return []
        self.quorum.unconfirmed.discard(peer)
        return self.review()


# --- holders that were lost together, and may have the only copies of some rows
#
#     all rows have their copies ──> a is lost ──> b is lost ──> HolderLoss(stayed=[c, d, e], gone=[a, b])
#
# If both holders of a server are gone, a missing row does not mean that nothing was saved. The hash ring of ``stayed``
# and ``gone`` identifies such servers: a node that has joined or left meanwhile only takes servers away from a pair.
# While the copies are spread, no pair is on one host, so the loss of a single host hides nothing.
# A loss is forgotten when those nodes are back, or after ``give_up_ms``. Nodes report their losses in their view, so
# that a joining node learns them too.


@dataclass(slots=True)
class Period:
    """From a moment when all rows had their copies until the next one. ``gone`` has the incarnations."""

    stayed: set[str]
    gone: dict[str, int]
    until_ms: int = 0
    source: str | None = None  # a node that was alone when this one joined it: its rows have no second copy yet

    def loss(self) -> HolderLoss:
        return HolderLoss(sorted(self.stayed), sorted(self.gone), can_spread({*self.stayed, *self.gone}))

    def may_hide_rows(self) -> bool:
        """Whether the nodes that are gone may have both copies of a row."""
        if self.source in self.gone:
            return True
        if len(self.gone) < COPIES:
            return False
        hosts = {host_of(node) for node in self.gone}
        return len(hosts) >= COPIES or not self.loss().is_spread


class LostHolders:
    """The losses that one node has seen."""

    def __init__(self, give_up_ms: int) -> None:
        self._give_up_ms = give_up_ms
        self._periods = [Period(set(), {})]  # the last one is the current one

    def on_settled(self, holders: Iterable[str]) -> None:
        """All rows that the connected nodes have are on their holders."""
        present = set(holders)
        awaited = [each for each in self._periods if each.may_hide_rows() and not present >= each.gone.keys()]
        self._periods = [*awaited, Period(present, {})]

    def on_joined(self, members: set[str]) -> None:
        """This node has met a cluster that it was no member of: the rows are on that one's members."""
        period = self._periods[-1]
        period.stayed = members - period.gone.keys()
        period.source = min(members) if len(members) == 1 else None

    def on_lost(self, holder: str, incarnation: int, now_ms: int) -> None:
        period = self._periods[-1]
        period.stayed.discard(holder)
        period.gone[holder] = period.gone.get(holder) or incarnation
        period.until_ms = now_ms + self._give_up_ms

    def on_left(self, holder: str) -> None:
        self._periods[-1].stayed.discard(holder)

    def on_back(self, holder: str, incarnation: int) -> None:
        """A node is connected. Unless it was restarted, it has its rows."""
        for period in self._periods:
            if period.gone.get(holder) in (incarnation, UNKNOWN):
                del period.gone[holder]
                period.stayed.add(holder)

    def give_up(self, now_ms: int) -> None:
        """Forget the losses that are old enough."""
        for period in self._periods:
            if period.may_hide_rows() and period.until_ms <= now_ms:
                period.gone.clear()

    def deadline_ms(self) -> int | None:
        return min((period.until_ms for period in self._periods if period.may_hide_rows()), default=None)

    def losses(self) -> list[HolderLoss]:
        return [period.loss() for period in self._periods if period.may_hide_rows()]


def absent_holders(name: str, losses: Sequence[HolderLoss], present: Collection[str]) -> list[str]:
    """Return the nodes that are not connected and may have the only copies of the server ``name``."""
    for stayed, gone, is_spread in losses:
        holders = find_holders(_ring_of((*stayed, *gone)), name, is_spread=is_spread)
        if set(holders) <= set(gone) and (absent := sorted(each for each in holders if each not in present)):
            return absent
    return []


@lru_cache(maxsize=8)
def _ring_of(nodes: tuple[str, ...]) -> HashRing:
    return HashRing(nodes)
