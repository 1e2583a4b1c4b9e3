"""Interface of a store with secondary indexes. It is optional: without it, only a class with an ``Index`` is refused.

    entries   (kind, name, index, key)   -> columns, as JSON     found by (kind, index, key, name)
    catalog   kind                       -> a JSON text          which indexes are complete: durable/indexes/

Entries are derived from the state, so they belong to no life, and writing them needs no new revision. The methods of
``RowStore`` show neither entries nor catalogs. ``Store.save`` has two more rules:

- the entries of an ``IndexedChange`` are committed if and only if it is accepted.
- the commit of a change without a state deletes all entries of its server.
"""

from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from zmqcluster.stores.row_store import Entries, Page, RowStore
from zmqcluster.stores.store import Saved


class IndexRange(NamedTuple):
    """A query for the entries of an index with ``start <= key < end``, by key, and then by name in a fixed order."""

    kind: str
    index_name: str
    start: bytes
    end: bytes
    count_max: int = 1
    is_reversed: bool = False
    after: tuple[bytes, str] | None = None  # the key and the name of the last hit of the page before


class Hit(NamedTuple):
    """An entry, with the state of its server. That has ``state=None`` if it was deleted with SQL."""

    key: bytes
    name: str
    saved: Saved


class IndexedState(NamedTuple):
    """A state, with the entries that it had at that revision. No index in ``entries`` is empty."""

    name: str
    saved: Saved
    entries: Entries


class Repair(NamedTuple):
    """Entries to write for the server ``name``, if its state still has this revision; 0 stands for no row."""

    name: str
    revision: int
    entries: Entries


@runtime_checkable
class IndexStore(RowStore, Protocol):
    """The further methods. They raise as those of ``Store`` do. A long query does not delay commits."""

    async def has_indexes(self) -> bool:
        """Whether the store can find entries. Until it is migrated it cannot, but the other methods work."""
        ...

    async def read_index(self, wanted: IndexRange) -> tuple[str | None, Page[Hit]]:
        """Return the catalog of the kind and the first hits, from one snapshot. States count for the size of a page."""
        ...

    async def count_index(self, wanted: IndexRange) -> tuple[str | None, int]:
        """Return the catalog and the number of entries from ``start`` to ``end``, from one snapshot."""
        ...

    async def catalogs(self, kinds: list[str] | None = None) -> dict[str, str]:
        """Return the catalogs of these kinds, or of all. A kind without one is left out."""
        ...

    async def write_catalog(
        self, kind: str, old: str | None, new: str | None, repairs: Sequence[Repair] = ()
    ) -> list[bool] | None:
        """Replace the catalog and apply the repairs in one commit; return which were applied.

        Return None, and write nothing, unless the catalog is ``old``. A repair changes no revision, and may be refused
        because its state is locked. A commit of its server that overlaps it has the effect of a later one.
        """
        ...

    async def scan_states(self, kind: str, after: str, count_max: int) -> Page[IndexedState]:
        """Return the next servers that have a state, in the order of ``states``."""
        ...

    async def load_indexed(self, kind: str, names: list[str]) -> list[IndexedState]:
        """Return each of these servers, also if it has no state."""
        ...

    async def count_states(self, kind: str) -> int:
        """Return how many servers have a state, for a report of progress. A large number may be an estimate."""
        ...

    def orphans(self, kind: str) -> AsyncIterator[str]:
        """Iterate over the names that have entries and no state, as after a deletion with SQL."""
        ...
