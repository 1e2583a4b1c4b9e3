"""Baseline no_limit: ten callers run the same jobs one after another. It is what a limit would reach if it were free.

A caller starts its next job where a slot is released: after the commit of the job's end, or of its step.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import ClassVar

import zmqcluster as zc
from benchmarks.harness.contender import Figures, scaled, serve
from benchmarks.jobs.jobs_waiting import until
from benchmarks.jobs.limits_ours import EMPTY_COUNT, SLOW_COUNT, STEP_S
from benchmarks.jobs.limits_tasks import SLOTS_COUNT, Steps, work
from benchmarks.plan import BUSY, QUEUES
from tests.support.postgres_server import new_database
from zmqcluster.durable.state.state_writer import awake_servers

KIND = "benchmark sleeping tasks without a limit"
CASES = [(True, True), (False, False)]  # is_awake and is_whole, as in the JOBS of limits_ours.py
saved_steps: dict[str, asyncio.Event] = {}  # by the key of the worker


class Task(zc.GenServer, durable="benchmark tasks without a limit"):
    @zc.call
    def wake(self) -> None:
        """Start the worker."""

    @zc.job
    async def one_step(task: Task, key: str, duration_s: float) -> None:
        await zc.step("work", work, "", duration_s)
        saved_steps.pop(key).set()


class SleepingTask(Task, durable=KIND):
    sleep_after_s: ClassVar = 1.0


awake, asleep = zc.Workers(Task), zc.Workers(SleepingTask, shards=16)


async def run_in_turn(tasks: zc.Workers, keys: Iterator[str], is_whole: bool, duration_s: float) -> None:
    for key in keys:
        job, saved = tasks[key].one_step, saved_steps.setdefault(key, asyncio.Event())
        job_id = await job.start(key, duration_s)
        await (job.result(job_id) if is_whole else saved.wait())


async def jobs_per_s(is_awake: bool, is_whole: bool, count: int, duration_s: float) -> float:
    Steps.tenants, Steps.spans_s = [], []
    tasks, keys = awake if is_awake else asleep, list(map(str, range(count)))
    await zc.Supervisor.start_link([tasks])
    await asyncio.gather(*(tasks[key].wake() for key in keys))
    await until(lambda: not awake_servers(KIND).count)
    left, began_s = iter(keys), time.perf_counter()
    await asyncio.gather(*(run_in_turn(tasks, left, is_whole, duration_s) for _ in range(SLOTS_COUNT)))
    return count / (Steps.spans_s[-1][1] - began_s)


def rates(count: int, duration_s: float) -> list[float]:
    return [zc.run(jobs_per_s, *case, scaled(count), duration_s, store=new_database()) for case in CASES]


def queue() -> Figures:
    return dict(zip(QUEUES, rates(EMPTY_COUNT, 0), strict=True))


def busy() -> Figures:
    return {name: rate * STEP_S / SLOTS_COUNT for name, rate in zip(BUSY, rates(SLOW_COUNT, STEP_S), strict=True)}


if __name__ == "__main__":
    serve({"limits.queue": queue, "limits.busy": busy})
