"""Agreement on the number of shards: which number the members use, when they change it, and what they send."""

import itertools
import random
from collections import deque

import pytest

from zmqcluster.cluster.supervisor.protocol.membership import SupervisorMembers
from zmqcluster.durable.workers.protocol.agreement import LOST_MS, LayoutAgreement, LayoutReport
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Send

STABLE_MS = 2_000


class Cluster:
    """The cores of some members."""

    def __init__(self, **wanted: int) -> None:
        self.now_ms, self.sent_count = 1_000, 0
        self.members: dict[str, SupervisorMembers] = {}
        self.cores: dict[str, LayoutAgreement] = {}
        self._in_flight: deque[tuple[str, Send]] = deque()
        for name, shards in wanted.items():
            self.join(name, shards)

    def start(self, name: str, wanted: int) -> None:
        self.now_ms += 1
        self.members[name] = SupervisorMembers(Pid(name, self.now_ms, 1))
        self.cores[name] = LayoutAgreement(self.members[name], wanted, STABLE_MS, self.now_ms)

    def join(self, name: str, wanted: int = 0) -> None:
        self.start(name, wanted)
        for other in self.members.keys() - {name}:
            self.connect(name, other)
        self.run_ms(0)

    def connect(self, one: str, other: str) -> None:
        for node, peer in ((one, other), (other, one)):
            self.members[peer].on_session(node, 0)
            self._send(node, self.cores[node].greet(peer))
        self._deliver()
        for node, peer in ((one, other), (other, one)):
            self.members[node].join(self.members[peer].me)

    def cut(self, one: str, other: str) -> None:
        for node, peer in ((one, other), (other, one)):
            self.cores[node].on_node_down(peer, self.now_ms)
            self.members[node].on_session_ended(peer)
            self.members[node].leave(peer)

    def stop(self, name: str, *, is_graceful: bool = True) -> None:
        for peer in self.members[name].peers:
            if is_graceful:
                self.members[peer].leave(name)
            self.cut(name, peer)
        del self.members[name], self.cores[name]
        self.run_ms(0)

    def run_ms(self, ms: int) -> None:
        self.now_ms += ms
        for members in self.members.values():
            for peer in members.peers:
                members.on_report(peer, self.members[peer].pids())
        for _ in range(20):
            for name, core in self.cores.items():
                core.decide(self.now_ms)
                self._send(name, core.report())
            if not self._in_flight:
                return
            self._deliver()
        raise AssertionError("the reports never end")

    def used(self) -> set[int]:
        return {core.shards for core in self.cores.values()}

    def _send(self, name: str, effects: list[Effect]) -> None:
        self._in_flight += [(name, effect) for effect in effects if isinstance(effect, Send)]
        self.sent_count += len(effects)

    def _deliver(self) -> None:
        while self._in_flight:
            name, send = self._in_flight.popleft()
            self.cores[send.peer].on_report(name, send.message)


@pytest.mark.parametrize(("old", "new"), [(0, 64), (64, 8), (8, 64), (64, 0)])
def test_the_old_number_stays_until_the_last_member_wants_the_new(old: int, new: int) -> None:
    cluster = Cluster(a=old, b=old, c=old)
    for name in "abc":
        assert cluster.used() == {old}
        cluster.stop(name)
        cluster.join(name, new)
        assert cluster.used() == {old}
        cluster.run_ms(STABLE_MS)
    assert cluster.used() == {new}
    assert all(core.is_agreed and not core.former() and not core.differing() for core in cluster.cores.values())


def test_members_without_shards_send_nothing() -> None:
    cluster = Cluster(a=0, b=0, c=0)
    cluster.run_ms(LOST_MS)
    assert cluster.sent_count == 0 and all(core.is_unused for core in cluster.cores.values())


def test_equal_members_agree_with_one_report_each_and_then_are_silent() -> None:
    cluster = Cluster(a=8, b=8, c=8, d=8)
    assert all(core.is_agreed and not core.former() for core in cluster.cores.values())
    cluster.run_ms(LOST_MS)
    assert cluster.sent_count == 4 * 3


def test_a_lost_member_that_differs_delays_the_switch() -> None:
    cluster = Cluster(a=0, b=8)
    cluster.stop("a", is_graceful=False)
    cluster.run_ms(LOST_MS - 1)
    assert cluster.used() == {0} and cluster.cores["b"].differing() == {"a": None}
    cluster.run_ms(1)
    assert cluster.used() == {8}


def test_a_lost_member_that_returns_with_the_new_number_does_not() -> None:
    cluster = Cluster(a=0, b=8)
    cluster.stop("a", is_graceful=False)
    cluster.join("a", 8)
    cluster.run_ms(STABLE_MS)
    assert cluster.used() == {8}


def test_a_member_that_is_reached_only_through_another_prevents_a_switch() -> None:
    cluster = Cluster(a=0, b=8, c=8)
    cluster.cut("a", "c")
    cluster.run_ms(0)
    cluster.run_ms(2 * LOST_MS)
    assert cluster.used() == {0}


def test_a_former_layout_is_known_until_its_last_child_has_ended() -> None:
    cluster = Cluster(a=8, b=8)
    cluster.cores["a"].own_former = (0,)
    cluster.run_ms(0)
    assert cluster.cores["b"].former() == (0,)
    cluster.cores["a"].own_former = ()
    cluster.run_ms(0)
    assert cluster.cores["b"].former() == ()


def test_members_that_meet_in_any_order_end_with_one_number() -> None:
    for seed in range(20):
        chance, cluster = random.Random(seed), Cluster()
        for name in "abcde":
            cluster.start(name, chance.choice([0, 8, 8, 64]))
        for pair in chance.sample(list(itertools.combinations("abcde", 2)), 10):
            cluster.connect(*pair)
            cluster.run_ms(chance.choice([0, STABLE_MS]))
            assert all(core.is_agreed for core in cluster.cores.values()), seed
        assert len(cluster.used()) == 1, seed


@pytest.mark.parametrize("fields", [("8", 8, 1, ()), (8, -1, 1, ()), (8, 8, 1.0, ()), (8, 8, 1, (None,))])
def test_an_invalid_report_is_refused(fields: tuple) -> None:
    with pytest.raises(TypeError, match="number of shards"):
        LayoutReport(Pid("a", 1, 1), *fields)
