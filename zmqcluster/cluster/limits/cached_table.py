"""Write-through cache of a Table: ranges of keys whose entries are all in memory.

A read of the store waits for the commit before it, so one for each grant would halve a limit's speed. The cache is
always right, because its server alone writes the table, and restarts when a handler fails.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right, insort
from typing import Any

from zmqcluster.otp.durable.rows.stored_format import decode_value
from zmqcluster.otp.durable.rows.table import Table
from zmqcluster.otp.durable.rows.table_keys import AFTER_ALL_KEYS, decode_table_key, encode_table_key

__all__ = ["CachedTable", "key_after"]

ENTRIES_MAX = 16_384  # with the bounds of the ranges. A full cache is emptied
PAGE_ROWS = 128
AHEAD_ROWS = 2  # of a prefix: its first entry, and the one that is first after that
END = "~"  # above all keys, which are digits, letters and dots


def key_after(key: str) -> str:
    return key + " "


class CachedTable:
    def __init__(self, table: Table[str, Any]) -> None:
        self._table = table
        self._bounds: list[str] = []  # the start and the end of each range, sorted
        self._keys: list[str] = []
        self._values: dict[str, Any] = {}

    def put(self, key: str, value: Any) -> None:
        if self._values.get(key) != value:
            self._table[key] = value
            self._make_room()
            if bisect_right(self._bounds, key) % 2:
                self._add(key, value)

    def delete(self, key: str) -> None:
        if self._values.pop(key, None) is not None:
            del self._keys[bisect_left(self._keys, key)]
        del self._table[key]

    async def first(self, prefix: str = "", start: str = "") -> tuple[str, Any] | None:
        """Return the first entry whose key has the prefix, from ``start`` on."""
        start, end = max(prefix, start), prefix + END
        while start < end:
            if not (place := bisect_right(self._bounds, start)) % 2:
                await self._load([start], PAGE_ROWS)
                continue
            index, start = bisect_left(self._keys, start), self._bounds[place]
            if index < len(self._keys) and (key := self._keys[index]) < min(start, end):
                return key, self._values[key]
        return None

    def cached_keys(self, start: str, count_max: int) -> list[str]:
        index = bisect_left(self._keys, start)
        return self._keys[index : index + count_max]

    def has_head(self, prefix: str) -> bool:
        """Whether the first AHEAD_ROWS entries with the prefix are known without a read."""
        if not (place := bisect_right(self._bounds, prefix)) % 2:
            return False
        end = self._bounds[place]
        return end >= prefix + END or bisect_left(self._keys, end) - bisect_left(self._keys, prefix) >= AHEAD_ROWS

    async def prefetch(self, prefixes: list[str]) -> None:
        """Read the first entries of each prefix, in one round trip."""
        if missing := [each for each in prefixes if not self.has_head(each)]:
            await self._load(missing, max(AHEAD_ROWS, PAGE_ROWS // len(prefixes)))

    async def _load(self, starts: list[str], count_max: int) -> None:
        pages = await asyncio.gather(*[self._read(start, count_max) for start in starts])
        self._make_room()
        for start, (rows, end) in zip(starts, pages, strict=True):
            for key, value in rows:
                if key not in self._values:
                    self._add(key, decode_value(value))
            self._add_range(start, end)

    async def _read(self, start: str, count_max: int) -> tuple[list[tuple[str, bytes]], str]:
        """Return the first entries from ``start`` on, and the end of the range that has no others."""
        rows: list[tuple[bytes, bytes]] = []
        unread, end = encode_table_key(start), AFTER_ALL_KEYS
        while not rows and unread < end:  # the running handler may have deleted a whole page
            rows, unread, end = await self._table._page(unread, end, False, count_max)
        entries = [(str(decode_table_key(key)), value) for key, value in rows]
        return entries, key_after(entries[-1][0]) if unread < end else END

    def _add(self, key: str, value: Any) -> None:
        if key not in self._values:
            insort(self._keys, key)
        self._values[key] = value

    def _add_range(self, start: str, end: str) -> None:
        first, last = bisect_left(self._bounds, start), bisect_right(self._bounds, end)
        self._bounds[first:last] = ([] if first % 2 else [start]) + ([] if last % 2 else [end])

    def _make_room(self) -> None:
        if len(self._keys) + len(self._bounds) >= ENTRIES_MAX:
            self._bounds, self._keys, self._values = [], [], {}
