"""Sorted set of tuples, compared with a sorted list."""

import random

import pytest

from zmqcluster.stores.copies.protocol import sorted_tuples
from zmqcluster.stores.copies.protocol.sorted_tuples import SortedTuples


def test_random_changes_then_as_a_sorted_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_tuples, "LIST_MAX", 4)
    chance = random.Random(1)
    found, expected = SortedTuples(), set[tuple[int, int]]()
    assert found.after((), 5) == []
    for _ in range(3_000):
        item = (chance.randrange(9), chance.randrange(9))
        if item in expected:
            expected.remove(item)
            found.remove(item)
        elif chance.random() < 0.8:
            expected.add(item)
            found.add(item)
        start, count = (chance.randrange(9), chance.randrange(-1, 9))[: chance.randint(0, 2)], chance.randint(0, 20)
        assert found.after(start, count) == [each for each in sorted(expected) if each > start][:count]
