"""Write-through cache of a Table: ranges of keys whose entries are all in memory.

A read of the store waits for the commit before it, so one for each grant would halve a limit's speed. The cache is
always right, because its server alone writes the table, and restarts when a handler fails.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from typing import Any

from zmqcluster.otp.durable.rows.stored_format import decode_value
from zmqcluster.otp.durable.rows.table import Table
from zmqcluster.otp.durable.rows.table_keys import AFTER_ALL_KEYS, decode_table_key, encode_table_key

__all__ = ["CachedTable", "key_after"]

ENTRIES_MAX = 16_384  # with the bounds of the ranges. A full cache is emptied
PAGE_ROWS = 32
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
                await self._load(start)
                continue
            index, start = bisect_left(self._keys, start), self._bounds[place]
            if index < len(self._keys) and (key := self._keys[index]) < min(start, end):
                return key, self._values[key]
        return None

    async def _load(self, start: str) -> None:
        rows: list[tuple[bytes, bytes]] = []
        unread, end = encode_table_key(start), AFTER_ALL_KEYS
        while not rows and unread < end:  # the running handler may have deleted a whole page
            rows, unread, end = await self._table._page(unread, end, False, PAGE_ROWS)
        self._make_room()
        keys = [str(decode_table_key(key)) for key, _ in rows]
        for key, (_, value) in zip(keys, rows, strict=True):
            if key not in self._values:
                self._add(key, decode_value(value))
        self._add_range(start, key_after(keys[-1]) if unread < end else END)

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
