"""Baseline store_alone: the store's requests of a drain are recorded, and repeated on a new database.

It is what the protocol of limits would reach if workers, jobs and the limit took no time.
"""

from __future__ import annotations

import time
from functools import partial
from itertools import repeat
from typing import Any

import zmqcluster as zc
from benchmarks.contender import Figures, scaled, serve
from benchmarks.limits_ours import EMPTY_COUNT, JOBS
from benchmarks.limits_tasks import drain_s, enqueue, start_tree, until_waiting
from benchmarks.plan import QUEUES
from tests.support.postgres_server import new_database
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.store import Change

METHODS = ("save", "load", "read_mail")
Requests = list[tuple[str, list[Any]]]


async def record(store: PostgresStore, tasks: zc.Workers, job: str, count: int) -> tuple[Requests, Requests]:
    """Return the requests before the drain, and those in it."""
    requests: Requests = []

    async def ask(name: str, batch: list[Any]) -> Any:
        requests.append((name, [*batch]))
        return await getattr(PostgresStore, name)(store, batch)

    for name in METHODS:
        setattr(store, name, partial(ask, name))
    await start_tree()
    await enqueue(tasks, job, repeat("", count), 0)
    await until_waiting(count)
    before_count = len(requests)
    await drain_s(count)
    return requests[:before_count], requests[before_count:]


def of_one_writer(change: Change) -> Change:
    """The new database has other revisions, so it would refuse the first change of a worker that has slept."""
    copy = change._replace(writer="replay", loaded=0)
    getattr(copy, "__dict__", {}).update(getattr(change, "__dict__", {}))
    return copy


async def replay_s(store: PostgresStore, recorded: Requests) -> float:
    requests = [(name, [*map(of_one_writer, batch)] if name == "save" else batch) for name, batch in recorded]
    began_s = time.perf_counter()
    for name, batch in requests:
        answers = await getattr(store, name)(batch)
        assert name != "save" or all(answers), "the new database has refused a recorded change"
    return time.perf_counter() - began_s


async def replayed_drain_s(before: Requests, drain: Requests) -> float:
    store = PostgresStore(new_database())
    try:
        await replay_s(store, before)
        return await replay_s(store, drain)
    finally:
        await store.close()


def jobs_per_s(tasks: zc.Workers, job: str) -> float:
    store, count = PostgresStore(new_database()), scaled(EMPTY_COUNT)
    return count / zc.run(replayed_drain_s, *zc.run(record, store, tasks, job, count, store=store))


def queue() -> Figures:
    return {name: jobs_per_s(*job) for name, job in zip(QUEUES, JOBS, strict=True)}


if __name__ == "__main__":
    serve({"limits.queue": queue})
