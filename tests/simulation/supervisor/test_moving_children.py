"""Children that move in order: a node that stops, one that joins; and the options of one node."""

import asyncio
import logging
from collections import Counter
from functools import partial
from operator import attrgetter
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.supervisor.scenario import TIMING
from zmqcluster.cluster.replica import Flush
from zmqcluster.cluster.replica_keys import REGISTRIES, SUPERVISORS
from zmqcluster.cluster.supervisor.protocol import child_reconciler
from zmqcluster.core import decode, encode
from zmqcluster.testing import Simulation, checkers
from zmqcluster.testing.simulated_network import short_name

IDS = [f"w{number:02}" for number in range(60)]
RETRIED = (zc.NoProcessError, zc.ServerExited, zc.NoConnectionError)  # the errors of a child that moves, see the guide

names = zc.ClusterRegistry("names")


class Worker(zc.GenServer):
    def init(self, worker_id: str) -> None:
        self.worker_id = worker_id

    @zc.call
    def ask(self) -> str:
        return self.worker_id


class Slow(Worker):
    def init(self, worker_id: str) -> None:
        zc.trap_exits(True)
        super().init(worker_id)

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(3.0)


async def run_workers(workers: zc.ClusterSupervisor) -> None:
    await zc.Supervisor.start_link([names, workers])
    await zc.forever()


def started(seed: int, nodes: int, workers: zc.ClusterSupervisor, running: int | None = None) -> Simulation:
    simulation = Simulation(seed, nodes, timing=TIMING)
    for name in simulation.names[:running]:
        simulation.start(name, partial(run_workers, workers))
    simulation.run_ms(3_000)
    return simulation


def ensure_all(simulation: Simulation, workers: zc.ClusterSupervisor, server: type[Worker] = Worker) -> None:
    simulation.run_on("a", lambda: workers.start_many(server, {each: (each,) for each in IDS}, name=names.via))


def hosts(simulation: Simulation) -> dict[str, str]:
    """Return the node of each child; fails if one runs twice."""
    found = simulation.pids_by_id(Worker, attrgetter("worker_id"))
    assert checkers.one_process_per_id(list(found), found) == []
    return {worker_id: short_name(pids[0].node) for worker_id, pids in found.items()}


