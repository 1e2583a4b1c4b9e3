"""The ``QueueDatabase`` of a SQLite file, and that of the test kit, which is in memory."""

import asyncio
import json
import sqlite3
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from zmqcluster.stores.queues.database import NotCommitted, Query, QueueTransaction, Rows
from zmqcluster.stores.sqlite.executor import SqliteExecutor
from zmqcluster.stores.sqlite.schema import create_tables

type Work[T] = Callable[[sqlite3.Connection, int], T]  # it gets the Unix time in ms

CLOSE_S_MAX = 1.0  # for the last checkpoint. Without it the commits stay in the log


class FileQueueDatabase:
    can_block = True

    def __init__(self, path: Path, *, is_synced: bool) -> None:
        self._executor = SqliteExecutor(path, "zmqcluster-queues", only_reads=lambda: True, is_synced=is_synced)

    async def read(self, *queries: Query) -> list[Rows]:
        try:
            return await self._executor.read(lambda connection: run_queries(queries, connection, _now_ms()))
        except OSError as error:
            raise NotCommitted(str(error)) from error

    async def write(self, *queries: Query) -> list[Rows]:
        return await self._commit(partial(run_queries, queries))

    async def run[T](self, transaction: QueueTransaction[T], lock_s: float | None = None) -> T:
        return await self._commit(transaction.run_on_sqlite, lock_s)

    def run_blocking[T](self, transaction: QueueTransaction[T], lock_s: float | None = None) -> T:
        with FileCommit(self._executor, transaction.run_on_sqlite) as commit:
            return self._executor.call(commit, lock_s=lock_s)

    async def close(self) -> None:
        await self._executor.close(CLOSE_S_MAX)

    async def _commit[T](self, work: Work[T], lock_s: float | None = None) -> T:
        with FileCommit(self._executor, work) as commit:
            return await self._executor.run(commit, lock_s=lock_s)


class FileCommit[T]:
    """A function for the executor. ``with`` turns an OSError into NotCommitted where that is certain."""

    def __init__(self, executor: SqliteExecutor, work: Work[T]) -> None:
        self._executor = executor
        self._work = work
        self._has_begun = False

    def __call__(self) -> T:
        with self._executor.transaction() as connection:
            self._has_begun = True
            return self._work(connection, _now_ms())

    def __enter__(self) -> FileCommit[T]:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, OSError):
            is_full = getattr(error.__cause__, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
            if is_full or not self._has_begun:
                raise NotCommitted(str(error)) from error


def run_queries(queries: Sequence[Query], connection: sqlite3.Connection, now_ms: int) -> list[Rows]:
    answers = []
    for text, given in queries:
        values = {name: json.dumps(value) if isinstance(value, list) else value for name, value in given.items()}
        statement = text if isinstance(text, str) else text.sqlite
        answers.append(connection.execute(statement, values | {"now_ms": now_ms}).fetchall())
    return answers


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def new_memory_connection() -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
    create_tables(connection, Path(":memory:"))
    return connection


class MemoryQueueDatabase:
    """Its clock is that of the event loop. ``run`` is ``MemoryStore.run_on_queues``."""

    can_block = False

    def __init__(self, run: Callable[[Callable[[sqlite3.Connection], Any]], Awaitable[Any]]) -> None:
        self._run_on_connection = run

    async def write(self, *queries: Query) -> list[Rows]:
        return await self._commit(partial(run_queries, queries))

    read = write

    async def run[T](self, transaction: QueueTransaction[T], lock_s: float | None = None) -> T:
        return await self._commit(transaction.run_on_sqlite)

    def run_blocking[T](self, transaction: QueueTransaction[T], lock_s: float | None = None) -> T:
        raise NotImplementedError("a store in memory works only on the event loop: see can_block")

    async def close(self) -> None:
        """Do nothing: the store keeps the database."""

    async def _commit[T](self, work: Work[T]) -> T:
        loop = asyncio.get_running_loop()

        def transact(connection: sqlite3.Connection) -> T:
            now_s = loop.time() if getattr(loop, "is_virtual", False) else time.time()
            with connection:
                connection.execute("BEGIN")
                return work(connection, int(now_s * 1000))

        result: T = await self._run_on_connection(transact)
        return result
