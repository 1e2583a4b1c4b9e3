"""Calls through ``Workers`` on one node. Each request gets a node of its own.

workers.call              ``await donors[key].read()`` a second, by one process, to 100 workers in turn
workers.call_task         the same by an asyncio task, as in a web handler
workers.read_calls        the time of such a read, over that of a call to plain servers by their handles
workers.read_calls_shards the same with shards
workers.change_handles    the time of a change by 1,000 callers, over that of the same change by handle
workers.failover_ms       see workers_failover.py
"""

from __future__ import annotations

import asyncio
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial

import zmqcluster as zc
from benchmarks.harness.contender import Figures, scaled, serve
from benchmarks.workers.workers_failover import failover

KEYS = [f"donor {number}" for number in range(100)]
WRITERS_COUNT, CHANGES_COUNT = 1_000, 5
SHARDS = 1024
PAIRS_COUNT = 7  # the two sides of a ratio are timed in turns


class Plain(zc.GenServer):
    total = 0

    @zc.call
    def read(self) -> int:
        return self.total


class Donor(zc.GenServer, durable="benchmark calls"):
    total: int = 0

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.total

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total


async def time_s(work: Callable[[], Awaitable[object]]) -> float:
    began_s = time.perf_counter()
    await work()
    return time.perf_counter() - began_s


async def ratio(work: Callable[[], Awaitable[object]], baseline: Callable[[], Awaitable[object]]) -> float:
    return statistics.median([await time_s(work) / await time_s(baseline) for _ in range(PAIRS_COUNT)])


async def read_all(donors: zc.Workers[Donor], keys: list[str]) -> None:
    for key in keys:
        await donors[key].read()


async def call(donors: zc.Workers[Donor]) -> float:
    keys = KEYS * (scaled(100_000) // len(KEYS))
    return len(keys) / await time_s(partial(read_all, donors, keys))


async def call_task(donors: zc.Workers[Donor]) -> float:
    return await asyncio.Task(call(donors))


async def read_calls(donors: zc.Workers[Donor]) -> float:
    repeats = scaled(20_000) // len(KEYS)
    servers = [await Plain.start() for _ in KEYS] * repeats

    async def read_plain() -> None:
        for server in servers:
            await server.read()

    return await ratio(partial(read_all, donors, KEYS * repeats), read_plain)


async def change_handles(donors: zc.Workers[Donor]) -> float:
    keys = [f"writer {number}" for number in range(scaled(WRITERS_COUNT))]
    await donors.start_many(keys)
    servers = [await Donor.start(name=f"server of {key}") for key in keys]

    async def by_key(key: str) -> None:
        for _ in range(CHANGES_COUNT):
            await donors[key].give(1)

    async def by_handle(server: Donor) -> None:
        for _ in range(CHANGES_COUNT):
            await server.give(1)

    return await ratio(lambda: asyncio.gather(*map(by_key, keys)), lambda: asyncio.gather(*map(by_handle, servers)))


def measure(name: str, work: Callable[[zc.Workers[Donor]], Awaitable[float]], shards: int | None) -> Figures:
    async def main() -> float:
        donors = zc.Workers(Donor, shards=shards)
        await zc.Supervisor.start_link([donors])
        await read_all(donors, KEYS)
        return await work(donors)

    with tempfile.TemporaryDirectory() as folder:
        return {name: zc.run(main, store=f"{folder}/state.db")}


if __name__ == "__main__":
    rows = [(f"workers.{work.__name__}", work, None) for work in (call, call_task, read_calls, change_handles)]
    rows += [("workers.read_calls_shards", read_calls, SHARDS)]
    serve({"workers.failover_ms": failover, **{row[0]: partial(measure, *row) for row in rows}})
