"""Workers in shards, as the dashboard, ``top``, metrics and errors show them; in virtual time."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import node_of
from tests.unit.tools.dashboard.test_workers import ask, view_of
from zmqcluster.core import current_scheduler
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring import inspect, top
from zmqcluster.tools.monitoring.metrics import METRICS
from zmqcluster.tools.monitoring.worker_counts import kind_counts

KIND = "seen/meters"
KEYS = [f"m{number}" for number in range(40)]


class Meter(zc.GenServer, durable=KIND):
    total: int = 0

    @zc.call
    def add(self) -> int:
        self.total += 1
        return self.total

    @zc.call
    async def wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


METERS = zc.Workers(Meter, shards=4)


async def main(workers: zc.Workers[Meter]) -> None:
    await inspect.serve()
    await zc.Supervisor.start_link([workers])
    await zc.forever()


async def add_to_all() -> None:
    for key in KEYS:
        await METERS[key].add()


@contextmanager
def cluster(workers: zc.Workers[Meter] = METERS) -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, partial(main, workers))
        simulation.run_ms(1_000)
        simulation.run_on("a", add_to_all)
        simulation.run_ms(100)
        yield simulation


def metric(simulation: Simulation, name: str) -> list[Any]:
    (read,) = [each.read for each in METRICS if each.name == f"zmqcluster_{name}"]
    return [sample.value for node in simulation.running for sample in read(simulation.node(node))]


def keys_of_b(simulation: Simulation) -> list[str]:
    async def find() -> list[str]:
        return [key for key in KEYS if node_of(METERS, key) == simulation.full_name("b")]

    return simulation.run_on("a", find)


def screen_of(simulation: Simulation, name: str) -> list[str]:
    async def screen() -> list[str]:
        return [*top.screen(inspect.node(), inspect.tree(), [], kinds=kind_counts(current_scheduler()))]

    return simulation.run_on(name, screen)


def test_workers_in_shards_are_counted_and_not_listed() -> None:
    async def labels() -> list[str]:
        inspector = inspect.at(zc.node().name)
        return [each.label for each in (*inspect.processes(), *await inspector.processes("memory_bytes"))]

    with cluster() as simulation:
        view, screen = view_of(simulation), screen_of(simulation, "a")
        awake, shards = metric(simulation, "workers_awake"), metric(simulation, "shards")
        assert not any(label.startswith("Meter") for label in simulation.run_on("a", labels))
    (kind,) = view["kinds"]
    assert (sum(awake), sum(shards), kind["in_use"]) == (40, 4, [4])
    assert [node["workers"] for node in view["nodes"]] == [*kind["awake"].values()] == awake
    assert f"  workers {KIND}: {awake[0]} awake in {shards[0]} of 4 shards" in screen
    assert sum(int(line.split()[-2]) for line in screen if line.lstrip().startswith("Shard ")) == awake[0]


def test_evictions_are_counted_and_looking_wakes_no_worker() -> None:
    with cluster(zc.Workers(Meter, shards=4, max_awake=5)) as simulation:
        page = ask(simulation, "/worker", kind=KIND, key="m0")
        assert (page["instances"], page["shard"]["count"]) == ([], 4)
        assert [each["state"] for each in ask(simulation, "/find", text="m0")] == ["asleep"]
        assert metric(simulation, "workers_awake") == metric(simulation, "workers_max_awake") == [5, 5]
        assert sum(metric(simulation, "workers_evicted_total")) == 30


def test_a_worker_of_another_node_is_found_even_without_a_saved_state() -> None:
    with cluster() as simulation:
        key, b = keys_of_b(simulation)[0], simulation.full_name("b")
        page = ask(simulation, "/worker", kind=KIND, key=key)
        assert [each["node"] for each in page["instances"]] == [page["shard"]["node"]] == [b]
        simulation.run_on("a", lambda: METERS["unsaved"].wait(0))
        assert [each["state"] for each in ask(simulation, "/find", text="unsaved")] == ["running"]
        assert ask(simulation, "/find", text="shard") == []
        request = ("call text", KIND, key, "add", (), {}, False, 1.0)
        assert "reply" in simulation.run_on("a", lambda: inspect.ask_about_workers(zc.node().name, request, 2.0))
        simulation.block("b")
        assert [each["state"] for each in ask(simulation, "/find", text=key)] == ["unknown"]


def test_nodes_that_differ_during_a_deploy_are_named() -> None:
    with cluster() as simulation:
        simulation.crash("b")
        simulation.run_ms(1_000)
        simulation.start("b", partial(main, zc.Workers(Meter, shards=8)))
        simulation.run_ms(3_000)
        view, screen = view_of(simulation), screen_of(simulation, "b")
        assert (metric(simulation, "shards_configured"), metric(simulation, "shards_in_use")) == ([4, 8], [4, 4])
        assert f"    shards=4 is in use; this node has shards=8, unlike {simulation.full_name('a')}" in screen
    assert "shards=4 on a; shards=8 on b. Until all agree, shards=4 stays in use." in str(view["sentences"])
    assert any(" shard" in event["text"] for event in view["events"] if event["kind"] == "supervisor.taken")


def test_a_timeout_names_the_worker_and_not_its_address() -> None:
    with cluster() as simulation:
        key = keys_of_b(simulation)[0]
        with pytest.raises(zc.CallTimeout) as raised:
            simulation.run_on("a", lambda: METERS[key].wait.within(0.1)(1))
        assert f"from {METERS.names.via(key)} on {simulation.full_name('b')} to wait(int)" in str(raised.value)
