"""Append-only log: an attribute of a durable server whose items are rows in the store, so its length costs nothing.

    trimmed │ start                     │ end: the position of the next item
      … 39  │ 40  41  42  …  49  50  51 │

The server's state holds only ``start`` and ``end``. A reader that follows the log gets each position as a ``Position``,
whose text also says which history of the log it belongs to:

    12-5f0c19a7348e2b10c4d1e9f3      the number, then life, era and checksum as 8 hexadecimal digits each

The life changes with ``forget``, and the era with the command ``restore``. The checksum of the item reveals a database
that has gone back in time by other means, and has given the number to another item since.
"""

import re
from collections import deque
from collections.abc import AsyncIterator, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, NamedTuple, overload

from zmqcluster.durable.rows.collection import (
    DELETED_ROWS_MAX,
    PAGE_ROWS,
    WATCHED_MAX,
    Collection,
    Row,
    RowIteration,
    delete_later,
)
from zmqcluster.durable.rows.stored_format import COLLECTION, END, LOG, START, position_key
from zmqcluster.errors import BadPosition, DecodeError, UsageError
from zmqcluster.otp.streams.resumable import ResumePosition

POSITION_MAX = 2**63 - 2
TEXT = re.compile(r"(-1|[0-9]{1,19})|([0-9]{1,19})-([0-9a-f]{8})([0-9a-f]{8})([0-9a-f]{8})")


class LogMark(NamedTuple):
    """Identifies the history of a log up to one item. Each field has 32 bits."""

    life: int
    era: int
    checksum: int


class Position(ResumePosition):
    """The position of an item that ``Log.follow`` has returned. It is an ``int`` whose ``str()`` also identifies the
    log.

    Pass the position or its text to ``follow(after=...)``, which can then detect that the log has been forgotten or
    restored from a backup. To save a position or send it in a message, use ``str(position)``. ``int(position)`` is the
    number alone.
    """

    _mark: LogMark | None = None

    @classmethod
    def _of(cls, number: int, mark: LogMark) -> Position:
        position = cls(number)
        position._mark = mark
        return position

    def __str__(self) -> str:
        return f"{int(self)}" if self._mark is None else "{}-{:08x}{:08x}{:08x}".format(int(self), *self._mark)


def parse_position(after: object) -> tuple[int | None, LogMark | None]:
    """Return the number and the mark in an argument ``after``, as far as it has them. Raises BadPosition."""
    if after is None or after == "":
        return None, None
    number = None
    mark = None
    if isinstance(after, str):
        found = TEXT.fullmatch(after)
        if found:
            plain_number, marked_number, *marks = found.groups()
            number = int(plain_number or marked_number)
            if marked_number:
                mark = LogMark(*(int(part, 16) for part in marks))
    elif isinstance(after, int) and not isinstance(after, bool):
        number = int(after)
        if isinstance(after, Position):
            mark = after._mark
    if number is None or not -1 <= number <= POSITION_MAX:
        is_printable = number is None or abs(number) < 10**20
        raise BadPosition(f"{after!r:.60}" if is_printable else "a number of that size")
    return number, mark


