"""ClusterSupervisor while nodes are lost and join: each call is answered, and each worker runs once."""

import asyncio
import random
from functools import partial
from operator import attrgetter

import pytest

from tests.simulation.supervisor.scenario import CONDITIONS, TIMING, Worker, main, names, workers
from zmqcluster.cluster.supervisor.handle import NAME_S_MAX
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import NodeUp
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.current_node import monitor_nodes
from zmqcluster.runtime.process import now_s, receive, spawn
from zmqcluster.testing import checkers
from zmqcluster.testing.simulated_network import Conditions
from zmqcluster.testing.simulation import Simulation

pytestmark = pytest.mark.usefixtures("quiet")

IDS = [f"w{number:02}" for number in range(20)]
MANY_IDS = [f"w{number:03}" for number in range(200)]
CONNECT_MS_MAX = 10_000
started: list[str] = []


class Counted(GenServer):
    """Records its start."""

    def init(self, worker_id: str) -> None:
        started.append(worker_id)


def start_all(simulation: Simulation) -> None:
    """Start all nodes, and wait until they are connected."""
    for name in simulation.names:
        simulation.start(name, main)
    simulation.holds(lambda: checkers.full_mesh(simulation.peers()), CONNECT_MS_MAX)


def alive(simulation: Simulation) -> dict[str, list[Pid]]:
    """Return the processes of each worker."""
    return simulation.pids_by_id(Worker, attrgetter("worker_id"))


async def ensure_all() -> None:
    await asyncio.gather(*(workers.ensure(worker_id, Worker, worker_id) for worker_id in IDS))


async def terminate_all() -> list[bool]:
    return await asyncio.gather(*(workers.terminate(worker_id) for worker_id in IDS))


async def ensure_counted() -> None:
    for worker_id in IDS:
        await workers.ensure(worker_id, Counted, worker_id)


async def ensure_at_nodeup() -> None:
    await Supervisor.start_link([workers])
    monitor_nodes()
    await receive(NodeUp)
    await ensure_counted()


# --- nodes that have just connected, and nodes that see other members


