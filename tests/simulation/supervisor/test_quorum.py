"""Cluster supervisor with a quorum, in partitions: one side runs the children, and the others stop theirs in time."""

import asyncio
from operator import attrgetter

import pytest

import zmqcluster as zc
from tests.simulation.faults import RandomFaults
from tests.simulation.supervisor.scenario import TIMING
from zmqcluster.errors import ClusterError, NoQuorum
from zmqcluster.ids import Pid
from zmqcluster.testing import Simulation, checkers
from zmqcluster.testing.simulated_network import short_name

pytestmark = pytest.mark.usefixtures("quiet")

IDS = [f"w{number:02}" for number in range(20)]
SETTLE_MS = 12_000  # nodes connect, agree on their number, and start what they have to
LONG_MS = 2 * TIMING.hung_ms  # all timeouts of a node are over
OVERLAP_MS = TIMING.unreachable_ms + TIMING.beat_ms + 100  # until a minority has stopped its children

agreed, fixed = (
    zc.ClusterSupervisor("agreed", distribution=zc.UniformQuorum(None)),
    zc.ClusterSupervisor("fixed", distribution=zc.UniformQuorum(5)),
)


class Worker(zc.GenServer):
    def init(self, worker_id: str) -> None:
        self.worker_id = worker_id


class Site(zc.Supervisor):
    children = [agreed, fixed]


@pytest.fixture(params=[agreed, fixed], ids=["agreed", "fixed"])
def workers(request: pytest.FixtureRequest) -> zc.ClusterSupervisor:
    supervisor: zc.ClusterSupervisor = request.param
    return supervisor


def started(seed: int, nodes: int = 5) -> Simulation:
    simulation = Simulation(seed, nodes, timing=TIMING)
    for name in simulation.names:
        simulation.start(name, Site)
    simulation.run_ms(SETTLE_MS)
    return simulation


def ensure_all(simulation: Simulation, workers: zc.ClusterSupervisor, name: str) -> None:
    async def ensure() -> None:
        for worker_id in IDS:
            await workers.ensure(worker_id, Worker, worker_id)

    simulation.run_on(name, ensure)


def alive(simulation: Simulation) -> dict[str, list[Pid]]:
    return simulation.pids_by_id(Worker, attrgetter("worker_id"))


def hosts(simulation: Simulation) -> str:
    """Return the nodes that run children."""
    return "".join(sorted({short_name(pid.node) for pids in alive(simulation).values() for pid in pids}))


@pytest.mark.parametrize(("minority", "majority"), [("d", "abce"), ("ab", "cde"), ("de", "abc")])
def test_partition_then_only_the_majority_runs_children_and_after_the_heal_all_do(
    workers: zc.ClusterSupervisor, minority: str, majority: str
) -> None:
    with started(1) as simulation:
        ensure_all(simulation, workers, "a")
        simulation.cut(minority, majority)
        simulation.run_ms(OVERLAP_MS)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []
        assert set(hosts(simulation)) <= set(majority)
        with pytest.raises(NoQuorum, match=f"reaches {len(minority)} of 5 nodes of '{workers.scope}'"):
            simulation.run_on(minority[0], lambda: workers.ensure("new", Worker, "new"), within_ms=1)
        with pytest.raises(NoQuorum):
            simulation.run_on(minority[0], lambda: workers.terminate(IDS[0]), within_ms=1)
        simulation.run_ms(LONG_MS)
        assert set(hosts(simulation)) <= set(majority)
        simulation.heal()
        simulation.run_ms(SETTLE_MS)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []
        assert simulation.run_on(minority[0], lambda: workers.terminate(IDS[0]))


@pytest.mark.parametrize("seed", range(4))
def test_heal_then_the_smaller_side_starts_nothing_that_runs_elsewhere(
    seed: int, workers: zc.ClusterSupervisor
) -> None:
    with started(seed) as simulation:
        ensure_all(simulation, workers, "a")
        simulation.cut("abc", "de")
        simulation.run_ms(OVERLAP_MS)
        simulation.heal()
        for _ in range(200):
            simulation.run_ms(5)
            assert checkers.one_process_per_id(IDS, alive(simulation)) == []


