"""Membership of a node among the holders of copies: feeds events to its ``CopyQuorum``, and sends peers the result.

    up, down, pause ──> view, ping ──> peers ──> view, answer ──> CopyQuorum.review ──> view, if it has changed

A ping is a request for no rows, which nodes of every release answer. A session keeps its order, so with the answer the
view of that peer is up to date, and a holder knows the term in which a request was made.
While it has peers, the node wants a tick several times in ``pause_ms``: a longer gap between two events is a pause.
"""

from functools import partial
from typing import Any

from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.stores.copies.protocol.copy_limits import CopyLimits
from zmqcluster.stores.copies.protocol.copy_messages import FindRows, HolderLoss, MemberView
from zmqcluster.stores.copies.protocol.copy_quorum import CopyQuorum
from zmqcluster.stores.copies.protocol.copy_requests import CopyRequests
from zmqcluster.stores.copies.protocol.lost_holders import LostHolders
from zmqcluster.stores.copies.protocol.quorum_gate import QuorumGate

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
