"""Quorum: how members agree on their number, and what each side of a partition may do meanwhile."""

import random
from collections.abc import Collection, Iterable

import pytest

from zmqcluster.cluster.supervisor.protocol.placement import UniformQuorum
from zmqcluster.cluster.supervisor.protocol.quorum import Quorum, RosterAccepted, RosterAgreed, RosterProposed
from zmqcluster.errors import ConfigError
from zmqcluster.network.protocol.effects import Effect, Send

ALL = "abcde"


class Members:
    """Quorums of some nodes, and messages between them that may be lost."""

    def __init__(self, nodes: str = ALL, size: int | None = None) -> None:
        self.quorums = {node: Quorum(node, size) for node in nodes}
        self.sides: list[str] = [nodes]
        self.lost: Collection[type] = ()

    def side(self, node: str) -> str:
        return next(side for side in self.sides if node in side)

    def perform(self, node: str, effects: Iterable[Effect]) -> None:
        for effect in effects:
            assert isinstance(effect, Send)
            if effect.peer in self.side(node) and type(effect.message) not in self.lost:
                self.deliver(node, effect.peer, effect.message)

    def deliver(self, source: str, node: str, message: object) -> None:
        quorum = self.quorums[node]
        match message:
            case RosterProposed():
                self.perform(node, quorum.on_proposed(source, message))
            case RosterAccepted():
                self.perform(node, quorum.on_accepted(source, message))
            case RosterAgreed():
                quorum.on_agreed(message)

    def settle(self, *, is_stable: bool = True) -> None:
        for _ in range(3):
            for node, quorum in self.quorums.items():
                side = self.side(node)
                self.perform(node, quorum.propose(tuple(side), side, is_stable=is_stable))

    def cut(self, *sides: str) -> None:
        """Connect the nodes of each side, and no others. They greet each other before they count each other."""
        self.sides, self.lost = list(sides), ()
        for node, quorum in self.quorums.items():
            for peer in self.side(node).replace(node, ""):
                self.perform(node, quorum.greet(peer))

    def holding(self) -> list[str]:
        """Return the sides on which a node has the quorum."""
        return [side for side in self.sides if any(self.quorums[node].holds(side) for node in side)]


def test_start_when_a_node_is_alone_then_it_has_the_quorum_unless_the_size_is_fixed() -> None:
    assert Quorum("a", None).holds("a")
    assert not Quorum("a", 3).holds("a")


def test_partition_with_an_agreed_size_gives_only_the_majority_a_quorum() -> None:
    members = Members()
    members.settle()
    members.cut("ab", "cde")

    assert members.holding() == ["cde"]
    members.settle()
    assert members.holding() == ["cde"]
    assert members.quorums["d"].size_now == 3
    assert members.quorums["a"].size_now == 5


def test_partition_when_no_member_is_missed_for_long_then_the_number_stays() -> None:
    members = Members()
    members.settle()
    members.cut("ab", "cde")

    members.settle(is_stable=False)

    assert members.quorums["d"].size_now == 5


def test_part_of_the_majority_and_the_minority_together_have_no_quorum() -> None:
    members = Members()
    members.settle()
    members.cut("abc", "de")
    members.settle()
    members.cut("ab", "cde")

    assert members.holding() == ["ab"]


@pytest.mark.parametrize("lost", [RosterProposed, RosterAccepted, RosterAgreed])
def test_partition_during_an_agreement_gives_at_most_one_side_a_quorum(lost: type) -> None:
    members = Members()
    members.settle()
    members.cut("abc", "de")
    members.lost = [lost]
    members.settle()

    members.cut("ab", "cde")

    assert len(members.holding()) <= 1


def test_halves_when_they_are_equal_then_the_one_with_the_first_node_has_the_quorum() -> None:
    members, fixed = Members("abcd"), Members("abcd", size=4)
    for each in (members, fixed):
        each.settle()
        each.cut("ad", "bc")

        assert each.holding() == ["ad"]


def test_leave_when_nodes_leave_in_order_then_the_last_one_has_the_quorum() -> None:
    members = Members()
    members.settle()

    for node in "abcd":
        members.quorums["e"].on_left(node)

    assert members.quorums["e"].holds("e")


def test_meet_when_two_clusters_have_started_apart_then_they_agree_on_all_nodes() -> None:
    members = Members()
    members.cut("ab", "cde")
    members.settle()
    assert members.holding() == ["ab", "cde"]

    members.cut(ALL)
    members.settle()

    assert {quorum.agreed.nodes for quorum in members.quorums.values()} == {tuple(ALL)}


@pytest.mark.parametrize("seed", range(100))
def test_random_partitions_and_lost_messages_then_at_most_one_side_has_the_quorum(seed: int) -> None:
    chance = random.Random(seed)
    members = Members()
    members.settle()
    for _ in range(20):
        marks = [chance.randint(0, 2) for _ in ALL]
        sides = ["".join(node for node, mark in zip(ALL, marks, strict=True) if mark == number) for number in range(3)]
        members.cut(*filter(None, sides))
        assert len(members.holding()) <= 1
        members.lost = chance.choice([(), (), (RosterProposed,), (RosterAccepted,), (RosterAgreed,)])
        members.settle()
        assert len(members.holding()) <= 1
    members.cut(ALL)
    members.settle()
    assert members.holding() == [ALL]


@pytest.mark.parametrize("size", [0, -1, 2.0, "3", True])
def test_size_when_it_is_no_number_of_nodes_then_it_raises(size: object) -> None:
    with pytest.raises(ConfigError, match="the size of a quorum"):
        UniformQuorum(size)  # type: ignore[arg-type]


def test_quorum_has_no_default_size() -> None:
    """Without a size, a node that starts in a partition is a quorum by itself. A program must choose that."""
    with pytest.raises(TypeError, match="size"):
        UniformQuorum()  # type: ignore[call-arg]
