"""Queries that each drop an engine of SQLAlchemy: ``python -m tests.support.runtime.dropped_engines URL STORE``.

It prints the most connections that were open at once: in a plain loop, and then in the steps of a job.
"""

from __future__ import annotations

import gc
import sys
import weakref

import psycopg
import sqlalchemy

import zmqcluster as zc

QUERIES_COUNT = 120

connections: weakref.WeakSet[psycopg.Connection] = weakref.WeakSet()


def connect() -> psycopg.Connection:
    connection = psycopg.connect(sys.argv[1])
    connections.add(connection)
    return connection


def query() -> int:
    """Return the number of open connections."""
    engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=connect)
    with engine.connect() as connection:
        connection.execute(sqlalchemy.text("SELECT 1"))
    return len(connections)


class Report(zc.GenServer, durable="reports with dropped engines"):
    @zc.job
    async def build(report: Report) -> int:
        return max([await zc.step(f"query {number}", query) for number in range(QUERIES_COUNT)])


async def in_steps() -> int:
    reports = zc.Workers(Report)
    await zc.Supervisor.start_link([reports])
    build = reports["sales"].build
    return await build.result(await build.start(), timeout_s=120)


if __name__ == "__main__":
    print(max(query() for _ in range(QUERIES_COUNT)))
    gc.collect()
    print(zc.run(in_steps, store=sys.argv[2]))
