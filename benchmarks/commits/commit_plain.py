"""Baseline plain: loops without a node, which commit 1,000 operations at a time.

commit.appends_*      an item and a state for each
commit.transfers_*    in our own tables, one commit of the senders' states and their letters; then one that reads and
                      deletes these, with the receivers' states. Nothing is encoded or fenced
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

import psycopg

import zmqcluster as zc
from benchmarks.commits.commit_ours import KEYS, on_each_store
from benchmarks.harness.contender import SMALL, scaled, serve
from benchmarks.workers.durable_plain import SAVE, TABLE, VERSION, WRITER
from tests.support.postgres_server import with_store_path
from zmqcluster.durable.mail.letter import Body, encode_arguments, letter_id
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.store import Change, Key

KIND, LIFE = "benchmark journals", 1 << 62
ITEMS = """
CREATE TABLE items (kind text, name text, life bigint, collection text, key {bytes}, value {bytes},
    PRIMARY KEY (kind, name, life, collection, key))
"""
APPEND = "INSERT INTO items VALUES ({value}, {value}, {value}, {value}, {value}, {value})"

ACCOUNT = zc.encode({"total": 0, "zc.life": LIFE, "zc.clock": [1 << 40, 1]})
CREDIT = Body("credit", encode_arguments("credit", (1,), {}), LIFE).encoded()
UPDATE = "UPDATE zmqcluster_state SET revision = revision + 1, state ="
SEND = "INSERT INTO zmqcluster_mail (kind, sender_kind, due_ms, name, id, sender_name, body)"
READ = "SELECT name, id, sender_name, body FROM zmqcluster_mail"
SQLITE = (  # each is executed for every row
    f"{UPDATE} ? WHERE kind = 'benchmark' AND name = ?",
    f"{SEND} VALUES ('benchmark', 'benchmark', 0, ?, ?, ?, ?)",
    "DELETE FROM zmqcluster_mail WHERE kind = 'benchmark' AND name = ? AND id = ?",
)
POSTGRES = (  # each is executed once, with an array for each column
    f"{UPDATE} new FROM unnest(%b, %b) AS changed (new, key) WHERE kind = 'benchmark' AND name = key",
    f"{SEND} SELECT 'benchmark', 'benchmark', 0, * FROM unnest(%b, %b, %b, %b)",
    "DELETE FROM zmqcluster_mail WHERE kind = 'benchmark' AND (name, id) IN (SELECT * FROM unnest(%b, %b))",
)


def state(end: int) -> bytes:
    return zc.encode({"zc.life": LIFE, "zc.rows": {"entries": ["log", "entries", 0, end]}})


def rate(database: Any, blob: str, value: str) -> float:
    """``blob`` is the database's type for bytes, ``value`` its placeholder."""
    cursor, count = database.cursor(), scaled(20_000) // len(KEYS) or 1
    cursor.execute(TABLE.format(bytes=blob))
    cursor.execute(ITEMS.format(bytes=blob))
    database.commit()
    began_s = time.perf_counter()
    for position in range(count):
        cursor.executemany(
            SAVE.format(value=value), [(KIND, key, WRITER, VERSION, state(position + 1)) for key in KEYS]
        )
        items = [(KIND, key, LIFE, "entries", position.to_bytes(8), zc.encode(SMALL)) for key in KEYS]
        cursor.executemany(APPEND.format(value=value), items)
        database.commit()
    return len(KEYS) * count / (time.perf_counter() - began_s)


@contextmanager
def connected(store: str) -> Iterator[Any]:
    if store.startswith("postgresql:"):
        with psycopg.connect(with_store_path(store)) as connection:
            yield connection
    else:
        with closing(sqlite3.connect(store)) as database:
            database.execute("PRAGMA journal_mode=WAL")
            database.execute("PRAGMA synchronous=FULL")
            yield database


def appends(store: str) -> float:
    with connected(store) as database:
        return (
            rate(database, "blob", "?") if isinstance(database, sqlite3.Connection) else rate(database, "bytea", "%s")
        )


async def create_accounts(address: str, names: list[str]) -> None:
    store = open_store(address)
    assert store is not None
    try:
        await store.save([Change(Key("benchmark", name), WRITER, 0, VERSION, ACCOUNT) for name in names])
    finally:
        await store.close()


def write(database: Any, statement: str, *columns: Sequence[object]) -> None:
    if isinstance(database, sqlite3.Connection):
        cursor = database.executemany(statement, zip(*columns, strict=True))
    else:
        cursor = database.execute(statement, columns)
    assert cursor.rowcount == len(columns[0])


def transfers(workers_count: int, store: str) -> float:
    """Values are bytearrays, which SQLite's driver binds faster than bytes."""
    asyncio.run(create_accounts(store, KEYS[:workers_count]))
    senders, receivers = (KEYS[:1], KEYS[1:2]) if workers_count == 2 else (KEYS, [*KEYS[1:], KEYS[0]])
    count, each_count = scaled(10_000) // len(KEYS) or 1, len(KEYS) // len(senders)
    states, bodies = [bytearray(ACCOUNT)] * len(senders), [bytearray(CREDIT)] * len(KEYS)
    batches = [[bytearray(letter_id(batch, number, LIFE)) for number in range(len(KEYS))] for batch in range(count)]
    with connected(store) as database:
        update, send, delete = SQLITE if isinstance(database, sqlite3.Connection) else POSTGRES
        began_s = time.perf_counter()
        for ids in batches:
            write(database, update, states, senders)
            write(database, send, receivers * each_count, ids, senders * each_count, bodies)
            database.commit()
            database.execute(READ).fetchall()
            write(database, update, states, receivers)
            write(database, delete, receivers * each_count, ids)
            database.commit()
        return len(KEYS) * count / (time.perf_counter() - began_s)


if __name__ == "__main__":
    loads = {f"commit.transfers_{count}": partial(transfers, count) for count in (2, len(KEYS))}
    serve(on_each_store({"commit.appends": appends, **loads}))
