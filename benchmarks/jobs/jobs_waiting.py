"""Jobs that wait for a signal or for a repair.

signal     from the call of ``signal`` to the next line of a job whose attempt has ended; and over a lone change
waiting    the CPU of a node whose 100,000 workers sleep, each with a waiting job
repair     failed jobs a second, from the start of one command until all 10,000 have succeeded
"""

from __future__ import annotations

import asyncio
import logging
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from functools import cache
from typing import ClassVar

import zmqcluster as zc
from benchmarks.commits.commit_ours import CALLERS_COUNT, WAIT_S, call_from_all
from benchmarks.harness.contender import Figures, scaled
from tests.support.postgres_server import new_database
from zmqcluster.durable.state.state_writer import awake_servers

KIND = "benchmark refunds"
SIGNALS_COUNT, WAITING_COUNT, FAILED_COUNT = 50, 100_000, 10_000
PAUSE_S, SETTLE_S, IDLE_S = 0.02, 6.0, 15.0  # three periodic scans


class Bank:
    is_down = True
    failed_count = paid_count = 0


async def transfer() -> None:
    if Bank.is_down:
        Bank.failed_count += 1
        raise ConnectionError
    Bank.paid_count += 1


class Refund(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 1.0
    count: int = 0

    @zc.call
    def add(self) -> None:
        self.count += 1

    @zc.job
    async def approve(refund: Refund) -> float:
        await zc.wait("approval", timeout_s=30 * 86_400)
        return time.perf_counter()

    @zc.job
    async def pay(refund: Refund) -> None:
        await zc.step("transfer", transfer)


refunds = zc.Workers(Refund, shards=16)


async def until(is_done: Callable[[], bool]) -> None:
    async with asyncio.timeout(WAIT_S):
        while not is_done():
            await asyncio.sleep(PAUSE_S)


async def start_and_sleep(job: str, count: int) -> int:
    """Start a job in each of about ``count`` workers, and wait until none is awake. Return their number."""
    await zc.Supervisor.start_link([refunds])
    rounds_count = scaled(count) // CALLERS_COUNT or 1
    keys = map(str, range(rounds_count * CALLERS_COUNT))
    await call_from_all(lambda _: getattr(refunds[next(keys)], job).start.within(WAIT_S)(), rounds_count)
    await until(lambda: not awake_servers(KIND).count)
    return rounds_count * CALLERS_COUNT


async def signal_times_s() -> tuple[float, float]:
    await zc.Supervisor.start_link([refunds])
    refund, signals_s, commits_s = refunds["0"], [], []
    for _ in range(SIGNALS_COUNT):
        job_id = await refund.approve.start()
        await asyncio.sleep(PAUSE_S)
        began_s = time.perf_counter()
        await refund.add()
        commits_s.append(time.perf_counter() - began_s)
        await asyncio.sleep(PAUSE_S)
        began_s = time.perf_counter()
        assert await refund.approve.signal("approval")
        signals_s.append(await refund.approve.result(job_id) - began_s)
    return statistics.median(signals_s), statistics.median(commits_s)


def signal_ms() -> Figures:
    return {"jobs.signal_ms": zc.run(signal_times_s, store=new_database())[0] * 1000}


def signal_commits() -> Figures:
    signal_s, commit_s = zc.run(signal_times_s, store=new_database())
    return {"jobs.signal_commits": signal_s / commit_s}


@cache
def store_with_waiting_jobs() -> str:
    zc.run(start_and_sleep, "approve", WAITING_COUNT, store=(store := new_database()))
    return store


async def idle_percent() -> float:
    await zc.Supervisor.start_link([refunds])
    await asyncio.sleep(SETTLE_S)
    began_s = time.process_time()
    await asyncio.sleep(IDLE_S)
    assert not awake_servers(KIND).count
    return (time.process_time() - began_s) / IDLE_S * 100


def waiting() -> Figures:
    return {"jobs.waiting_cpu": zc.run(idle_percent, store=store_with_waiting_jobs())}


async def repair_rate(store: str) -> float:
    Bank.is_down, Bank.failed_count, Bank.paid_count = True, 0, 0
    count = await start_and_sleep("pay", FAILED_COUNT)
    Bank.is_down, began_s = False, time.perf_counter()
    command = [sys.executable, "-m", "zmqcluster", "jobs", KIND, "--status", "failed", "--retry", "--store", store]
    await asyncio.to_thread(subprocess.run, command, check=True, capture_output=True)
    await until(lambda: Bank.paid_count >= count)
    assert Bank.failed_count == Bank.paid_count == count
    return count / (time.perf_counter() - began_s)


def repair() -> Figures:
    logging.getLogger("zmqcluster.durable").addFilter(lambda record: "kept for a retry" not in record.msg)
    store = new_database()
    return {"jobs.repair": zc.run(repair_rate, store, store=store)}
