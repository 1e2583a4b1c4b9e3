"""Placement of a cluster supervisor's children: labels, load, affinity, strategies of the user."""

import logging
from collections import Counter
from collections.abc import Callable
from operator import attrgetter
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.errors import NoMember
from zmqcluster.testing import Simulation, checkers
from zmqcluster.testing.simulated_network import short_name

IDS = [f"eu:{number}" for number in range(6)] + [f"us:{number}" for number in range(6)]


class Worker(zc.GenServer):
    def init(self, worker_id: str) -> None:
        self.worker_id = worker_id


def start(simulation: Simulation, distribution: Any, **of_node: dict[str, Any]) -> Callable[[], zc.ClusterSupervisor]:
    """Start a supervisor on all nodes, with other arguments on each; return how to make its handle."""

    def handle(name: str = "") -> zc.ClusterSupervisor:
        return zc.ClusterSupervisor("workers", distribution=distribution, **of_node.get(name, {}))

    for name in simulation.names:

        async def main(name: str = name) -> None:
            await zc.Supervisor.start_link([handle(name)])
            await zc.forever()

        simulation.start(name, main)
    simulation.run_ms(3_000)
    return handle


def ensure(simulation: Simulation, workers: zc.ClusterSupervisor, name: str, ids: list[str] = IDS) -> None:
    async def work() -> None:
        for each in ids:
            await workers.ensure(each, Worker, each)

    simulation.run_on(name, work)


def hosts(simulation: Simulation) -> dict[str, str]:
    """Return the node of each child; fails if one runs twice."""
    found = simulation.pids_by_id(Worker, attrgetter("worker_id"))
    assert checkers.one_process_per_id(list(found), found) == []
    return {worker_id: short_name(pids[0].node) for worker_id, pids in found.items()}


def test_labels_then_children_run_where_all_of_theirs_are_also_after_a_loss() -> None:
    region = zc.OnLabels(lambda child: [child.partition(":")[0]])
    labels = {"a": {"labels": ["eu"]}, "b": {"labels": ["eu"]}, "c": {"labels": ["us"]}, "d": {"labels": ["us"]}}
    with Simulation(1, 5) as simulation:
        workers = start(simulation, region, **labels)()
        ensure(simulation, workers, "e")
        placed = hosts(simulation)
        assert len(placed) == 12 and set(placed.values()) == set("abcd")
        simulation.crash("a")
        simulation.crash("c")
        simulation.run_ms(1_000)
        assert hosts(simulation) == {each: "b" if each.startswith("eu") else "d" for each in IDS}


def test_labels_when_no_node_has_them_then_the_child_waits_for_one() -> None:
    with Simulation(1, 3) as simulation:
        workers = start(simulation, zc.OnLabels("gpu"), c={"labels": ["gpu"]})()
        ensure(simulation, workers, "a")
        simulation.crash("c")
        simulation.run_ms(10_000)
        assert hosts(simulation) == {}
        with pytest.raises(NoMember, match="no member can run the child 'new'"):
            simulation.run_on("a", lambda: workers.ensure("new", Worker, "new", timeout_s=1.0))
        simulation.restart("c")
        simulation.run_ms(3_000)
        assert hosts(simulation) == dict.fromkeys(IDS, "c")


def test_least_loaded_then_each_node_has_children_in_proportion_to_its_weight() -> None:
    with Simulation(1, 3) as simulation:
        workers = start(simulation, zc.LeastLoaded(), c={"weight": 2})()
        for number, name in enumerate("abc"):
            ensure(simulation, workers, name, IDS[number * 4 : number * 4 + 4])
            simulation.run_ms(50)
        assert Counter(hosts(simulation).values()) == {"a": 3, "b": 3, "c": 6}


def test_least_loaded_balances_children_that_start_at_once() -> None:
    with Simulation(1, 3) as simulation:
        workers = start(simulation, zc.LeastLoaded())()
        simulation.run_on("a", lambda: workers.start_many(Worker, {f"w{n}": (f"w{n}",) for n in range(90)}))
        assert all(20 <= count <= 40 for count in Counter(hosts(simulation).values()).values())
        assert len(hosts(simulation)) == 90