@pytest.mark.parametrize("step_ends_max", [child_reconciler.STEP_ENDS_MAX, 2])  # 2: the children end in many steps
def test_node_stops_under_load_then_every_call_that_is_repeated_succeeds_soon(
    step_ends_max: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(child_reconciler, "STEP_ENDS_MAX", step_ends_max)
    workers = zc.ClusterSupervisor("workers")
    waits_ms: list[float] = []

    async def call_all() -> None:
        loop = asyncio.get_running_loop()
        while True:
            for each in IDS:
                began_s = loop.time()
                while True:
                    try:
                        assert await Worker.at(names.via(each)).ask() == each
                        break
                    except RETRIED:
                        await asyncio.sleep(0.005)
                waits_ms.append((loop.time() - began_s) * 1000)

    with started(1, 3, workers) as simulation, caplog.at_level(logging.INFO, "zmqcluster"):
        ensure_all(simulation, workers)
        simulation.run_ms(500)
        count = Counter(hosts(simulation).values())["c"]
        for name in "ab":
            simulation.spawn(name, call_all)
        simulation.run_ms(500)
        simulation.stop("c")
        simulation.run_ms(500)
        assert len(hosts(simulation)) == len(IDS)
        assert len(waits_ms) > 100 and max(waits_ms) < 100
    texts = [record.getMessage() for record in caplog.records]
    (moved,) = [text for text in texts if "have moved" in text]
    assert f"{count} children have moved" in moved and moved.endswith("this node stops")
    c = simulation.full_name("c")
    assert [text for text in texts if text.startswith(f"{c}: ") and "is down" in text] == []


def test_node_stops_then_a_child_that_ends_slowly_does_not_delay_the_others() -> None:
    workers = zc.ClusterSupervisor("workers")
    with started(1, 3, workers) as simulation:
        ensure_all(simulation, workers)
        simulation.run_on("a", lambda: workers.start_many(Slow, {f"slow{n}": (f"slow{n}",) for n in range(9)}))
        assert "c" in {host for each, host in hosts(simulation).items() if each.startswith("slow")}

        seen: list[dict[str, str]] = []
        simulation.loop.call_later(0.1, lambda: seen.append(hosts(simulation)))
        simulation.stop("c")
        assert {seen[0][each] for each in IDS} == {"a", "b"}
        assert "c" in seen[0].values()


@pytest.mark.parametrize("has_name", [True, False])
def test_one_retry_after_ensure_is_enough_while_children_are_redistributed(has_name: bool) -> None:
    workers = zc.ClusterSupervisor("workers", redistribute=True)
    retries: list[object] = []

    async def ask(child: str) -> str:
        worker = await workers.ensure(child, Slow, child, name=names.via(child) if has_name else None)
        return await worker.ask()

    async def call_until_it_moves(child: str) -> None:
        worker = await workers.ensure(child, Slow, child, name=names.via(child) if has_name else None)
        try:
            while await worker.ask():
                await asyncio.sleep(0.2)
        except RETRIED:
            (answer,) = await asyncio.gather(ask(child), return_exceptions=True)
            retries.append(answer)

    with started(1, 3, workers, running=2) as simulation:
        for child in IDS[:12]:
            for name in "ab":
                simulation.spawn(name, partial(call_until_it_moves, child))
        simulation.run_ms(500)
        simulation.start("c", partial(run_workers, workers))
        simulation.run_ms(15_000)
        moved = [child for child, host in hosts(simulation).items() if host == "c"]
        assert moved and Counter(retries) == dict.fromkeys(moved, 2)


class Thinking(Worker):
    @zc.call
    async def think(self) -> None:
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("has_name", [True, False])
@pytest.mark.parametrize("late", ["the caller", "the next host"])
def test_one_retry_after_ensure_is_enough_if_a_replica_learns_late_that_a_node_stops(late: str, has_name: bool) -> None:
    workers = zc.ClusterSupervisor("workers")
    retries: list[object] = []

    async def think(child: str) -> None:
        worker = await workers.ensure(child, Thinking, child, name=names.via(child) if has_name else None)
        await worker.think()

    async def call_until_it_moves(child: str) -> None:
        try:
            while True:
                await think(child)
        except RETRIED:
            try:
                await think(child)
                retries.append(child)
            except RETRIED as problem:
                retries.append(problem)

    def keep_replicas_busy() -> None:
        for _ in range(5_000):
            zc.send(SUPERVISORS.prefix + "workers", Flush())
            zc.send(REGISTRIES.prefix + "names", Flush())

    with started(1, 3, workers) as simulation:
        for child in IDS[:12]:
            simulation.spawn("a", partial(call_until_it_moves, child))
        simulation.run_ms(500)
        moved = [child for child, host in hosts(simulation).items() if host == "c"]
        # These children keep the node connected for a while after the others have left it.
        simulation.run_on("a", lambda: workers.start_many(Slow, {f"slow{n}": (f"slow{n}",) for n in range(9)}))
        if late == "the caller":  # it then reads the exits of the children together with the message before them
            simulation.block("a")
        else:
            simulation.cut("c", "b", one_way=True)
        simulation.stop("c", wait=False)
        simulation.run_ms(200)
        if late == "the caller":
            simulation.resume("a")
            simulation.spawn("a", keep_replicas_busy)
        simulation.heal()
        simulation.run_ms(6_000)
        assert moved and Counter(retries) == Counter(moved)


def test_ensure_returns_a_running_child_if_its_replica_is_too_busy_to_answer() -> None:
    workers = zc.ClusterSupervisor("workers")

    async def ensure_twice() -> tuple[object, object]:
        first = await workers.ensure("one", Worker, "one")
        await zc.sys.suspend(SUPERVISORS.prefix + "workers")
        zc.send(SUPERVISORS.prefix + "workers", Flush())
        second = await workers.ensure("one", Worker, "one", timeout_s=0.1)
        await zc.sys.resume(SUPERVISORS.prefix + "workers")
        return first, second

    with started(1, 3, workers) as simulation:
        first, second = simulation.run_on("a", ensure_twice)
        assert repr(first) == repr(second)


def test_all_nodes_but_one_stop_at_once_then_it_runs_all_children() -> None:
    workers = zc.ClusterSupervisor("workers")
    with started(1, 4, workers) as simulation:
        ensure_all(simulation, workers)
        for name in "bcd":
            simulation.stop(name)
        simulation.run_ms(500)
        assert hosts(simulation) == dict.fromkeys(IDS, "a")


@pytest.mark.parametrize("redistribute", [True, False])
def test_node_joins_then_it_gets_its_share_if_that_is_switched_on(
    redistribute: bool, caplog: pytest.LogCaptureFixture
) -> None:
    workers = zc.ClusterSupervisor("workers", redistribute=redistribute)
    with started(1, 3, workers, running=2) as simulation, caplog.at_level(logging.INFO, "zmqcluster.cluster"):
        ensure_all(simulation, workers)
        before = hosts(simulation)

        async def main() -> None:
            await zc.Supervisor.start_link([names, workers])
            await zc.forever()

        simulation.start("c", main)
        simulation.run_ms(8_000)
        after = hosts(simulation)
        assert sorted(after) == IDS
        moved = {each for each in IDS if after[each] != before[each]}
        assert {after[each] for each in moved} == ({"c"} if redistribute else set())
        assert not redistribute or 10 <= len(moved) <= 30
        assert sum("a node has joined" in record.getMessage() for record in caplog.records) == 2 * redistribute
        simulation.run_ms(10_000)
        assert hosts(simulation) == after


def test_max_children_then_others_get_the_rest_and_the_last_one_is_refused() -> None:
    workers = zc.ClusterSupervisor("workers", max_children=20)
    with started(1, 3, workers) as simulation:
        ensure_all(simulation, workers)
        assert Counter(hosts(simulation).values()) == {"a": 20, "b": 20, "c": 20}
        with pytest.raises(zc.MaxChildren, match="20"):
            simulation.run_on("a", lambda: workers.ensure("new", Worker, "new"))


class Crashing(Worker):
    @zc.cast
    def crash(self) -> None:
        raise ValueError("no such donor")


def test_child_crashes_then_the_pauses_grow_and_the_list_says_why_it_failed() -> None:
    workers = zc.ClusterSupervisor("workers", backoff=zc.Backoff(first_s=1.0, factor=2.0, max_s=60.0))

    async def crash() -> None:
        Crashing.at(names.via("x")).crash()

    with started(1, 2, workers) as simulation:
        options: Any = {"max_restarts": 2, "max_seconds": 60.0}
        simulation.run_on("a", lambda: workers.ensure("x", Crashing, "x", name=names.via("x"), **options))
        for pause_ms in (1_000, 2_000):
            simulation.run_on("a", crash)
            simulation.run_ms(pause_ms - 100)
            assert hosts(simulation) == {}
            simulation.run_ms(200)
            assert list(hosts(simulation)) == ["x"]
        simulation.run_on("a", crash)
        simulation.run_ms(100)
        for name in "ab":
            assert [(child_id, state) for child_id, _, state in simulation.at(name, workers.which_children)] == [
                ("x", "failed")
            ]
            (child,) = simulation.at(name, lambda: workers.which_children(details=True))
            assert (child.id, child.state, child.pid) == ("x", "failed", None) and "no such donor" in child.why
        simulation.run_on("a", lambda: workers.terminate("x"))
        simulation.run_on("a", lambda: workers.ensure("x", Crashing, "x"))
        simulation.run_ms(1_000)
        (child,) = simulation.at("b", lambda: workers.which_children(details=True))
        assert (child.state, child.why) == ("running", "") and child.pid is not None


def test_which_children_then_the_result_can_be_sent_and_arrives_as_plain_triples() -> None:
    workers = zc.ClusterSupervisor("workers")
    with started(1, 1, workers) as simulation:
        simulation.run_on("a", lambda: workers.ensure("x", Worker, "x"))
        children = simulation.at("a", workers.which_children)
        details = simulation.at("a", lambda: workers.which_children(details=True))
    assert [type(each) for each in decode(encode(children))] == [tuple]
    assert decode(encode(details)) == details


def test_start_many_when_some_fail_then_an_error_for_each_and_the_others_run() -> None:
    workers = zc.ClusterSupervisor("workers")
    with started(1, 2, workers) as simulation:
        with pytest.raises(ExceptionGroup, match="1 of 2 children did not start") as failed:
            simulation.run_on("a", lambda: workers.start_many(Worker, {"good": ("good",), "bad": ("too", "many")}))
        (problem,) = failed.value.exceptions
        assert isinstance(problem, zc.StartFailed) and "child 'bad'" in problem.__notes__
        assert list(hosts(simulation)) == ["good"]


def test_singleton_in_the_supervisor_of_every_node_then_it_runs_once() -> None:
    workers = zc.ClusterSupervisor("workers", distribution=zc.UniformQuorum(3))
    children = [names, workers, zc.Singleton(workers, "one", Worker, "one", name=names.via("one"))]

    async def main() -> None:
        await zc.Supervisor.start_link(children)
        await zc.forever()

    with Simulation(1, 3, timing=TIMING) as simulation:
        simulation.start("a", main)
        simulation.run_ms(3_000)
        assert hosts(simulation) == {}  # without a quorum it is tried again
        for name in "bc":
            simulation.start(name, main)
        simulation.run_ms(5_000)
        assert list(hosts(simulation)) == ["one"]
        simulation.crash(hosts(simulation)["one"])
        simulation.run_ms(3_000)
        assert list(hosts(simulation)) == ["one"]
