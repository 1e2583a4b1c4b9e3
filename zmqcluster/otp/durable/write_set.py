"""Write set: the rows and mail that one or more handlers of a server have written, without what they overwrote."""

from __future__ import annotations

from collections.abc import Callable

from zmqcluster.stores.row_store import Letter, RowWrites
from zmqcluster.stores.store import Key

__all__ = ["ROW_BYTES", "WriteSet"]

ROW_BYTES = 128  # memory of a waiting row or letter beside its contents


class WriteSet:
    """The attributes have the meaning of those in ``RowWrites``. ``callbacks`` run after the commit.

    ``deleted`` and ``consumed`` become lists at their first entry, because each list costs garbage collection.
    """

    __slots__ = ("added_bytes", "callbacks", "consumed", "deleted", "sent", "size_bytes", "written")

    def __init__(self) -> None:
        self.deleted: tuple[tuple[str, bytes, bytes], ...] | list[tuple[str, bytes, bytes]] = ()
        self.written: dict[tuple[str, bytes], bytes | None] = {}
        self.consumed: tuple[bytes, ...] | list[bytes] = ()
        self.sent: dict[tuple[Key, bytes], Letter] = {}
        self.callbacks: list[Callable[[], object]] = []
        self.size_bytes = 0  # an upper bound
        self.added_bytes = 0  # by the program's own code, see ``PendingRows.reserve``

    def put(self, collection: str, key: bytes, value: bytes | None) -> None:
        """Write a row; None deletes it."""
        self.written[collection, key] = value
        self.size_bytes += ROW_BYTES + len(key) + len(value or b"")

    def get(self, collection: str, key: bytes) -> bytes | None:
        """Return the value that was written last; None if the row was deleted, or not written."""
        return self.written.get((collection, key))

    def collections(self) -> set[str]:
        """Return the collections that have writes."""
        return {row[0] for row in self.written} | {rows[0] for rows in self.deleted}

    def delete_range(self, collection: str, start: bytes, end: bytes) -> None:
        """Delete the rows with ``start <= key < end``. The caller bounds their number, which lengthens the commit."""
        for row in [row for row in self.written if row[0] == collection and start <= row[1] < end]:
            del self.written[row]
        if not isinstance(self.deleted, list):
            self.deleted = []
        elif self.deleted[-1][0] == collection and self.deleted[-1][2] == start:
            start = self.deleted.pop()[1]
        self.deleted.append((collection, start, end))
        self.size_bytes += ROW_BYTES

    def send(self, letter: Letter) -> None:
        self.sent[letter.to, letter.id] = letter
        self.size_bytes += ROW_BYTES + len(letter.body)

    def consume(self, key: Key, letter_id: bytes) -> None:
        """Delete a letter from the inbox of ``key``, the server's own. ``send`` may then replace it."""
        if self.sent and self.sent.pop((key, letter_id), None) is not None:
            return  # the store never gets that replacement
        if isinstance(self.consumed, list):
            self.consumed.append(letter_id)
        else:
            self.consumed = [letter_id]

    def extend(self, key: Key, later: WriteSet) -> None:
        """Add the writes that the server ``key`` has made after these."""
        size_bytes = self.size_bytes + later.size_bytes
        for deleted in later.deleted:
            self.delete_range(*deleted)
        self.written |= later.written
        for letter_id in later.consumed:
            self.consume(key, letter_id)
        self.sent |= later.sent
        self.callbacks += later.callbacks
        self.size_bytes = size_bytes
        self.added_bytes += later.added_bytes

    def for_store(self, number: int, life: int) -> RowWrites:
        written = [(of, key, value) for (of, key), value in self.written.items()] if self.written else ()
        sent = [*self.sent.values()] if self.sent else ()
        return tuple.__new__(RowWrites, (number, life, self.deleted, written, self.consumed, sent))
