"""Network partitions and heals, with names and workers; each view settles within 2 T of the last change.

Complete nodes on a virtual clock. T is ``silence_ms``, S the interval at which replicas compare their data.
"""

import asyncio
import gc
from collections.abc import Callable, Hashable, Iterator
from itertools import combinations
from operator import attrgetter

import pytest

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.core import Exit
from zmqcluster.errors import AlreadyRegistered
from zmqcluster.exits import NameConflict
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.failure_detector.detector import Suspicion
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import receive, spawn, trap_exits
from zmqcluster.testing import Conditions, Simulation, checkers, note

TIMING = Timing.local()
T = TIMING.silence_ms
S = DIGEST_MS
MARGIN_MS = 60
JOIN_MS_MAX = 10_000
RELIABLE = Conditions(gossip_loss=0.0, outlives_cut=1.0, gives_up=0.0)  # only the failure detector notices a cut
names = ClusterRegistry("names")
workers = ClusterSupervisor("workers")


class Worker(GenServer):
    """The worker of one id."""

    def init(self, worker_id: str) -> None:
        self.worker_id = worker_id


async def main() -> None:
    await Supervisor.start_link([names, workers])
    await receive(match=lambda _: False)


class Cluster:
    """Simulated nodes with a registry and a cluster supervisor."""

    def __init__(
        self, nodes: int = 3, seed: int = 1, conditions: Conditions = RELIABLE, timing: Timing = TIMING
    ) -> None:
        self.simulation = Simulation(seed, nodes, conditions=conditions, timing=timing)
        for name in self.simulation.names:
            self.simulation.start(name, main)
        self.simulation.holds(self.mesh, JOIN_MS_MAX)
        self.simulation.run_ms(200)

    def __enter__(self) -> Cluster:
        self.simulation.__enter__()
        return self

    def __exit__(self, *error: object) -> None:
        assert error[0] is not None or checkers.alternating(self.simulation.trace.entries) == []
        self.simulation.__exit__(*error)  # type: ignore[arg-type]

    # --- actions

    def register(self, name: str, keys: list[str]) -> list[Pid]:
        """Start a process for each key on the node, and register it; it notes the keys that it loses."""

        async def holder() -> None:
            trap_exits()
            while True:
                match await receive():
                    case Exit(reason=NameConflict() as conflict):
                        note(f"lost {conflict.key}")

        async def register() -> list[Pid]:
            pids = []
            for key in keys:
                pids.append(spawn(holder))
                await names.register(key, pids[-1])
            return pids

        return self.simulation.run_on(name, register)

    def ensure(self, name: str, ids: list[str], worker: type[Worker] = Worker) -> None:
        async def ensure() -> None:
            await asyncio.gather(*(workers.ensure(each, worker, each, name=names.via(each)) for each in ids))

        self.simulation.run_on(name, ensure)

    # --- what they see

    def mesh(self) -> list[str]:
        return checkers.full_mesh(self.simulation.peers())

    def peers(self, name: str) -> list[str]:
        return self.simulation.node(name).nodes()

    def views(self) -> dict[str, str]:
        return {name: "".join(peer[0] for peer in self.peers(name)) for name in self.simulation.running}

    def lookups(self, keys: list[str]) -> dict[str, dict[Hashable, Pid | None]]:
        def look() -> dict[Hashable, Pid | None]:
            return {key: names.whereis(key) for key in keys}

        return {name: self.simulation.at(name, look) for name in self.simulation.running}

    def workers_alive(self, worker: type[Worker] = Worker) -> dict[str, list[Pid]]:
        return self.simulation.pids_by_id(worker, attrgetter("worker_id"))

    def each_once(self, ids: list[str]) -> Callable[[], list[str]]:
        """Return a checker that each worker runs once, and that all nodes know it."""

        def violations() -> list[str]:
            alive = self.workers_alive()
            found = checkers.one_process_per_id(ids, alive)
            counts = {name: self.simulation.at(name, workers.count) for name in self.simulation.running}
            wrong = [f"{name} counts {count}" for name, count in counts.items() if count != len(ids)]
            return found or wrong or checkers.names_resolve(ids, alive, self.lookups(ids))

        return violations

    def downs(self) -> list[tuple[str, str]]:
        entries = self.simulation.trace.entries
        return [(each.node, each.event[-1]) for each in entries if each.event.startswith("node_down")]


