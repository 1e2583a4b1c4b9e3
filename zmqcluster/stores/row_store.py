"""Interface of a store whose commits carry rows and mail beside the state.

    state   (kind, name)                          -> one blob          see store.py
    rows    (kind, name, life, collection, key)   -> value             Log, Table, and the replies of ``once``
    mail    (kind, name, id)                      -> Letter            the inbox of a worker

Every key begins with ``(kind, name)``, and no write takes a sequence or a global lock, so a database that is
distributed by that key can hold the tables. Keys and ids are bytes, and are ordered as Python orders bytes.

Rows belong to one *life* of a server, whose number is in its state. ``forget`` deletes the state, so the next life
never sees them, even if a node that knows no rows has deleted it. Mail belongs to the key, and survives ``forget``.

A commit adds little to a revision, and only a restore or a deletion 2**32 or more: readers of a Log rely on that.

A ``RowChange`` is saved by ``Store.save``, in the same transaction as the other changes. Three rules are added:

- its writes are committed if and only if it is accepted.
- it is refused unless each letter that it consumes exists.
- if its writer has committed this ``number`` before, it is accepted, and its writes are not repeated. A retry after a
  lost answer would otherwise insert a letter again that its receiver has consumed meanwhile. A writer
  sends no other change of its key until that one is answered.
"""

import enum
from collections.abc import AsyncIterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Generic, NamedTuple, Protocol, Self, TypeVar, runtime_checkable

from zmqcluster.stores.store import Change, Key, Store

PAGE_BYTES_MAX = 1024 * 1024  # a page ends with the item that takes its values beyond this size

T = TypeVar("T")
Entries = Mapping[str, Mapping[bytes, bytes]]  # of one server: the columns, by index and key


class Letter(NamedTuple):
    """A message in the inbox of the worker ``to``. The order of the ids is the order of delivery."""

    to: Key
    id: bytes
    sender: Key
    due_ms: int | None  # Unix time from which it is delivered; 0: at once; None: it is parked, and never delivered
    body: bytes


class RowWrites(NamedTuple):
    """What a change writes beside its state, in the order of these fields."""

    number: int  # grows with each change of a writer; a retry repeats the whole change with the same number
    life: int  # positive, below 2**63
    deleted: Sequence[tuple[str, bytes, bytes]] = ()  # collection, first key, and the key after the last
    written: Sequence[tuple[str, bytes, bytes | None]] = ()  # collection, key, value or None to delete; no key twice
    consumed: Sequence[bytes] = ()  # ids of letters in the server's own inbox
    sent: Sequence[Letter] = ()  # each replaces a letter with the same inbox and id, also a consumed one


class IndexedChange(Change):
    """A change with ``entries``, for a store of index_store.py. They replace all that its server has in these indexes.

    It remains a tuple of six, which a store that wraps another one may unpack.
    """

    entries: Entries = MappingProxyType({})

    def _replace(self, **fields: Any) -> Self:  # pyright: ignore[reportIncompatibleMethodOverride]
        made = tuple.__new__(type(self), Change._make(self)._replace(**fields))
        vars(made).update(vars(self))
        return made


def with_entries(change: Change, entries: Entries) -> IndexedChange:
    """Return ``change`` with these entries."""
    made = tuple.__new__(IndexedChange, change)
    made.entries = entries
    return made


class RowChange(IndexedChange):
    """A change with ``rows``."""

    rows: RowWrites

    @classmethod
    def of(cls, change: Change, rows: RowWrites) -> Self:
        """Return ``change``, which has a state, with these writes."""
        made = tuple.__new__(cls, change)
        made.rows = rows
        if isinstance(change, IndexedChange):
            made.entries = change.entries
        return made


class RowRange(NamedTuple):
    """A query for the rows of a collection with ``start <= key < end``."""

    key: Key
    life: int
    collection: str
    start: bytes
    end: bytes
    count_max: int = 1
    is_reversed: bool = False  # from the highest key downwards


class InboxRange(NamedTuple):
    """A query for the first letters of an inbox that have ``id > after`` and ``due_ms <= until_ms``."""

    key: Key
    until_ms: int
    count_max: int
    after: bytes = b""
    skipped: Sequence[Key] = ()  # senders whose letters are left out


class LetterRange(NamedTuple):
    """A query for the letters to a kind with ``first_ms <= due_ms <= last_ms`` and ``start <= id < end``."""

    kind: str
    first_ms: int
    last_ms: int
    start: bytes
    end: bytes


class Page(NamedTuple, Generic[T]):
    """The first results of a query. ``may_have_more`` is true if it has reached ``count_max`` or PAGE_BYTES_MAX."""

    items: list[T]
    may_have_more: bool


class StoredRow(NamedTuple):
    """A row in a listing of one life."""

    collection: str
    key: bytes
    value: bytes


class Stage(enum.Enum):
    """Whether a store has rows, and its format. A node takes it from NEW or SHARED to UPGRADED when it opens it."""

    NO_ROWS = "no rows"  # format 1, and the tables of rows and mail are missing and cannot be created
    NEW = "new"  # format 1, created with these tables
    SHARED = "shared"  # format 1, with these tables; release 0.1.0 has used it
    UPGRADED = "upgraded"  # format 2, which release 0.1.0 does not open


@runtime_checkable
class RowStore(Store, Protocol):
    """The further methods of a store with rows and mail. They raise as those of ``Store`` do."""

    async def stage(self) -> Stage:
        """Return the present stage. At NO_ROWS the other methods of this class are not called."""
        ...

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        """Go to SHARED or UPGRADED if the stage is ``old``; return the stage after that."""
        ...

    async def read_rows(self, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
        """Return the keys and values in each range, in its order."""
        ...

    async def count_rows(self, ranges: list[RowRange]) -> list[int]:
        """Return how many rows each range has, whatever its ``count_max``."""
        ...

    def rows_of(self, key: Key, life: int) -> AsyncIterator[StoredRow]:
        """Iterate over the rows of a life; those of one collection together, by key."""
        ...

    def lives(self, kind: str, name: str | None = None) -> AsyncIterator[tuple[str, int]]:
        """Iterate over the names and lives that have rows, without reading the rows; only ``name``, if it is given."""
        ...

    async def remove_life(self, key: Key, life: int, count_max: int, loaded: int | None = None) -> int:
        """Delete at most ``count_max`` rows of a life that has ended; return how many.

        ``loaded`` is the revision at which the caller saw that, 0 without a row. A store that can be restored deletes
        nothing if the server was restored or forgotten since: a restore may have brought this life back.
        """
        ...

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        """Return the letters in each range, by id."""
        ...

    def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        """Iterate over the names that have letters with ``due_ms <= until_ms``, each with the count of these."""
        ...

    def letters(self, kind: str | None = None, name: str | None = None) -> AsyncIterator[Letter]:
        """Iterate over all letters, also delayed and parked ones; those of one inbox together, by id."""
        ...

    async def replace_letter(self, old: Letter, new: Letter | None) -> bool:
        """Delete ``old`` and insert ``new`` in one commit, if ``old`` is stored unchanged; return whether it was."""
        ...


async def row_store_of(store: Store) -> RowStore | None:
    """Return ``store`` if it has rows and mail."""
    return store if isinstance(store, RowStore) and await store.stage() is not Stage.NO_ROWS else None
