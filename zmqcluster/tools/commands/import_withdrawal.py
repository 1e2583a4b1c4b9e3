"""ImportWithdrawal: an import has no classes, so it writes states without entries, and withdraws their indexes.

It does so before each batch, so that no ``find`` misses a state; and after it, because a backfill may have begun in
between. ``has_outside_writer`` makes a backfill wait as long as for a host that is cut off, which covers the batch
of an import that is killed.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from zmqcluster.durable.indexes.catalog import Catalog, change_catalog
from zmqcluster.durable.jobs.record import JOBS
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import RowStore
from zmqcluster.tools.commands.command import print_remark

__all__ = ["ImportWithdrawal"]

REASON = "states were imported, and a running host rebuilds it after the import"
NOTICE = "zmqcluster: the nodes will rebuild the indexes of {!r}, and find raises until then: see indexes --wait"


class ImportWithdrawal:
    """The withdrawals of one import. It does nothing in a store without indexes."""

    def __init__(self, store: RowStore | None) -> None:
        self._store = store if isinstance(store, IndexStore) else None
        self._announced: set[str] = set()
        self._marked: set[str] = set()  # kinds whose ``has_outside_writer`` this import has set; a host may set it too

    async def withdraw(self, kinds: Iterable[str]) -> None:
        if self._store is None:
            return
        for kind in sorted(kinds):
            catalog = await change_catalog(self._store, kind, partial(self._withdrawn, kind))
            if catalog.indexes.keys() - {JOBS} and kind not in self._announced:
                self._announced.add(kind)
                print_remark(NOTICE.format(kind))

    async def finish(self) -> None:
        """Call it only if the store has answered each batch: one without an answer may still be committed."""
        for kind in sorted(self._marked):
            assert self._store is not None
            await change_catalog(self._store, kind, lambda catalog: replace(catalog, has_outside_writer=False))

    def _withdrawn(self, kind: str, catalog: Catalog) -> Catalog:
        if catalog.indexes and not catalog.has_outside_writer:
            self._marked.add(kind)
        return replace(catalog.for_writer({}, REASON), has_outside_writer=True)
