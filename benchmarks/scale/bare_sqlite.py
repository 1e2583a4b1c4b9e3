"""What a change costs in SQLite alone, without a node: in a large file each is on a page of its own."""

from __future__ import annotations

import itertools
import random
import sqlite3
import tempfile
import time
from contextlib import ExitStack, closing

from benchmarks.scale.cluster import fill
from benchmarks.scale.node import CALLERS_COUNT, KEY, KIND
from zmqcluster.stores.sqlite.file import LOG_BYTES_MAX, PAGE_BYTES
from zmqcluster.stores.sqlite.schema import allow_writes

CHANGE = """
UPDATE zmqcluster_state SET revision = revision + 1
WHERE kind = ? AND name IN (SELECT printf(?, value) FROM json_each(?))
"""
WRITERS_COUNT = 4


def bare_change_us(stored_count: int, awake_count: int, changes_count: int) -> float:
    """Return the CPU time of an UPDATE of one row, when four connections commit batches of random ones by turns."""
    numbers = range(0, stored_count, stored_count // awake_count)
    batches = [random.choices(numbers, k=CALLERS_COUNT) for _ in range(max(changes_count // CALLERS_COUNT, 1))]
    with ExitStack() as stack:
        path = f"{stack.enter_context(tempfile.TemporaryDirectory())}/state.db"
        fill(path, stored_count)
        writers = [stack.enter_context(closing(_connect(path))) for _ in range(WRITERS_COUNT)]
        began_s = time.thread_time()
        changed_count = sum(
            writer.execute(CHANGE, (KIND, KEY, str(batch))).rowcount
            for writer, batch in zip(itertools.cycle(writers), batches)
        )
        return (time.thread_time() - began_s) / changed_count * 1e6


def _connect(path: str) -> sqlite3.Connection:
    database = sqlite3.connect(path, isolation_level=None)
    allow_writes(database)
    for setting in ("journal_mode=WAL", "synchronous=FULL", f"wal_autocheckpoint={LOG_BYTES_MAX // PAGE_BYTES}"):
        database.execute(f"PRAGMA {setting}")
    return database
