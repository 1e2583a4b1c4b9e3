"""Indexes. Each request exists for each store: see index_find.py, index_changes.py and index_backfill.py."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from functools import partial

from benchmarks.commits.commit_ours import on_each_store
from benchmarks.harness.contender import serve
from benchmarks.indexes import index_backfill, index_changes, index_find
from benchmarks.plan import STORES

MEASURES: dict[str, Callable[[str], float]] = {
    "index.unmoved": index_changes.unmoved,
    "index.moved": index_changes.moved,
    "index.backfill_rate": lambda store: index_backfill.under_load(store)[0],
    "index.backfill_share": lambda store: index_backfill.under_load(store)[1],
    "index.backfill_memory": index_backfill.memory,
}

if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        finds = {f"index.find_{store}": partial(index_find.measure, folder, store) for store in STORES}
        serve({**finds, **on_each_store(MEASURES)})
