"""Read-only views of the Logs and Tables in a saved state, for ``zc.states``. They read nothing until they are asked.

A view has the positions of its state, and reads the rows as they are at the time of the read. After each page it checks
that the rows still belong to the server, so that their removal does not look like their end.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.collection import PAGE_ROWS
from zmqcluster.otp.durable.rows.stored_format import LOG, ROWS, Head, decode_value, heads_of, position_key
from zmqcluster.otp.durable.rows.table_keys import prefix_range
from zmqcluster.otp.durable.state_entries import entry_of
from zmqcluster.stores.row_store import RowRange, RowStore
from zmqcluster.stores.store import Key

__all__ = ["SavedLog", "SavedTable", "saved_collections"]


def saved_collections(store: RowStore, key: Key, entries: dict[str, Any]) -> dict[str, SavedLog | SavedTable]:
    """Return a view of each Log and Table in the entries of a state, by the name of its attribute."""
    return {
        name: (SavedLog if head.type == LOG else SavedTable)(store, key, entries.get(LIFE, 0), name, head)
        for name, head in heads_of(entries).items()
    }


class SavedRows:
    """Base class of the views. Reads raise OSError if the store is unreachable, and UsageError if the rows are gone."""

    def __init__(self, store: RowStore, key: Key, life: int, name: str, head: Head) -> None:
        self._store, self._key, self._life, self._name, self._head = store, key, life, name, head

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name} of {self._key.kind} {self._key.name!r}>"

    def _range(self, start: bytes, end: bytes) -> RowRange:
        return RowRange(self._key, self._life, self._head.collection, start, end, PAGE_ROWS)

    async def _read(self, start: bytes, end: bytes) -> AsyncIterator[tuple[bytes, Any]]:
        while self._life and start < end:
            (page,) = await self._store.read_rows([self._range(start, end)])
            await self._check()
            for key, value in page.items:
                yield key, decode_value(value)
            start = page.items[-1][0] + b"\0" if page.may_have_more else end

    async def _check(self) -> None:
        (saved,) = await self._store.load([self._key])
        heads = heads_of({ROWS: entry_of(saved.state, ROWS) or {}}).values()
        if entry_of(saved.state, LIFE) != self._life or all(each.collection != self._head.collection for each in heads):
            raise UsageError(f"{self!r} was cleared, forgotten or replaced since zc.states() read it: read it again")


class SavedLog(SavedRows):
    """The reading methods of ``Log``. Items that were trimmed since the state was read may be missing."""

    @property
    def start(self) -> int:
        return self._head.start

    @property
    def end(self) -> int:
        return self._head.end

    def __len__(self) -> int:
        return self.end - self.start

    async def __aiter__(self) -> AsyncIterator[Any]:
        async for _, item in self._read(*self._head.key_range):
            yield item

    async def slice(self, start: int = 0, stop: int | None = None) -> list[Any]:
        """Return the items with ``start <= position < stop`` that exist."""
        if min(start, stop or 0) < 0:
            raise UsageError("a position is at least 0: the end of a Log is read with last(count)")
        start, stop = min(max(start, self.start), self.end), self.end if stop is None else min(stop, self.end)
        return [item async for _, item in self._read(position_key(start), position_key(stop))]

    async def get(self, position: int, default: Any = None) -> Any:
        """Return the item at ``position``, or ``default``."""
        return next(iter(await self.slice(position, position + 1)), default)

    async def last(self, count: int) -> list[Any]:
        """Return the last ``count`` items, the oldest first."""
        return await self.slice(max(0, self.end - count))


class SavedTable(SavedRows):
    """The reading methods of ``Table``. Entries may be newer than the state."""

    async def get(self, key: Any, default: Any = None) -> Any:
        """Return the value of ``key``, or ``default``."""
        start = self._head.encode_key(key)
        return next(iter([value async for _, value in self._read(start, start + b"\0")]), default)

    async def items(self, *, prefix: Any = None) -> AsyncIterator[tuple[Any, Any]]:
        """Iterate over the entries by key, or over those with ``prefix``."""
        async for key, value in self._read(*self._bounds(prefix)):
            yield self._head.decode_key(key), value

    async def count(self, *, prefix: Any = None) -> int:
        """Return the number of entries, or of those with ``prefix``."""
        if not self._life:
            return 0
        (count,) = await self._store.count_rows([self._range(*self._bounds(prefix))])
        await self._check()
        return count

    def _bounds(self, prefix: Any) -> tuple[bytes, bytes]:
        return self._head.key_range if prefix is None else prefix_range(prefix)
