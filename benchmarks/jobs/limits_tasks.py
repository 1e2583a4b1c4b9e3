"""The task queue that the rows ``limits.*`` measure. Each job has one step, and a worker of its own."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from itertools import count
from typing import ClassVar

import zmqcluster as zc
from benchmarks.commits.commit_ours import WAIT_S, call_from_all
from benchmarks.jobs.jobs_waiting import PAUSE_S, until
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.state.state_writer import awake_servers

KIND = "benchmark sleeping tasks"
SLOTS_COUNT = 10

slots = zc.Limit("benchmark", running=0)
keys = map(str, count())


class Steps:
    """What the steps have done: the tenant of each that has begun, and the times of each that has ended."""

    tenants: ClassVar[list[str]] = []
    spans_s: ClassVar[list[tuple[float, float]]] = []


async def work(tenant: str, duration_s: float) -> None:
    began_s = time.perf_counter()
    Steps.tenants.append(tenant)
    assert len(Steps.tenants) - len(Steps.spans_s) <= SLOTS_COUNT
    if duration_s:
        await asyncio.sleep(duration_s)
    Steps.spans_s.append((began_s, time.perf_counter()))


class Task(zc.GenServer, durable="benchmark tasks"):
    @zc.job(limit=lambda tenant, _: slots(group=tenant))
    async def limited_job(task: Task, tenant: str, duration_s: float) -> None:
        await zc.step("work", work, tenant, duration_s)

    @zc.job
    async def limited_step(task: Task, tenant: str, duration_s: float) -> None:
        await zc.step("work", work, tenant, duration_s, limit=slots(group=tenant))


class SleepingTask(Task, durable=KIND):
    sleep_after_s: ClassVar = 1.0


awake, asleep = zc.Workers(Task), zc.Workers(SleepingTask, shards=16)


async def start_tree() -> None:
    Steps.tenants, Steps.spans_s = [], []
    await zc.Supervisor.start_link([slots, awake, asleep])


async def enqueue(tasks: zc.Workers, job: str, tenants: Iterable[str], duration_s: float) -> None:
    """Start a job for each of ``tenants``, from 1,000 callers."""
    left = iter(tenants)

    async def start_some(_: int) -> None:
        for tenant in left:
            await getattr(tasks[next(keys)], job).start.within(WAIT_S)(tenant, duration_s)

    await call_from_all(start_some, 1)


async def until_waiting(backlog_count: int) -> None:
    """Wait until the limit has all requests, their attempts have ended, and the workers that can sleep do."""
    async with asyncio.timeout(WAIT_S):
        while (await slots.status()).backlog < backlog_count:
            await asyncio.sleep(PAUSE_S)
    states = list(awake_servers("benchmark tasks").states())
    await until(lambda: not awake_servers(KIND).count and not any(each.find(ServerJobs).is_busy for each in states))


async def drain_s(jobs_count: int) -> float:
    """Open the paused limit, and return the time until so many steps have ended."""
    began_s = time.perf_counter()
    await slots.set(running=SLOTS_COUNT)
    await until(lambda: len(Steps.spans_s) >= jobs_count)
    await slots.reset()
    return Steps.spans_s[jobs_count - 1][1] - began_s
