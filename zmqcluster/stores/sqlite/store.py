"""Store in a SQLite file, which all nodes of one host share. Each transaction is on the disk before its answer.

It refuses a network file system. Do not put it on a volume that several hosts mount either: SQLite's write-ahead log
needs shared memory. Source: https://sqlite.org/wal.html
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from zmqcluster.errors import ConfigError
from zmqcluster.stores.index_store import Hit, IndexedState, IndexRange, Repair
from zmqcluster.stores.last_commit import LastCommit
from zmqcluster.stores.row_store import InboxRange, Letter, LetterRange, Page, RowRange, Stage, StoredRow
from zmqcluster.stores.sql_rows import FORGET_STEP, expired_tombstones
from zmqcluster.stores.sql_store import Schema, SqlStore
from zmqcluster.stores.sqlite import batches as sqlite_batches
from zmqcluster.stores.sqlite import index_reads, index_writes, row_reads, row_writes, state_writes
from zmqcluster.stores.sqlite.file import IDLE_S, SqliteFile, explained_errors
from zmqcluster.stores.sqlite.forks import StoreThreadLocks
from zmqcluster.stores.sqlite.long_reader import LongReader
from zmqcluster.stores.sqlite.schema import apply_next, change_stage, check_library, read_schema, read_stage
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.support.daemon_threads import DaemonThreads

if TYPE_CHECKING:
    from zmqcluster.stores.queues.database import QueueDatabase

__all__ = ["SqliteStore"]

PAGE_ROWS = 500  # rows per page of a listing
SHORT_COUNT = 5_000  # entries that the thread of the commits counts, in less than a millisecond

REVISION = "SELECT revision FROM zmqcluster_state WHERE kind = ? AND name = ?"
TOMBSTONES = "FROM zmqcluster_state WHERE kind = ? AND wake_ms BETWEEN ? AND ? AND state IS NULL"
REMOVE = f"DELETE {TOMBSTONES}"
REMOVE_NUMBERS = f"DELETE FROM zmqcluster_numbers WHERE kind = ? AND name IN (SELECT name {TOMBSTONES})"  # of 0.2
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
        self._long_thread = DaemonThreads(1, "zmqcluster-sqlite-reader")  # it starts with the first long query
        self._locks = StoreThreadLocks()
        self._file: SqliteFile | None = None
        self._last_commit = LastCommit()
        self._idle_timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def __repr__(self) -> str:
        return f"SqliteStore({str(self.path)!r})"

    def duplicate(self) -> SqliteStore:
        return SqliteStore(self.path)

    def queue_database(self, *, is_synced: bool) -> QueueDatabase:
        from zmqcluster.stores.sqlite.queue_database import FileQueueDatabase  # only stored queues need it

        return FileQueueDatabase(self.path, is_synced=is_synced)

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

    async def kinds(self) -> list[str]:
        """Return the kinds that have a state, and perhaps those that had one."""
        return await self._run(self._read, row_reads.kinds)

    async def close(self) -> None:
        self._is_closed = True
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        await self._run(self._close)
        self._thread.shutdown()
        self._long_thread.shutdown()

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

    async def lives(self, kind: str, name: str | None = None) -> AsyncIterator[tuple[str, int]]:
        async for found, life in self._listing(row_reads.lives, kind, name):
            if life:  # the rows of life 0 are index entries
                yield found, life

    async def remove_life(self, key: Key, life: int, count_max: int, loaded: int | None = None) -> int:
        return await self._run(self._write, row_writes.remove_life, key, life, count_max, loaded)

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        return await self._run(self._read, row_reads.read_mail, ranges)

    async def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        for inbox in await self._run(lambda: row_reads.inboxes(self._reader(), kind, until_ms)):
            yield inbox

    def letters(self, kind: str | None = None, name: str | None = None) -> AsyncIterator[Letter]:
        return self._listing(row_reads.letters, kind, name)

    async def count_parked(self, kind: str, names_max: int) -> tuple[int, list[str]]:
        """Return the number of parked letters, and the first names that have some."""
        return await self._run(self._read, row_reads.count_parked, kind, names_max)

    async def count_letters(self, wanted: LetterRange, count_max: int, names_max: int) -> tuple[int, list[str]]:
        """Return the number of letters in a range, up to ``count_max``, and some of the names that have them."""
        return await self._run(self._read, row_reads.count_letters, wanted, count_max, names_max)

    async def mail_kinds(self) -> list[str]:
        """Return the kinds that have letters."""
        return await self._run(self._read, row_reads.mail_kinds)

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

    # --- indexes

    async def has_indexes(self) -> bool:
        return await self._run(lambda: index_reads.has_indexes(self._reader()))

    async def read_index(self, wanted: IndexRange) -> tuple[str | None, Page[Hit]]:
        return await self._run(lambda: index_reads.read_index(self._reader(), wanted))

    async def count_index(self, wanted: IndexRange) -> tuple[str | None, int]:
        catalog, count = await self._run(lambda: index_reads.count_index(self._reader(), wanted, SHORT_COUNT))
        return (catalog, count) if count < SHORT_COUNT else await self._run_long(index_reads.count_index, wanted)

    async def catalogs(self, kinds: list[str] | None = None) -> dict[str, str]:
        if self.only_reads and await self.stage() is Stage.NO_ROWS:  # a store that writes has created the table
            return {}
        return await self._run(lambda: index_reads.catalogs(self._reader(), kinds))

    async def write_catalog(
        self, kind: str, old: str | None, new: str | None, repairs: Sequence[Repair] = ()
    ) -> list[bool] | None:
        return await self._run(self._write, index_writes.write_catalog, kind, old, new, repairs)

    async def scan_states(self, kind: str, after: str, count_max: int) -> Page[IndexedState]:
        return await self._run(self._read, index_reads.scan_states, kind, after, count_max)

    async def load_indexed(self, kind: str, names: list[str]) -> list[IndexedState]:
        return await self._run(self._read, index_reads.load_indexed, kind, names)

    async def count_states(self, kind: str) -> int:
        return await self._run_long(index_reads.count_states, kind)

    async def orphans(self, kind: str) -> AsyncIterator[str]:
        start = ""
        while names := await self._run_long(index_reads.orphans, kind, start):
            for name in names:
                yield name
            start = names[-1] + "\0"

    # --- the threads

    async def _run(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call ``function`` in the thread of the file. Raises OSError if a retry may succeed."""
        self._complete_later()  # also after a query: the node that has written last may have been killed
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._guarded, function, *arguments)

    async def _run_long(self, query: Callable[..., T], *arguments: Any) -> T:
        """Call ``query`` in the thread of long queries, after the thread of the file has examined the files."""

        def read() -> T:
            self._check_open()
            self._locks.register()
            with self._locks.long_query, explained_errors(self.path, was_usable=self._file is not None):
                reader: LongReader = self._thread.submit(self._guarded, self._long_reader).result()
                return reader.read(query, *arguments)

        self._complete_later()
        return await asyncio.get_running_loop().run_in_executor(self._long_thread, read)

    def _check_open(self) -> None:
        if self._is_closed:
            raise OSError(f"{self.path} was closed during a query")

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
        self._locks.register()
        with self._locks.request, explained_errors(self.path, was_usable=self._file is not None):
            return function(*arguments)

    def _open(self) -> SqliteFile:
        if self._file is None:
            self._file = SqliteFile(self.path, only_reads=self.only_reads)
        return self._file

    def _reader(self) -> sqlite3.Connection:
        return self._open().reader()

    def _long_reader(self) -> LongReader:
        self._check_open()
        return self._open().long_reader()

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
        try:
            return self._commit(changes, checks_first=False)
        except row_writes.RowConflict:
            return self._commit(changes, checks_first=True)

    def _commit(self, changes: list[Change], *, checks_first: bool) -> list[bool]:
        with self._open().transaction() as database:
            self._verify(database, changes)
            tombstones = expired_tombstones(changes)
            accepted = row_writes.save(database, changes, has_tombstones=bool(tombstones), checks_first=checks_first)
            if tombstones:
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
        return state_writes.check(database, changes)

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
