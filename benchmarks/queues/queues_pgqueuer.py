"""Baseline pgqueuer: asyncpg on uvloop, with durable tables. It fetches ten jobs at a time, also in the row ``drain``.

As with stored queues, producers sync each commit to disk, and consumers do not.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

import asyncpg
from pgqueuer import AsyncpgDriver, PgQueuer, Queries
from pgqueuer.models import Job

from benchmarks.messages.loads import run_on_best_loop
from benchmarks.queues import roles
from benchmarks.queues.servers import running_postgres
from benchmarks.queues.trial import Trial, serve_trials


@contextmanager
def new_trial(_: str) -> Iterator[Trial]:
    with running_postgres() as url:
        yield Trial("benchmarks.queues.queues_pgqueuer", url)


async def consume(connection: asyncpg.Connection, queue: str) -> None:
    await connection.execute("SET synchronous_commit = off")
    worker = PgQueuer(AsyncpgDriver(connection))

    @worker.entrypoint(queue)
    async def handle(job: Job) -> None:
        roles.handle(job.payload)

    roles.wait_for_the_start()
    await worker.qm.run(batch_size=roles.CONCURRENCY)


async def run(job: str, url: str, queue: str) -> None:
    connection = await asyncpg.connect(url)
    queries = Queries(AsyncpgDriver(connection))

    async def enqueue_batch(payloads: list[bytes]) -> None:
        await queries.enqueue([queue] * len(payloads), payloads, [0] * len(payloads))

    if job == "declare":
        if not await connection.fetchval("SELECT to_regclass('pgqueuer')"):
            await queries.install()
    elif job in ("consume", "consume_10"):
        await consume(connection, queue)
    elif job == "enqueue_100":
        await roles.enqueue_in_shared_batches(enqueue_batch)
    elif job == "enqueue_many":
        for batch in roles.batches():
            await enqueue_batch(batch)
    else:
        for payload in roles.payloads(job):
            await queries.enqueue(queue, payload)
    await connection.close()


if __name__ == "__main__":
    if sys.argv[1:]:
        run_on_best_loop(run(*sys.argv[1:]))
    else:
        serve_trials(new_trial)
