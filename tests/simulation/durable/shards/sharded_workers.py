"""Workers in shards for the simulation tests, and a cluster that runs them."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, ClassVar

import zmqcluster as zc
from zmqcluster.durable.workers.directory import directory_of
from zmqcluster.durable.workers.shards import shard_of
from zmqcluster.testing import SimulatedStore, Simulation

KIND = "test/sharded"
SHARDS = 16
KEYS = [f"k{number}" for number in range(48)]
starts: list[str] = []  # the key of each ``init``


class Meter(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 20.0
    entries: list[Any] = []

    def init(self) -> zc.Ignore | None:
        starts.append(zc.own_key())
        if zc.own_key().startswith("broken"):
            raise ValueError("no such meter")
        return zc.Ignore() if zc.own_key().startswith("ignored") else None

    @zc.call
    def add(self, entry: Any) -> int:
        self.entries.append(entry)
        return len(self.entries)

    @zc.cast
    def note(self, entry: Any) -> None:
        if entry == "crash":
            raise ValueError(entry)
        self.entries.append(entry)

    @zc.cast
    def rest(self) -> zc.Stop:
        return zc.Stop()

    @zc.call
    async def relay(self, other: str, after_s: float) -> None:
        await asyncio.sleep(after_s)
        await meters[other].add("relayed")

    @zc.call(read_only=True)
    def read(self) -> list[Any]:
        return self.entries

    @zc.call(read_only=True)
    def instance(self) -> zc.Pid:
        return zc.self()

    def handle_call(self, request: Any, caller: Any) -> Any:
        return request, zc.own_key()


meters = zc.Workers(Meter, shards=SHARDS)


async def member(workers: Any) -> None:
    await zc.Supervisor.start_link([workers])
    await zc.forever()


def join(cluster: Simulation, name: str, workers: Any = meters) -> None:
    cluster.start(name, partial(member, workers))
    cluster.run_ms(1)


@contextmanager
def running(workers: Any = meters, seed: int = 1, names: str = "abc", store: Any = None) -> Iterator[Simulation]:
    """Nodes with ``workers``. The node ``d`` can join later."""
    starts.clear()
    with Simulation(seed, list("abcde"), store=store or SimulatedStore(seed)) as cluster:
        for name in names:
            join(cluster, name, workers)
        cluster.run_ms(1_000)
        yield cluster


def counts(cluster: Simulation, attribute: str = "workers_count") -> dict[str, int]:
    return {name: cluster.at(name, lambda: getattr(directory_of(KIND), attribute)) for name in cluster.running}


def key_on(cluster: Simulation, name: str, prefix: str = "x", workers: Any = meters) -> str:
    """Return a key that was never used, and whose shard runs on this node."""
    cluster.run_on(name, lambda: workers.start_many(KEYS))
    cluster.run_ms(100)
    numbers = cluster.at(name, lambda: sorted(directory_of(KIND).sharded(SHARDS).local.pids))
    return next(key for number in itertools.count() if shard_of(key := f"{prefix}{number}", SHARDS) in numbers)
