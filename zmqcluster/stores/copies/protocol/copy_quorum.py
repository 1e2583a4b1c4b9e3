"""Quorum of the holders of copies, by dynamic voting: whether this node may use them, and in which term.

    members ── some are lost ──┬─ more than half are left: they are the members, and the next term begins
                               ├─ half are left: they are the members, unless this node was paused
                               └─ fewer are left: no quorum until the others are back, or ``give_up_ms`` is over

Invariant: of two sides that were members together, only the larger one begins a new term. The term leads the revision
of a change, so the writes of the smaller side lose against it.
Rules: after each change of its connections, and after a pause, a node sends its view and pings its peers. It counts
only when all have answered, so it never counts an unreachable node. A member is lost when no peer reaches it; one
that has left or restarted is no longer a member. The members of the greatest term and number are valid.
Source: Jajodia and Mutchler, "Dynamic Voting", 1987. There a tie has one winner; here both halves continue, because
one of two nodes must survive the other.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from zmqcluster.network.protocol.effects import Effect, Respond
from zmqcluster.stores.copies.protocol.copy_holders import COPIES
from zmqcluster.stores.copies.protocol.copy_messages import MemberView

UNKNOWN = 0  # the incarnation of a peer that has sent no view
DEPARTED_MAX = 100  # departed nodes to remember: a peer may list them as members until it learns that they left

Step = Callable[..., list[Effect]]


class CopyLimits(NamedTuple):
    """The time limits. ``CopiesStore`` derives them from its node's ``Timing``. The defaults are ``Timing.lan()``'s.

    Attributes:
        pause_ms: a node that has not run for longer may have been declared down. silence_ms minus two heartbeats: the
            one that was due, and one that was lost.
        agree_ms: all nodes notice a change of the network within this time. 2 × silence_ms.
        give_up_ms: how long a node waits for lost ones that may have later states, or the only copies. hung_ms.
    """

    pause_ms: int = 1_500
    agree_ms: int = 4_000
    give_up_ms: int = 60_000


class Problem(NamedTuple):
    """Why a node may not use the copies. One that ``is_lasting`` is not worth waiting for."""

    text: str
    is_lasting: bool = False


class CopyQuorum:
    """The members as the node ``me`` knows them. Call ``review`` after each event.

    Attributes:
        has_won: whether the members come from the larger side that began the term, so that their changes have it. It
            ends when they continue without nodes that may have the only copies of some rows: what begins with its
            defaults then must not replace those.
        problem: None while this node may use the copies.
        epoch: changes with the connections and the members. An answer to a request of an earlier one may be stale.
        unconfirmed: the peers that have not answered the last ping.
    """

    def __init__(self, me: str, incarnation: int, limits: CopyLimits, *, is_voter: bool) -> None:
        self._me = me
        self._limits = limits
        self._is_voter = is_voter
        self.term = self.number = self.epoch = 0
        self.has_won = False
        self.present = {me: incarnation} if is_voter else {}  # connected holders and this one, with their incarnations
        self.members = dict(self.present)
        self.unconfirmed: set[str] = set()
        self.problem: Problem | None = None
        self.deadline_ms: int | None = None  # of the next review
        self._views: dict[str, tuple[MemberView, int]] = {}  # of the present peers, and since when it has held
        self._departed: deque[tuple[str, int]] = deque(maxlen=DEPARTED_MAX)
        self._was_paused = False
        self._minority_since_ms: int | None = None

    # --- events

    def on_up(self, peer: str) -> None:
        self.present[peer] = UNKNOWN
        if (peer, UNKNOWN) in self._departed:
            self._departed.remove((peer, UNKNOWN))
        self._unconfirm()

    def on_down(self, peer: str, *, has_left: bool) -> None:
        incarnation = self.present.pop(peer)
        self._views.pop(peer, None)
        if has_left:
            self._departed.append((peer, incarnation))
            self.members.pop(peer, None)
        self._unconfirm()

    def on_pause(self) -> None:
        """This node was paused for so long that the others may have continued without it."""
        self._was_paused = self._is_voter
        self._minority_since_ms = None
        self._unconfirm()

    def on_view(self, peer: str, view: MemberView, now_ms: int) -> bool:
        """Note what a present peer knows. Return whether its members replace those of this node."""
        self.present[peer] = view.incarnation
        before, since_ms = self._views.get(peer, (view, now_ms))
        self._views[peer] = view, since_ms if before.present == view.present else now_ms
        if (view.term, view.number) <= (self.term, self.number):
            return False
        self._adopt(view)
        return True

    def on_rows(self, term: int) -> None:
        """This node holds rows of ``term``."""
        if (term, 1) > (self.term, self.number):
            self.term, self.number = term, max(self.number, 1)  # 1: it knows more than a node that has just started
            self.epoch += 1

    def _unconfirm(self) -> None:
        self.unconfirmed = self.present.keys() - {self._me}
        self.epoch += 1

    def _adopt(self, view: MemberView) -> None:
        self.term, self.number, self.has_won = view.term, view.number, view.has_won
        self.members = dict(member for member in view.members.items() if member not in self._departed)
        self.epoch += 1

    # --- the decision

    def review(self, now_ms: int) -> None:
        """Change the members if that is due, and set ``problem``."""
        self.deadline_ms = None
        if self.unconfirmed:
            self.problem = Problem(f"{self._me} waits for an answer of {_listed(self.unconfirmed)}")
        else:
            self.problem = self._count(now_ms) if self._is_voter else self._ask_voters()
        if self.problem is None:
            self._was_paused = False
            self._minority_since_ms = None

    def _count(self, now_ms: int) -> Problem | None:
        lost = self.members.keys() - self.present.keys()
        if unmet := self._reached_by_peers(lost):
            self._minority_since_ms = None
            return self._unmet(unmet)
        kept = {name: self.present[name] for name in self.members if self._is_present(name)}
        if len(kept) < len(lost) or (lost and len(kept) == len(lost) and self._was_paused):
            if self._minority_since_ms is None:
                self._minority_since_ms = now_ms
            if now_ms < self._minority_since_ms + self._limits.give_up_ms:
                self.deadline_ms = self._minority_since_ms + self._limits.give_up_ms
                return self._minority(lost, is_tie=len(kept) == len(lost))
        members = kept | {name: each for name, each in self.present.items() if self._is_met(name, kept)}
        if members != self.members:
            if 0 < len(lost) < len(kept):
                self.term, self.has_won = self.term + 1, True
            elif len(lost) >= COPIES:
                self.has_won = False
            self.number += 1
            self.epoch += 1
            self.members = members
        return self._dispute(now_ms)

    def _ask_voters(self) -> Problem | None:
        """A hidden node has the members of its peers. It may lack one of them, because each row is on two."""
        views = [view for view, _ in self._views.values()]
        best = max(views, key=lambda view: (view.term, view.number), default=None)
        self.term, self.number, self.members = (best.term, best.number, dict(best.members)) if best else (0, 0, {})
        self.has_won = best is not None and best.has_won
        lost = self.members.keys() - self.present.keys()
        if len(lost) < COPIES:
            return None
        return Problem(f"{self._me} is not connected to {_listed(lost)}, which hold copies")

    def _is_present(self, member: str) -> bool:
        """Whether a member is connected, and has not been restarted."""
        return self.present.get(member) == self.members[member]

    def _reached_by_peers(self, nodes: set[str]) -> set[str]:
        return {node for view, _ in self._views.values() for node in view.present if node in nodes}

    def _is_met(self, node: str, members: Iterable[str]) -> bool:
        """Whether ``node`` and the members are connected with each other."""
        return all(self._reaches(node, member) and self._reaches(member, node) for member in members)

    def _reaches(self, node: str, other: str) -> bool:
        return node not in self._views or other in self._views[node][0].present

    def _dispute(self, now_ms: int) -> Problem | None:
        """Wait while a member has lost another one: this node may be about to lose it too, and to begin a term."""
        for name, (view, since_ms) in self._views.items():
            lacking = self.members.keys() - set(view.present)
            if lacking and name in self.members and now_ms < since_ms + self._limits.agree_ms:
                self.deadline_ms = since_ms + self._limits.agree_ms
                return Problem(f"{name} is not connected to {_listed(lacking)}")
        return None

    def _unmet(self, nodes: set[str]) -> Problem:
        return Problem(
            f"{self._me} is not connected to {_listed(nodes)}, though other nodes are: all nodes that hold copies must "
            "be connected with each other"
        )

    def _minority(self, lost: set[str], *, is_tie: bool) -> Problem:
        cause = "was paused, and has lost" if is_tie else "has lost the majority of the nodes,"
        return Problem(
            f"{self._me} {cause} {_listed(lost)}, which may have continued without it. It waits until they are back, "
            f"for at most {self._limits.give_up_ms / 1000:g} s",
            is_lasting=True,
        )


def _listed(nodes: Iterable[str]) -> str:
    return ", ".join(sorted(nodes))


# --- the gate before the requests of a node
#
# Each request runs from its beginning to its answer in one epoch with a quorum.
#
#     request ──> a quorum? ── yes ──> step ──> step ──> Respond(value)
#                  ^   └── no: wait ──> timeout or minority ───────> Respond(ConnectionError)
#                  └──── the epoch or the quorum has ended before a step
#
# No answer therefore depends on nodes that were lost in the meantime. A request must be safe to retry.


class QuorumGate:
    """The requests that wait for a quorum, each for at most ``wait_ms``. ``now_ms`` is the time of the event."""

    def __init__(self, quorum: CopyQuorum, wait_ms: int) -> None:
        self.quorum = quorum
        self.now_ms = 0
        self._wait_ms = wait_ms
        self._waiting: list[tuple[int, Any, Step]] = []  # until when, the ref, the first step

    def advance(self, now_ms: int) -> int:
        """Note the time of an event, and return how long ago the last one was."""
        elapsed_ms = now_ms - self.now_ms
        self.now_ms = now_ms
        return elapsed_ms

    def run(self, ref: Any, begin: Step, until_ms: int | None = None) -> list[Effect]:
        """Call ``begin(attempt)`` when there is a quorum, and again for each attempt that is interrupted."""
        problem = self.quorum.problem
        if problem is None:
            return begin(RequestAttempt(self, ref, begin))
        until_ms = self.now_ms + self._wait_ms if until_ms is None else until_ms
        if problem.is_lasting or until_ms <= self.now_ms:
            return [Respond(ref, ConnectionError(problem.text))]
        self._waiting.append((until_ms, ref, begin))
        return []

    def release(self) -> list[Effect]:
        """Begin or fail the requests that need not wait any longer."""
        waiting, self._waiting = self._waiting, []
        return [effect for until_ms, ref, begin in waiting for effect in self.run(ref, begin, until_ms)]


class RequestAttempt:
    """One attempt at a request."""

    __slots__ = ("_begin", "_epoch", "_gate", "_ref")

    def __init__(self, gate: QuorumGate, ref: Any, begin: Step) -> None:
        self._gate = gate
        self._ref = ref
        self._begin = begin
        self._epoch = gate.quorum.epoch

    def step(self, step: Step, *arguments: Any) -> list[Effect]:
        """Continue with ``step(*arguments)``, unless the request must be retried."""
        quorum = self._gate.quorum
        if quorum.epoch == self._epoch and quorum.problem is None:
            return step(*arguments)
        return self._gate.run(self._ref, self._begin)

    def reply(self, value: Any) -> list[Effect]:
        """End the request, unless it must be retried. An exception is raised by the driver."""
        return self.step(lambda: [Respond(self._ref, value)])