def test_equal_halves_then_the_one_with_the_first_node_continues() -> None:
    with started(2, nodes=4) as simulation:
        ensure_all(simulation, agreed, "a")
        simulation.cut("ac", "bd")
        simulation.run_ms(OVERLAP_MS)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []
        assert hosts(simulation) == "ac"


def test_no_side_has_a_majority_then_no_child_runs_and_after_the_heal_all_do(workers: zc.ClusterSupervisor) -> None:
    with started(3) as simulation:
        ensure_all(simulation, workers, "a")
        for one, other in (("a", "bcde"), ("bc", "de")):
            simulation.cut(one, other)
        simulation.run_ms(OVERLAP_MS)
        assert alive(simulation) == {}
        simulation.heal()
        simulation.run_ms(SETTLE_MS)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []


def test_nodes_lost_one_by_one_shrink_the_quorum_and_the_children_run() -> None:
    with started(4) as simulation:
        ensure_all(simulation, agreed, "a")
        for name in "edc":
            simulation.crash(name)
            simulation.run_ms(SETTLE_MS)
            assert checkers.one_process_per_id(IDS, alive(simulation)) == []
        simulation.run_on("b", lambda: agreed.ensure("new", Worker, "new"))


def test_nodes_that_leave_in_order_then_the_last_one_runs_all_children() -> None:
    with started(5) as simulation:
        ensure_all(simulation, agreed, "a")
        for name in "abcd":
            simulation.stop(name)
        simulation.run_ms(2_000)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []


def test_fixed_size_then_a_node_that_starts_alone_runs_nothing() -> None:
    with Simulation(6, 5, timing=TIMING) as simulation:
        simulation.start("a", Site)
        simulation.start("b", Site)
        simulation.run_ms(SETTLE_MS)
        with pytest.raises(NoQuorum):
            ensure_all(simulation, fixed, "a")
        simulation.start("c", Site)
        simulation.run_ms(SETTLE_MS)
        ensure_all(simulation, fixed, "a")


def test_quorum_among_labelled_nodes_then_a_minority_with_the_labels_runs_nothing() -> None:
    workers = zc.ClusterSupervisor(
        "labelled", distribution=zc.OnLabels("gpu", among=zc.UniformQuorum(3)), labels=["gpu"]
    )

    async def main() -> None:
        await zc.Supervisor.start_link([workers])
        await zc.forever()

    with Simulation(1, 3, timing=TIMING) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(SETTLE_MS)
        ensure_all(simulation, workers, "a")
        simulation.cut("a", "bc")
        simulation.run_ms(OVERLAP_MS)
        assert hosts(simulation) == "bc"


class Partitions(RandomFaults):
    """Random faults; after each one no child runs twice for longer than a partition takes to be noticed."""

    def run(self, workers: zc.ClusterSupervisor) -> None:
        for _ in range(self.chance.randint(3, 8)):
            self.fault()
            self.simulation.run_ms(self.chance.choice([300, 1_500, 5_000]))
            self.try_to_ensure(workers)
            self.simulation.run_ms(OVERLAP_MS)
            twice = [worker_id for worker_id, pids in alive(self.simulation).items() if len(pids) > 1]
            assert twice == []
        self.end_faults()
        self.simulation.run_ms(SETTLE_MS)
        ensure_all(self.simulation, workers, self.survivor)
        self.simulation.run_ms(1_000)
        assert checkers.one_process_per_id(IDS, alive(self.simulation)) == []

    def try_to_ensure(self, workers: zc.ClusterSupervisor) -> None:
        async def ensure() -> None:
            results = await asyncio.gather(
                *(workers.ensure(each, Worker, each, timeout_s=0.5) for each in IDS), return_exceptions=True
            )
            unexpected = [
                each for each in results if isinstance(each, Exception) and not isinstance(each, ClusterError)
            ]
            assert unexpected == []

        for name in self.awake:
            self.simulation.spawn(name, ensure)


@pytest.mark.parametrize("seed", range(10))
def test_random_partitions_then_no_child_runs_twice_for_long(seed: int, workers: zc.ClusterSupervisor) -> None:
    kinds = ["cut", "cut", "cut", "heal", "crash", "leave"]
    if workers is fixed:
        kinds.append("restart")  # else a node that starts behind a cut is a cluster of one
    with started(seed) as simulation:
        ensure_all(simulation, workers, "a")
        Partitions(simulation, kinds).run(workers)
