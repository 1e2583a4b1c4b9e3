"""Store in memory, for tests: it lives outside all nodes, like a database."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from zmqcluster.stores.memory_tables import MailTable, RowTable
from zmqcluster.stores.row_store import InboxRange, Letter, Page, RowChange, RowRange, Stage, StoredRow
from zmqcluster.stores.sql_rows import FORGET_STEP
from zmqcluster.stores.store import Change, Key, Saved

__all__ = ["MemoryStore"]


class MemoryStore:
    """Keeps what is saved as long as the object lives. Each request takes ``delay_s``."""

    forget_step = FORGET_STEP

    def __init__(self, delay_s: float = 0.0) -> None:
        self.rows: dict[Key, tuple[str, Saved]] = {}  # with its last writer
        self.alarms: dict[Key, int] = {}
        self.row_table = RowTable()
        self.mail_table = MailTable()
        self.present_stage = Stage.UPGRADED
        self.commits_count = 0
        self._numbers: dict[Key, tuple[str, int]] = {}  # the writer and the number of the last RowChange
        self._delay_s = delay_s
        self._watchers: list[asyncio.Future[None]] = []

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

    async def close(self) -> None:
        """Do nothing: the object keeps its rows."""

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

    # --- for the test kit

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
        revision = revision + (FORGET_STEP if change.state is None else 1) if revision else change.loaded + 1
        self.rows[change.key] = (change.writer, Saved(revision, change.version, change.state))
        self.alarms.pop(change.key, None)
        if change.wake_ms is not None:
            self.alarms[change.key] = change.wake_ms
        return True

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
