"""Limits on PostgreSQL. Each figure gets a node and a database of its own. README.md describes the rows."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from itertools import cycle, islice, repeat

import zmqcluster as zc
from benchmarks.harness.contender import Figures, resident_bytes, scaled, serve
from benchmarks.jobs.jobs_waiting import until
from benchmarks.jobs.limits_tasks import (
    KIND,
    SLOTS_COUNT,
    Steps,
    asleep,
    awake,
    drain_s,
    enqueue,
    slots,
    start_tree,
    until_waiting,
)
from benchmarks.plan import BACKLOGS, BUSY, QUEUES
from tests.support.postgres_server import new_database
from zmqcluster.durable.jobs.record import WHOLE_JOB
from zmqcluster.durable.limits.backlog import _hash_of
from zmqcluster.durable.limits.permits import node_limits
from zmqcluster.durable.limits.protocol import PermitRequest

JOBS = [(awake, "limited_job"), (asleep, "limited_step")]
EMPTY_COUNT, SLOW_COUNT, STEP_S = 3_000, 400, 0.1
BACKLOG_COUNT, GROUPS_COUNT, BATCH_COUNT = 1_000_000, 100_000, 1_000
LARGE_TENANT_COUNT, SMALL_TENANTS_COUNT = 100_000, 10


async def jobs_per_s(tasks: zc.Workers, job: str, count: int, duration_s: float) -> float:
    await start_tree()
    await enqueue(tasks, job, repeat("", count), duration_s)
    await until_waiting(count)
    return count / await drain_s(count)


def queue() -> Figures:
    rates = [zc.run(jobs_per_s, *job, scaled(EMPTY_COUNT), 0, store=new_database()) for job in JOBS]
    return dict(zip(QUEUES, rates, strict=True))


def busy() -> Figures:
    """A step counts as 100 ms, however late the event loop ends it."""
    rates = [zc.run(jobs_per_s, *job, scaled(SLOW_COUNT), STEP_S, store=new_database()) for job in JOBS]
    return {name: rate * STEP_S / SLOTS_COUNT for name, rate in zip(BUSY, rates, strict=True)}


async def with_backlog(groups: list[str], backlog_count: int) -> tuple[float, int]:
    """Return the time for the first grants, and the memory. Only their requests have jobs; the others are casts."""
    await start_tree()
    jobs_count, tenants, server = scaled(EMPTY_COUNT), cycle(groups), slots._workers[slots._key]
    await enqueue(asleep, "limited_job", islice(tenants, jobs_count), 0)
    await until_waiting(jobs_count)
    for number in range(jobs_count, backlog_count):
        ticket = node_limits().new_ticket(time.time_ns() // 1_000_000, job_id := f"{number:016x}", 0)
        server.ask(tuple(PermitRequest(ticket, 0, KIND, job_id, job_id, WHOLE_JOB, next(tenants), 0, 1)))
        if not number % BATCH_COUNT:
            await slots.status()
    assert (await slots.status()).backlog == backlog_count
    return await drain_s(jobs_count), resident_bytes()


def backlog(request: str, groups_count: int) -> Figures:
    groups = sorted(map(str, range(groups_count)), key=_hash_of)  # the order of their turns
    small, large = (zc.run(with_backlog, groups, scaled(n), store=new_database()) for n in (EMPTY_COUNT, BACKLOG_COUNT))
    return {name: large[index] / small[index] for index, name in enumerate(BACKLOGS[request])}


async def grants_until_start(tenant: str) -> int:
    """Return how many steps begin after its job is committed, up to and with its own."""
    await asleep[tenant].limited_job.start(tenant, STEP_S)
    before_count = len(Steps.tenants)
    await until(lambda: tenant in Steps.tenants)
    return Steps.tenants.index(tenant) + 1 - before_count


async def small_tenant() -> Figures:
    """With one slot, steps begin in the order of their grants."""
    await start_tree()
    await enqueue(asleep, "limited_job", repeat("large", scaled(LARGE_TENANT_COUNT)), STEP_S)
    await slots.set(running=1)
    counts = []
    for number in range(SMALL_TENANTS_COUNT):
        counts.append(await grants_until_start(f"small {number}"))
        await asyncio.sleep(2 * STEP_S * number / SMALL_TENANTS_COUNT)  # they arrive in all phases of a turn
    await slots.reset()
    return {"limits.small_tenant": max(counts)}


if __name__ == "__main__":
    serve(
        {
            "limits.queue": queue,
            "limits.busy": busy,
            "limits.one_group": partial(backlog, "limits.one_group", 1),
            "limits.many_groups": partial(backlog, "limits.many_groups", scaled(GROUPS_COUNT)),
            "limits.small_tenant": lambda: zc.run(small_tenant, store=new_database()),
        }
    )
