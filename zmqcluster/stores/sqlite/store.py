"""Store in a SQLite file, which all nodes of one host share. Each transaction is on the disk before its answer.

It refuses a network file system. Do not put it on a volume that several hosts mount either: SQLite's write-ahead log
needs shared memory. Source: https://sqlite.org/wal.html
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, TypeVar

from zmqcluster.daemon_threads import DaemonThreads
from zmqcluster.errors import ConfigError
from zmqcluster.stores.last_commit import LastCommit
from zmqcluster.stores.row_store import InboxRange, Letter, Page, RowRange, Stage, StoredRow
from zmqcluster.stores.sql_rows import FORGET_STEP, expired_tombstones
from zmqcluster.stores.sql_store import Schema, SqlStore
from zmqcluster.stores.sqlite import batches as sqlite_batches
from zmqcluster.stores.sqlite import row_reads, row_writes
from zmqcluster.stores.sqlite.file import SqliteFile, explained_errors
from zmqcluster.stores.sqlite.schema import apply_next, change_stage, check_library, read_schema, read_stage
from zmqcluster.stores.store import Change, Key, Saved

__all__ = ["SqliteStore"]

IDLE_S = 0.5  # idle time before a checkpoint, which runs at most twice this long after the last commit
PAGE_ROWS = 500  # rows per page of a listing

REVISION = "SELECT revision FROM zmqcluster_state WHERE kind = ? AND name = ?"
TOMBSTONES = "FROM zmqcluster_state WHERE kind = ? AND wake_ms BETWEEN ? AND ? AND state IS NULL"
REMOVE = f"DELETE {TOMBSTONES}"
REMOVE_NUMBERS = f"DELETE FROM zmqcluster_numbers WHERE kind = ? AND name IN (SELECT name {TOMBSTONES})"
DUE = """
SELECT wake_ms, name FROM zmqcluster_state
WHERE kind = ? AND wake_ms <= ? AND (wake_ms, name) > (?, ?) ORDER BY wake_ms, name LIMIT ?
"""
LIST = """
SELECT name, revision, version, state FROM zmqcluster_state
WHERE kind = ? AND name > ? AND state IS NOT NULL ORDER BY name LIMIT ?
"""

T = TypeVar("T")


class SqliteStore(SqlStore):
    """The file ``path``; it is created at the first use, with a lock file beside it."""

    forget_step = FORGET_STEP

    def __init__(self, path: str | Path) -> None:
        check_library()
        self.path = Path(path).absolute()
        self._thread = DaemonThreads(1, "zmqcluster-sqlite")  # a commit waits for the disk
        self._file: SqliteFile | None = None
        self._last_commit = LastCommit()
        self._idle_timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def __repr__(self) -> str:
        return f"SqliteStore({str(self.path)!r})"

    @property
    def has_last_commit(self) -> bool:
        """Whether ``check`` has a row by which to detect a restored backup."""
        return self._last_commit.key is not None

    # --- requests

    async def identity(self) -> str:
        return await self._run(lambda: str(self._reader().execute("SELECT id FROM zmqcluster_store").fetchone()[0]))

    async def load(self, keys: list[Key]) -> list[Saved]:
        return await self._run(lambda: sqlite_batches.load(self._reader(), keys))

    async def save(self, changes: list[Change]) -> list[bool]:
        return await self._run(self._save, changes)

    async def check(self, changes: list[Change]) -> list[bool]:
        return await self._run(self._check, changes)

    async def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        last = (0, "")
        while page := await self._run(self._due_page, kind, until_ms, last):
            for _, name in page:
                yield name
            last = page[-1]

    async def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        while True:
            page = await self._run(self._page, kind, after)
            for name, saved in page:
                yield name, saved
            if len(page) < PAGE_ROWS:
                return
            after = page[-1][0]

    async def close(self) -> None:
        self._is_closed = True
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        await self._run(self._close)
        self._thread.shutdown()

    # --- the schema

    async def schema(self) -> Schema:
        return await self._run(self._read, read_schema)

    async def _apply_next(self) -> None:
        await self._run(self._migrate)

    # --- rows and mail

    async def stage(self) -> Stage:
        return await self._run(self._read, read_stage)

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        return await self._run(self._write, change_stage, old, new)

    async def read_rows(self, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
        return await self._run(self._read, row_reads.read_rows, ranges)

    async def count_rows(self, ranges: list[RowRange]) -> list[int]:
        return await self._run(self._read, row_reads.count_rows, ranges)

    def rows_of(self, key: Key, life: int) -> AsyncIterator[StoredRow]:
        return self._listing(row_reads.rows_of, key, life)

    def lives(self, kind: str, name: str | None = None) -> AsyncIterator[tuple[str, int]]:
        return self._listing(row_reads.lives, kind, name)

    async def remove_life(self, key: Key, life: int, count_max: int, loaded: int | None = None) -> int:
        return await self._run(self._write, row_writes.remove_life, key, life, count_max, loaded)

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        return await self._run(self._read, row_reads.read_mail, ranges)

    async def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        for inbox in await self._run(lambda: row_reads.inboxes(self._reader(), kind, until_ms)):
            yield inbox

    def letters(self, kind: str | None = None, name: str | None = None) -> AsyncIterator[Letter]:
        return self._listing(row_reads.letters, kind, name)

    async def replace_letter(self, old: Letter, new: Letter | None) -> bool:
        return await self._run(self._write, row_writes.replace_letter, old, new)

    async def _listing(self, page_after: Callable[..., Page[T]], *arguments: Any) -> AsyncIterator[T]:
        """Iterate over pages. The last argument of ``page_after`` is the last item so far, or None."""
        last: T | None = None
        while True:
            page = await self._run(lambda after: self._read(page_after, *arguments, after), last)
            for item in page.items:
                yield item
            if not page.may_have_more:
                return
            last = page.items[-1]

    # --- the thread

    async def _run(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call ``function`` in the thread of the file. Raises OSError if a retry may succeed."""
        self._complete_later()  # also after a query: the node that has written last may have been killed
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._guarded, function, *arguments)

    def _complete_later(self) -> None:
        if self._idle_timer is None and not self._is_closed:
            self._idle_timer = asyncio.get_running_loop().call_later(IDLE_S, self._on_idle_timer)

    def _on_idle_timer(self) -> None:
        def on_done(is_complete: asyncio.Future[bool]) -> None:
            if not is_complete.result():
                self._complete_later()

        self._idle_timer = None
        asyncio.get_running_loop().run_in_executor(self._thread, self._complete).add_done_callback(on_done)

    # --- in the thread

    def _guarded(self, function: Callable[..., T], *arguments: Any) -> T:
        with explained_errors(self.path, was_usable=self._file is not None):
            return function(*arguments)

    def _open(self) -> SqliteFile:
        if self._file is None:
            self._file = SqliteFile(self.path, only_reads=self.only_reads)
        return self._file

    def _reader(self) -> sqlite3.Connection:
        return self._open().reader()

    def _read(self, query: Callable[..., T], *arguments: Any) -> T:
        with self._reader() as database:
            database.execute("BEGIN")
            return query(database, *arguments)

    def _write(self, change: Callable[..., T], *arguments: Any) -> T:
        with self._open().transaction() as database:
            return change(database, *arguments)

    def _migrate(self) -> None:
        self._reader().execute("PRAGMA temp_store=FILE")  # its sorts and undo journals may be as large as a table
        try:
            self._write(apply_next)
        finally:
            self._reader().execute("PRAGMA temp_store=MEMORY")

    def _close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            file.close()

    def _complete(self) -> bool:
        try:
            return self._file is None or self._guarded(self._file.complete_if_idle, IDLE_S)
        except (OSError, ConfigError):  # the commits stay in the log, and the next request reports the problem
            return False

    def _save(self, changes: list[Change]) -> list[bool]:
        with self._open().transaction() as database:
            self._verify(database, changes)
            accepted = row_writes.save(database, changes)
            if tombstones := expired_tombstones(changes):
                database.executemany(REMOVE_NUMBERS, [(each[0], *each) for each in tombstones])
                database.executemany(REMOVE, tombstones)
            saved = (
                change.key for change, is_saved in zip(changes, accepted, strict=True) if is_saved and change.state
            )
            key = next(saved, None)
            revision = 0 if key is None else _revision(database, key)
        if key is not None:
            self._last_commit.note(key, revision)
        return accepted

    def _check(self, changes: list[Change]) -> list[bool]:
        database = self._reader()
        self._verify(database, changes)
        return sqlite_batches.check(database, changes)

    def _verify(self, database: sqlite3.Connection, changes: list[Change]) -> None:
        if (key := self._last_commit.key_for(changes)) is not None:
            self._last_commit.verify(_revision(database, key))

    def _due_page(self, kind: str, until_ms: int, after: tuple[int, str]) -> list[tuple[int, str]]:
        return self._reader().execute(DUE, (kind, until_ms, *after, PAGE_ROWS)).fetchall()

    def _page(self, kind: str, after: str) -> list[tuple[str, Saved]]:
        rows = self._reader().execute(LIST, (kind, after, PAGE_ROWS)).fetchall()
        return [(name, Saved(*saved)) for name, *saved in rows]


def _revision(database: sqlite3.Connection, key: Key) -> int:
    found = database.execute(REVISION, key).fetchone()
    return 0 if found is None else int(found[0])
