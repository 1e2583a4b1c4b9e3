"""The row reader pages through ranges."""

from typing import Any

import pytest

from tests.unit.durable.rows.scripted import run, running
from zmqcluster.durable.rows import collection
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.rows.stored_format import position_key
from zmqcluster.stores.store import Key


@pytest.mark.parametrize("page_rows", [1, 2, 3, 100])
async def test_scan_returns_each_row_of_its_ranges_once(
    node: Any, monkeypatch: pytest.MonkeyPatch, page_rows: int
) -> None:
    monkeypatch.setattr(collection, "SCAN_ROWS", page_rows)
    async with running() as chat:
        await run(chat, lambda self: self.turns.extend(range(10)))
    key = Key("test scripted rows", "ada")
    (life,) = [life async for _, life in node.store.lives(*key)]
    ranges = [(position_key(start), position_key(end)) for start, end in [(7, 20), (30, 40), (1, 5)]]
    rows = RowReader(node.store, key, life).scan("turns", *ranges)
    assert [int.from_bytes(row_key) async for row_key, _ in rows] == [7, 8, 9, 1, 2, 3, 4]
