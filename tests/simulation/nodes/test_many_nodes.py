"""Clusters of more than 20 nodes, in which each watches a few others: their traffic, and how they detect failures."""

import contextlib
import dataclasses
import random
import statistics
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.network.node_identity import capabilities_of
from zmqcluster.network.protocol.failure_detector.watch_list import PING_BEATS, WATCHERS, position
from zmqcluster.network.protocol.session.handshake import WATCH
from zmqcluster.network.transport.memory.network import MemoryNetwork, MemoryTransport
from zmqcluster.network.wire.frames import Kind
from zmqcluster.runtime import node as node_module
from zmqcluster.testing import Conditions, Simulation, checkers

pytestmark = pytest.mark.usefixtures("quiet")

TIMING = zc.Timing.lan()
ALL_TO_ALL = dataclasses.replace(TIMING, all_to_all_max=1_000)
T = TIMING.silence_ms
LATE_MS = 2 * TIMING.tick_ms + 20  # a tick of the watcher, one of the node that it tells, and the network
NODES_COUNT = 22

names = zc.ClusterRegistry("many names")
children = zc.ClusterSupervisor("many children", distribution=zc.UniformQuorum(None))


class Child(zc.GenServer):
    pass


async def replicas(started: Iterable[Any] = (names, children)) -> None:
    await zc.Supervisor.start_link(list(started))
    await zc.forever()


class CountingTransport(MemoryTransport):
    """Counts the frames that its node receives, by kind."""

    def __init__(self, network: MemoryNetwork, name: str, *, cookie: bytes) -> None:
        super().__init__(network, name, cookie)
        self.kinds: Counter[int] = Counter()

    def receive(self, source: bytes, frames: list[bytes]) -> None:
        self.kinds.update(frame[0] for frame in frames)
        super().receive(source, frames)

    def receive_gossip(self, frame: bytes) -> None:
        self.kinds[frame[0]] += 1
        super().receive_gossip(frame)


