"""Hits: the result of ``Index.find``, read a page at a time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self

from zmqcluster.errors import StateNotEncodable, UsageError
from zmqcluster.otp.durable.indexes.definition import IndexDefinition
from zmqcluster.otp.durable.indexes.query import Query
from zmqcluster.otp.durable.indexes.reader import IndexReader

__all__ = ["Hits"]

PAGE_HITS = 250


class Hits:
    """An asynchronous iterator over keys and states. It can be read once."""

    def __init__(
        self, index: IndexDefinition, query: Query, reverse: bool, limit: int | None, after: str | None
    ) -> None:
        if limit is not None and (type(limit) is not int or limit < 0):
            raise UsageError(f"limit is None, or an int of at least 0, not {limit!r}")
        self._index, self._query, self._reader = index, query, IndexReader(index, query)
        self._is_reversed, self._left_count = bool(reverse), limit
        self._read_to = self._yielded_to = None if after in (None, "") else query.position_of(after)
        self._page: list[tuple[bytes, str, dict[str, Any]]] = []  # the next is the last
        self._has_more, self._has_read = True, False

    @property
    def cursor(self) -> str | None:
        """After the loop: the ``after=`` of the next page, as a text for a URL. None if there are no more hits."""
        if not self._has_read:
            raise UsageError("cursor is known after the loop: write `async for key, state in hits` first")
        if not (self._page or self._has_more):
            return None
        return "" if self._yielded_to is None else self._query.cursor_after(*self._yielded_to)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[str, dict[str, Any]]:
        while not self._page and self._has_more:  # also after the limit, for ``cursor``
            await self._read()
        if not self._page or self._left_count == 0:
            raise StopAsyncIteration
        if self._left_count is not None:
            self._left_count -= 1
        key, name, state = self._page.pop()
        self._yielded_to = key, name
        return name, state

    async def _read(self) -> None:
        if not self._has_read and self._query.misfits:
            await self._reader.check_times()
        count_max = PAGE_HITS if self._left_count is None else min(PAGE_HITS, self._left_count + 1)
        wanted = self._query.range._replace(count_max=count_max, is_reversed=self._is_reversed, after=self._read_to)
        found, self._has_more = await self._reader.page(wanted)
        self._has_read = True
        if found:
            self._read_to = found[-1][:2]
        page: list[Any] = [hit for hit in reversed(found) if hit[2] is not None]
        self._page = page if self._are_equal(page) else [hit for hit in page if self._fits(hit[2])]

    def _are_equal(self, page: list[Any]) -> bool:
        """Whether all have the values of a query without bounds. That is far quicker than to encode their keys."""
        if (values := self._query.equal_values) is None:
            return False
        for name, value in zip(self._index.names, values, strict=False):
            if [state.get(name) for _, _, state in page].count(value) < len(page):
                return False
        return True

    def _fits(self, state: dict[str, Any]) -> bool:
        """An entry is wrong only if its state was written behind the catalog's back, as by release 0.2."""
        try:
            return self._query.range.start <= self._index.key_of(state) < self._query.range.end
        except StateNotEncodable:
            return False

    if not TYPE_CHECKING:

        def __await__(self):
            raise UsageError(
                "find() returns an asynchronous iterator: write [hit async for hit in index.find(...)], "
                "or in sync code cluster.iterate(index.find, ...)"
            )

        __iter__ = __await__