class Log[T](Collection):
    """A persistent, append-only list that can grow large. Declare it as an attribute of a durable server.

    Each item has a position, which counts from 0 and never changes, even after ``trim``. Writes are not awaited, and
    are committed together with the server's other attributes. Reads are awaited, and return copies.

    Example::

        class Chat(zc.GenServer, durable="chats"):
            turns: zc.Log[str]

            @zc.call
            async def say(self, text: str) -> list[str]:
                self.turns.append(text)
                return await self.turns.last(20)
    """

    __slots__ = ()
    _TYPE = LOG
    _INSTEAD = "extend(items) adds to it, and trim(keep=0) empties it"

    @property
    def start(self) -> int:
        """The position of the first item that has not been trimmed."""
        start: int = self._source.head(self._name)[START]
        return start

    @property
    def end(self) -> int:
        """The position that the next appended item will get."""
        end: int = self._source.head(self._name)[END]
        return end

    def __len__(self) -> int:
        return self.end - self.start

    def append(self, item: T) -> int:
        """Add an item to the end of the log.

        Args:
            item: The item. It is encoded during the call, so later changes to it are not saved.
        Returns:
            The position of the item.
        Raises:
            StateNotEncodable: The item cannot be encoded. The log is unchanged.
            CommitTooLarge: The item is too large. The log is unchanged.
        """
        encoded = self._encoded(item)
        head = self._source.head(self._name)
        position: int = head[END]
        self._put(head[COLLECTION], position_key(position), item, encoded)
        head[END] = position + 1
        return position

    def extend(self, items: Iterable[T]) -> None:
        """Append several items. If ``append`` raises an error for one of them, the earlier items stay in the log.

        Args:
            items: The items, in the order in which they are appended.
        """
        for item in items:
            self.append(item)

    def trim(self, *, keep: int) -> None:
        """Remove the oldest items. If there are many, they are deleted from the store in steps, after the commit.

        Args:
            keep: The number of newest items to keep. 0 empties the log.
        """
        head = self._source.head(self._name)
        start = head[START]
        new_start = head[END] - _checked("keep", keep)
        if new_start <= start:
            return
        state = self._source.writable(self._name)
        writes = state.pending_rows().reserve(0, "a write to", self._name)
        if new_start - start <= DELETED_ROWS_MAX:
            writes.delete_range(head[COLLECTION], position_key(start), position_key(new_start))
        else:
            delete_later(state, head[COLLECTION], position_key(start), position_key(new_start))
        head[START] = new_start

    @overload
    def get(self, position: int) -> Coroutine[Any, Any, T | None]: ...
    @overload
    def get[D](self, position: int, default: D) -> Coroutine[Any, Any, T | D]: ...
    def get(self, position: int, default: object = None) -> Coroutine[Any, Any, object]:
        """Return one item of the log.

        Args:
            position: The position of the item.
            default: The result if the item has been trimmed or does not exist yet. Defaults to None.
        """
        return self._source.expect_await(self._get(_checked("a position", position), default))

    def slice(self, start: int = 0, stop: int | None = None) -> Coroutine[Any, Any, list[T]]:
        """Return a list of the existing items with ``start <= position < stop``.

        Args:
            start: The first position. Defaults to 0.
            stop: The position after the last item. Defaults to the end of the log.
        """
        stop = self.end if stop is None else min(self.end, _checked("stop", stop))
        return self._source.expect_await(self._slice(_checked("start", start), stop))

    def last(self, count: int) -> Coroutine[Any, Any, list[T]]:
        """Return a list of the newest items, with the oldest of them first.

        Args:
            count: The number of items. If the log has fewer, all are returned.
        """
        return self._source.expect_await(self._last(_checked("count", count)))

    def __aiter__(self) -> AsyncIterator[T]:
        """Iterate over the items that the log has now, except those that are trimmed before their turn."""
        return _Items(self)

    def follow(self, after: int | str | None = None) -> AsyncIterator[tuple[Position, T]]:
        """Iterate over the committed items of a worker's log, and wait for new ones. Call it on a handle, as in
        ``workers[key].turns.follow()``.

        Each item arrives once and in order, even across crashes and failovers. Following neither starts the worker nor
        keeps it awake.

        Args:
            after: The last position that the reader has seen, or its text. With None, the default, or ``""``, the
                iteration begins with the oldest item.
        Returns:
            An async iterator of pairs: a ``Position`` and its item.
        Raises:
            BadPosition: ``after`` is not a valid position. This is raised immediately.
            LogTrimmed: Unread items have been trimmed, so the iteration cannot continue without a gap.
            LogReplaced: The log has been forgotten or restored, so the iteration cannot continue.
            UsageError: The call is on the server's own ``self``.
        """
        raise UsageError(
            f"follow() is for readers outside of the server, whose own handler would wait forever: call it there on a "
            f"handle of Workers, as in workers[key].{self._name}.follow()"
        )

    def take_old_value(self) -> Any:
        """Remove and return the list that an older version of the class has saved under this attribute's name.

        Use it in ``code_change``: ``self.turns.extend(self.turns.take_old_value())`` moves the list into the log. If no
        list was saved, the result is empty.
        """
        return self._take_old_value([])

    async def _get(self, position: int, default: object) -> object:
        items = await self._slice(position, min(position + 1, self.end))
        return items[0] if items else default

    async def _last(self, count: int) -> list[T]:
        return await self._slice(self.end - count, self.end)

    async def _slice(self, start: int, stop: int) -> list[T]:
        items: list[T] = []
        collection = self._source.head(self._name)[COLLECTION]
        while rows := await self._page(start, stop):
            watched_from = position_key(max(0, stop - WATCHED_MAX))
            items += [self._decoded(collection, key, value, is_watched=key >= watched_from) for key, value in rows]
            start = int.from_bytes(rows[-1][0]) + 1
        return items

    async def _page(self, start: int, stop: int) -> list[Row]:
        """Return the first rows that exist between two positions. The list is empty only if there are none."""
        source = self._source
        name = self._name
        while start < stop:
            start = max(start, source.trimmed_to(name))
            if start >= stop:
                break
            collection = source.head(name)[COLLECTION]
            written = source.own_writes()
            keys = [*map(position_key, range(start, min(stop, start + PAGE_ROWS)))]
            own = [(key, value) for key in keys if (value := written.get((collection, key)))] if written else []
            stored_count = len(keys) - len(own)  # the handler's own items are the last ones
            if stored_count == 0:
                return own
            page = await self._stored(collection, keys[0], position_key(start + stored_count), stored_count)
            found_count = len(page.items)
            if found_count == stored_count:
                return page.items + own
            if page.may_have_more and page.items[-1][0] == keys[found_count - 1]:  # a short page without a gap
                return page.items
            if source.trimmed_to(name) <= start:  # otherwise a handler has trimmed the missing items meanwhile
                problem = f"the store lacks items of {self._place} of {source.key.name!r} after {start}"
                raise DecodeError(0, f"{problem}: was its state copied or restored without its rows?")
        return []

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __iter__(self):
            self._refuse("a plain `for`", "write `async for item in self.…`, or `await self.….last(20)`")

        def __reversed__(self):
            self._refuse("reversed()", "write `reversed(await self.….last(20))`")

        def __contains__(self, _):
            self._refuse("`in`", "it would read every item. To look items up, keep them in a zc.Table")

        def __getitem__(self, _):
            self._refuse("[…]", "write `await self.….get(position)`, `.slice(start, stop)` or `.last(count)`")

        def __setitem__(self, *_):
            self._refuse("changing an item", "it has only append() and trim(keep=…). Items of a zc.Table can change")

        __delitem__ = __setitem__

        def __eq__(self, _):
            self._refuse("==", "compare len(self.…), or what you read from it")

        __hash__ = object.__hash__


class _Items[T](RowIteration[T]):
    """Iterates over the items that a Log had when the iteration began, page by page."""

    def __init__(self, log: Log[T]) -> None:
        self._log = log
        self._position = log.start
        self._stop = log.end
        self._rows: deque[Row] = deque()

    async def __anext__(self) -> T:
        log = self._log
        while True:
            if not self._rows:
                self._rows.extend(await log._page(self._position, self._stop))
            if not self._rows:
                raise StopAsyncIteration
            key, value = self._rows.popleft()
            self._position = int.from_bytes(key) + 1
            head = log._source.head(log._name)
            if self._position > head[START]:
                item: T = log._decoded(head[COLLECTION], key, value)
                return item


def _checked(name: str, number: object) -> int:
    if not isinstance(number, int) or number < 0:
        raise UsageError(
            f"{name} is an int of at least 0, not {number!r:.40}: the end of a Log is read with last(count)"
        )
    return number
