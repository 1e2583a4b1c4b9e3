"""ClusterSupervisor with nodes that sleep, return late, have a wrong clock, or cannot start a child."""

from collections.abc import Awaitable, Callable
from operator import attrgetter

import pytest

from tests.simulation.supervisor.scenario import TIMING, Worker, main, names, workers
from tests.simulation.supervisor.test_cluster_supervisor import alive, start_all
from zmqcluster.cluster import replica
from zmqcluster.cluster.replica import Replica
from zmqcluster.cluster.supervisor import child_processes
from zmqcluster.cluster.supervisor.protocol import membership, replicated_table
from zmqcluster.errors import ConfigError, StartFailed
from zmqcluster.ids import Pid
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.server_classes import resolve_server
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import trap_exits
from zmqcluster.testing import checkers
from zmqcluster.testing.simulated_network import short_name
from zmqcluster.testing.simulation import Simulation

pytestmark = pytest.mark.usefixtures("quiet")

IDS = [f"w{number:02}" for number in range(12)]
KEPT_MS = 120_000  # tombstones, which a node keeps for an hour: that takes ten seconds even in virtual time
Work = Callable[[], Awaitable[None]]


def ensure(ids: list[str], server: type[GenServer] = Worker) -> Work:
    async def work() -> None:
        for worker_id in ids:
            await workers.ensure(worker_id, server, worker_id, name=names.via(worker_id))

    return work


def terminate(ids: list[str]) -> Work:
    async def work() -> None:
        for worker_id in ids:
            await workers.terminate(worker_id)

    return work


def starts(simulation: Simulation) -> int:
    return sum("started" in entry.event for entry in simulation.trace.entries)


# --- nodes that were away


