"""Goodput of a node whose client calls more new workers than it can start. README.md has the method.

``python -m benchmarks.node.overload_starts`` prints all outcomes, also for other loads: see ``--help``.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import logging
import os
import secrets
import sys
import tempfile
import time
from collections import Counter

import zmqcluster as zc
from benchmarks.harness.contender import CALLERS_COUNT, scaled
from benchmarks.harness.peer import running_peer

INIT_MS = 1.0
TIMES = 10
TIMEOUT_S = 2.0
LOAD_MS = 10_000
CAPACITY_MS = 2_000
SHARDS = 64
HOST = "host@127.0.0.1"

clock = time.perf_counter


class Order(zc.GenServer, durable="benchmark orders"):
    seats: int = 0

    def init(self) -> None:
        end_s = time.thread_time() + init_s
        while init_s and time.thread_time() < end_s:
            pass

    @zc.call
    def reserve(self) -> None:
        self.seats += 1


init_s = 0.0


@zc.remote(name="benchmark:processor_s")
def processor_s() -> float:
    return time.process_time()


async def host_s() -> float:
    """Return the processor time of the node."""
    return await zc.erpc.call(HOST, processor_s, timeout_s=30)


async def capacities(orders: zc.Workers[Order]) -> tuple[float, float]:
    """Return the starts in a second, and in a second of the node's processor time."""
    await asyncio.gather(*(orders[f"warm {number}"].reserve.within(30)() for number in range(4 * SHARDS)))
    numbers, before_s, began_s = itertools.count(), await host_s(), clock()

    async def caller() -> None:
        while clock() - began_s < scaled(CAPACITY_MS) / 1000:
            await orders[f"calm {next(numbers)}"].reserve.within(30)()

    await asyncio.gather(*(caller() for _ in range(CALLERS_COUNT)))
    count = next(numbers)
    return count / (clock() - began_s), count / (await host_s() - before_s)


async def rush(orders: zc.Workers[Order], times: float, timeout_s: float) -> tuple[float, str]:
    """Return the goodput as a share of the capacity, and a line with all figures."""
    (capacity, processor_capacity), load_s = await capacities(orders), scaled(LOAD_MS) / 1000
    outcomes: Counter[str] = Counter()
    sent_count = 0

    async def call(number: int) -> None:
        try:
            await orders[f"rush {number}"].reserve.within(timeout_s)()
            outcomes["served"] += 1
        except zc.ClusterError as error:
            outcomes[type(error).__name__] += 1

    before_s, began_s = await host_s(), clock()
    while (passed_s := clock() - began_s) < load_s:
        while sent_count <= passed_s * capacity * times:
            zc.spawn(call, sent_count)
            sent_count += 1
        await asyncio.sleep(0.001)
    goodput = outcomes["served"] / passed_s / capacity
    while outcomes.total() < sent_count:
        await asyncio.sleep(0.01)
    by_processor = outcomes["served"] / (await host_s() - before_s) / processor_capacity
    figures = f"capacity {capacity:,.0f}/s, goodput {goodput:.2f}, by the node's processor time {by_processor:.2f}"
    return goodput, f"{figures}: {dict(outcomes)}"


def measure(
    shards: int, init_ms: float = INIT_MS, times: float = TIMES, timeout_s: float = TIMEOUT_S
) -> tuple[float, str]:
    """As ``rush``, with a new node and a new client. No event loop may run in this thread."""
    orders = zc.Workers(Order, shards=shards or None)

    async def client() -> tuple[float, str]:
        async with zc.client(orders):
            return await rush(orders, times, timeout_s)

    with tempfile.TemporaryDirectory() as folder:
        os.environ.update(ZMQCLUSTER_RUN_DIR=f"{folder}/run", ZMQCLUSTER_COOKIE=secrets.token_hex(16))
        arguments = ("--host", f"{folder}/state.db", "--shards", str(shards), "--init-ms", str(init_ms))
        with running_peer("benchmarks.node.overload_starts", *arguments):
            return asyncio.run(client())


async def host(shards: int) -> None:
    await zc.Supervisor.start_link([zc.Workers(Order, shards=shards or None)])
    await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shards", type=int, nargs="+", default=[0, SHARDS], help="0 for none")
    parser.add_argument("--init-ms", type=float, default=INIT_MS, help="processor time of each init")
    parser.add_argument("--times", type=float, nargs="+", default=[2, TIMES], help="the load, in capacities")
    parser.add_argument("--timeout-s", type=float, default=TIMEOUT_S)
    parser.add_argument("--host", metavar="STORE", help=argparse.SUPPRESS)
    options = parser.parse_args()
    logging.getLogger("zmqcluster").setLevel(logging.CRITICAL)  # what is measured is not the terminal
    if options.host:
        init_s = options.init_ms / 1000
        zc.run(lambda: host(options.shards[0]), name=HOST, topologies=[zc.Local()], store=options.host)
    else:
        for shards, times in itertools.product(options.shards, options.times):
            _, line = measure(shards, options.init_ms, times, options.timeout_s)
            print(f"{shards} shards, {times:g} times: {line}", flush=True)
