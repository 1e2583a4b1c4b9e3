"""What awake workers cost their node: bytes, objects for the garbage collector, and requests to the store."""

import asyncio
import gc
import tracemalloc
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.durable.shards.sharded_workers import KEYS, KIND, SHARDS, Meter, meters, running
from zmqcluster.cluster.registry.server import RegistryServer
from zmqcluster.durable.state.saved_state import ASLEEP
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change


class Sensor(zc.GenServer, durable="test sensors that are measured"):
    seen: int = 0

    @zc.call
    def report(self) -> None:
        self.seen += 1


class CountingStore(MemoryStore):
    checked_count = 0

    async def check(self, changes: list[Change]) -> list[bool]:
        self.checked_count += len(changes)
        return await super().check(changes)


class ForgetfulStore(MemoryStore):
    """Takes no memory."""

    async def save(self, changes: list[Change]) -> list[bool]:
        return [True] * len(changes)


def test_bytes_of_a_worker_in_a_shard_and_its_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    sensors, count, named = zc.Workers(Sensor, shards=16), 800, []

    async def wake(numbers: range) -> int:
        for first in numbers[::100]:
            await asyncio.gather(*(sensors[f"sensor-{first + each}"].report() for each in range(100)))
        await asyncio.sleep(0)
        gc.collect()
        return len(gc.get_objects())

    async def main() -> tuple[float, float]:
        await zc.Supervisor.start_link([sensors])
        objects_count = await wake(range(-200, 0))
        tracemalloc.start()
        try:
            objects_count = await wake(range(count)) - objects_count
            return tracemalloc.get_traced_memory()[0] / count, objects_count / count
        finally:
            tracemalloc.stop()
            monkeypatch.setattr(RegistryServer, "register_now", lambda _, key, *__: named.append(key))

    monkeypatch.setattr("zmqcluster.durable.workers.shards.GRACE_S", 0.0)
    size_bytes, objects_count = zc.run(main, store=ForgetfulStore())
    assert size_bytes < 1_400
    assert objects_count < 0.1
    assert named == []  # only a busy worker outlasts its shard


def test_idle_workers_in_shards_are_checked_when_they_are_called() -> None:
    store = CountingStore()
    with running(names="abcde", store=store) as cluster:  # while a listed node is missing, each read is checked
        cluster.run_ms(11_000)  # nobody suspects a second instance any more
        cluster.run_on("a", lambda: asyncio.gather(*(meters[key].add(1) for key in KEYS)))
        store.checked_count = 0
        cluster.run_ms(16_000)
        assert store.checked_count == 0
        assert [cluster.run_on(name, meters["k1"].read) for name in "abc"] == [[1]] * 3
        assert store.checked_count == 2  # its revision, and whether its row still exists


@pytest.mark.parametrize("shards", [None, SHARDS])
def test_max_awake_bounds_each_node_and_loses_nothing(shards: int | None) -> None:
    workers = zc.Workers(Meter, shards=shards, max_awake=3)

    async def use() -> list[Any]:
        for number in range(2):
            for key in KEYS:
                workers[key].note(number)
                await workers[key].add(-number)
        return [await workers[key].read() for key in KEYS]

    with running(workers) as cluster:
        assert cluster.run_on("a", use, 120_000) == [[0, 0, 1, -1]] * len(KEYS)
        cluster.run_ms(2_000)
        assert [cluster.at(name, lambda: awake_servers(KIND).count) for name in "abc"] == [3, 3, 3]


def test_terminate_runs_when_a_worker_is_evicted_and_when_its_node_stops() -> None:
    ended: dict[str, object] = {}

    class Valve(zc.GenServer, durable="test valves that close"):
        is_open: bool = True

        def init(self) -> None:
            zc.trap_exits(True)

        @zc.call
        def read(self) -> bool:
            return self.is_open

        def terminate(self, reason: object) -> None:
            ended[zc.own_key()], self.is_open = reason, False

    valves = zc.Workers(Valve, shards=2, max_awake=2)

    async def main() -> None:
        await zc.Supervisor.start_link([valves])
        for key in "abc":
            await valves[key].read()
        await wait_until(lambda: "a" in ended, 10.0)

    store = MemoryStore()
    zc.run(main, store=store)
    assert {key: reason == ASLEEP for key, reason in ended.items()} == {"a": True, "b": False, "c": False}
    assert [zc.decode(saved.state) for _, saved in store.rows.values()] == [{"is_open": False}] * 3
