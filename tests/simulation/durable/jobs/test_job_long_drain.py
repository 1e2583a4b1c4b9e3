"""By default a stopping node gives running steps most of its time, and its other workers move meanwhile."""

import asyncio
import re
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

KEYS = [f"k{number}" for number in range(24)]
BEGUN: list[tuple[str, str, str]] = []  # the step, the key and the node
LAYOUTS = pytest.mark.parametrize("shards", [None, 8])

slots = zc.Limit("long_drain", running=3)


class Export(zc.GenServer, durable="long_drain_exports"):
    @zc.call
    def where(self) -> str:
        return zc.node().name[0]

    @zc.job
    async def run(export: Export, duration_s: float, other: str = "") -> None:
        await zc.step("first", work, "first", duration_s, other, limit=slots)
        await zc.step("second", work, "second", 0, "")


class Report(Export, durable="long_drain_reports"):
    pass


async def work(step: str, duration_s: float, other: str) -> None:
    BEGUN.append((step, zc.own_key(), zc.node().name[0]))
    await asyncio.sleep(duration_s)
    if other:
        await exports[other].where()


exports = zc.Workers(Export)
reports = zc.Workers(Report)


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    BEGUN.clear()
    with Simulation(1, 3) as simulation:
        yield simulation


def start(simulation: Simulation, names: str, **options: Any) -> None:
    async def program() -> None:
        await zc.Supervisor.start_link([zc.Workers(Export, **options), reports, slots])
        await zc.forever()

    for name in names:
        simulation.start(name, program)
    simulation.run_ms(3_000)


def begin(simulation: Simulation, worker: Export, *arguments: Any) -> None:
    simulation.run_on("a", lambda: worker.run.start(*arguments))
    simulation.run_ms(200)


def keys_on(simulation: Simulation, name: str) -> list[str]:
    return [key for key in KEYS if simulation.run_on("a", exports[key].where.__call__, 1_000) == name]


def stop(simulation: Simulation, names: str) -> float:
    began_s = simulation.loop.time()
    for name in names:
        simulation.stop(name, wait=False)
    simulation.eventually(lambda: not {*names} & {*simulation.running}, 70_000)
    return simulation.loop.time() - began_s


@LAYOUTS
@pytest.mark.parametrize("names", ["a", "ab"])
def test_the_last_nodes_save_long_steps_of_all_kinds_at_once(simulation, names, shards):
    """The steps end with a call to a sleeping worker, which a stopping node has to start."""
    start(simulation, names, shards=shards)
    begin(simulation, exports["k0"], 20, "asleep")
    begin(simulation, reports["k1"], 20, "asleep too")
    assert 19 < stop(simulation, names) < 22
    start(simulation, "a", shards=shards)
    simulation.eventually(lambda: len(BEGUN) >= 4, 20_000)
    assert [step for step, _, _ in BEGUN] == ["first", "first", "second", "second"]


def test_an_endless_step_gets_four_fifths_of_the_nodes_time(simulation, caplog):
    start(simulation, "a")
    begin(simulation, exports["k0"], 1e6)
    begin(simulation, reports["k0"], 1e6)
    assert 48 <= stop(simulation, "a") < 49
    first = next(message for message in caplog.messages if message.startswith("stopping"))
    jobs = [rf"a step of the job run \(\w+\) of long_drain_{kind} 'k0'" for kind in ("exports", "reports")]
    assert re.fullmatch(f"stopping: waiting for {', '.join(jobs)}, at most 46 s more", first)


def test_an_explicit_shutdown_s_bounds_steps_even_if_it_is_the_default(simulation):
    start(simulation, "a", shutdown_s=5.0)
    begin(simulation, exports["k0"], 1e6)
    assert 5 <= stop(simulation, "a") < 6


def test_workers_that_stop_without_their_node_wait_five_seconds(simulation):
    async def start_and_stop() -> float:
        supervisor = await zc.Supervisor.start_link([slots, exports])
        await exports["k0"].run.start(1e6)
        await asyncio.sleep(1)
        began_s = simulation.loop.time()
        await zc.stop(supervisor.pid)
        return simulation.loop.time() - began_s

    simulation.start("a", zc.forever)
    assert 5 <= simulation.run_on("a", start_and_stop, 60_000) < 6


@LAYOUTS
def test_other_workers_move_and_run_their_jobs_while_a_step_drains(simulation, shards):
    start(simulation, "b", shards=shards)  # it has the limit
    start(simulation, "a", shards=shards)
    slow, quick, idle, *_ = keys_on(simulation, "b")
    begin(simulation, exports[slow], 30, "asleep")
    begin(simulation, exports[quick], 4)
    simulation.stop("b", wait=False)
    simulation.run_ms(2_000)
    assert keys_on(simulation, "b") == [slow, quick]
    begin(simulation, exports[idle], 0)
    simulation.run_ms(4_000)
    assert keys_on(simulation, "b") == [slow]
    assert {("second", quick, "a"), ("second", idle, "a")} <= {*BEGUN}
    simulation.run_on("a", lambda: exports.start(slow), 1_000)
    assert 22 < stop(simulation, "b") < 26
    simulation.eventually(lambda: ("second", slow, "a") in BEGUN, 3_000)
    assert len(BEGUN) == 6


@LAYOUTS
def test_idle_workers_move_to_a_node_that_joins_during_the_drain(simulation, shards):
    start(simulation, "a", shards=shards)
    assert keys_on(simulation, "a") == KEYS
    begin(simulation, exports["k0"], 30)
    simulation.stop("a", wait=False)
    simulation.run_ms(5_000)
    start(simulation, "b", shards=shards)
    simulation.run_ms(2_000)
    assert keys_on(simulation, "a") == ["k0"]


@LAYOUTS
def test_a_node_takes_workers_again_if_its_successor_stops_during_the_drain(simulation, shards):
    start(simulation, "ab", shards=shards)
    slow, idle, *_ = keys_on(simulation, "a")
    begin(simulation, exports[slow], 20, idle)
    simulation.stop("a", wait=False)
    simulation.run_ms(2_000)
    assert keys_on(simulation, "a") == [slow]
    assert stop(simulation, "ab") < 20


@pytest.mark.parametrize("label", ["gpu", lambda _: ["gpu"]])
def test_a_step_can_start_a_worker_that_only_its_stopping_node_has_the_labels_for(simulation, label):
    async def program() -> None:
        labels = ["gpu"] if zc.node().name[0] == "a" else []
        placed = zc.ClusterSupervisor("placed", distribution=zc.OnLabels(label), labels=labels)
        await zc.Supervisor.start_link([zc.Workers(Export, supervisor=placed), reports, slots])
        await zc.forever()

    simulation.start("a", program)
    simulation.run_ms(3_000)
    begin(simulation, reports["k0"], 8, "asleep")
    simulation.start("b", program)
    simulation.run_ms(3_000)
    assert stop(simulation, "a") < 6
