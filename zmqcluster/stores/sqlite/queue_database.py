"""The ``QueueDatabase`` of a SQLite file, and that of the test kit, which is in memory.

Programs take turns at the file thousands of times in a second, which is too often to poll its lock. So the thread of
the connection waits in the kernel, and its caller keeps the time limit.
"""

from __future__ import annotations

import asyncio
import fcntl
import sqlite3
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from zmqcluster.errors import ConfigError
from zmqcluster.stores.queues.database import MessageBatch, NotCommitted, Query, Rows
from zmqcluster.stores.sqlite.file import IDLE_S, SqliteFile, explained_errors
from zmqcluster.stores.sqlite.forks import NO_FORK
from zmqcluster.stores.sqlite.lock import IS_HELD, LOCK_S_MAX, LockFile
from zmqcluster.stores.sqlite.queue_statements import append_messages, run_queries
from zmqcluster.stores.sqlite.schema import create_tables
from zmqcluster.support.daemon_threads import DaemonThreads

__all__ = ["FileQueueDatabase", "MemoryQueueDatabase", "new_memory_connection"]

T = TypeVar("T")
Work = Callable[[sqlite3.Connection, int], T]  # it gets the Unix time in ms

APPEND_LOCK_S = 1.0  # then it is retried, so that a caller with a short timeout learns the cause
CLOSE_S_MAX = 1.0  # for the last checkpoint. Without it the commits stay in the log


class BlockingLockFile(LockFile):
    """``with`` waits in the kernel without a time limit, so it is only for a daemon thread. It also delays forks."""

    def __enter__(self) -> None:
        fcntl.flock(self._file, fcntl.LOCK_EX)
        NO_FORK.acquire()

    def __exit__(self, *_: object) -> None:
        NO_FORK.release()
        self.release()


class WaitingTransaction(NamedTuple):
    work: Work[Any]
    since_s: float
    lock_s: float


class SqliteQueueDatabase(ABC):
    async def read(self, *queries: Query) -> list[Rows]:
        return await self._run(partial(run_queries, queries), writes=False)

    async def write(self, *queries: Query) -> list[Rows]:
        return await self._run(partial(run_queries, queries), writes=True)

    async def append(self, batch: MessageBatch) -> list[tuple[str, str]] | None:
        return await self._run(partial(append_messages, batch), writes=True, lock_s=APPEND_LOCK_S)

    @abstractmethod
    async def _run(self, work: Work[T], *, writes: bool, lock_s: float = LOCK_S_MAX) -> T:
        """Call ``work`` in a transaction, unless the lock is not to be had within ``lock_s``."""


