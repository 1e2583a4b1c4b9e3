"""Row reader: the range queries and the paging of everything that reads the rows of a server.

A range has the keys with ``start <= key < end``. Each page shows the rows as they are when it is read, so a scan is no
snapshot. Whether the rows still belong to the caller's state is checked by the subclasses: see collection.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from zmqcluster.stores.row_store import Page, RowRange, RowStore
from zmqcluster.stores.store import Key

__all__ = ["PAGE_ROWS", "Row", "RowReader", "key_after", "unread_range"]

PAGE_ROWS = 256  # of a Log or a Table, whose reader may want only the first ones
SCAN_ROWS = 1_000

Row = tuple[bytes, bytes]
Request = Callable[[list[RowRange]], Awaitable[list[Any]]]


def key_after(key: bytes) -> bytes:
    """Return the lowest key above ``key``."""
    return key + b"\0"


def unread_range(page: Page[Row], start: bytes, end: bytes, is_reversed: bool = False) -> tuple[bytes, bytes]:
    """Return what is left of a range after its first page."""
    if not page.may_have_more:
        return end, end
    return (start, page.items[-1][0]) if is_reversed else (key_after(page.items[-1][0]), end)


async def _ask_directly(request: Request, wanted: RowRange) -> Any:
    return (await request([wanted]))[0]


class RowReader:
    """Reads the rows of one life of the server ``key``.

    Args:
        ask: sends a query. By default it goes straight to the store, and raises OSError in an outage. With
            ``writer.queries.ask`` it joins the node's next batch at once, sees all settled writes, and waits instead.
    """

    __slots__ = ("_ask", "key", "life", "store")

    def __init__(
        self, store: RowStore, key: Key, life: int, ask: Callable[[Request, RowRange], Awaitable[Any]] = _ask_directly
    ) -> None:
        self.store = store
        self.key = key
        self.life = life
        self._ask = ask

    def page(
        self, collection: str, start: bytes, end: bytes, count_max: int, is_reversed: bool = False
    ) -> Awaitable[Page[Row]]:
        """Return the first rows of a range."""
        wanted = RowRange(self.key, self.life, collection, start, end, count_max, is_reversed)
        return self._ask(self.store.read_rows, wanted)

    def count(self, collection: str, start: bytes, end: bytes) -> Awaitable[int]:
        """Return the number of rows in a range."""
        return self._ask(self.store.count_rows, RowRange(self.key, self.life, collection, start, end))

    async def scan(self, collection: str, *ranges: tuple[bytes, bytes]) -> AsyncIterator[Row]:
        """Iterate over all rows of each range in turn. Their first pages are asked for together."""
        pages = await asyncio.gather(*[self.page(collection, start, end, SCAN_ROWS) for start, end in ranges])
        for (start, end), first_page in zip(ranges, pages, strict=True):
            page = first_page
            while True:
                for row in page.items:
                    yield row
                if not page.may_have_more:
                    break
                page = await self.page(collection, *unread_range(page, start, end), SCAN_ROWS)
