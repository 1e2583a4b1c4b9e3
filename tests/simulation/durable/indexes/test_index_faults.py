"""Under random faults and deploys, an index is right or raises; planted bugs are found. See index_faults.py."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

import pytest

from tests.simulation.durable.indexes.index_faults import Deploys
from tests.simulation.planted_bugs import search_from
from zmqcluster.durable.indexes.catalog import Catalog
from zmqcluster.durable.indexes.index import Query
from zmqcluster.stores.memory import EntryTable, MemoryStore
from zmqcluster.stores.store import Key

SEEDS_COUNT = 8  # a run has three deploys

pytestmark = pytest.mark.usefixtures("quiet")


def test_index_equals_a_filter_over_the_states_after_each_reply() -> None:
    counts = Deploys.run_seeds(range(SEEDS_COUNT))
    for event in ("compared", "IndexNotReady", "commit during a scan", "forget", "restore"):
        assert counts[event] >= SEEDS_COUNT, event


def test_faults_with_a_few_other_seeds() -> None:
    Deploys.run_seeds(range(SEEDS_COUNT, SEEDS_COUNT + 2))


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    Deploys.run_seeds(list(soak_seeds)[::10])


def rollback_withdraws_nothing(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Catalog, "for_writer", lambda catalog, *_: catalog)


def incomplete_index_answers(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Query, "check", lambda *_: None)


def forget_leaves_entries(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(EntryTable, "remove", lambda *_: None)


def repair_ignores_the_revision(patch: pytest.MonkeyPatch) -> None:
    write = MemoryStore.write_catalog

    async def write_anyway(store: MemoryStore, kind: str, old: Any, new: Any, repairs: Any) -> Any:
        await asyncio.sleep(0.3 if repairs else 0)  # time for a worker to change
        current = [each._replace(revision=store.rows[Key(kind, each.name)][1].revision) for each in repairs]
        return await write(store, kind, old, new, current)

    patch.setattr(MemoryStore, "write_catalog", write_anyway)


@pytest.mark.parametrize(
    ("plant", "seed"),
    [
        (rollback_withdraws_nothing, 2),
        (incomplete_index_answers, 0),
        (forget_leaves_entries, 0),
        (repair_ignores_the_revision, 4),
    ],
)
@pytest.mark.usefixtures("unshrunk")
@pytest.mark.always
def test_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match="the index differs"):
        Deploys.run_seeds(search_from(seed))
