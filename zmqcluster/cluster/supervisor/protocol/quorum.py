"""Quorum of a cluster supervisor: whether the members on this side of a partition may run children.

    roster  4: a b c d e      reached  a b c    3 of 5: they may, and soon agree on roster 5: a b c
                              reached  d e      2 of 5: they may not, however long the partition lasts

A *roster* is the set of members that was last agreed on, with a number. A majority of the previous roster changes it:
the first member proposes, and all that it reaches accept. A node that has accepted a roster needs a majority of both it
and the previous one, until the agreement is known (joint consensus, Raft section 6). Two sides of a partition therefore
never both have a quorum. A member that shuts down gracefully is removed at once.

Between equal halves the one with the first name of the roster has the quorum. With a fixed ``size`` only the number of
members counts, and the roster decides between halves alone.
A node that starts alone has a roster of one. It cannot know whether there are others, unless the size is fixed.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace

from zmqcluster.core import message
from zmqcluster.network.protocol.effects import Effect, Send


@dataclass(frozen=True, slots=True)
class Roster:
    """The nodes that were agreed on, sorted."""

    number: int
    nodes: tuple[str, ...]


@message(tag="children.roster.proposed")
@dataclass(frozen=True, slots=True)
class RosterProposed:
    """The sender, the first of these nodes, asks the others to agree."""

    number: int
    nodes: tuple[str, ...]


@message(tag="children.roster.accepted")
@dataclass(frozen=True, slots=True)
class RosterAccepted:
    """The sender agrees to this roster. Two nodes may have proposed the same number."""

    number: int
    nodes: tuple[str, ...]


@message(tag="children.roster.agreed")
@dataclass(frozen=True, slots=True)
class RosterAgreed:
    """All of these nodes have agreed. Also the first message to a new member."""

    number: int
    nodes: tuple[str, ...]


class Quorum:
    """The rosters that the node ``me`` knows.

    Args:
        size: the number of members that the cluster has; None: as many as were last agreed on.
    """

    __slots__ = ("_accepted", "_accepted_by", "_me", "_number_max", "agreed", "proposed", "size")

    def __init__(self, me: str, size: int | None) -> None:
        self.size = size
        self.agreed = Roster(0, (me,))
        self.proposed: list[Roster] = []  # later than the agreed one: some nodes may know that they are agreed on
        self._me = me
        self._number_max = 0  # of all rosters heard of
        self._accepted: Roster | None = None  # the last one that this node has accepted, or proposed itself
        self._accepted_by: dict[str, None] = {}  # the last one that it has proposed

    @property
    def size_now(self) -> int:
        """The number of members of which a majority is needed."""
        return self.size or len(self.agreed.nodes)

    def count(self, reached: Collection[str]) -> int:
        """Return how many of ``reached`` count."""
        return len(reached) if self.size else sum(node in reached for node in self.agreed.nodes)

    def holds(self, reached: Collection[str]) -> bool:
        """Whether the nodes ``reached``, this one included, have the quorum."""
        return all(self._is_majority(roster, reached) for roster in (self.agreed, *self.proposed))

    def _is_majority(self, roster: Roster, reached: Collection[str]) -> bool:
        size = self.size or len(roster.nodes)
        count = len(reached) if self.size else sum(node in reached for node in roster.nodes)
        if 2 * count != size:
            return 2 * count > size
        return len(roster.nodes) == size and roster.nodes[0] in reached

    # --- proposals

    def propose(self, members: tuple[str, ...], reached: Collection[str], *, is_stable: bool) -> list[Effect]:
        """Propose ``members``, sorted, as the next roster, if that is for this node to do. Call it at intervals.

        Args:
            is_stable: no member was lost for a while, so those that are missing may be removed.
        """
        if members == self.agreed.nodes and not self.proposed:
            return []
        if members[0] != self._me or not self.holds(reached):
            return []
        if not is_stable and any(node not in members for node in self.agreed.nodes):
            return []
        if self._accepted != Roster(self._number_max, members):
            self._number_max += 1
            self._accepted = Roster(self._number_max, members)
            self._accepted_by = {self._me: None}
            self.proposed.append(self._accepted)
        missing = [node for node in members if node not in self._accepted_by]
        return [Send(node, RosterProposed(self._number_max, members)) for node in missing] or self._agree()

    def on_proposed(self, peer: str, proposal: RosterProposed) -> list[Effect]:
        """Require a majority of the proposal too from now on; accept it unless a later one is known."""
        roster = Roster(proposal.number, proposal.nodes)
        if roster.number <= self.agreed.number:
            return [] if roster == self.agreed else self.greet(peer)
        if roster not in self.proposed:
            self.proposed.append(roster)
        if roster.number > self._number_max:
            self._number_max, self._accepted = roster.number, roster
        return [Send(peer, RosterAccepted(roster.number, roster.nodes))] if roster == self._accepted else []

    def on_accepted(self, peer: str, accepted: RosterAccepted) -> list[Effect]:
        if Roster(accepted.number, accepted.nodes) != self._accepted:
            return []
        self._accepted_by[peer] = None
        return self._agree()

    def _agree(self) -> list[Effect]:
        """Tell all that the last proposal of this node is valid, once all of its nodes have accepted it."""
        last = self._accepted
        if last not in self.proposed or last.nodes[0] != self._me:
            return []
        if any(node not in self._accepted_by for node in last.nodes):
            return []
        self._adopt(last)
        return [effect for node in last.nodes if node != self._me for effect in self.greet(node)]

    # --- agreements

    def greet(self, peer: str) -> list[Effect]:
        """Send ``peer`` the rosters of which this node needs a majority; from now on the peer needs one too."""
        proposed = [Send(peer, RosterProposed(each.number, each.nodes)) for each in self.proposed]
        return [Send(peer, RosterAgreed(self.agreed.number, self.agreed.nodes)), *proposed]

    def on_agreed(self, agreed: RosterAgreed) -> None:
        """Adopt a later roster, even one without this node: one of the next proposals has it again."""
        self._number_max = max(self._number_max, agreed.number)
        if agreed.number > self.agreed.number:
            self._adopt(Roster(agreed.number, agreed.nodes))

    def _adopt(self, roster: Roster) -> None:
        self.agreed = roster
        self.proposed = [proposed for proposed in self.proposed if proposed.number > roster.number]

    def on_left(self, node: str) -> None:
        """Remove a node that has shut down gracefully: it runs nothing, and will not decide anything."""
        self.agreed = _without(self.agreed, node)
        self.proposed = [_without(proposed, node) for proposed in self.proposed]


def _without(roster: Roster, node: str) -> Roster:
    left = tuple(each for each in roster.nodes if each != node)
    return replace(roster, nodes=left) if left else roster
