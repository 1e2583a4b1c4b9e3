"""``SqliteExecutor``: runs functions on one connection to a SQLite store, for durable state and for stored queues.

A function runs in the executor's thread, or in the thread of a caller that may block. If it meets the lock of another
connection, it has changed nothing, and is repeated after a short pause. During that pause the executor holds no lock,
so neither a fork nor a query of another thread waits for a process that is stopped.

Once nobody has written for a moment, the executor copies the write-ahead log into the file.
"""

import asyncio
import sqlite3
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from contextvars import Context
from functools import partial
from pathlib import Path
from typing import Any

from zmqcluster.core import CommitWatch
from zmqcluster.errors import ConfigError
from zmqcluster.stores.sqlite.file import IDLE_S, LongReader, SqliteFile, explain_error, explained_errors, is_busy
from zmqcluster.stores.sqlite.forks import StoreThreadLocks
from zmqcluster.stores.sqlite.lock import LockIsHeld, lock_is_held, lock_pauses, transaction_is_open
from zmqcluster.support.daemon_threads import DaemonThreads


class SqliteExecutor:
    """It opens the file at its first use. It raises OSError if a retry may succeed, and otherwise ConfigError."""

    def __init__(self, path: Path, name: str, *, only_reads: Callable[[], bool], is_synced: bool = True) -> None:
        self._lock_s: float | None = None
        self._path = path
        self._only_reads = only_reads
        self._is_synced = is_synced
        self._thread = DaemonThreads(1, name)
        self._long_thread = DaemonThreads(1, f"{name}-reader")  # it starts with the first long query
        self._locks = StoreThreadLocks()
        self._file: SqliteFile | None = None
        self._loop: asyncio.AbstractEventLoop | None = None  # of the latest caller, for the idle timer
        self._idle_timer: asyncio.TimerHandle | None = None
        self._is_checkpoint_planned = False
        self._is_closing = False  # it accepts no further function
        self._is_closed = False  # the thread has run those that it had
        self._reopens = False  # the nodes of a simulation share one store, which each of them closes when it stops

    def limit_lock_waits(self, lock_s: float) -> None:
        """Replace the default time for which a function waits for the lock of another connection."""
        self._lock_s = lock_s

    # --- on an event loop

    async def run[T](self, function: Callable[..., T], *arguments: Any, lock_s: float | None = None) -> T:
        """Run ``call`` in the executor's thread."""
        return await self._start(self._thread, partial(self.call, function, *arguments, lock_s=lock_s))

    async def query[T](self, query: Callable[..., T], *arguments: Any) -> T:
        """Call ``query`` with the connection and the arguments, outside a transaction."""
        return await self.run(lambda: query(self.reader(), *arguments))

    async def read[T](self, query: Callable[..., T], *arguments: Any) -> T:
        """As ``query``, and all its statements see one snapshot."""
        return await self.run(self._read, query, *arguments)

    async def write[T](self, change: Callable[..., T], *arguments: Any) -> T:
        """Call ``change`` with the connection and the arguments, and commit."""
        return await self.run(self._write, change, *arguments)

    async def read_long[T](self, query: Callable[..., T], *arguments: Any) -> T:
        """As ``query``, on a second connection and thread, so that commits continue. The query has one statement."""
        return await self._start(self._long_thread, self._read_long, query, *arguments)

    async def close(self, limit_s: float | None = None) -> None:
        """Close the file after the functions that have been started. Wait for that at most ``limit_s``."""
        if self._is_closing and not self._reopens:
            return
        self._reopens = getattr(asyncio.get_running_loop(), "is_virtual", False)
        closing = self._start(self._thread, self._close)
        self._is_closing = True
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._thread.shutdown()
        self._long_thread.shutdown()
        await asyncio.wait([closing], timeout=limit_s)
        if closing.done():
            closing.result()

    def _start[T](self, thread: DaemonThreads, function: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
        self._check_open()
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._loop = loop
            self._is_checkpoint_planned = False
        return loop.run_in_executor(thread, function, *arguments)

    def _check_open(self) -> None:
        if self._is_closing and not self._reopens:
            raise OSError(f"{self._path} is closed")

    def _set_idle_timer(self) -> None:
        if not self._is_closing:
            self._idle_timer = asyncio.get_running_loop().call_later(IDLE_S, self._on_idle_timer)

    def _on_idle_timer(self) -> None:
        self._start(self._thread, self._checkpoint_if_idle)

    # --- in any thread that may block

    def call[T](self, function: Callable[..., T], *arguments: Any, lock_s: float | None = None) -> T:
        """Call ``function``, which may use ``reader`` and ``transaction``. Repeat it while it meets a lock."""
        pauses = None
        began_s = 0.0
        while True:
            try:
                return self._attempt(function, arguments)
            except (LockIsHeld, sqlite3.DatabaseError) as error:
                if isinstance(error, sqlite3.DatabaseError) and not is_busy(error):
                    raise explain_error(error, self._path, was_usable=self._was_usable) from error
                if pauses is None:
                    pauses = lock_pauses(lock_s or self._lock_s)
                    began_s = time.monotonic()
                if (pause_s := next(pauses, None)) is None:
                    raise TimeoutError(self._explain_wait(error, round(time.monotonic() - began_s))) from None
            time.sleep(pause_s)

    def reader(self) -> sqlite3.Connection:
        """For a function of ``call``: return the connection for a query."""
        return self._opened().reader()

    def attach(self, watch: CommitWatch) -> None:
        """For a function of ``call``: see ``SqliteFile.attach``."""
        self._opened().attach(watch)

    def transaction(
        self, unaffected: Sequence[CommitWatch] | None = None
    ) -> AbstractContextManager[sqlite3.Connection]:
        """For a function of ``call``: see ``SqliteFile.transaction``. Without ``unaffected``, it saves no state."""
        file = self._opened()
        return file.transaction(file.watches() if unaffected is None else unaffected)

    @property
    def _was_usable(self) -> bool:
        file = self._file
        return file is not None and file.was_usable

    def _attempt[T](self, function: Callable[..., T], arguments: tuple[Any, ...]) -> T:
        self._locks.register()
        with self._locks.request:
            if self._is_closed and not self._reopens:
                raise OSError(f"{self._path} is closed")
            if not self._is_checkpoint_planned:  # also for a query: the process that wrote last may have been killed
                self._plan_checkpoint()
            try:
                return function(*arguments)
            except Exception as error:
                if not self._was_usable and not isinstance(error, LockIsHeld):  # the next attempt starts afresh
                    self._close_file()
                raise

    def _explain_wait(self, error: Exception, waited_s: float) -> str:
        if is_busy(error):
            return transaction_is_open(self._path, waited_s)
        return lock_is_held(self._path.with_name(f"{self._path.name}-lock"), waited_s)

    def _opened(self) -> SqliteFile:
        if self._file is None:
            self._file = SqliteFile(self._path, only_reads=self._only_reads(), is_synced=self._is_synced, waits=False)
        return self._file

    def _read[T](self, query: Callable[..., T], *arguments: Any) -> T:
        with self.reader() as database:
            database.execute("BEGIN")
            return query(database, *arguments)

    def _write[T](self, change: Callable[..., T], *arguments: Any) -> T:
        with self.transaction() as database:
            return change(database, *arguments)

    def _read_long[T](self, query: Callable[..., T], *arguments: Any) -> T:
        self._locks.register()
        with self._locks.long_query, explained_errors(self._path, was_usable=self._was_usable):
            return self.call(self._long_reader).read(query, *arguments)

    def _long_reader(self) -> LongReader:
        return self._opened().long_reader()

    def _plan_checkpoint(self) -> None:
        if self._loop is not None:
            self._is_checkpoint_planned = True
            with suppress(RuntimeError):  # the loop is closed, so the log stays until the next one, or the close
                self._loop.call_soon_threadsafe(self._set_idle_timer, context=Context())

    def _checkpoint_if_idle(self) -> None:
        with self._locks.request:
            # After an error the commits stay in the log, and the next request reports the problem.
            with suppress(OSError, ConfigError, sqlite3.DatabaseError):
                if self._file is None or not self._file.was_usable or self._file.complete_if_idle(IDLE_S):
                    self._is_checkpoint_planned = False
                    return
            self._plan_checkpoint()

    def _close(self) -> None:
        with self._locks.request, explained_errors(self._path, was_usable=True):
            self._is_closed = True
            self._close_file()

    def _close_file(self) -> None:
        file = self._file
        self._file = None
        if file is not None:
            file.close()