class FileQueueDatabase(SqliteQueueDatabase):
    def __init__(self, path: Path, *, is_synced: bool) -> None:
        self._path = path
        self._is_synced = is_synced
        self._thread = DaemonThreads(1, "zmqcluster-queues")
        self._file: SqliteFile | None = None
        self._unclaimed: dict[asyncio.Future[Any], WaitingTransaction] = {}  # whoever removes one answers it
        self._timer: asyncio.TimerHandle | None = None
        self._has_written = False  # since the file was last complete
        self._is_completing = threading.Event()
        self._is_closed = False

    async def _run(self, work: Work[T], *, writes: bool, lock_s: float = LOCK_S_MAX) -> T:
        if self._is_closed:
            raise NotCommitted(f"{self._path} is closed")
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[T] = loop.create_future()
        self._unclaimed[answer] = WaitingTransaction(work, loop.time(), lock_s)
        self._review_later(loop)
        self._thread.start(partial(self._perform, answer, writes))
        try:
            return await answer
        finally:
            self._unclaimed.pop(answer, None)
            self._review_later(loop)

    def _review_later(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._timer is None and (self._unclaimed or self._has_written) and not (self._is_closed or loop.is_closed()):
            self._timer = loop.call_later(IDLE_S, self._review, loop)

    def _review(self, loop: asyncio.AbstractEventLoop) -> None:
        """Give up on the transactions that have not got the lock in time, and complete the file once it is idle."""
        self._timer = None
        for answer, (_, since_s, lock_s) in self._unclaimed.copy().items():
            if loop.time() >= since_s + lock_s and self._unclaimed.pop(answer, None) is not None:
                _settle(answer, None, NotCommitted(IS_HELD.format(self._path, lock_s)))
        if self._has_written and not self._is_completing.is_set():
            self._is_completing.set()
            self._thread.start(self._complete)
        self._review_later(loop)

    async def close(self) -> None:
        was_closed = self._is_closed
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        if not was_closed:
            closing = asyncio.wrap_future(self._thread.submit(self._close))
            self._thread.shutdown()
            await asyncio.wait([closing], timeout=CLOSE_S_MAX)

    # --- in the thread

    def _perform(self, answer: asyncio.Future[Any], writes: bool) -> None:
        if answer not in self._unclaimed:
            return
        result = None
        failure: Exception | None = None
        try:
            with explained_errors(self._path, was_usable=self._file is not None):
                result = self._transact(answer, writes)
        except OSError as error:
            is_full = getattr(error.__cause__, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
            failure = NotCommitted(str(error)) if is_full or answer in self._unclaimed else error
        except Exception as error:
            failure = error
        with suppress(RuntimeError):  # the loop is closed, so nobody waits
            answer.get_loop().call_soon_threadsafe(_settle, answer, result, failure)

    def _transact(self, answer: asyncio.Future[Any], writes: bool) -> Any:
        if self._file is None:
            self._file = SqliteFile(self._path, only_reads=True, is_synced=self._is_synced, lock_class=BlockingLockFile)
        if not writes:
            with NO_FORK:
                if (reader := self._file.ready_reader()) is not None:
                    return self._claim_and_call(answer, reader)
        with self._file.transaction() as connection:
            return self._claim_and_call(answer, connection)

    def _claim_and_call(self, answer: asyncio.Future[Any], connection: sqlite3.Connection) -> Any:
        claimed = self._unclaimed.pop(answer, None)
        if claimed is None:
            return None
        changes_count = connection.total_changes
        result = claimed.work(connection, time.time_ns() // 1_000_000)
        self._has_written |= connection.total_changes != changes_count
        return result

    def _complete(self) -> None:
        # After an error the commits stay in the log, and the next transaction reports the problem.
        with suppress(OSError, ConfigError, sqlite3.DatabaseError), NO_FORK:
            if self._file is None or self._file.complete_if_idle(IDLE_S):
                self._has_written = False
        self._is_completing.clear()

    def _close(self) -> None:
        if self._file is not None:
            with NO_FORK:
                self._file.close()


def _settle(answer: asyncio.Future[Any], result: object, failure: Exception | None) -> None:
    if answer.done():
        return
    if failure is None:
        answer.set_result(result)
    else:
        answer.set_exception(failure)


def new_memory_connection() -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
    create_tables(connection, Path(":memory:"))
    return connection


class MemoryQueueDatabase(SqliteQueueDatabase):
    """Its clock is that of the event loop. ``run`` is ``MemoryStore.run_on_queues``."""

    def __init__(self, run: Callable[[Callable[[sqlite3.Connection], Any]], Awaitable[Any]]) -> None:
        self._run_on_connection = run

    async def _run(self, work: Work[T], *, writes: bool, lock_s: float = LOCK_S_MAX) -> T:
        loop = asyncio.get_running_loop()

        def transact(connection: sqlite3.Connection) -> T:
            now_s = loop.time() if getattr(loop, "is_virtual", False) else time.time()
            with connection:
                connection.execute("BEGIN")
                return work(connection, int(now_s * 1000))

        result: T = await self._run_on_connection(transact)
        return result

    async def close(self) -> None:
        """Do nothing: the store keeps the database."""