@pytest.fixture
def trio() -> Iterator[Cluster]:
    with Cluster(3) as cluster:
        yield cluster


def keys_of(count: int) -> list[str]:
    return [f"k{number:02}" for number in range(count)]


def test_names_when_a_node_is_cut_off_then_all_are_back_after_the_heal(trio: Cluster) -> None:
    keys = keys_of(60)
    pids: dict[Hashable, Pid] = {}
    for index, name in enumerate("abc"):
        own = keys[index::3]
        pids |= dict(zip(own, trio.register(name, own), strict=True))
    trio.simulation.run_ms(S)
    trio.simulation.cut("c", "ab")
    trio.simulation.run_ms(4_000)
    assert [sum(pid is not None for pid in view.values()) for view in trio.lookups(keys).values()] == [40, 40, 20]
    trio.simulation.heal()
    trio.simulation.eventually(lambda: all(view == pids for view in trio.lookups(keys).values()), S + 1_000)


@pytest.mark.parametrize("seed", range(5))
def test_cut_shorter_than_the_silence_then_each_name_and_worker_stays(seed: int) -> None:
    """Half of the connections survive the cut."""
    keys, ids = keys_of(9), [f"w{number}" for number in range(9)]
    with Cluster(3, seed, Conditions(outlives_cut=0.5, gives_up=0.0)) as cluster:
        held = {key: pid for name in "abc" for key, pid in registered(cluster, name, keys)}
        cluster.ensure("a", ids)
        cluster.simulation.cut("a", "bc")
        cluster.simulation.run_ms(T // 2)
        cluster.simulation.heal()
        cluster.simulation.holds(cluster.mesh, JOIN_MS_MAX)
        cluster.simulation.holds(cluster.each_once(ids), S + 1_000)
        assert all(view == held for view in cluster.lookups(keys).values())


def registered(cluster: Cluster, name: str, keys: list[str]) -> Iterator[tuple[str, Pid]]:
    own = keys["abc".index(name) :: 3]
    return zip(own, cluster.register(name, own), strict=True)


def test_same_names_on_both_sides_then_one_keeps_each_and_one_gets_a_conflict(trio: Cluster) -> None:
    keys = keys_of(10)
    trio.simulation.cut("a", "bc")
    trio.simulation.run_ms(2 * T)
    both = {*trio.register("a", keys), *trio.register("b", keys)}
    trio.simulation.run_ms(500)
    trio.simulation.heal()

    def violations() -> list[str]:
        views = trio.lookups(keys)
        return checkers.equal_views("names", views) + [key for key in keys if views["a"][key] not in both]

    trio.simulation.holds(violations, S + T + 1_000)
    trio.simulation.run_ms(5_000)
    lost = [entry.event for entry in trio.simulation.trace.entries if entry.event.startswith("lost")]
    assert sorted(lost) == [f"lost {key}" for key in keys]
    with pytest.raises(AlreadyRegistered):
        trio.register("c", keys[:1])


def test_workers_on_both_sides_then_each_runs_once_after_the_heal(trio: Cluster) -> None:
    ids = [f"w{number:02}" for number in range(60)]
    trio.ensure("a", ids)
    trio.simulation.cut("a", "bc")
    trio.simulation.run_ms(5_000)
    assert sorted(len(pids) for pids in trio.workers_alive().values()) == [2] * 60
    trio.simulation.heal()
    trio.simulation.holds(trio.each_once(ids), T + S + 2_000)
    trio.simulation.run_ms(3_000)
    assert trio.each_once(ids)() == []


class SlowWorker(Worker):
    """Takes three seconds to end."""

    async def init(self, worker_id: str) -> None:  # type: ignore[override]
        trap_exits()
        super().init(worker_id)

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(3)


@pytest.mark.parametrize("fault", ["cut", "freeze"])
def test_minority_worker_stops_slowly_then_its_name_leads_to_the_survivor(fault: str, trio: Cluster) -> None:
    ids = [f"w{number:02}" for number in range(12)]
    trio.ensure("a", ids, SlowWorker)
    on_a = [pid for pids in trio.workers_alive(SlowWorker).values() for pid in pids if pid.node[0] == "a"]
    assert on_a
    if fault == "cut":
        trio.simulation.cut("a", "bc")
        trio.simulation.run_ms(5_000)
        trio.simulation.heal()
    else:
        trio.simulation.stall("a")
        trio.simulation.run_ms(5_000)
        trio.simulation.resume("a")
        trio.simulation.run_ms(T)
    trio.simulation.holds(trio.mesh, 2 * T)
    trio.simulation.run_ms(S)
    assert set(on_a) <= {pid for pids in trio.workers_alive(SlowWorker).values() for pid in pids}, "they have ended"
    for _ in range(20):
        assert not set(on_a) & {pid for view in trio.lookups(ids).values() for pid in view.values()}
        trio.simulation.run_ms(100)
    trio.simulation.run_ms(3_000)
    assert trio.workers_alive(SlowWorker).keys() == set(ids)
    assert checkers.names_resolve(ids, trio.workers_alive(SlowWorker), trio.lookups(ids)) == []


@pytest.mark.parametrize("cut", ["ab", "ba"])
def test_one_way_cut_then_both_sides_have_nodedown_and_do_not_flap(cut: str, trio: Cluster) -> None:
    """The heartbeats of the other direction still arrive, because the simulator sends gossip like datagrams."""
    trio.simulation.cut(cut[0], cut[1], one_way=True)
    trio.simulation.run_ms(2 * T)
    assert trio.views() == {"a": "c", "b": "c", "c": "ab"}
    trio.simulation.run_ms(20 * T)
    assert trio.views() == {"a": "c", "b": "c", "c": "ab"}
    assert sorted(trio.downs()) == [("a", "b"), ("b", "a")]
    trio.simulation.heal()
    trio.simulation.holds(trio.mesh, 2 * T)


def test_blocked_loop_then_workers_move_after_hung_ms_and_run_once_afterwards(
    trio: Cluster,
) -> None:
    ids, simulation = keys_of(30), trio.simulation
    trio.ensure("a", ids)
    simulation.block("b")
    simulation.run_ms(TIMING.hung_ms - T)
    assert trio.downs() == [] and simulation.node("a").state(simulation.full_name("b")) == "stalled"
    simulation.run_ms(2 * T)
    assert sorted(trio.downs()) == [("a", "b"), ("c", "b")]
    on_others = {each for each, pids in trio.workers_alive().items() if any(pid.node[0] != "b" for pid in pids)}
    assert on_others == set(ids)
    simulation.run_ms(10 * T)
    simulation.resume("b")
    simulation.run_ms(MARGIN_MS)
    assert sorted(trio.downs()) == [("a", "b"), ("b", "a"), ("b", "c"), ("c", "b")]
    simulation.holds(trio.each_once(ids), 2 * S)
    assert trio.mesh() == []


def test_cut_between_two_of_three_nodes_then_they_have_nodedown_and_no_worker_moves(trio: Cluster) -> None:
    """b still reaches a and c, so neither takes over the workers of the other."""
    ids = [f"w{number:02}" for number in range(20)]
    trio.ensure("b", ids)
    before = trio.workers_alive()
    trio.simulation.cut("a", "c")
    trio.simulation.run_ms(2 * T)
    assert trio.views() == {"a": "b", "b": "ac", "c": "b"}
    trio.simulation.run_ms(20 * T)
    assert trio.workers_alive() == before
    assert sorted(trio.downs()) == [("a", "c"), ("c", "a")]
    trio.simulation.heal()
    trio.simulation.holds(trio.mesh, 2 * T)
    trio.simulation.holds(trio.each_once(ids), S + 1_000)
    assert trio.workers_alive() == before


def test_nodedown_reason_is_cut_off_if_another_node_hears_the_peer(trio: Cluster) -> None:
    reasons: list[str] = []
    trio.simulation.node("a").watch(lambda event: reasons.append(event.reason))  # type: ignore[union-attr]
    trio.simulation.cut("a", "c")
    trio.simulation.run_ms(2 * T)
    trio.simulation.cut("a", "b")
    trio.simulation.run_ms(2 * T)
    assert reasons in (["cut_off", "silence"], ["connection_closed", "silence"])  # depends on which end was first


def test_partition_a_hundred_times_then_no_leak(trio: Cluster) -> None:
    ids = [f"w{number}" for number in range(6)]
    trio.ensure("a", ids)

    def cycle() -> None:
        trio.simulation.cut("a", "bc")
        trio.simulation.run_ms(T + 3 * MARGIN_MS)
        trio.simulation.heal()
        trio.simulation.holds(trio.mesh, 3 * T)
        trio.simulation.holds(trio.each_once(ids), S + T + 2_000)

    def counted() -> list[int]:
        trio.simulation.run_ms(10_000)
        gc.collect()
        simulation = trio.simulation
        nodes = [simulation.node(name) for name in simulation.names]
        return [
            len(simulation.loop.timers),
            len(simulation.network.memory.connections),
            len(simulation.network.memory.dials),
            *(node.scheduler.process_count for node in nodes),
            *(len(node.links.peers) for node in nodes if node.links),
        ]

    for _ in range(3):
        cycle()
    before, objects = counted(), len(gc.get_objects())
    for _ in range(100):
        cycle()
    trio.simulation.trace.entries.clear()
    assert counted() == pytest.approx(before, abs=3)
    assert len(gc.get_objects()) < objects * 1.02 + 500


def test_node_isolated_for_100_s_then_it_reconnects_after_the_heal(trio: Cluster) -> None:
    trio.simulation.cut("a", "bc")
    trio.simulation.run_ms(100_000)
    assert trio.views() == {"a": "", "b": "c", "c": "b"}
    trio.simulation.heal()
    trio.simulation.holds(trio.mesh, 2 * T)


def test_all_nodes_isolated_then_the_cluster_reconnects_after_the_heal(trio: Cluster) -> None:
    trio.simulation.cut("abc", "abc")
    trio.simulation.run_ms(60_000)
    assert set(trio.views().values()) == {""}
    trio.simulation.heal()
    trio.simulation.holds(trio.mesh, 2 * T)


@pytest.mark.parametrize("seed", range(3))
def test_gossip_loss_duplicates_and_reordering_for_a_minute_then_the_views_converge(seed: int) -> None:
    ids, timing = [f"w{number:02}" for number in range(20)], Timing.lan()
    faults = {"gossip_loss": 0.2, "gossip_twice": 0.1, "gossip_overtakes": 0.1}
    with Cluster(3, seed, Conditions(), timing) as cluster:
        cluster.simulation.weather(latency_ms=(100.0, 300.0), gossip_ms=(100.0, 300.0), **faults)
        for step in range(4):
            cluster.ensure("abc"[step % 3], ids[5 * step : 5 * step + 5])
            cluster.simulation.run_ms(15_000)
        cluster.simulation.weather(**dict.fromkeys(faults, 0.0), latency_ms=(0.2, 2.0), gossip_ms=(0.2, 5.0))
        cluster.simulation.holds(lambda: cluster.mesh() + cluster.each_once(ids)(), 2 * S)
        assert cluster.downs() == []


def test_trace_has_all_faults_and_is_equal_for_equal_seeds() -> None:
    def run(seed: int) -> Simulation:
        with Simulation(seed, 3) as simulation:
            for name in simulation.names:
                simulation.start(name)
            for fault in (
                lambda: simulation.cut("a", "bc"),
                lambda: simulation.cut("b", "c", one_way=True),
                lambda: simulation.weather(gossip_loss=0.5),
                simulation.heal,
                lambda: simulation.reset("a", "b"),
                lambda: simulation.stall("b"),
                lambda: simulation.resume("b"),
                lambda: simulation.block("c"),
                lambda: simulation.resume("c"),
                lambda: simulation.crash("c"),
            ):
                simulation.run_ms(700)
                fault()
            simulation.run_ms(5_000)
            return simulation

    first, again, other = run(5), run(5), run(6)
    faults = [each.event for each in first.trace.entries if "node_" not in each.event and each.event != "start"]
    assert faults == [
        "cut a <-> b c",
        "cut b -> c",
        "weather gossip_loss=0.5",
        "heal",
        "reset a -> b",
        "stall",
        "resume",
        "block",
        "resume",
        "crash",
    ]
    assert first.trace.digest() == again.trace.digest() != other.trace.digest()


# --- nodedowns after arbitrary cuts


def adjacent(names_: str, cut: set[tuple[str, str]]) -> dict[str, str]:
    """Return the peers of each node when ``cut`` has the pairs that are cut, one way or both."""
    return {
        name: "".join(peer for peer in names_ if peer != name and not {(name, peer), (peer, name)} & cut)
        for name in names_
    }


@pytest.mark.parametrize("seed", range(12))
def test_random_cuts_then_each_view_settles_within_two_silences_and_stays(seed: int) -> None:
    """Random pairs are cut, one way or both, and a twentieth of the gossip is lost."""
    conditions = Conditions(gossip_loss=0.05, outlives_cut=0.5, gives_up=0.3)
    with Simulation(seed, 5, conditions=conditions, timing=TIMING) as simulation:
        for name in simulation.names:
            simulation.start(name)
        views: Callable[[], dict[str, str]] = lambda: {  # noqa: E731
            name: "".join(peer[0] for peer in simulation.node(name).nodes()) for name in simulation.names
        }
        mesh = adjacent("abcde", set())
        simulation.eventually(lambda: views() == mesh, JOIN_MS_MAX)
        for _ in range(3):
            cut: set[tuple[str, str]] = set()
            for one, other in combinations(simulation.chance.sample("abcde", 5), 2):
                fate = simulation.chance.random()
                if fate < 0.4:
                    simulation.cut(one, other, one_way=fate < 0.15)
                    cut.add((one, other))
            simulation.run_ms(2 * T)
            assert views() == adjacent("abcde", cut)
            simulation.run_ms(5 * T)
            assert views() == adjacent("abcde", cut)
            simulation.heal()
            simulation.run_ms(2 * T)
            assert views() == mesh
            simulation.run_ms(3 * T)
            assert views() == mesh


def test_random_cuts_when_a_long_suspicion_is_planted_then_the_test_above_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Suspicion, "timeout_ms", lambda *_, min_ms, max_ms: 4 * max_ms)
    with pytest.raises(AssertionError):
        test_random_cuts_then_each_view_settles_within_two_silences_and_stays(0)


