"""Store in memory, for tests: it lives outside all nodes, like a database."""

import asyncio
import weakref
from bisect import bisect_left, bisect_right, insort
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from itertools import compress
lazy import sqlite3

from zmqcluster.stores.index_store import Hit, IndexedState, IndexRange, Repair
from zmqcluster.stores.row_store import (
    PAGE_BYTES_MAX,
    Entries,
    InboxRange,
    IndexedChange,
    Letter,
    Page,
    RowChange,
    RowRange,
    RowWrites,
    Stage,
    StoredRow,
)
from zmqcluster.stores.sql_rows import FORGET_STEP, TOMBSTONE_MS
from zmqcluster.stores.store import Change, Key, Saved
lazy from zmqcluster.stores.sqlite.queue_database import new_memory_connection


class MemoryStore:
    """Keeps what is saved as long as the object lives. Each request takes ``delay_s``."""

    forget_step = FORGET_STEP

    def __init__(self, delay_s: float = 0.0) -> None:
        self.rows: dict[Key, tuple[str, Saved]] = {}  # with its last writer
        self.alarms: dict[Key, int] = {}
        self.row_table = RowTable()
        self.mail_table = MailTable()
        self.entry_table = EntryTable()
        self.present_stage = Stage.UPGRADED
        self.commits_count = 0
        self._numbers: dict[Key, tuple[str, int]] = {}  # the writer and the number of the last RowChange
        self._tombstones: dict[Key, float] = {}  # with the time of the event loop; the oldest is the first
        self._first_revision = 0  # above that of each removed tombstone, so that no stale instance knows it
        self._delay_s = delay_s
        self._watchers: list[asyncio.Future[None]] = []
        self._queues: sqlite3.Connection | None = None

    async def identity(self) -> str:
        return f"memory {id(self):x}"

    async def load(self, keys: list[Key]) -> list[Saved]:
        await asyncio.sleep(self._delay_s)
        return [self._row(key)[1] for key in keys]

    async def save(self, changes: list[Change]) -> list[bool]:
        await asyncio.sleep(self._delay_s)
        self._on_commit()
        return [self._save(change) for change in changes]

    async def check(self, changes: list[Change]) -> list[bool]:
        await asyncio.sleep(self._delay_s)
        return [self._accepts(change) for change in changes]

    async def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        await asyncio.sleep(self._delay_s)
        due = sorted((wake_ms, name) for (each, name), wake_ms in self.alarms.items() if each == kind)
        for wake_ms, name in due:
            if wake_ms <= until_ms:
                yield name

    async def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        for key, (_, saved) in sorted(self.rows.items()):
            if key.kind == kind and key.name > after and saved.state is not None:
                yield key.name, saved

    async def kinds(self) -> list[str]:
        """Return the kinds that have a state, and perhaps those that had one."""
        return sorted({key.kind for key in self.rows})

    async def close(self) -> None:
        """Do nothing: the object keeps its rows."""

    async def run_on_queues[T](self, transact: Callable[[sqlite3.Connection], T]) -> T:
        """Call ``transact`` with the database of stored queues, which is one of SQLite in memory."""
        if self._queues is None:
            self._queues = new_memory_connection()
            weakref.finalize(self, self._queues.close)
        await asyncio.sleep(self._delay_s)
        return transact(self._queues)

    # --- rows and mail

    async def stage(self) -> Stage:
        return self.present_stage

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        await asyncio.sleep(self._delay_s)
        if self.present_stage is old:
            self.present_stage = new
        return self.present_stage

    async def read_rows(self, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
        await asyncio.sleep(self._delay_s)
        return [self.row_table.read(each) for each in ranges]

    async def count_rows(self, ranges: list[RowRange]) -> list[int]:
        await asyncio.sleep(self._delay_s)
        return [self.row_table.count(each) for each in ranges]

    async def rows_of(self, key: Key, life: int) -> AsyncIterator[StoredRow]:
        for row in self.row_table.rows_of(key, life):
            yield row

    async def lives(self, kind: str, name: str | None = None) -> AsyncIterator[tuple[str, int]]:
        for key, life in self.row_table.lives():
            if key.kind == kind and name in (None, key.name):
                yield key.name, life

    async def remove_life(self, key: Key, life: int, count_max: int, loaded: int | None = None) -> int:
        await asyncio.sleep(self._delay_s)
        return self.row_table.remove_life(key, life, count_max)

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        await asyncio.sleep(self._delay_s)
        return [self.mail_table.read(each) for each in ranges]

    async def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        await asyncio.sleep(self._delay_s)
        for inbox in self.mail_table.inboxes(kind, until_ms):
            yield inbox

    async def letters(self, kind: str | None = None, name: str | None = None) -> AsyncIterator[Letter]:
        for letter in self.mail_table.letters():
            if kind in (None, letter.to.kind) and name in (None, letter.to.name):
                yield letter

    async def replace_letter(self, old: Letter, new: Letter | None) -> bool:
        await asyncio.sleep(self._delay_s)
        if self.mail_table.get(old.to, old.id) != old:
            return False
        self._on_commit()
        self.mail_table.write(old.to, [old.id], [] if new is None else [new])
        return True

    # --- indexes

    async def has_indexes(self) -> bool:
        return self.present_stage is not Stage.NO_ROWS

    async def read_index(self, wanted: IndexRange) -> tuple[str | None, Page[Hit]]:
        await asyncio.sleep(self._delay_s)
        hits = (Hit(key, name, self._row(Key(wanted.kind, name))[1]) for key, name in self.entry_table.read(wanted))
        return self.entry_table.catalogs.get(wanted.kind), page_of(hits, wanted.count_max, _state_bytes)

    async def count_index(self, wanted: IndexRange) -> tuple[str | None, int]:
        await asyncio.sleep(self._delay_s)
        return self.entry_table.catalogs.get(wanted.kind), self.entry_table.count(wanted)

    async def catalogs(self, kinds: list[str] | None = None) -> dict[str, str]:
        """It takes no time, so that the commits of a test take the same time with and without this read."""
        return {kind: text for kind, text in self.entry_table.catalogs.items() if kinds is None or kind in kinds}

    async def write_catalog(
        self, kind: str, old: str | None, new: str | None, repairs: Sequence[Repair] = ()
    ) -> list[bool] | None:
        await asyncio.sleep(self._delay_s)
        table = self.entry_table
        if table.catalogs.get(kind) != old:
            return None
        table.catalogs.pop(kind, None)
        if new is not None:
            table.catalogs[kind] = new
        applied = [self._row(Key(kind, each.name))[1].revision == each.revision for each in repairs]
        for each in compress(repairs, applied):
            table.write(Key(kind, each.name), each.entries)
        return applied

    async def scan_states(self, kind: str, after: str, count_max: int) -> Page[IndexedState]:
        await asyncio.sleep(self._delay_s)
        keys = sorted(key for key in self._keys_with_state(kind) if key.name > after)
        return page_of(map(self._indexed, keys), count_max, _state_bytes)

    async def load_indexed(self, kind: str, names: list[str]) -> list[IndexedState]:
        await asyncio.sleep(self._delay_s)
        return [self._indexed(Key(kind, name)) for name in names]

    async def count_states(self, kind: str) -> int:
        return len(self._keys_with_state(kind))

    async def orphans(self, kind: str) -> AsyncIterator[str]:
        for key in sorted(self.entry_table.by_server):
            if key.kind == kind and self._row(key)[1].state is None:
                yield key.name

    def _keys_with_state(self, kind: str) -> list[Key]:
        return [key for key, (_, saved) in self.rows.items() if key.kind == kind and saved.state is not None]

    def _indexed(self, key: Key) -> IndexedState:
        return IndexedState(key.name, self._row(key)[1], self.entry_table.by_server.get(key, {}))

    # --- for the test kit

    @property
    def unobserved(self) -> Unobserved | None:
        """Access for the bookkeeping of nodes, which must not change what a test counts, or what its seed draws."""
        return Unobserved(self)

    def _check_reachable(self) -> None:
        """Raise OSError if the running node cannot reach the store."""

    def next_commit(self) -> asyncio.Future[None]:
        """Return a future that the next commit completes, so that a waiter need not poll."""
        self._watchers.append(asyncio.get_running_loop().create_future())
        return self._watchers[-1]

    def first_wake_ms(self, kind: str) -> int | None:
        """Return when the first server of a kind is due."""
        return min((wake_ms for key, wake_ms in self.alarms.items() if key.kind == kind), default=None)

    def first_due_ms(self, kind: str) -> int | None:
        """Return when the first server or letter of a kind is due."""
        times = [self.first_wake_ms(kind), *(each.due_ms for each in self.mail_table.letters() if each.to.kind == kind)]
        return min((each for each in times if each is not None), default=None)

    def _on_commit(self) -> None:
        self.commits_count += 1
        self._wake_watchers()

    def _wake_watchers(self) -> None:
        watchers, self._watchers = self._watchers, []
        for watcher in watchers:
            if watcher.get_loop() is asyncio.get_running_loop():  # otherwise its test is over
                watcher.set_result(None)

    def _row(self, key: Key) -> tuple[str, Saved]:
        return self.rows.get(key, ("", Saved(0, 0, None)))

    def _accepts(self, change: Change) -> bool:
        writer, saved = self._row(change.key)
        return saved.revision in (0, change.loaded) or change.writer == writer

    def _save(self, change: Change) -> bool:
        revision = self._row(change.key)[1].revision
        if not (self._accepts(change) or (change.state is None and revision < change.loaded + FORGET_STEP)):
            return False
        if isinstance(change, RowChange):
            if self._is_repeated(change):
                return True
            if not self._save_rows(change):
                return False
        step = FORGET_STEP if change.state is None else 1
        revision = revision + step if revision else (change.loaded or self._first_revision) + 1
        self._tombstones.pop(change.key, None)
        self.rows[change.key] = (change.writer, Saved(revision, change.version, change.state))
        if change.state is None:
            self.entry_table.remove(change.key)
            self._add_tombstone(change.key)
        elif isinstance(change, IndexedChange) and change.entries:
            self.entry_table.write(change.key, change.entries)
        self.alarms.pop(change.key, None)
        if change.wake_ms is not None:
            self.alarms[change.key] = change.wake_ms
        return True

    def _add_tombstone(self, key: Key) -> None:
        """A deletion removes the old tombstones, as in sql_rows.py."""
        now_s = self._tombstones[key] = asyncio.get_running_loop().time()
        while self._tombstones[oldest := next(iter(self._tombstones))] < now_s - TOMBSTONE_MS / 1000:
            del self._tombstones[oldest]
            if oldest in self.rows and self.rows[oldest][1].state is None:
                self._first_revision = max(self._first_revision, self.rows.pop(oldest)[1].revision)
                self._numbers.pop(oldest, None)

    def _is_repeated(self, change: RowChange) -> bool:
        writer, number = self._numbers.get(change.key, ("", 0))
        return change.writer == writer and change.rows.number <= number

    def _save_rows(self, change: RowChange) -> bool:
        rows = change.rows
        if any(self.mail_table.get(change.key, letter_id) is None for letter_id in rows.consumed):
            return False
        self._numbers[change.key] = change.writer, rows.number
        self.row_table.write(change.key, rows)
        self.mail_table.write(change.key, rows.consumed, rows.sent)
        return True


class Unobserved:
    """Requests to a ``MemoryStore`` that take no time, and do not count as commits."""

    def __init__(self, store: MemoryStore) -> None:
        self._store = store

    def load(self, key: Key) -> Saved:
        self._store._check_reachable()
        return self._store._row(key)[1]

    def save(self, change: Change) -> bool:
        self._store._check_reachable()
        self._store._wake_watchers()
        return self._store._save(change)


def _state_bytes(found: Hit | IndexedState) -> int:
    return len(found.saved.state or b"")


# --- the tables of rows, mail and index entries. See row_store.py for what they mean


def page_of[T](items: Iterable[T], count_max: int, size_of: Callable[[T], int]) -> Page[T]:
    found: list[T] = []
    size_bytes = 0
    for item in items:
        found.append(item)
        size_bytes += size_of(item)
        if len(found) == count_max or size_bytes > PAGE_BYTES_MAX:
            return Page(found, True)
    return Page(found, False)


class RowTable:
    """The rows of each life, as a sorted list."""

    def __init__(self) -> None:
        self._lives: dict[tuple[Key, int], list[StoredRow]] = {}

    def write(self, key: Key, writes: RowWrites) -> None:
        rows = self._lives.setdefault((key, writes.life), [])
        for collection, start, end in writes.deleted:
            del rows[_index(rows, collection, start) : _index(rows, collection, end)]
        for collection, row_key, value in writes.written:
            del rows[_index(rows, collection, row_key) : _index(rows, collection, row_key + b"\0")]
            if value is not None:
                insort(rows, StoredRow(collection, row_key, value))
        if not rows:
            del self._lives[key, writes.life]

    def read(self, wanted: RowRange) -> Page[tuple[bytes, bytes]]:
        rows, indexes = self._find(wanted)
        found = ((rows[index].key, rows[index].value) for index in (indexes[::-1] if wanted.is_reversed else indexes))
        return page_of(found, wanted.count_max, lambda row: len(row[1]))

    def count(self, wanted: RowRange) -> int:
        return len(self._find(wanted)[1])

    def rows_of(self, key: Key, life: int) -> list[StoredRow]:
        return list(self._lives.get((key, life), ()))

    def lives(self) -> list[tuple[Key, int]]:
        return sorted(self._lives)

    def remove_life(self, key: Key, life: int, count_max: int) -> int:
        rows = self._lives.pop((key, life), [])
        if len(rows) > count_max:
            self._lives[key, life] = rows[count_max:]
        return min(len(rows), count_max)

    def _find(self, wanted: RowRange) -> tuple[list[StoredRow], range]:
        rows = self._lives.get((wanted.key, wanted.life), [])
        return rows, range(_index(rows, wanted.collection, wanted.start), _index(rows, wanted.collection, wanted.end))


def _index(rows: list[StoredRow], collection: str, key: bytes) -> int:
    return bisect_left(rows, (collection, key))


class MailTable:
    """The letters of each inbox, by id."""

    def __init__(self) -> None:
        self._inboxes: dict[Key, dict[bytes, Letter]] = {}

    def get(self, key: Key, letter_id: bytes) -> Letter | None:
        return self._inboxes.get(key, {}).get(letter_id)

    def write(self, key: Key, consumed: Iterable[bytes], sent: Iterable[Letter]) -> None:
        for letter_id in consumed:
            del self._inboxes[key][letter_id]
        for letter in sent:
            self._inboxes.setdefault(letter.to, {})[letter.id] = letter
        if not self._inboxes.get(key):
            self._inboxes.pop(key, None)

    def read(self, wanted: InboxRange) -> Page[Letter]:
        due = sorted(self._due(wanted.key, wanted.until_ms), key=lambda letter: letter.id)
        found = (letter for letter in due if letter.id > wanted.after and letter.sender not in wanted.skipped)
        return page_of(found, wanted.count_max, lambda letter: len(letter.body))

    def inboxes(self, kind: str, until_ms: int) -> list[tuple[str, int]]:
        counts = ((key.name, len(self._due(key, until_ms))) for key in sorted(self._inboxes) if key.kind == kind)
        return [(name, count) for name, count in counts if count]

    def letters(self) -> list[Letter]:
        return [letter for _, inbox in sorted(self._inboxes.items()) for _, letter in sorted(inbox.items())]

    def _due(self, key: Key, until_ms: int) -> list[Letter]:
        letters = self._inboxes.get(key, {}).values()
        return [letter for letter in letters if letter.due_ms is not None and letter.due_ms <= until_ms]


class EntryTable:
    """The index entries by server, and as one sorted list; and the catalogs. See index_store.py."""

    def __init__(self) -> None:
        self.catalogs: dict[str, str] = {}
        self.by_server: dict[Key, Entries] = {}
        self._sorted: list[tuple[str, str, bytes, str]] = []  # kind, index, key, name

    def write(self, key: Key, entries: Entries) -> None:
        old = self.by_server.pop(key, {})
        for index, new in entries.items():
            for entry in old.get(index, ()):
                del self._sorted[bisect_left(self._sorted, (key.kind, index, entry, key.name))]
            for entry in new:
                insort(self._sorted, (key.kind, index, entry, key.name))
        if kept := {index: dict(each) for index, each in {**old, **entries}.items() if each}:
            self.by_server[key] = kept

    def remove(self, key: Key) -> None:
        self.write(key, {index: {} for index in self.by_server.get(key, ())})

    def read(self, wanted: IndexRange) -> Iterable[tuple[bytes, str]]:
        """Return the key and the name of each entry."""
        return (self._sorted[position][2:] for position in self._find(wanted))

    def count(self, wanted: IndexRange) -> int:
        return len(self._find(wanted._replace(after=None)))

    def _find(self, wanted: IndexRange) -> range:
        index, entries = (wanted.kind, wanted.index_name), self._sorted
        first, end = bisect_left(entries, (*index, wanted.start)), bisect_left(entries, (*index, wanted.end))
        if wanted.after is not None and wanted.is_reversed:
            end = min(end, bisect_left(entries, (*index, *wanted.after)))
        elif wanted.after is not None:
            first = max(first, bisect_right(entries, (*index, *wanted.after)))
        return range(first, end)[:: -1 if wanted.is_reversed else 1]
