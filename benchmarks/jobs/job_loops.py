"""The CPU time of one signal, as the rounds before it, the waits beside it or the jobs of its worker grow tenfold.

    python -m benchmarks.jobs.job_loops [rounds] [waits] [jobs]

Signals come a second apart in virtual time, so the figures have no waiting and no disk in them. Each includes the
beginning of its wait, and is the best of two runs.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import time
from collections.abc import Awaitable, Callable

import zmqcluster as zc
from zmqcluster.testing import SimulatedStore, VirtualLoop

COUNTS = (10, 100, 1_000)
RUNS_COUNT = 2


async def echo(value: int) -> int:
    return value


class Listener(zc.GenServer, durable="benchmark listeners"):
    @zc.job
    async def rounds(listener: Listener, count: int) -> None:
        for number in range(count):
            await zc.step(f"answer {number}", echo, await zc.wait("next"))

    @zc.job
    async def waits(listener: Listener, count: int) -> None:
        await asyncio.gather(*(zc.wait(f"part {number}") for number in range(count)))


listeners = zc.Workers(Listener)


async def rounds(count: int) -> None:
    """One job that waits, runs a step, and waits again."""
    job = listeners["one"].rounds
    job_id = await job.start(count)
    for number in range(count):
        await asyncio.sleep(1)
        assert await job.signal("next", number)
    await job.result(job_id)


async def waits(count: int) -> None:
    """One job that waits for all its signals at once."""
    job = listeners["one"].waits
    job_id = await job.start(count)
    for number in range(count):
        await asyncio.sleep(1)
        assert await job.signal(f"part {number}")
    await job.result(job_id)


async def jobs(count: int) -> None:
    """Jobs of one worker that wait for one signal each."""
    job = listeners["one"].rounds
    job_ids = await asyncio.gather(*(job.start(1) for _ in range(count)))
    for job_id in job_ids:
        await asyncio.sleep(1)
        assert await job.signal("next", 0, job_id=job_id)
    await job.result(job_ids[-1])


def cpu_s(scenario: Callable[[int], Awaitable[None]], count: int) -> float:
    async def main() -> float:
        await zc.Supervisor.start_link([listeners])
        began_s = time.process_time()
        await scenario(count)
        return time.process_time() - began_s

    spent_s: float = VirtualLoop().run(zc.run_node(zc.Node(store=SimulatedStore()), main))
    return spent_s


def main() -> None:
    logging.disable(logging.WARNING)
    for scenario in (rounds, waits, jobs):
        if sys.argv[1:] and scenario.__name__ not in sys.argv[1:]:
            continue
        earlier_us = None
        for count in COUNTS:
            each_us = min(cpu_s(scenario, count) for _ in range(RUNS_COUNT)) / count * 1e6
            ratio = "" if earlier_us is None else f", {each_us / earlier_us:.2f} times the line above"
            print(f"{count:5,} {scenario.__name__:6} {each_us:7,.0f} us each{ratio}")
            earlier_us = each_us


if __name__ == "__main__":
    main()
