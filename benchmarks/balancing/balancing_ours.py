"""zmqcluster: each server is a program, and each caller a Bus that knows nothing of the others' requests."""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
import time
from contextlib import AsyncExitStack

import zmqcluster as zc
from benchmarks.balancing.load import CALLERS_COUNT, SERVERS_COUNT, arrivals, figures, work
from benchmarks.harness.contender import Figures, serve_async
from benchmarks.harness.peer import running_peer

TIMEOUT_S = 30


def run_server(name: str) -> None:
    with zc.Bus("bench") as bus:
        bus.serve("work", work)
        bus.serve(name, lambda: None)  # shows that it is ready
        sys.stdin.read()


async def measure(buses: list[zc.AsyncBus]) -> Figures:
    requests = []
    for due_s, caller, work_s in arrivals():
        await asyncio.sleep(due_s - time.monotonic())
        requests.append(asyncio.create_task(buses[caller].request("work", due_s, work_s, timeout_s=TIMEOUT_S)))
    return figures(await asyncio.gather(*requests))


async def main() -> None:
    async with AsyncExitStack() as stack:
        os.environ["ZMQCLUSTER_RUN_DIR"] = stack.enter_context(tempfile.TemporaryDirectory())
        names = [f"server{number}" for number in range(SERVERS_COUNT)]
        for name in names:
            stack.enter_context(running_peer("benchmarks.balancing.balancing_ours", name))
        buses = [await stack.enter_async_context(zc.AsyncBus("bench")) for _ in range(CALLERS_COUNT)]
        for name in names:
            await buses[0].request(name, timeout_s=TIMEOUT_S)
        await serve_async({"balancing.wait": lambda: measure(buses)})


if __name__ == "__main__":
    if sys.argv[1:]:
        run_server(sys.argv[1])
    else:
        asyncio.run(main())
