"""The rows ``crashes.*``: the bad messages that a server gets through in a second of its program's CPU time.

Each of them crashes the server, which its supervisor restarts. benchmarks/README.md describes the rows.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections import Counter
from functools import partial
from typing import Any

import zmqcluster as zc
from benchmarks.harness.contender import Figures, scaled, serve_async

MESSAGES_COUNT = scaled(500)
LOAD_S_MAX = 50.0

bus = zc.AsyncBus("crashes")
starts: Counter[str] = Counter()  # by the name of the row, which is also its topic
has_price = asyncio.Event()


class Pricer(zc.GenServer):
    async def init(self, row: str) -> None:
        starts[row] += 1
        if row != "handle":
            await bus.on(row, self.update)
        if row == "singleton":
            await bus.serve("quote", self.quote)

    @zc.cast
    def update(self, tick: zc.Message[Any]) -> None:
        self.price = tick.value["price"]
        has_price.set()

    @zc.call
    def quote(self) -> Any:
        return self.price


async def flood(row: str) -> Figures:
    await bus.subscribers(row, min_count=1)
    has_price.clear()
    earlier_count = starts[row]
    began_s = time.process_time()
    async with asyncio.timeout(LOAD_S_MAX):
        for number in range(MESSAGES_COUNT):
            await bus.publish(row, {"number": number})
        await bus.publish(row, {"price": 1})
        await has_price.wait()
    cpu_s = time.process_time() - began_s
    if (restarts_count := starts[row] - earlier_count) != MESSAGES_COUNT:
        raise RuntimeError(f"{MESSAGES_COUNT} bad messages have caused {restarts_count} restarts")
    return {f"crashes.{row}": MESSAGES_COUNT / cpu_s}


async def main() -> None:
    servers = zc.ClusterSupervisor("servers")
    children = [zc.ChildSpec(row, Pricer, (row,), name=row) for row in ("handle", "init")]
    await zc.Supervisor.start_link([bus, servers, zc.Singleton(servers, "pricer", Pricer, "singleton"), *children])
    await bus.on("handle", Pricer.at("handle").update)
    await serve_async({f"crashes.{row}": partial(flood, row) for row in ("handle", "init", "singleton")})


if __name__ == "__main__":
    logging.basicConfig(handlers=[logging.NullHandler()])  # the first crashes of each minute are reported
    zc.run(main, name=f"crashes-{os.getpid()}@127.0.0.1")
