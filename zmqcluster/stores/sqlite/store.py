"""Store in a SQLite file, which all nodes of one host share. Each transaction is on the disk before its answer.

It refuses a network file system. Do not put it on a volume that several hosts mount either: SQLite's write-ahead log
needs shared memory. Source: https://sqlite.org/wal.html
"""

import sqlite3
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Any

from zmqcluster.core import CommitWatch
from zmqcluster.stores.index_store import Hit, IndexedState, IndexRange, Repair
from zmqcluster.stores.last_commit import LastCommit
from zmqcluster.stores.row_store import InboxRange, Letter, LetterRange, Page, RowRange, Stage, StoredRow
from zmqcluster.stores.sql_rows import FORGET_STEP, expired_tombstones
from zmqcluster.stores.sql_store import Schema, SqlStore
from zmqcluster.stores.sqlite import index_sql, row_sql, state_sql
from zmqcluster.stores.sqlite.executor import SqliteExecutor
from zmqcluster.stores.sqlite.schema import apply_next, change_stage, check_library, read_schema, read_stage
from zmqcluster.stores.store import Change, Key, Saved
lazy from zmqcluster.stores.queues.database import QueueDatabase
lazy from zmqcluster.stores.sqlite.queue_database import FileQueueDatabase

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


class SqliteStore(SqlStore):
    """The file ``path``; it is created at the first use, with a lock file beside it."""

    forget_step = FORGET_STEP

    def __init__(self, path: str | Path) -> None:
        check_library()
        self.path = Path(path).absolute()
        self._executor = SqliteExecutor(self.path, "zmqcluster-sqlite", only_reads=lambda: self.only_reads)
        self._last_commit = LastCommit()
        self._watch: CommitWatch | None = None
        self._is_watcher: Callable[[], bool] = lambda: False

    def __repr__(self) -> str:
        return f"SqliteStore({str(self.path)!r})"

    def duplicate(self) -> SqliteStore:
        return SqliteStore(self.path)

    def queue_database(self, *, is_synced: bool) -> QueueDatabase:
        return FileQueueDatabase(self.path, is_synced=is_synced)

    def limit_lock_waits(self, lock_s: float) -> None:
        """Let each later request fail after it has waited this long for another process's lock."""
        self._executor.limit_lock_waits(lock_s)

    def show_commits(self, watch: CommitWatch, is_watcher: Callable[[], bool]) -> None:
        """From the next ``check`` on, give ``watch`` the news of each commit that may have changed a state.

        Args:
            is_watcher: whether the caller of ``save`` is the node that has the watch, and so knows of these changes.
        """
        self._watch, self._is_watcher = watch, is_watcher

    @property
    def has_last_commit(self) -> bool:
        """Whether ``check`` has a row by which to detect a restored backup."""
        return self._last_commit.key is not None

    # --- requests

    async def identity(self) -> str:
        return await self._executor.query(_identity)

    async def load(self, keys: list[Key]) -> list[Saved]:
        return await self._executor.query(state_sql.load, keys)

    async def save(self, changes: list[Change]) -> list[bool]:
        unaffected = [self._watch] if self._watch is not None and self._is_watcher() else []
        return await self._executor.run(self._save, changes, unaffected)

    async def check(self, changes: list[Change]) -> list[bool]:
        return await self._executor.run(self._check, changes)

    async def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        last = (0, "")
        while page := await self._executor.run(self._due_page, kind, until_ms, last):
            for _, name in page:
                yield name
            last = page[-1]

    async def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        while True:
            page = await self._executor.run(self._page, kind, after)
            for name, saved in page:
                yield name, saved
            if len(page) < PAGE_ROWS:
                return
            after = page[-1][0]

    async def kinds(self) -> list[str]:
        """Return the kinds that have a state, and perhaps those that had one."""
        return await self._executor.read(row_sql.kinds)

    async def close(self) -> None:
        await self._executor.close()

    # --- the schema

    async def schema(self) -> Schema:
        return await self._executor.read(read_schema)

    async def _apply_next(self) -> None:
        await self._executor.run(self._keep_temporary_files, "FILE")  # its sorts may be as large as a table
        try:
            await self._executor.write(apply_next)
        finally:
            await self._executor.run(self._keep_temporary_files, "MEMORY")

    # --- rows and mail

    async def stage(self) -> Stage:
        return await self._executor.read(read_stage)

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        return await self._executor.write(change_stage, old, new)

    async def read_rows(self, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
        return await self._executor.read(row_sql.read_rows, ranges)

    async def count_rows(self, ranges: list[RowRange]) -> list[int]:
        return await self._executor.read(row_sql.count_rows, ranges)

    def rows_of(self, key: Key, life: int) -> AsyncIterator[StoredRow]:
        return self._listing(row_sql.rows_of, key, life)

    async def lives(self, kind: str, name: str | None = None) -> AsyncIterator[tuple[str, int]]:
        async for found, life in self._listing(row_sql.lives, kind, name):
            if life:  # the rows of life 0 are index entries
                yield found, life

    async def remove_life(self, key: Key, life: int, count_max: int, loaded: int | None = None) -> int:
        return await self._executor.write(row_sql.remove_life, key, life, count_max, loaded)

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        return await self._executor.read(row_sql.read_mail, ranges)

    async def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        for inbox in await self._executor.query(row_sql.inboxes, kind, until_ms):
            yield inbox

    def letters(self, kind: str | None = None, name: str | None = None) -> AsyncIterator[Letter]:
        return self._listing(row_sql.letters, kind, name)

    async def count_parked(self, kind: str, names_max: int) -> tuple[int, list[str]]:
        """Return the number of parked letters, and the first names that have some."""
        return await self._executor.read(row_sql.count_parked, kind, names_max)

    async def count_letters(self, wanted: LetterRange, count_max: int, names_max: int) -> tuple[int, list[str]]:
        """Return the number of letters in a range, up to ``count_max``, and some of the names that have them."""
        return await self._executor.read(row_sql.count_letters, wanted, count_max, names_max)

    async def mail_kinds(self) -> list[str]:
        """Return the kinds that have letters."""
        return await self._executor.read(row_sql.mail_kinds)

    async def replace_letter(self, old: Letter, new: Letter | None) -> bool:
        return await self._executor.write(row_sql.replace_letter, old, new)

    async def _listing[T](self, page_after: Callable[..., Page[T]], *arguments: Any) -> AsyncIterator[T]:
        """Iterate over pages. The last argument of ``page_after`` is the last item so far, or None."""
        last: T | None = None
        while True:
            page = await self._executor.read(page_after, *arguments, last)
            for item in page.items:
                yield item
            if not page.may_have_more:
                return
            last = page.items[-1]

    # --- indexes

    async def has_indexes(self) -> bool:
        return await self._executor.query(index_sql.has_indexes)

    async def read_index(self, wanted: IndexRange) -> tuple[str | None, Page[Hit]]:
        return await self._executor.query(index_sql.read_index, wanted)

    async def count_index(self, wanted: IndexRange) -> tuple[str | None, int]:
        catalog, count = await self._executor.query(index_sql.count_index, wanted, SHORT_COUNT)
        if count < SHORT_COUNT:
            return catalog, count
        return await self._executor.read_long(index_sql.count_index, wanted)

    async def catalogs(self, kinds: list[str] | None = None) -> dict[str, str]:
        if self.only_reads and await self.stage() is Stage.NO_ROWS:  # a store that writes has created the table
            return {}
        return await self._executor.query(index_sql.catalogs, kinds)

    async def write_catalog(
        self, kind: str, old: str | None, new: str | None, repairs: Sequence[Repair] = ()
    ) -> list[bool] | None:
        return await self._executor.write(index_sql.write_catalog, kind, old, new, repairs)

    async def scan_states(self, kind: str, after: str, count_max: int) -> Page[IndexedState]:
        return await self._executor.read(index_sql.scan_states, kind, after, count_max)

    async def load_indexed(self, kind: str, names: list[str]) -> list[IndexedState]:
        return await self._executor.read(index_sql.load_indexed, kind, names)

    async def count_states(self, kind: str) -> int:
        return await self._executor.read_long(index_sql.count_states, kind)

    async def orphans(self, kind: str) -> AsyncIterator[str]:
        start = ""
        while names := await self._executor.read_long(index_sql.orphans, kind, start):
            for name in names:
                yield name
            start = names[-1] + "\0"

    # --- in the thread of the executor

    def _keep_temporary_files(self, place: str) -> None:
        self._executor.reader().execute(f"PRAGMA temp_store={place}")

    def _save(self, changes: list[Change], unaffected: list[CommitWatch]) -> list[bool]:
        try:
            return self._commit(changes, unaffected, checks_first=False)
        except row_sql.RowConflict:
            return self._commit(changes, unaffected, checks_first=True)

    def _commit(self, changes: list[Change], unaffected: list[CommitWatch], *, checks_first: bool) -> list[bool]:
        with self._executor.transaction(unaffected) as database:
            self._verify(database, changes)
            tombstones = expired_tombstones(changes)
            accepted = row_sql.save(database, changes, has_tombstones=bool(tombstones), checks_first=checks_first)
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
        database = self._executor.reader()
        if self._watch is not None:
            self._executor.attach(self._watch)
        self._verify(database, changes)
        return state_sql.check(database, changes)

    def _verify(self, database: sqlite3.Connection, changes: list[Change]) -> None:
        if (key := self._last_commit.key_for(changes)) is not None:
            self._last_commit.verify(_revision(database, key))

    def _due_page(self, kind: str, until_ms: int, after: tuple[int, str]) -> list[tuple[int, str]]:
        return self._executor.reader().execute(DUE, (kind, until_ms, *after, PAGE_ROWS)).fetchall()

    def _page(self, kind: str, after: str) -> list[tuple[str, Saved]]:
        rows = self._executor.reader().execute(LIST, (kind, after, PAGE_ROWS)).fetchall()
        return [(name, Saved(*saved)) for name, *saved in rows]


def _identity(database: sqlite3.Connection) -> str:
    return str(database.execute("SELECT id FROM zmqcluster_store").fetchone()[0])


def _revision(database: sqlite3.Connection, key: Key) -> int:
    found = database.execute(REVISION, key).fetchone()
    return 0 if found is None else int(found[0])
