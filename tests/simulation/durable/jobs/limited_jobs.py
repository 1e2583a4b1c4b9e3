"""The program of limit_faults.py: each shape of a job, with and without a limit on the whole job."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import zmqcluster as zc

KIND = "limited tasks"
SETTINGS: dict[str, dict[str, Any]] = {
    "steps": {"running": 3, "running_per_group": 2, "rate": (6, 1.0)},
    "jobs": {"running": 2, "running_per_group": 1, "rate": (4, 1.0)},
    "ordered-steps": {"running": 2, "running_per_group": 1, "rate": (6, 1.0), "ordered": True},
    "ordered-jobs": {"running": 1, "running_per_group": 1, "rate": (4, 1.0), "ordered": True},
}
LIMITS = [zc.Limit(name, **settings) for name, settings in SETTINGS.items()]
steps, jobs, ordered_steps, ordered_jobs = LIMITS


class Provider:
    """A run replaces ``serve``."""

    serve: Callable[[str, str, float, int], Awaitable[None]]


def steps_of(group: str) -> zc.Limit:
    """The groups in capitals use the ordered limits."""
    return ordered_steps if group.isupper() else steps


def jobs_of(group: str) -> zc.Limit:
    return ordered_jobs if group.isupper() else jobs


async def ask(name: str, group: str, duration_s: float, *, cost: int = 1) -> None:
    """A step with the cost 0 has no limit of its own."""
    limit = steps_of(group)(group=group, cost=cost, priority=cost) if cost else None
    await zc.step(name, Provider.serve, name, group, duration_s, cost, retries=2, limit=limit)


async def in_sequence(group: str, duration_s: float) -> None:
    await ask("first", group, duration_s, cost=2)
    await zc.sleep("pause", duration_s)
    await ask("second", group, 0)


async def gathered(group: str, duration_s: float) -> None:
    await asyncio.gather(*(ask(f"part {number}", group, duration_s / number) for number in (1, 2, 3)))


async def timed_out(group: str, duration_s: float) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(ask("slow", group, 1000), duration_s + 0.1)
    await ask("fallback", group, 0)


async def retried(group: str, duration_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(None if duration_s else 1):
            await asyncio.gather(ask("flaky", group, duration_s / 4), ask("flaky too", group, 0.1, cost=0))
    await ask("last", group, 0, cost=0)


async def failing(group: str, duration_s: float) -> None:
    await asyncio.gather(ask("slow", group, duration_s), zc.step("fail", _fail))


async def _fail() -> None:
    await asyncio.sleep(0.2)
    raise LookupError


async def retried_alone(group: str, duration_s: float) -> None:
    """A whole job gives its own permit back for these retries."""
    await ask("flaky", group, duration_s / 4, cost=0)


SHAPES = {each.__name__: each for each in (in_sequence, gathered, timed_out, retried, retried_alone, failing)}


class Task(zc.GenServer, durable=KIND):
    sleep_after_s = 1

    @zc.job
    async def plain(task: Task, shape: str, group: str, duration_s: float) -> None:
        await SHAPES[shape](group, duration_s)

    @zc.job(limit=lambda _, group, *__: jobs_of(group)(group=group))
    async def whole(task: Task, shape: str, group: str, duration_s: float) -> None:
        await SHAPES[shape](group, duration_s)

    @zc.call
    def cancel_all(self, then_crashes: bool) -> None:
        self.plain.cancel()
        self.whole.cancel()
        if then_crashes:
            raise RuntimeError("the cancellation is rolled back, and the next instance adopts the attempts")


tasks = zc.Workers(Task)