class Cluster:
    """Simulated nodes in the order of the ring, so each is watched by the next ones; and each NodeDown."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.ring = sorted(simulation.names, key=lambda name: position(simulation.full_name(name)))
        self.downs: dict[tuple[str, str], float] = {}  # by node and peer: the time of the first since ``begin``
        self._began_ms = 0.0
        memory = simulation.network.memory
        memory.transport = partial(CountingTransport, memory)  # type: ignore[method-assign]
        simulation.on_start = lambda node: node.watch(partial(self._on_event, str(node.name)))

    def _on_event(self, node: str, event: zc.NodeUp | zc.NodeDown) -> None:
        if isinstance(event, zc.NodeDown):
            pair = node.partition("@")[0], event.node.partition("@")[0]
            self.downs.setdefault(pair, self.simulation.loop.now_ms - self._began_ms)

    def begin(self) -> None:
        """Wait until all are connected, and have released the peers that were in doubt."""
        self.simulation.holds(lambda: checkers.full_mesh(self.simulation.peers()), 10 * T, step_ms=250)
        self.simulation.run_ms(T + 2 * TIMING.beat_ms)
        self.downs.clear()
        self._began_ms = self.simulation.loop.now_ms

    def others(self, nodes: Iterable[str]) -> list[str]:
        excluded = set(nodes)
        return [name for name in self.ring if name not in excluded]

    def states(self, peer: str) -> set[str]:
        return {self.simulation.node(name).state(self.simulation.full_name(peer)) for name in self.others([peer])}

    def received(self, ms: int) -> dict[str, Counter[int]]:
        """Run for ``ms``; return the frames that each node has received meanwhile."""
        transports: dict[str, Any] = {name: self.simulation.node(name).transport for name in self.ring}
        for transport in transports.values():
            transport.kinds = Counter()
        self.simulation.run_ms(ms)
        return {name: transport.kinds for name, transport in transports.items()}


@contextlib.contextmanager
def started(
    seed: int = 1, *, timing: zc.Timing = TIMING, count: int = NODES_COUNT, main: Callable[[], object] | None = None
) -> Iterator[Cluster]:
    conditions = Conditions(gives_up=0, gossip_loss=0)  # only the failure detector notices a fault
    with Simulation(
        seed, [f"n{number}" for number in range(count)], conditions=conditions, timing=timing
    ) as simulation:
        cluster = Cluster(simulation)
        for name in simulation.names:
            simulation.start(name, main)
            simulation.run_ms(7)  # their ticks and heartbeats have different phases
        cluster.begin()
        yield cluster


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with started() as cluster:
        yield cluster


def across(one: Iterable[str], other: Iterable[str]) -> set[tuple[str, str]]:
    return {pair for a in one for b in other for pair in ((a, b), (b, a))}


def assert_in_time(cluster: Cluster, pairs: set[tuple[str, str]], within_ms: float = T + LATE_MS) -> None:
    """Exactly these pairs have had a NodeDown, none of them earlier than with heartbeats from all to all."""
    assert cluster.downs.keys() == pairs
    assert T - TIMING.beat_ms <= min(cluster.downs.values()) <= max(cluster.downs.values()) <= within_ms


# --- failures of nodes


def test_frozen_node_is_down_everywhere_after_the_timeout_and_not_before(cluster: Cluster) -> None:
    frozen = cluster.ring[0]
    cluster.simulation.stall(frozen)
    cluster.simulation.run_ms(T * 0.8)
    assert cluster.states(frozen) == {"suspect"}
    cluster.simulation.resume(frozen)
    cluster.simulation.run_ms(T)
    assert cluster.states(frozen) == {"up"} and not cluster.downs
    cluster.begin()
    cluster.simulation.stall(frozen)
    cluster.simulation.run_ms(2 * T)
    assert_in_time(cluster, {(name, frozen) for name in cluster.others([frozen])})


@pytest.mark.parametrize("count", [1, WATCHERS + 4])
def test_both_sides_of_a_partition_decide_in_time(cluster: Cluster, count: int) -> None:
    """Also about nodes whose watchers are all on their own side. Each suspects a peer first, as staleness needs."""
    simulation, side = cluster.simulation, cluster.ring[:count]
    simulation.cut(side, cluster.others(side))
    simulation.run_ms(TIMING.suspect_ms + LATE_MS)
    assert all(simulation.node(name).has_suspects() for name in cluster.ring)
    simulation.run_ms(T)
    assert_in_time(cluster, across(side, cluster.others(side)))


def test_watchers_that_are_lost_early_do_not_delay_the_verdicts_on_their_side(cluster: Cluster) -> None:
    """The nodes that take their place on the ring have not counted the silence from its start."""
    simulation, side = cluster.simulation, cluster.ring[: WATCHERS + 2]
    early = side[-2:]
    for name in early:
        simulation.stall(name)
    simulation.run_ms(T * 0.45)
    simulation.cut(side, cluster.others(side))
    simulation.run_ms(T + LATE_MS)
    assert cluster.downs.keys() >= {(name, peer) for name in cluster.others(side) for peer in side}


def test_blocked_node_is_stalled_everywhere_and_then_hung_and_a_voter_hears_it_at_once() -> None:
    """Its heartbeats renew its leases with the voter. The others are told late, so that overload adds no load."""
    timing = dataclasses.replace(TIMING, hung_ms=2 * T)
    with started(timing=timing) as cluster:
        simulation, blocked, voter = cluster.simulation, cluster.ring[0], cluster.ring[-1]
        gossip = simulation.node(voter).gossip
        simulation.run_on(voter, lambda: gossip and gossip.watch_blocked(zc.self()))
        simulation.block(blocked)
        assert not any(kinds[Kind.WATCH] for kinds in cluster.received(T).values())
        assert cluster.states(blocked) == {"stalled", "up"}
        assert simulation.node(voter).state(simulation.full_name(blocked)) == "stalled"
        assert {kinds[Kind.WATCH] for kinds in cluster.received(T * 3 // 4).values()} == {0, 1}
        assert cluster.states(blocked) == {"stalled"}
        simulation.run_ms(timing.hung_ms + TIMING.beat_ms)
        assert cluster.downs.keys() == {(name, blocked) for name in cluster.others([blocked])}
        assert min(cluster.downs.values()) > timing.hung_ms


# --- cuts between two nodes


def test_cuts_between_two_nodes_are_noticed_by_both_and_harm_no_other(cluster: Cluster) -> None:
    """Soon if one watches the other or sends it a message, also in a one-way cut; otherwise in their turn."""
    simulation, ring = cluster.simulation, cluster.ring
    both_ways, one_way, idle = ((ring[index], ring[index + NODES_COUNT // 2]) for index in (0, 3, 6))
    for one, other in (both_ways, one_way, idle, watched := (ring[9], ring[10])):
        simulation.cut([one], [other], one_way=(one, other) == one_way)
    for one, other in (both_ways, one_way):
        simulation.run_on(one, partial(zc.send, ("nobody", simulation.full_name(other)), "hello"))
    simulation.run_ms(2 * T)
    soon = {pair for one, other in (both_ways, one_way, watched) for pair in across([one], [other])}
    assert cluster.downs.keys() >= soon
    round_ms = (NODES_COUNT - WATCHERS) * (PING_BEATS * TIMING.beat_ms + TIMING.tick_ms)
    simulation.eventually(lambda: cluster.downs.keys() >= across(idle[:1], idle[1:]), round_ms, step_ms=500)
    assert_in_time(cluster, soon | across(idle[:1], idle[1:]), round_ms + 2 * T)


# --- traffic


def test_idle_node_receives_few_heartbeats_and_few_digests_and_replicas_stay_right() -> None:
    """A change whose gossip was lost is repaired, and a node that is cut off alone loses its quorum in time."""
    with started(main=replicas) as cluster:
        simulation, seconds = cluster.simulation, 4
        simulation.run_ms(2_000)
        for kinds in cluster.received(seconds * 1000).values():
            assert kinds[Kind.BEAT] == WATCHERS * seconds * 1000 // TIMING.beat_ms
            assert kinds.total() / seconds < 60  # 155 among 20 nodes
        simulation.weather(gossip_loss=1.0)
        simulation.run_on("n0", lambda: children.ensure("child", Child, name=names.via("child")))
        (pid,) = simulation.children()["many children/child"]
        simulation.run_ms(100)
        simulation.weather(gossip_loss=0.0)
        simulation.run_ms(3 * TIMING.digest_ms)
        assert {simulation.run_on(name, lambda: names.whereis("child")) for name in cluster.ring} == {pid}

        simulation.cut([pid.node], cluster.others([pid.node.partition("@")[0]]))
        simulation.run_ms(T + LATE_MS + 100)
        (successor,) = simulation.children()["many children/child"]
        assert successor.node != pid.node


def test_graceful_leave_costs_each_node_a_few_frames_and_not_one_from_each_other() -> None:
    with started(main=replicas) as cluster:
        simulation, ms = cluster.simulation, 10 * TIMING.digest_ms
        simulation.run_on("n0", lambda: children.ensure("child", Child))
        (pid,) = simulation.children()["many children/child"]
        leaver = pid.node.partition("@")[0]
        simulation.run_ms(2 * ms)
        transports = [simulation.node(name).transport for name in cluster.others([leaver])]
        for transport in transports:
            transport.kinds.clear()

        simulation.stop(leaver)
        simulation.run_ms(ms)

        (successor,) = simulation.children()["many children/child"]
        assert successor.node != pid.node
        assert statistics.median(each.kinds[Kind.DATA] for each in transports) < NODES_COUNT / 2
        assert max(each.kinds[Kind.DELTA] for each in transports) < 2 * NODES_COUNT


def test_record_that_a_cut_has_kept_from_one_node_reaches_it_by_digests() -> None:
    with started(main=replicas) as cluster:
        simulation = cluster.simulation
        simulation.cut(["n0"], ["n1"])
        simulation.run_on("n0", partial(zc.send, ("nobody", simulation.full_name("n1")), "hello"))
        simulation.run_ms(3 * T)
        assert cluster.downs.keys() == across(["n0"], ["n1"])
        members = tuple(sorted(map(simulation.full_name, cluster.ring)))
        ids = (f"child {number}" for number in range(1_000))
        child_id = next(each for each in ids if zc.Uniform().choose(each, members) == simulation.full_name("n0"))

        simulation.run_on("n0", lambda: children.ensure(child_id, Child))
        simulation.run_ms(100)
        assert simulation.run_on("n1", children.which_children) == []
        simulation.run_ms(5 * TIMING.digest_ms)

        assert len(simulation.children()[f"many children/{child_id}"]) == 1
        assert {len(simulation.run_on(name, children.which_children)) for name in cluster.ring} == {1}


def test_node_that_gets_no_gossip_fetches_changes_as_often_as_in_a_small_cluster() -> None:
    conditions = Conditions(gossip_loss=1.0)
    with Simulation(1, [f"n{number}" for number in range(21)], conditions=conditions, timing=TIMING) as simulation:
        for name in simulation.names:
            simulation.start(name, partial(replicas, [names]))
        simulation.run_ms(3 * TIMING.digest_ms)
        pid = simulation.spawn("n0", zc.forever)
        simulation.run_on("n0", lambda: names.register("late", pid))
        simulation.run_ms(2 * TIMING.digest_ms)
        assert {simulation.run_on(name, lambda: names.whereis("late")) for name in simulation.names} == {pid}


def test_older_node_gets_all_heartbeats_and_digests_and_is_watched_by_all(monkeypatch: pytest.MonkeyPatch) -> None:
    starts = iter(range(NODES_COUNT))

    def without_watch_at_first(**options: bool) -> tuple[str, ...]:
        capabilities = capabilities_of(**options)
        return capabilities if next(starts) else tuple(each for each in capabilities if each != WATCH)

    monkeypatch.setattr(node_module, "capabilities_of", without_watch_at_first)
    with started(main=replicas) as cluster:
        received = cluster.received(1000)
        assert received["n0"][Kind.BEAT] == (NODES_COUNT - 1) * 1000 // TIMING.beat_ms
        assert received["n0"][Kind.DELTA] == (NODES_COUNT - 1) * 1000 // TIMING.digest_ms  # of the supervisors
        assert received["n1"][Kind.BEAT] == (WATCHERS + 1) * 1000 // TIMING.beat_ms
        cluster.simulation.stall("n1")
        received = cluster.received(T * 3 // 4)
        assert received["n2"][Kind.WATCH] and not received["n0"][Kind.WATCH]


# --- random faults, compared with heartbeats from all to all


def campaign(seed: int, timing: zc.Timing, count: int) -> tuple[float, int]:
    """Return when the last node had noticed the loss of a random group, and the number of wrong NodeDown.

    Before the loss a node is killed, and others freeze or are unplugged for less than the timeout. Throughout, up to
    30 % of the heartbeats and datagrams are lost.
    """
    chance = random.Random(seed)
    with started(seed, timing=timing, count=count) as cluster:
        simulation = cluster.simulation
        simulation.weather(gossip_loss=chance.choice([0.0, 0.05, 0.3]), outlives_cut=1.0, notice_ms=(5.0, 50.0))
        killed, frozen, unplugged = chance.sample(cluster.ring, 3)
        simulation.crash(killed)
        simulation.stall(frozen)
        simulation.run_ms(chance.uniform(0.3, 0.6) * T)
        simulation.resume(frozen)
        simulation.run_ms(T / 2)
        simulation.cut([unplugged], cluster.others([unplugged]))
        simulation.run_ms(chance.uniform(0.3, 0.6) * T)
        simulation.heal()
        simulation.run_ms(chance.uniform(0.5, 2) * T)
        alive = cluster.others([killed])
        wrong_count = len(cluster.downs.keys() - {(name, killed) for name in alive})
        assert all((name, killed) in cluster.downs for name in alive)

        cluster.begin()
        size = chance.choice([1, 2, 4, WATCHERS + 1, len(alive) // 2])
        lost = alive[:size] if chance.random() < 0.5 else chance.sample(alive, size)
        rest = [name for name in alive if name not in lost]
        simulation.cut(lost, rest)
        simulation.run_ms(2 * T)
        assert cluster.downs.keys() >= across(lost, rest), f"seed {seed}"
        return max(cluster.downs.values()), wrong_count + len(cluster.downs.keys() - across(lost, rest))


def compare(seeds: range, count: int) -> None:
    """Lost heartbeats can prolong a short fault beyond the timeout in either scheme, so mistakes are summed up."""
    watched, all_to_all = ([campaign(seed, timing, count) for seed in seeds] for timing in (TIMING, ALL_TO_ALL))
    assert sum(wrong for _, wrong in watched) <= sum(wrong for _, wrong in all_to_all)
    assert max(ms for ms, _ in watched) <= max(T, *(ms for ms, _ in all_to_all)) + LATE_MS


def test_random_faults_are_noticed_as_fast_and_as_rarely_by_mistake() -> None:
    compare(range(1), NODES_COUNT)


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_soak_random_faults() -> None:
    compare(range(1, 31), 26)
