"""What the tests of stored queues in real processes share: scripts with a store, and a look into its tables."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from textwrap import dedent
from typing import Any

from tests.support.bus.scripts import Program, Start
from tests.support.postgres_server import new_database, sql

DATABASES = ["sqlite", "postgres"]
# So a test needs no time limit to show that a consumer has waited neither for its heartbeat nor for a lease.
WITHOUT_POLLS = "from zmqcluster.bus.stored_queues import planner; planner.HEARTBEAT_S *= 1000\n"


class QueueScripts:
    """Starts scripts whose Buses have one new store."""

    def __init__(self, start: Start, folder: Path, database: str = "sqlite") -> None:
        self.store = new_database() if database == "postgres" else str(folder / "queues.db")
        self._start = start

    def start(self, *parts: str) -> Program:
        head = f"STORE = os.environ['ZMQCLUSTER_STORE'] = {self.store!r}\n{WITHOUT_POLLS}"
        return self._start(head + "\n".join(map(dedent, parts)))

    def ids(self) -> list[str]:
        return [each for (each,) in query(self.store, "SELECT id FROM zmqcluster_messages ORDER BY number")]

    def tasks(self) -> list[tuple[str, str, int]]:
        """Return the id, the state and the failed tries of each message that is not handled."""
        tables = "zmqcluster_tasks JOIN zmqcluster_messages USING (number)"
        return query(self.store, f"SELECT id, state, failed_count FROM {tables} ORDER BY number")


def query(store: str, text: str) -> list[Any]:
    if store.startswith("postgresql:"):
        return sql(store, text)
    with closing(sqlite3.connect(f"file:{store}?mode=ro", uri=True, timeout=30)) as connection:
        return connection.execute(text).fetchall()


def next_line(program: Program) -> str:
    assert program.stdout is not None
    line = program.stdout.readline()
    assert line, program.communicate()[1]
    return line.strip()


def await_value(read: Callable[[], object], expected: object, within_s: float = 30) -> None:
    until_s = time.monotonic() + within_s
    while (found := read()) != expected:
        assert time.monotonic() < until_s, f"{found} has not become {expected}"
        time.sleep(0.1)
