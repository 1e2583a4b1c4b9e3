"""Baseline plain: a loop that commits the rows of ``commit.appends_*``, an item and a state each, 1,000 at a time."""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing
from typing import Any

import psycopg

import zmqcluster as zc
from benchmarks.commit_ours import KEYS, on_each_store
from benchmarks.contender import SMALL, scaled, serve
from benchmarks.durable_plain import SAVE, TABLE, VERSION, WRITER

KIND, LIFE = "benchmark journals", 1 << 62
ITEMS = """
CREATE TABLE items (kind text, name text, life bigint, collection text, key {bytes}, value {bytes},
    PRIMARY KEY (kind, name, life, collection, key))
"""
APPEND = "INSERT INTO items VALUES ({value}, {value}, {value}, {value}, {value}, {value})"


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


def appends(store: str) -> float:
    if store.startswith("postgresql:"):
        with psycopg.connect(store) as connection:
            return rate(connection, "bytea", "%s")
    with closing(sqlite3.connect(store)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("PRAGMA synchronous=FULL")
        return rate(database, "blob", "?")


if __name__ == "__main__":
    serve(on_each_store({"commit.appends": appends}))
