"""How long the migration of a large store takes, and the longest commit meanwhile.

    python -m benchmarks.workers.migration

The PostgreSQL store has the tables of release 0.2.0. The SQLite file is one of 0.1.0, whose table is rebuilt. Each
state has 100 bytes, and every tenth an alarm. One writer keeps committing, before and during the migration.
"""

from __future__ import annotations

import argparse
import asyncio
import sqlite3
import tempfile
import time
from collections.abc import Awaitable
from contextlib import closing
from pathlib import Path

from tests.support.postgres_server import new_database, sql
from tests.support.stores.released_schema import OF_0_2
from tests.unit.stores.test_sqlite_files import OLD_TABLES
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.sqlite import SqliteStore
from zmqcluster.stores.store import Change, Key

STATES = """
WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})
INSERT INTO zmqcluster_state SELECT 'accounts', 'key ' || (100000000 + n), 1, 'w', 1, {state},
    CASE WHEN n % 10 = 0 THEN 1800000000000 + n END FROM numbers
"""
BEFORE_S = 10.0


async def commit_during(store: PostgresStore | SqliteStore, what: str, work: Awaitable[object]) -> None:
    task, began_s, times_s = asyncio.ensure_future(work), time.monotonic(), []
    while not task.done():
        sent_s = time.monotonic()
        while True:
            try:
                await store.save([Change(Key("accounts", "busy"), "writer", 0, 1, b"%d" % len(times_s), 1)])
                break
            except OSError:  # as a node does
                continue
        times_s.append(time.monotonic() - sent_s)
        await asyncio.sleep(0.005)
    await task
    print(f"  {what}: {time.monotonic() - began_s:.1f} s, {len(times_s)} commits, longest {max(times_s) * 1000:.0f} ms")


async def measure(writer: PostgresStore | SqliteStore, migrator: PostgresStore | SqliteStore) -> None:
    await writer.identity()
    await commit_during(writer, "before", asyncio.sleep(BEFORE_S))
    cpu_s = time.process_time()
    await commit_during(writer, "migration", migrator.migrate())
    print(f"  CPU time of this process during the migration: {time.process_time() - cpu_s:.1f} s")
    await writer.close()
    await migrator.close()


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--postgres", type=int, default=10_000_000, help="states; 0 leaves it out")
    options.add_argument("--sqlite", type=int, default=1_000_000, help="states; 0 leaves it out")
    counts = options.parse_args()
    if counts.sqlite:
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "state.db")
            with closing(sqlite3.connect(path)) as database:
                database.executescript(OLD_TABLES + STATES.format(count=counts.sqlite, state="randomblob(100)"))
            print(f"SQLite, {counts.sqlite:,} states, {path.stat().st_size / 1e6:.0f} MB", flush=True)
            asyncio.run(measure(SqliteStore(path), SqliteStore(path)))
    if counts.postgres:
        url = new_database()
        sql(url, f"CREATE ROLE shop; {OF_0_2}")
        sql(url, STATES.format(count=counts.postgres, state="repeat('x', 100)::bytea"))
        sql(url, "CHECKPOINT")
        print(f"PostgreSQL, {counts.postgres:,} states", flush=True)
        asyncio.run(measure(PostgresStore(url), PostgresStore(url)))


if __name__ == "__main__":
    main()
