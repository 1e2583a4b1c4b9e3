"""A job that waits long for another job's result is suspended, and is woken when that one ends."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.durable.jobs import record
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.durable.workers import call as worker_calls
from zmqcluster.testing import Simulation

EVENTS: list[Any] = []


class Child(zc.GenServer, durable="awaited_children"):
    sleep_after_s = 5

    @zc.job
    async def work(child: Child) -> str:
        value = await zc.wait("go")
        return await zc.step("last", asyncio.sleep, 2, "result") if value == "slowly" else value


class Parent(zc.GenServer, durable="waiting_parents"):
    sleep_after_s = 5

    def init(self) -> None:
        EVENTS.append("init")

    @zc.job
    async def work(parent: Parent, way: str) -> None:
        child = children["c"].work
        job_id = await (child.start() if way == "unsaved id" else zc.step("start", child.start))
        try:
            EVENTS.append(await WAYS[way](child.result, job_id))
        except (zc.NoSuchJob, zc.JobCancelled) as error:
            EVENTS.append(type(error))


async def inside(result: Any, job_id: str) -> str:
    return await result(job_id)


async def beside_a_sleep(result: Any, job_id: str) -> str:
    async def remind() -> None:
        await zc.sleep("remind", 200)
        EVENTS.append("reminded")

    return (await asyncio.gather(zc.step("wait", result, job_id), remind()))[0]


async def after_an_unsaved_result(result: Any, job_id: str) -> str:
    other = children["other"].work
    other_id = await zc.step("other", other.start)
    await zc.step("go", other.signal, "go")
    await other.result(other_id)
    return await result(job_id)


WAYS = {
    "direct": inside,
    "step": lambda result, job_id: zc.step("wait", result, job_id),
    "beside a sleep": beside_a_sleep,
    "inside a step": lambda result, job_id: zc.step("wait", inside, result, job_id),
    "timeout": lambda result, job_id: result(job_id, timeout_s=1_000),
    "unsaved id": inside,
    "unsaved result": after_an_unsaved_result,
}
children, parents = zc.Workers(Child), zc.Workers(Parent, shards=4)


async def program() -> None:
    await zc.Supervisor.start_link([children, parents])
    await zc.forever()


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    EVENTS.clear()
    with Simulation(1, 2) as simulation:
        simulation.start("a", program)
        simulation.run_ms(3_000)
        yield simulation


def begin(simulation: Simulation, way: str = "step") -> str:
    """Return the status of the parent after more than a minute."""
    simulation.run_on("a", lambda: parents["p"].work.start(way))
    simulation.run_ms(65_000)
    return simulation.run_on("a", parents["p"].work.list)[0].status


def end_child(simulation: Simulation) -> None:
    assert simulation.run_on("a", lambda: children["c"].work.signal("go", "result"))
    simulation.run_ms(200)


@pytest.mark.parametrize("way", ["direct", "step"])
def test_both_workers_sleep_and_the_parent_continues_at_once(simulation, way):
    assert begin(simulation, way) == "suspended"
    simulation.run_ms(50_000)
    assert simulation.at("a", lambda: awake_servers("awaited_children").count) == 0
    assert simulation.at("a", lambda: awake_servers("waiting_parents").count) == 0
    simulation.crash("a")
    simulation.restart("a")
    simulation.run_ms(3_000)
    end_child(simulation)
    assert EVENTS == ["init", "init", "result"]


@pytest.mark.parametrize("way", ["inside a step", "timeout", "unsaved id", "unsaved result"])
def test_a_job_that_could_not_resume_its_wait_stays_in_memory(simulation, way):
    assert begin(simulation, way) == "running"
    end_child(simulation)
    assert EVENTS == ["init", "result"]


def test_a_job_that_nobody_would_wake_stays_in_memory(simulation, monkeypatch):
    monkeypatch.setattr(record, "WAITERS_MAX", 0)
    assert begin(simulation) == "running"
    end_child(simulation)
    assert "result" in EVENTS


def test_a_sleep_beside_the_wait_ends_on_time(simulation):
    assert begin(simulation, "beside a sleep") == "suspended"
    simulation.eventually(lambda: "reminded" in EVENTS, 141_000, step_ms=1_000)
    end_child(simulation)
    assert "result" in EVENTS


def test_a_lost_wake_up_only_delays_the_parent(simulation, monkeypatch):
    begin(simulation)
    monkeypatch.setattr(worker_calls, "IN_FLIGHT_MAX", 0)
    end_child(simulation)
    assert "result" not in EVENTS
    simulation.eventually(lambda: "result" in EVENTS, 305_000, step_ms=5_000)


def test_a_node_without_the_parents_kind_passes_the_wake_up_on(simulation):
    async def host(workers: Any) -> None:
        await zc.Supervisor.start_link([workers])
        await zc.forever()

    begin(simulation)
    simulation.stop("a")
    simulation.start("a", lambda: host(children))
    simulation.start("b", lambda: host(parents))
    simulation.run_ms(5_000)
    end_child(simulation)
    assert EVENTS[:2] == ["init", "init"]


@pytest.mark.parametrize("is_last", [True, False])
def test_a_child_that_ends_as_its_node_stops_wakes_its_parent(simulation, monkeypatch, is_last):
    async def wake_slowly(*waiter: str) -> None:
        await asyncio.sleep(0.5)
        await wake(*waiter)

    wake = worker_calls._wake
    monkeypatch.setattr(worker_calls, "_wake", wake_slowly)
    begin(simulation)
    simulation.run_on("a", lambda: children["c"].work.signal("go", "slowly"))
    if not is_last:
        simulation.start("b", program)
    simulation.run_ms(1_500)
    simulation.stop("a")
    simulation.restart("a")
    simulation.eventually(lambda: "result" in EVENTS, 10_000)


def test_a_cancelled_child_wakes_its_parent(simulation):
    begin(simulation)
    simulation.run_on("a", children["c"].work.cancel.__call__)
    simulation.eventually(lambda: zc.JobCancelled in EVENTS, 200)


def test_the_parent_of_a_forgotten_child_gets_no_such_job(simulation):
    begin(simulation)
    assert simulation.run_on("a", lambda: zc.forget("awaited_children", "c"))
    simulation.eventually(lambda: zc.NoSuchJob in EVENTS, 305_000, step_ms=5_000)
    assert not simulation.run_on("a", lambda: zc.forget("awaited_children", "c"))


def test_a_forgotten_parent_is_not_started_again(simulation):
    begin(simulation)
    simulation.run_ms(20_000)
    assert simulation.run_on("a", lambda: zc.forget("waiting_parents", "p"))
    end_child(simulation)
    assert EVENTS == ["init"]