def test_random_then_concurrent_callers_on_all_nodes_start_each_child_once() -> None:
    with Simulation(1, 4) as simulation:
        workers = start(simulation, zc.UniformRandom())()

        async def work() -> None:
            for each in IDS:
                await workers.ensure(each, Worker, each)

        for name in simulation.names:
            simulation.spawn(name, work)
        simulation.run_ms(2_000)
        assert len(hosts(simulation)) == 12
        simulation.crash("a")
        simulation.run_ms(2_000)
        assert len(hosts(simulation)) == 12


def test_affinity_then_children_with_one_key_share_a_node() -> None:
    with Simulation(3, 4) as simulation:
        ensure(simulation, start(simulation, zc.Affinity(lambda child: child.partition(":")[0]))(), "a")
        placed = hosts(simulation)
        assert {each: placed[f"{each[:2]}:0"] for each in IDS} == placed


def test_nodes_that_host_nothing_then_they_call_children_and_never_run_one() -> None:
    with Simulation(1, 3) as simulation:
        workers = start(simulation, None, a={"hosts": False})()
        ensure(simulation, workers, "a")
        assert set(hosts(simulation).values()) == {"b", "c"}
        simulation.crash("b")
        simulation.run_ms(1_000)
        assert hosts(simulation) == dict.fromkeys(IDS, "c")
        simulation.crash("c")
        simulation.run_ms(5_000)
        assert hosts(simulation) == {}
        simulation.restart("b")
        simulation.run_ms(3_000)
        assert hosts(simulation) == dict.fromkeys(IDS, "b")


class Released:
    """A strategy as written for the first release: it gets strings."""

    def choose(self, child_id: str, members: tuple[str, ...]) -> str:
        assert type(members) is tuple and all(isinstance(each, str) for each in (child_id, *members))
        return max(members)


class Informed:
    is_steady = False

    def choose(self, child: zc.ChildId, members: tuple[zc.Member, ...]) -> str:
        assert child.server.endswith(":Worker")
        return min(members, key=lambda member: (member.load, "old" in member.labels, member.weight, member))


class Broken:
    def __init__(self, answer: object) -> None:
        self.answer = answer

    def choose(self, child_id: str, members: tuple[str, ...]) -> Any:
        return 1 // 0 if self.answer is None else self.answer


def test_own_strategy_then_it_chooses() -> None:
    with Simulation(1, 3) as simulation:
        ensure(simulation, start(simulation, Released())(), "a")
        assert hosts(simulation) == dict.fromkeys(IDS, "c")
        simulation.crash("c")
        simulation.run_ms(1_000)
        assert hosts(simulation) == dict.fromkeys(IDS, "b")
    with Simulation(1, 3) as simulation:
        ensure(simulation, start(simulation, Informed(), a={"labels": ["old"]})(), "a")
        assert Counter(hosts(simulation).values()) == {"a": 4, "b": 4, "c": 4}


@pytest.mark.parametrize("answer", [None, "nobody@nowhere", 7])
def test_own_strategy_when_it_fails_then_the_ring_chooses_and_the_log_says_so_once(
    answer: object, caplog: pytest.LogCaptureFixture
) -> None:
    with Simulation(1, 2) as simulation, caplog.at_level(logging.ERROR, "zmqcluster.cluster"):
        ensure(simulation, start(simulation, Broken(answer))(), "a")
        simulation.crash("b")
        simulation.run_ms(1_000)
        assert hosts(simulation) == dict.fromkeys(IDS, "a")
    texts = [record.getMessage() for record in caplog.records]
    assert 1 <= len(texts) <= 2 and all("the hash ring chooses instead" in text for text in texts)


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({"labels": "gpu"}, "labels is a list"),
        ({"labels": [""]}, "labels is a list"),
        ({"weight": 0}, "weight is an int"),
        ({"distribution": object()}, "distribution is an object with choose"),
    ],
)
def test_supervisor_when_an_argument_is_wrong_then_it_raises(arguments: dict[str, Any], problem: str) -> None:
    with pytest.raises(zc.ConfigError, match=problem):
        zc.ClusterSupervisor("workers", **arguments)
