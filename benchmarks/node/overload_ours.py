"""Goodput of one server under ten times its capacity. README.md has the method; beam/overload_bench.erl is its twin."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable

import zmqcluster as zc
from benchmarks.harness.contender import Figures, scaled, serve
from benchmarks.node.overload_starts import SHARDS, measure

HANDLER_S = 0.01
TIMEOUT_S = 1.0
TIMES = 10
LOAD_MS = 10_000
CAPACITY_MS = 1_000
CAPACITY_CALLERS_COUNT = 3

clock = time.perf_counter


class Slow(zc.GenServer):
    @zc.call
    async def work(self) -> None:
        await asyncio.sleep(HANDLER_S)


async def capacity_per_s(server: Slow) -> float:
    count = scaled(CAPACITY_MS) // 10 // CAPACITY_CALLERS_COUNT

    async def caller() -> None:
        for _ in range(count):
            await server.work()

    began_s = clock()
    await asyncio.gather(*(caller() for _ in range(CAPACITY_CALLERS_COUNT)))
    return count * CAPACITY_CALLERS_COUNT / (clock() - began_s)


async def goodput() -> Figures:
    server = await Slow.start()
    capacity, load_s = await capacity_per_s(server), scaled(LOAD_MS) / 1000
    answered_count = sent_count = 0

    async def call() -> None:
        nonlocal answered_count
        with contextlib.suppress(zc.CallTimeout):
            await server.work.within(TIMEOUT_S)()
            answered_count += 1

    began_s = clock()
    while (passed_s := clock() - began_s) < load_s:
        while sent_count <= passed_s * capacity * TIMES:
            zc.spawn(call)
            sent_count += 1
        await asyncio.sleep(0.001)
    return {"overload.goodput_10x": answered_count / passed_s / capacity}


MEASURES: dict[str, Callable[[], Figures]] = {
    "overload.goodput_10x": lambda: zc.run(goodput),
    "overload.starts_10x": lambda: {"overload.starts_10x": measure(0)[0]},
    "overload.starts_10x_shards": lambda: {"overload.starts_10x_shards": measure(SHARDS)[0]},
}


if __name__ == "__main__":
    logging.getLogger("zmqcluster").setLevel(logging.CRITICAL)  # what is measured is not the terminal
    serve(MEASURES)
