"""Baseline procrastinate: one worker on PostgreSQL, which keeps the finished jobs."""

from __future__ import annotations

import sys

import procrastinate
import uvloop

from benchmarks.tasks.loads import RUNNING, Queue, note_start
from tests.support.postgres_server import new_database


def new_app(url: str) -> procrastinate.App:
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url, min_size=RUNNING))
    app.task(empty_task, name="empty_task")
    return app


async def empty_task(enqueued_s: float) -> None:
    """A coroutine needs no thread, and is therefore its faster kind of task."""
    note_start(enqueued_s)


async def work(app: procrastinate.App) -> None:
    async with app.open_async():
        await app.run_worker_async(concurrency=RUNNING)


def main() -> None:
    url = new_database()
    with new_app(url).open() as app:
        app.schema_manager.apply_schema()

        def enqueue(enqueued_s: float) -> None:
            app.tasks["empty_task"].defer(enqueued_s=enqueued_s)

        Queue(enqueue, ["-m", "benchmarks.tasks.tasks_procrastinate", url]).serve()


if __name__ == "__main__":
    if len(sys.argv) > 1:
        uvloop.run(work(new_app(sys.argv[1])))
    else:
        main()
