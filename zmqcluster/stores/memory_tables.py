"""Tables of rows, mail and index entries of the store in memory. See row_store.py for what they mean."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable

from zmqcluster.stores.index_store import IndexRange
from zmqcluster.stores.row_store import (
    PAGE_BYTES_MAX,
    Entries,
    InboxRange,
    Letter,
    Page,
    RowRange,
    RowWrites,
    StoredRow,
)
from zmqcluster.stores.store import Key


def page_of[T](items: Iterable[T], count_max: int, size_of: Callable[[T], int]) -> Page[T]:
    found: list[T] = []
    size_bytes = 0
    for item in items:
        found.append(item)
        size_bytes += size_of(item)
        if len(found) == count_max or size_bytes > PAGE_BYTES_MAX:
            return Page(found, True)
    return Page(found, False)


class RowTable:
    """The rows of each life, as a sorted list."""

    def __init__(self) -> None:
        self._lives: dict[tuple[Key, int], list[StoredRow]] = {}

    def write(self, key: Key, writes: RowWrites) -> None:
        rows = self._lives.setdefault((key, writes.life), [])
        for collection, start, end in writes.deleted:
            del rows[_index(rows, collection, start) : _index(rows, collection, end)]
        for collection, row_key, value in writes.written:
            del rows[_index(rows, collection, row_key) : _index(rows, collection, row_key + b"\0")]
            if value is not None:
                insort(rows, StoredRow(collection, row_key, value))
        if not rows:
            del self._lives[key, writes.life]

    def read(self, wanted: RowRange) -> Page[tuple[bytes, bytes]]:
        rows, indexes = self._find(wanted)
        found = ((rows[index].key, rows[index].value) for index in (indexes[::-1] if wanted.is_reversed else indexes))
        return page_of(found, wanted.count_max, lambda row: len(row[1]))

    def count(self, wanted: RowRange) -> int:
        return len(self._find(wanted)[1])

    def rows_of(self, key: Key, life: int) -> list[StoredRow]:
        return list(self._lives.get((key, life), ()))

    def lives(self) -> list[tuple[Key, int]]:
        return sorted(self._lives)

    def remove_life(self, key: Key, life: int, count_max: int) -> int:
        rows = self._lives.pop((key, life), [])
        if len(rows) > count_max:
            self._lives[key, life] = rows[count_max:]
        return min(len(rows), count_max)

    def _find(self, wanted: RowRange) -> tuple[list[StoredRow], range]:
        rows = self._lives.get((wanted.key, wanted.life), [])
        return rows, range(_index(rows, wanted.collection, wanted.start), _index(rows, wanted.collection, wanted.end))


def _index(rows: list[StoredRow], collection: str, key: bytes) -> int:
    return bisect_left(rows, (collection, key))


class MailTable:
    """The letters of each inbox, by id."""

    def __init__(self) -> None:
        self._inboxes: dict[Key, dict[bytes, Letter]] = {}

    def get(self, key: Key, letter_id: bytes) -> Letter | None:
        return self._inboxes.get(key, {}).get(letter_id)

    def write(self, key: Key, consumed: Iterable[bytes], sent: Iterable[Letter]) -> None:
        for letter_id in consumed:
            del self._inboxes[key][letter_id]
        for letter in sent:
            self._inboxes.setdefault(letter.to, {})[letter.id] = letter
        if not self._inboxes.get(key):
            self._inboxes.pop(key, None)

    def read(self, wanted: InboxRange) -> Page[Letter]:
        due = sorted(self._due(wanted.key, wanted.until_ms), key=lambda letter: letter.id)
        found = (letter for letter in due if letter.id > wanted.after and letter.sender not in wanted.skipped)
        return page_of(found, wanted.count_max, lambda letter: len(letter.body))

    def inboxes(self, kind: str, until_ms: int) -> list[tuple[str, int]]:
        counts = ((key.name, len(self._due(key, until_ms))) for key in sorted(self._inboxes) if key.kind == kind)
        return [(name, count) for name, count in counts if count]

    def letters(self) -> list[Letter]:
        return [letter for _, inbox in sorted(self._inboxes.items()) for _, letter in sorted(inbox.items())]

    def _due(self, key: Key, until_ms: int) -> list[Letter]:
        letters = self._inboxes.get(key, {}).values()
        return [letter for letter in letters if letter.due_ms is not None and letter.due_ms <= until_ms]


class EntryTable:
    """The index entries by server, and as one sorted list; and the catalogs. See index_store.py."""

    def __init__(self) -> None:
        self.catalogs: dict[str, str] = {}
        self.by_server: dict[Key, Entries] = {}
        self._sorted: list[tuple[str, str, bytes, str]] = []  # kind, index, key, name

    def write(self, key: Key, entries: Entries) -> None:
        old = self.by_server.pop(key, {})
        for index, new in entries.items():
            for entry in old.get(index, ()):
                del self._sorted[bisect_left(self._sorted, (key.kind, index, entry, key.name))]
            for entry in new:
                insort(self._sorted, (key.kind, index, entry, key.name))
        if kept := {index: dict(each) for index, each in {**old, **entries}.items() if each}:
            self.by_server[key] = kept

    def remove(self, key: Key) -> None:
        self.write(key, {index: {} for index in self.by_server.get(key, ())})

    def read(self, wanted: IndexRange) -> Iterable[tuple[bytes, str]]:
        """Return the key and the name of each entry."""
        return (self._sorted[position][2:] for position in self._find(wanted))

    def count(self, wanted: IndexRange) -> int:
        return len(self._find(wanted._replace(after=None)))

    def _find(self, wanted: IndexRange) -> range:
        index, entries = (wanted.kind, wanted.index_name), self._sorted
        first, end = bisect_left(entries, (*index, wanted.start)), bisect_left(entries, (*index, wanted.end))
        if wanted.after is not None and wanted.is_reversed:
            end = min(end, bisect_left(entries, (*index, *wanted.after)))
        elif wanted.after is not None:
            first = max(first, bisect_right(entries, (*index, *wanted.after)))
        return range(first, end)[:: -1 if wanted.is_reversed else 1]