@pytest.mark.parametrize(("preset", "share"), [("local", 0.3), ("lan", 0.3), ("wan", 0.3), ("local", 0.6)])
def test_gossip_loss_of_30_percent_and_more_then_no_nodedown(preset: str, share: float) -> None:
    """With a loss of 60 % heartbeats are not enough; the probes over connections prevent the nodedown."""
    timing: Timing = getattr(Timing, preset)()
    with Simulation(3, 5, conditions=Conditions(gossip_loss=share, gives_up=0.0), timing=timing) as simulation:
        for name in simulation.names:
            simulation.start(name)
        simulation.run_ms(100 * timing.silence_ms)
        assert [entry.event for entry in simulation.trace.entries if "down" in entry.event] == []


@pytest.mark.parametrize("seed", range(4))
def test_short_cuts_repeatedly_then_no_nodedown(seed: int) -> None:
    """A random pair is cut for up to a third of T, then healed for as long."""
    with Simulation(seed, 4, conditions=RELIABLE, timing=TIMING) as simulation:
        for name in simulation.names:
            simulation.start(name)
        simulation.run_ms(1_000)
        for _ in range(30):
            one, other = simulation.chance.sample("abcd", 2)
            simulation.cut(one, other)
            simulation.run_ms(simulation.chance.randint(1, T // 3))
            simulation.heal()
            simulation.run_ms(simulation.chance.randint(1, T // 3))
        assert [entry.event for entry in simulation.trace.entries if "down" in entry.event] == []