@pytest.mark.parametrize("pause_ms", [TIMING.silence_ms + 500, 60_000])
def test_frozen_node_when_it_wakes_then_it_starts_no_copy_of_the_others_children(pause_ms: int) -> None:
    with Simulation(1, 3, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_on("a", ensure(IDS))
        simulation.run_ms(1_000)
        simulation.stall("a")
        simulation.run_ms(pause_ms)
        count = starts(simulation)
        simulation.resume("a")
        simulation.run_ms(5_000)
        assert starts(simulation) == count
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []


def test_frozen_node_takes_over_the_children_of_peers_that_are_gone_as_it_wakes() -> None:
    with Simulation(1, 3, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_on("a", ensure(IDS))
        simulation.run_ms(1_000)
        simulation.stall("a")
        simulation.run_ms(60_000)
        simulation.crash("b")
        simulation.crash("c")
        simulation.resume("a")
        simulation.run_ms(5_000)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []


def test_suspended_host_starts_no_duplicate_although_its_clock_stood_still(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its sessions end in the moment in which it wakes, and no timer was late."""
    with Simulation(1, 3, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_on("a", ensure(IDS))
        simulation.run_ms(1_000)
        monkeypatch.setattr(replica, "host_suspended_s", lambda: 3_600.0 * (short_name(node().name) == "a"))
        count = len(simulation.trace.entries)
        for other in "bc":
            simulation.reset("a", other)
        simulation.run_ms(5_000)
        on_a = [entry.event for entry in simulation.trace.entries[count:] if entry.node == "a"]
        assert "node_down b" in on_a
        assert [event for event in on_a if "started" in event] == []
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []


class Trapping(GenServer):
    """Ends only when it is told to by its supervisor."""

    def init(self, worker_id: str) -> None:
        trap_exits(True)
        self.worker_id = worker_id


@pytest.mark.parametrize("server", [Worker, Trapping])
@pytest.mark.parametrize("seed", range(6))
def test_child_ensured_again_is_undisturbed_when_its_old_node_returns(seed: int, server: type[GenServer]) -> None:
    def processes() -> dict[str, list[Pid]]:
        return simulation.pids_by_id(server, attrgetter("worker_id"))

    with Simulation(seed, 5, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_on("b", ensure(["x"], server))
        simulation.run_ms(6_000)
        home = short_name(processes()["x"][0].node)
        other = "c" if home != "c" else "a"
        simulation.cut(set(simulation.names) - {other}, other)
        simulation.run_ms(3_000)
        simulation.run_on(other, terminate(["x"]))
        simulation.run_on(other, ensure(["x"], server))
        (new,) = [pid for pid in processes()["x"] if short_name(pid.node) == other]
        simulation.heal()
        simulation.run_ms(8_000)
        assert processes() == {"x": [new]}
        assert [simulation.at(name, lambda: names.whereis("x")) for name in simulation.names] == [new] * 5


@pytest.mark.parametrize("terminated_by", ["a", "c"])
def test_cut_for_longer_than_tombstones_are_kept_then_terminated_children_stay_so(
    terminated_by: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (membership, replicated_table):
        monkeypatch.setattr(module, "TOMBSTONE_MS", KEPT_MS)
    with Simulation(1, 3, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_on("a", ensure(IDS))
        simulation.run_ms(12_000)
        simulation.cut("ab", "c")
        simulation.run_ms(3_000)
        simulation.run_on(terminated_by, terminate(IDS[:6]))
        simulation.run_ms(KEPT_MS + 1_000)
        simulation.run_on(terminated_by, ensure(["new"]))
        simulation.heal()
        simulation.run_ms(8_000)
        assert checkers.one_process_per_id([*IDS[6:], "new"], alive(simulation)) == []


# --- wall clocks


@pytest.mark.parametrize("late_ms", [2_000, 10_000])
def test_ensure_on_a_node_whose_clock_is_late_then_the_child_stays(
    late_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It joined after the child was terminated elsewhere, at a time that is still to come for it."""
    now_ms = Replica.now_ms
    monkeypatch.setattr(
        Replica, "now_ms", lambda self: now_ms(self) + 100_000 - late_ms * (short_name(self._me.node) == "b")
    )
    with Simulation(1, 3, timing=TIMING) as simulation:
        simulation.start("a", main)
        simulation.start("c", main)
        simulation.run_ms(1_000)
        simulation.run_on("a", ensure(IDS))
        simulation.run_on("a", terminate(IDS))
        simulation.start("b", main)
        simulation.run_ms(1_500)
        simulation.run_on("b", ensure(IDS))
        simulation.run_ms(6_000)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []


# --- nodes that cannot start a child

broken: list[str] = []  # nodes on which ``Picky`` does not start


class Picky(Worker):
    def init(self, worker_id: str) -> None:
        if short_name(node().name) in broken:
            raise OSError("no such device")
        super().init(worker_id)


@pytest.fixture(params=["class", "init"])
def cannot_start(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The nodes in this list have not imported the class, or its init fails there."""
    missing: list[str] = []

    def resolve(name: str) -> type:
        if short_name(node().name) in missing:
            raise ConfigError("not imported")
        return resolve_server(name)

    monkeypatch.setattr(child_processes, "resolve_server", resolve)
    broken.clear()
    return missing if request.param == "class" else broken


def test_node_that_cannot_start_a_child_then_the_next_one_does(cannot_start: list[str]) -> None:
    cannot_start.append("b")
    with Simulation(1, 3, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_on("a", ensure(IDS, Picky))
        simulation.run_ms(1_000)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []
        simulation.crash("c")
        simulation.run_ms(1_000)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []
        assert {short_name(pid.node) for pids in alive(simulation).values() for pid in pids} == {"a"}


@pytest.mark.parametrize("is_repaired", [False, True], ids=["a node returns that can", "the nodes are repaired"])
def test_no_node_can_start_a_child_then_it_starts_once_one_can(cannot_start: list[str], is_repaired: bool) -> None:
    with Simulation(1, 3, timing=TIMING) as simulation:
        start_all(simulation)
        simulation.run_on("a", ensure(IDS, Picky))
        cannot_start.extend("abc")
        simulation.crash("c")
        simulation.run_ms(30_000)
        assert {state for _, _, state in simulation.at("a", workers.which_children)} == {"running", "waiting"}
        if is_repaired:
            cannot_start.clear()
        else:
            cannot_start.remove("c")
            simulation.restart("c")
        simulation.run_ms(31_000 if is_repaired else 1_000)
        assert checkers.one_process_per_id(IDS, alive(simulation)) == []


def test_ensure_when_no_node_can_start_the_child_then_start_failed_and_no_trace(cannot_start: list[str]) -> None:
    cannot_start.extend("abc")
    with Simulation(1, 3, timing=TIMING) as simulation:
        start_all(simulation)
        with pytest.raises(StartFailed):
            simulation.run_on("a", ensure(["x"], Picky))
        assert simulation.at("a", workers.which_children) == []
