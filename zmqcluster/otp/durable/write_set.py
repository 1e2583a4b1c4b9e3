# cython: language_level=3, annotation_typing=False
"""Write set: the rows and mail that one or more handlers of a server have written, without what they overwrote.

Compiled as a part of the path of a letter: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from zmqcluster.core import new_tuple
from zmqcluster.stores.row_store import Letter, RowWrites

__all__ = ["ROW_BYTES", "WriteSet"]

ROW_BYTES = 128  # memory of a waiting row or letter beside its contents

K = TypeVar("K")
T = TypeVar("T")


class WriteSet:
    """Its contents have the meaning of those in ``RowWrites``. Most have one sort, so each container is made on use."""

    def __init__(self) -> None:
        self._deleted: list[tuple[str, bytes, bytes]] | None = None
        self._written: dict[tuple[str, bytes], bytes | None] | None = None
        self._consumed: list[bytes] | None = None
        self._replaced: dict[bytes, Letter] | None = None  # by the id of a consumed letter
        self._sent: list[Letter] | None = None
        self._callbacks: list[Callable[[], object]] | None = None
        self.size_bytes = 0  # an upper bound
        self.added_bytes = 0  # by the program's own code, see ``PendingRows.reserve``

    @property
    def written(self) -> dict[tuple[str, bytes], bytes | None]:
        if self._written is None:
            self._written = {}
        return self._written

    @property
    def callbacks(self) -> list[Callable[[], object]]:
        """They run after the commit."""
        if self._callbacks is None:
            self._callbacks = []
        return self._callbacks

    def has_writes(self) -> bool:
        """Whether it has more than callbacks."""
        return self.size_bytes > 0 or self._consumed is not None

    def put(self, collection: str, key: bytes, value: bytes | None) -> None:
        """Write a row; None deletes it."""
        self.written[collection, key] = value
        self.size_bytes += ROW_BYTES + len(key) + len(value or b"")

    def get(self, collection: str, key: bytes) -> bytes | None:
        """Return the value that was written last; None if the row was deleted, or not written."""
        return self.written.get((collection, key))

    def collections(self) -> set[str]:
        """Return the collections that have writes."""
        return {row[0] for row in self.written} | {rows[0] for rows in self._deleted or ()}

    def delete_range(self, collection: str, start: bytes, end: bytes) -> None:
        """Delete the rows with ``start <= key < end``. The caller bounds their number, which lengthens the commit."""
        for row in [row for row in self.written if row[0] == collection and start <= row[1] < end]:
            del self.written[row]
        if self._deleted is None:
            self._deleted = []
        elif self._deleted[-1][0] == collection and self._deleted[-1][2] == start:
            start = self._deleted.pop()[1]
        self._deleted.append((collection, start, end))
        self.size_bytes += ROW_BYTES

    def send(self, letter: Letter) -> None:
        """Insert a letter with a new id."""
        self._sent = _appended(self._sent, letter)
        self.size_bytes += ROW_BYTES + len(letter.body)

    def consume(self, letter_id: bytes) -> None:
        """Delete a letter from the server's own inbox."""
        if self._replaced and letter_id in self._replaced:
            del self._replaced[letter_id]  # the store never gets that replacement
        else:
            self._consumed = _appended(self._consumed, letter_id)

    def replace(self, letter_id: bytes, letter: Letter) -> None:
        """Replace a letter in the server's own inbox."""
        self.consume(letter_id)
        self._replaced = _merged(self._replaced, {letter_id: letter})
        self.size_bytes += ROW_BYTES + len(letter.body)

    def extend(self, later: WriteSet) -> None:
        """Add the writes that the server has made after these."""
        size_bytes = self.size_bytes + later.size_bytes
        for deleted in later._deleted or ():
            self.delete_range(*deleted)
        for letter_id in later._consumed or ():
            self.consume(letter_id)
        self._written = _merged(self._written, later._written)
        self._replaced = _merged(self._replaced, later._replaced)
        self._sent = _joined(self._sent, later._sent)
        self._callbacks = _joined(self._callbacks, later._callbacks)
        self.size_bytes = size_bytes
        self.added_bytes += later.added_bytes

    def for_store(self, number: int, life: int) -> RowWrites:
        written = [(of, key, value) for (of, key), value in self._written.items()] if self._written else ()
        sent = [*self._replaced.values(), *(self._sent or ())] if self._replaced else self._sent or ()
        return new_tuple(RowWrites, number, life, self._deleted or (), written, self._consumed or (), sent)

    def run_callbacks(self) -> None:
        for callback in self._callbacks or ():
            callback()


def _appended(items: list[T] | None, item: T) -> list[T]:
    if items is None:
        return [item]
    items.append(item)
    return items


def _joined(items: list[T] | None, more: list[T] | None) -> list[T] | None:
    """Return ``items`` extended in place, or a new list if there is none."""
    if not more:
        return items
    if items is None:
        return more[:]
    items.extend(more)
    return items


def _merged(entries: dict[K, T] | None, more: dict[K, T] | None) -> dict[K, T] | None:
    """As ``_joined``, for dicts."""
    if not more:
        return entries
    if entries is None:
        return more.copy()
    entries.update(more)
    return entries
