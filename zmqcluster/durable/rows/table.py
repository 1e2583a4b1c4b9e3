"""Ordered key-value table: an attribute of a durable server whose entries are rows in the store, so its size is free.

A read asks the store, and lays the running handler's own writes over the answer. The *bounds* of a read are its
``prefix``, ``start`` and ``stop``.

Keys of different types are ordered by the *tag* that begins their encoding, so a bound of another type would select all
keys or none. The functions at the end of this file detect that. An annotation does not say whether times have a zone,
and a view in ``zc.states`` has no annotation, so the keys themselves decide: a value in a bound is wrong if there are
keys to compare it with, and none of them has its type at that place.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import date
from typing import TYPE_CHECKING, Any, NamedTuple, overload

from zmqcluster.durable.rows.collection import PAGE_ROWS, Collection, Row, RowIteration, drop, key_after, unread_range
from zmqcluster.durable.rows.stored_format import (
    AFTER_ALL_KEYS,
    AWARE_TAG,
    BYTES_TAG,
    COLLECTION,
    DATE_TAG,
    ID_TAG,
    INT_TAG,
    NAIVE_TAG,
    NEGATIVE_TAG,
    STR_TAG,
    TABLE,
    TUPLE_TAG,
    decode_table_key,
    encode_table_key,
    prefix_range,
)
from zmqcluster.errors import UsageError
from zmqcluster.native.brief_text import outline

Prefix = str | bytes | tuple[Any, ...]

TYPE_NAMES = {
    BYTES_TAG: "bytes",
    STR_TAG: "a str",
    TUPLE_TAG: "a tuple",
    NEGATIVE_TAG: "an int",
    INT_TAG: "an int",
    ID_TAG: "a UUID",
    DATE_TAG: "a date",
    NAIVE_TAG: "a datetime without a time zone",
    AWARE_TAG: "a datetime with a time zone",
}
# The first and the last tag of a group of types.
INTS = NEGATIVE_TAG, INT_TAG
TIMES = DATE_TAG, AWARE_TAG
ALL = BYTES_TAG, AWARE_TAG

FirstKey = Callable[[bytes, bytes], Awaitable[bytes | None]]


class _Bounds(NamedTuple):
    """The range of a read, and the arguments that it was made of."""

    start: bytes
    end: bytes
    given: dict[str, object]


class Table[K, V](Collection):
    """A persistent dict that is ordered by key and can grow large. Declare it as an attribute of a durable server.

    A key is a str, int, bytes, UUID, date or datetime, or a tuple of these. Write with ``table[key] = value`` and
    ``del table[key]``. Writes are not awaited, and are committed together with the server's other attributes. Reads are
    awaited, and return copies.

    Example::

        class Shop(zc.GenServer, durable="shops"):
            stock: zc.Table[str, int]

            @zc.call
            async def restock(self, item: str, count: int) -> None:
                self.stock[item] = await self.stock.get(item, 0) + count
    """

    __slots__ = ()
    _TYPE = TABLE
    _INSTEAD = "update(entries) adds to it, and clear() empties it"

    def __setitem__(self, key: K, value: V) -> None:
        """Save ``value`` as it is now. Raises StateNotEncodable if it cannot be encoded, or is too large."""
        self._put(self._source.head(self._name)[COLLECTION], encode_table_key(key), value, self._encoded(value))

    def __delitem__(self, key: K) -> None:
        """Delete the entry, if there is one."""
        self._put(self._source.head(self._name)[COLLECTION], encode_table_key(key), None, None)

    def update(self, entries: Mapping[K, V] | Iterable[tuple[K, V]]) -> None:
        """Set several entries, replacing the values of keys that already exist.

        Args:
            entries: A mapping, or an iterable of ``(key, value)`` pairs.
        """
        for key, value in dict(entries).items():
            self[key] = value

    def clear(self) -> None:
        """Remove all entries from the table. They are deleted from the store in steps, after the commit."""
        state = self._source.writable(self._name)
        state.pending_rows().reserve(0, "a write to", self._name)
        drop(state, self._name)
        self._create(state.extra_fields, self._name)

    @overload
    def get(self, key: K) -> Coroutine[Any, Any, V | None]: ...
    @overload
    def get(self, key: K, default: V) -> Coroutine[Any, Any, V]: ...
    @overload
    def get[D](self, key: K, default: D) -> Coroutine[Any, Any, V | D]: ...
    def get(self, key: K, default: object = None) -> Coroutine[Any, Any, object]:
        """Return a copy of the value of a key.

        Args:
            key: The key to look up.
            default: The result if the key is not in the table. Defaults to None.
        """
        return self._source.expect_await(self._get(encode_table_key(key), default))

    def contains(self, key: K) -> Coroutine[Any, Any, bool]:
        """Return whether a key is in the table.

        Args:
            key: The key to look up.
        """
        return self._source.expect_await(self._contains(encode_table_key(key)))

    def count(self, *, prefix: Prefix | None = None) -> Coroutine[Any, Any, int]:
        """Return the number of entries. The store counts them one by one, so the time grows with their number.

        Args:
            prefix: Only include keys that begin with this text, these bytes, or the elements of this tuple. By default
                all keys are included.
        """
        return self._source.expect_await(self._count(self._bounds(prefix, None, None)))

    def items(
        self, *, prefix: Prefix | None = None, start: K | None = None, stop: K | None = None, reverse: bool = False
    ) -> AsyncIterator[tuple[K, V]]:
        """Iterate over the ``(key, value)`` pairs with ``async for``, in key order. Entries that are added meanwhile
        may be missed.

        Args:
            prefix: Only include keys that begin with this text, these bytes, or the elements of this tuple. By default
                all keys are included.
            start: The lowest key to include. By default there is no lower bound.
            stop: Only include keys below this one. By default there is no upper bound.
            reverse: If True, begin with the highest key. Defaults to False.
        Raises:
            UsageError: The prefix or a bound has a different type than the keys.
        """
        return _Entries(self, self._bounds(prefix, start, stop), reverse, self._item)

    def keys(
        self, *, prefix: Prefix | None = None, start: K | None = None, stop: K | None = None, reverse: bool = False
    ) -> AsyncIterator[K]:
        """Iterate over the keys with ``async for``, in order. Keys that are added meanwhile may be missed.

        Args:
            prefix: Only include keys that begin with this text, these bytes, or the elements of this tuple. By default
                all keys are included.
            start: The lowest key to include. By default there is no lower bound.
            stop: Only include keys below this one. By default there is no upper bound.
            reverse: If True, begin with the highest key. Defaults to False.
        Raises:
            UsageError: The prefix or a bound has a different type than the keys.
        """
        return _Entries(self, self._bounds(prefix, start, stop), reverse, self._key)

    def values(
        self, *, prefix: Prefix | None = None, start: K | None = None, stop: K | None = None, reverse: bool = False
    ) -> AsyncIterator[V]:
        """Iterate over the values with ``async for``, in key order. Entries that are added meanwhile may be missed.

        Args:
            prefix: Only include keys that begin with this text, these bytes, or the elements of this tuple. By default
                all keys are included.
            start: The lowest key to include. By default there is no lower bound.
            stop: Only include keys below this one. By default there is no upper bound.
            reverse: If True, begin with the highest key. Defaults to False.
        Raises:
            UsageError: The prefix or a bound has a different type than the keys.
        """
        return _Entries(self, self._bounds(prefix, start, stop), reverse, self._decoded)

    def __aiter__(self) -> AsyncIterator[K]:
        return self.keys()

    def take_old_value(self) -> Any:
        """Remove and return the dict that an older version of the class has saved under this attribute's name.

        Use it in ``code_change``: ``self.orders.update(self.orders.take_old_value())`` moves the dict into the table.
        If no dict was saved, the result is empty.
        """
        return self._take_old_value({})

    def _key(self, _: str, key: bytes, __: bytes) -> Any:
        return decode_table_key(key)

    def _item(self, collection: str, key: bytes, value: bytes) -> tuple[Any, Any]:
        return decode_table_key(key), self._decoded(collection, key, value)

    def _bounds(self, prefix: object, start: object, stop: object) -> _Bounds:
        """Return the range of row keys for a read. Raises UsageError for a bound that does not fit the annotation."""
        given = {"prefix": prefix, "start": start, "stop": stop}
        key_type = self._source.key_type(self._name).outer
        if key_type is not None:
            for name, bound in given.items():
                if bound is not None and not isinstance(bound, key_type):
                    kind = key_type.__name__.removesuffix("s")
                    example = f": write {name}=(value,)" if key_type is tuple else ""
                    raise UsageError(f"{name} is {outline(bound)}, but the keys of {self!r} are {kind}s{example}")
        first, end = (b"", AFTER_ALL_KEYS) if prefix is None else prefix_range(prefix)
        return _Bounds(
            first if start is None else max(first, encode_table_key(start)),
            end if stop is None else min(end, encode_table_key(stop)),
            given,
        )

    async def _check_types(self, bounds: _Bounds, seen: list[Row]) -> None:
        """Raise UsageError if a bound has another type than the stored keys. ``seen`` are rows of the read."""
        first_and_last = [key for key, _ in seen[:1] + seen[-1:]]
        is_mixed = self._source.key_type(self._name).is_mixed
        problem = await find_mismatch(bounds.given, first_and_last, self._first_key, is_mixed=is_mixed)
        if problem:
            raise UsageError(f"{self!r} cannot compare values of different types: {problem}")

    async def _first_key(self, start: bytes, end: bytes) -> bytes | None:
        rows: list[Row] = []
        count_max = 1
        while not rows and start < end:
            rows, start, end = await self._page(start, end, False, count_max)
            count_max = PAGE_ROWS  # the running handler has deleted the first row, and perhaps many
        return rows[0][0] if rows else None

    async def _get(self, key: bytes, default: object) -> object:
        collection = self._source.head(self._name)[COLLECTION]
        value = await self._value(collection, key)
        return default if value is None else self._decoded(collection, key, value)

    async def _contains(self, key: bytes) -> bool:
        return await self._value(self._source.head(self._name)[COLLECTION], key) is not None

    async def _value(self, collection: str, key: bytes) -> bytes | None:
        written = self._source.own_writes()
        if (collection, key) in written:
            return written[collection, key]
        page = await self._stored(collection, key, key_after(key), 1)
        return page.items[0][1] if page.items else None

    def _own_writes(self, collection: str, start: bytes, end: bytes) -> dict[bytes, bytes | None]:
        written = self._source.own_writes().items()
        return {key: value for (of, key), value in written if of == collection and start <= key < end}

    async def _count(self, bounds: _Bounds) -> int:
        count = await self._count_between(bounds.start, bounds.end)
        if count == 0:
            await self._check_types(bounds, [])
        return count

    async def _count_between(self, start: bytes, end: bytes) -> int:
        """Return the stored rows of a range, less those that the handler has overwritten, plus those it has set."""
        source = self._source
        collection = source.head(self._name)[COLLECTION]
        if not source.has_rows():
            return 0
        own = self._own_writes(collection, start, end)
        ranges = [(start, end), *((key, key_after(key)) for key in own)]  # asked together, so between two commits
        stored, *overwritten = await asyncio.gather(*[source.count(collection, *each) for each in ranges])
        await source.confirm(self._name)
        return stored - sum(overwritten) + sum(value is not None for value in own.values())

    async def _page(
        self, start: bytes, end: bytes, is_reversed: bool, count_max: int
    ) -> tuple[list[Row], bytes, bytes]:
        """Return the first rows of a range, which may be none, and the range that is left."""
        collection = self._source.head(self._name)[COLLECTION]
        own = self._own_writes(collection, start, end)
        page = await self._stored(collection, start, end, count_max, is_reversed)
        start, end = unread_range(page, start, end, is_reversed)
        rows = dict(page.items) | {key: value for key, value in own.items() if not start <= key < end}
        found = sorted(((key, value) for key, value in rows.items() if value is not None), reverse=is_reversed)
        return found, start, end

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __iter__(self):
            self._refuse("a plain `for`", "write `async for key, value in self.….items()`")

        def __contains__(self, _):
            self._refuse("`in`", "write `await self.….contains(key)`")

        def __getitem__(self, _):
            self._refuse(
                "reading with […]", "write `await self.….get(key)`, or `self.…[k] = await self.….get(k, 0) + 1`"
            )

        def __len__(self):
            return self._refuse("len() or `if`", "write `await self.….count()`")

        def __eq__(self, _):
            self._refuse("==", "compare `await self.….count()`, or what you read from it")

        __hash__ = object.__hash__


class _Entries[T](RowIteration[T]):
    """Iterates over a range of a Table, and returns each entry as it is at its turn.

    A page that was read ahead may be outdated once the state is settled or the table is cleared, so it is then read
    again.
    """

    def __init__(self, table: Table[Any, Any], bounds: _Bounds, is_reversed: bool, make: Callable[..., T]) -> None:
        self._table = table
        self._is_reversed = is_reversed
        self._make = make
        self._unchecked: _Bounds | None = bounds
        self._unseen = bounds[:2]  # the range after the last entry that was returned
        self._unread = bounds[:2]  # the range after the page in ``_rows``
        self._rows: deque[Row] = deque()
        self._read_at = ("", 0)  # the collection and the source's ``settled_count`` when that page was read

    async def __anext__(self) -> T:
        source = self._table._source
        name = self._table._name
        if self._read_at != (source.head(name)[COLLECTION], source.settled_count()):
            self._rows.clear()
            self._unread = self._unseen
        while self._rows or self._unread[0] < self._unread[1]:
            if not self._rows:
                rows, start, end = await self._table._page(*self._unread, self._is_reversed, PAGE_ROWS)
                read_at = source.head(name)[COLLECTION], source.settled_count()
                await self._check_once(rows)
                if read_at == (source.head(name)[COLLECTION], source.settled_count()):
                    self._rows.extend(rows)
                    self._unread = start, end
                    self._read_at = read_at
                continue
            key, stored = self._rows.popleft()
            self._unseen = (self._unseen[0], key) if self._is_reversed else (key + b"\0", self._unseen[1])
            collection = self._read_at[0]
            value = source.own_writes().get((collection, key), stored)
            if value is not None:
                return self._make(collection, key, value)
        await self._check_once([])  # bounds of two types may leave no range to read
        self._unseen = self._unread
        raise StopAsyncIteration

    async def _check_once(self, seen: list[Row]) -> None:
        if self._unchecked is not None:
            await self._table._check_types(self._unchecked, seen)
            self._unchecked = None


async def find_mismatch(
    bounds: Mapping[str, object], seen: Sequence[bytes], first_key: FirstKey, *, is_mixed: bool
) -> str | None:
    """Return what is wrong with one of ``bounds``, if anything.

    Args:
        bounds: the arguments of the read, by name.
        seen: keys that the read has found. Most often they prove the types, and the store is not asked.
        first_key: returns the first key of the table in a range.
        is_mixed: the annotation allows keys of several types, so only dates and times are compared.
    """
    known = list(seen)
    for name, bound in bounds.items():
        if bound is None:
            continue
        for stem, value in _values_in(bound, b""):
            tag = encode_table_key(value)[:1]
            start, end = _range_of(stem, INTS if tag in INTS else (tag, tag))
            is_exempt = is_mixed and not isinstance(value, date)
            if is_exempt or any(start <= key < end for key in known):
                continue
            other = await first_key(*_range_of(stem, TIMES if is_mixed else ALL))
            if other is None:  # there is no key to compare this value with
                break
            fitting = other if start <= other < end else await first_key(start, end)
            if fitting is None:
                found = TYPE_NAMES[other[len(stem) : len(stem) + 1]]
                return f"{name} has {TYPE_NAMES[tag]} where the keys have {found}"
            known.append(fitting)
    return None


def _values_in(bound: object, stem: bytes) -> Iterator[tuple[bytes, object]]:
    """Yield a bound and all values inside it, each with the bytes that precede it in a key."""
    yield stem, bound
    if isinstance(bound, tuple):
        stem += TUPLE_TAG
        for value in bound:
            yield from _values_in(value, stem)
            stem += encode_table_key(value)


def _range_of(stem: bytes, first_and_last: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
    """Return the range of the keys that continue ``stem`` with one of a group of tags."""
    first, last = first_and_last
    return stem + first, stem + bytes([last[0] + 1])
