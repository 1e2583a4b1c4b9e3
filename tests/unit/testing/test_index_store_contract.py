"""``IndexStoreContract`` finds planted bugs, and the other contracts need none of its methods."""

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from zmqcluster.stores.index_store import IndexRange, Repair
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import IndexedChange, RowStore
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import IndexStoreContract, RowStoreContract, StoreContract

RULE_OF_BUG = {
    "copies the tuple": "hit_has_the_present_state_and_the_catalog",
    "replaces all indexes": "entries_replace_those_of_their_indexes_only",
    "writes refused entries": "refused_change_writes_no_entries",
    "keeps deleted entries": "deletion_removes_all_entries_of_its_server",
    "includes the end": "range_has_its_start_and_not_its_end",
    "pages by key alone": "pages_of_equal_keys_have_each_hit_once",
    "starts at the cursor": "cursor_does_not_widen_a_range",
    "ignores the old catalog": "catalog_is_replaced_only_if_it_is_as_expected",
    "compares before it locks": "one_of_two_writers_replaces_a_catalog",
    "ignores the revision": "repair_needs_its_revision_and_keeps_it",
    "repairs in a second commit": "commit_prevails_over_a_concurrent_repair",
}


class PlantedStore(MemoryStore):
    bug = ""

    def _save(self, change: Change) -> bool:
        before = self.entry_table.by_server.get(change.key, {})
        if self.bug == "replaces all indexes":
            self.entry_table.remove(change.key)
        is_accepted = super()._save(Change(*change) if self.bug == "copies the tuple" else change)
        if self.bug == "writes refused entries" and isinstance(change, IndexedChange):
            self.entry_table.write(change.key, change.entries)
        if self.bug == "keeps deleted entries" and change.state is None:
            self.entry_table.write(change.key, before)
        return is_accepted

    async def read_index(self, wanted: IndexRange) -> Any:
        if self.bug == "includes the end":
            wanted = wanted._replace(end=wanted.end + b"\0")
        elif self.bug == "pages by key alone" and wanted.after:
            wanted = wanted._replace(start=wanted.after[0] + b"\0")
        elif self.bug == "starts at the cursor" and wanted.after:
            wanted = wanted._replace(start=wanted.after[0])
        return await super().read_index(wanted)

    async def write_catalog(self, kind: str, old: str | None, new: Any, repairs: Sequence[Repair] = ()) -> Any:
        present = self.entry_table.catalogs.get(kind)
        if self.bug == "ignores the revision":
            repairs = [each._replace(revision=self._row(Key(kind, each.name))[1].revision) for each in repairs]
        applied = await super().write_catalog(kind, present if "old catalog" in self.bug else old, new, repairs)
        if self.bug == "compares before it locks" and present == old:
            self.entry_table.catalogs[kind] = new
            return []
        if self.bug == "repairs in a second commit" and applied == [True]:
            await self.load([])
            self.entry_table.write(Key(kind, repairs[0].name), repairs[0].entries)
        return applied


class Contract(IndexStoreContract):
    def __init__(self, store: Any) -> None:
        self.store = store

    def create_database(self, folder: Path) -> None:
        return None

    def open_store(self, database: None) -> Any:
        return self.store


def store_without_indexes() -> Any:
    store = MemoryStore()
    return SimpleNamespace(**{name: getattr(store, name) for name in dir(RowStore) if not name.startswith("_")})


class TestStoreWithoutIndexes(StoreContract, RowStoreContract):
    def create_database(self, folder: Path) -> Any:
        return store_without_indexes()

    def open_store(self, database: Any) -> Any:
        return database


def test_store_without_the_methods_is_told_so() -> None:
    with pytest.raises(AssertionError, match="lacks a method of IndexStore"):
        Contract(store_without_indexes()).test_refused_change_writes_no_entries()


@pytest.mark.parametrize("bug", RULE_OF_BUG)
def test_rule_finds_its_bug(bug: str) -> None:
    rule, store = getattr(Contract, f"test_{RULE_OF_BUG[bug]}"), PlantedStore()
    rule(Contract(PlantedStore()))
    store.bug = bug
    with pytest.raises(AssertionError):
        rule(Contract(store))