@pytest.mark.parametrize("after_ms", range(0, 30, 2))
def test_terminate_on_a_node_that_has_just_connected_then_all_workers_end(after_ms: int) -> None:
    with Simulation(after_ms, 3, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_on("a", ensure_all)
        simulation.crash("b")
        simulation.restart("b")
        simulation.eventually(lambda: simulation.node("b").nodes(), 1_000, step_ms=1)  # it knows no worker yet
        simulation.run_ms(after_ms)
        answers = simulation.run_on("b", terminate_all)
        simulation.run_ms(3_000)
        assert answers == [True] * len(IDS)
        assert alive(simulation) == {}


@pytest.mark.parametrize("seed", range(6))
def test_ensure_on_a_node_that_has_just_connected_then_no_second_process_starts(seed: int) -> None:
    started.clear()
    with Simulation(seed, 2, timing=TIMING) as simulation:
        first, second = simulation.names
        simulation.start(first, main)
        simulation.run_ms(100)
        simulation.spawn(first, ensure_counted)
        simulation.run_ms(500)
        assert started == IDS
        simulation.start(second, ensure_at_nodeup)
        simulation.run_ms(3_000)
        assert started == IDS


@pytest.mark.parametrize("seed", range(6))
def test_ensure_after_connecting_to_a_distant_region_starts_no_second_process(seed: int) -> None:
    """The records of the other node arrive after a round trip of 600 ms."""
    started.clear()
    distant = Conditions(latency_ms=(290.0, 310.0), gossip_ms=(290.0, 310.0))
    with Simulation(seed, 2, timing=Timing.wan(), conditions=distant) as simulation:
        first, second = simulation.names
        simulation.start(first, main)
        simulation.run_ms(100)
        simulation.spawn(first, ensure_counted)
        simulation.run_ms(2_000)  # it waits until the closed port of the other node has answered
        assert started == IDS
        simulation.start(second, ensure_at_nodeup)
        simulation.run_ms(60_000)
        assert len(simulation.node(first).nodes()) == 1
        assert started == IDS


@pytest.mark.parametrize("seed", range(6))
def test_ensure_is_answered_when_two_nodes_are_connected_only_through_a_third(seed: int) -> None:
    with Simulation(seed, 3, timing=TIMING) as simulation:
        first, _, last = simulation.names
        start_all(simulation)
        simulation.cut(first, last)
        simulation.run_ms(3 * TIMING.silence_ms)
        for name in simulation.names:
            simulation.run_on(name, ensure_all, within_ms=2_000)
        simulation.heal()
        simulation.run_ms(5_000)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []


# --- nodes that crash during calls of ensure


@pytest.mark.parametrize("seed", range(8))
def test_crash_during_ensure_answers_all_calls_and_runs_each_worker_once(seed: int) -> None:
    chance, answers = random.Random(seed), {}

    async def ensure(worker_id: str) -> None:
        answers[worker_id] = await workers.ensure(worker_id, Worker, worker_id, name=names.via(worker_id))

    async def ensure_each(ids: list[str]) -> None:
        for worker_id in ids:
            spawn(ensure, worker_id)
            await asyncio.sleep(chance.choice([0, 0, 0, 0, 0.001]))

    with Simulation(seed, 3, timing=TIMING) as simulation:
        first, victim, last = simulation.names
        start_all(simulation)
        simulation.spawn(first, ensure_each, MANY_IDS[::2])
        simulation.spawn(last, ensure_each, MANY_IDS[1::2])
        simulation.run_ms(chance.randint(0, 80))
        simulation.crash(victim)
        simulation.run_ms(8_000)
        assert sorted(answers) == MANY_IDS
        assert checkers.one_process_per_id(MANY_IDS, alive(simulation)) == []


@pytest.mark.parametrize("seed", range(20))
def test_crash_while_sending_records_fails_the_known_workers_over_at_once(seed: int) -> None:
    """Some peers have received the records, and placement chooses others to take the workers over."""

    async def ensure_each() -> None:
        for worker_id in MANY_IDS:
            spawn(workers.ensure, worker_id, Worker, worker_id)

    with Simulation(seed, 4, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_ms(500)
        simulation.spawn("a", ensure_each)
        simulation.run_ms(seed / 8)
        simulation.crash("a")
        simulation.run_ms(30)
        known = {each for name in "bcd" for each, _, _ in simulation.at(name, workers.which_children)}
        simulation.run_ms(70)
        assert checkers.one_process_per_id(known, alive(simulation)) == []


@pytest.mark.parametrize("seed", range(40))
def test_any_node_crashes_after_ensure_has_answered_then_the_worker_runs(seed: int) -> None:
    ids, answered = [f"w{number:02}" for number in range(30)], []

    async def ensure(worker_id: str) -> None:
        await workers.ensure(worker_id, Worker, worker_id)
        answered.append(worker_id)

    async def ensure_each() -> None:
        for worker_id in ids:
            spawn(ensure, worker_id)

    with Simulation(seed, 3, timing=TIMING, conditions=CONDITIONS[seed % len(CONDITIONS)]) as simulation:
        start_all(simulation)
        simulation.run_ms(300)
        simulation.spawn("a", ensure_each)
        simulation.eventually(lambda: len(answered) > seed % len(ids), 3_000, step_ms=0.25)
        expected = list(answered)
        simulation.crash(simulation.chance.choice(simulation.names))
        simulation.run_ms(5_000)
        processes = alive(simulation)
        assert [worker_id for worker_id in expected if len(processes.get(worker_id, ())) != 1] == []


# --- ensure and terminate of one child at the same time


async def timed_ensure(worker_id: str) -> float:
    """Return the seconds that ``ensure`` takes."""
    began_s = now_s()
    await workers.ensure(worker_id, Worker, worker_id, name=names.via(worker_id))
    return now_s() - began_s


async def race_with_terminate(worker_id: str, after_s: float) -> float:
    ensuring = asyncio.ensure_future(timed_ensure(worker_id))
    await asyncio.sleep(after_s)
    await workers.terminate(worker_id)
    return await ensuring


@pytest.mark.parametrize("seed", range(3))
def test_ensure_does_not_wait_for_the_name_of_a_child_terminated_meanwhile(seed: int) -> None:
    with Simulation(seed, 3, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_ms(1_000)
        for number, worker_id in enumerate(MANY_IDS[:60]):
            taken_s = simulation.run_on("a", partial(race_with_terminate, worker_id, number / 10_000))
            assert taken_s < NAME_S_MAX / 4, worker_id
