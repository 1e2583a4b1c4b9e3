"""The class of the index benchmarks, and stores that are filled with its states by SQL."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from typing import Any

import psycopg

import zmqcluster as zc
from tests.support.postgres_server import with_store_path
from zmqcluster.durable.indexes.catalog import Catalog
from zmqcluster.stores.index_store import IndexStore

KIND = "benchmark orders"
HITS_COUNT = 20  # the orders of each customer, which are spread evenly over the table
FIRST = 10_000_000  # so that all names have eight digits
SAMPLE = "c" * 8

NUMBERS = "WITH RECURSIVE numbers (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM numbers WHERE n + 1 < {count})"
STATES = f"""{NUMBERS} INSERT INTO zmqcluster_state (kind, name, revision, writer, version, state)
SELECT kind, CAST({FIRST} + n AS TEXT), revision, writer, version, {{state}}
FROM numbers CROSS JOIN zmqcluster_state WHERE kind = '{KIND}' AND name = 'sample'"""
ENTRIES = f"""{NUMBERS} INSERT INTO zmqcluster_rows (kind, name, life, collection, key, value)
SELECT kind, CAST({FIRST} + n AS TEXT), life, collection, {{key}}, {{value}}
FROM numbers CROSS JOIN zmqcluster_rows WHERE kind = '{KIND}' AND name = 'sample'"""


class UnindexedOrder(zc.GenServer, durable="benchmark unindexed orders"):
    customer: str = ""
    status: str = "open"
    cents: int = 0

    @zc.call
    def add(self, cents: int) -> None:
        self.cents += cents

    @zc.call
    def move(self, customer: str) -> None:
        self.customer = customer


class Order(UnindexedOrder, durable=KIND):
    by_customer = zc.Index("customer")


orders = zc.Workers(Order)


def is_sqlite(address: str) -> bool:
    return address.endswith(".db")


def connect(address: str) -> Any:
    if is_sqlite(address):
        return sqlite3.connect(address, isolation_level=None)
    return psycopg.connect(with_store_path(address), autocommit=True)


async def until_complete() -> None:
    store = zc.node().store
    assert isinstance(store, IndexStore)
    while not Catalog.of((await store.catalogs([KIND])).get(KIND)).names_with("complete"):
        await asyncio.sleep(0.1)


async def save_sample() -> None:
    await zc.Supervisor.start_link([orders])
    await orders["sample"].move(SAMPLE)
    await until_complete()


def fill(address: str, count: int, *, is_indexed: bool) -> None:
    """Copy what a real worker has saved, with other names and customers."""
    zc.run(save_sample, store=address)
    customer = f"CAST({FIRST} + n % {count // HITS_COUNT} AS TEXT)"
    replaced = (
        f"CAST(replace({{}}, '{SAMPLE}', {customer}) AS BLOB)"
        if is_sqlite(address)
        else f"decode(replace(encode({{}}, 'escape'), '{SAMPLE}', {customer}), 'escape')"
    )
    columns = {name: replaced.format(name) for name in ("state", "key", "value")}
    with closing(connect(address)) as database:
        database.execute("PRAGMA cache_size=-200000" if is_sqlite(address) else "SET synchronous_commit = off")
        database.execute(STATES.format(count=count, **columns))
        database.execute(ENTRIES.format(count=count, **columns) if is_indexed else "DELETE FROM zmqcluster_rows")
        for table in ("zmqcluster_state", "zmqcluster_rows"):
            database.execute(f"DELETE FROM {table} WHERE name = 'sample'")
        if not is_sqlite(address):
            database.execute("VACUUM ANALYZE")  # which autovacuum would otherwise do during a measurement
