"""Durable workers with copies keep their promises under random faults; planted bugs are found.

``python -m tests.simulation.durable.copies.copies_faults 17`` runs one seed, and prints its trace.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import pytest

from tests.simulation.durable import durable_bugs
from tests.simulation.durable.campaigns import every
from tests.simulation.durable.copies.copies_faults import run_seed

SEEDS_PER_BUG = 100  # at most: one in ten finds the rarest

pytestmark = pytest.mark.usefixtures("quiet")


def test_faults_of_a_minority_then_every_acknowledged_change_is_there(seeds: Sequence[int]) -> None:
    for seed in every(10, seeds):
        run_seed(seed)


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in soak_seeds:
        run_seed(seed)


@pytest.mark.parametrize(
    "plant",
    [
        durable_bugs.no_quorum,
        durable_bugs.no_terms,
        durable_bugs.pause_is_not_noticed,
        durable_bugs.default_for_unreachable_state,
    ],
)
def test_a_planted_bug_is_found_by_one_of_a_few_seeds(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    # With shards it takes twice the seeds.
    monkeypatch.setattr("tests.simulation.durable.campaigns.SHARDS_COUNTS", [None])
    with pytest.raises(AssertionError, match=r"acknowledged were .* in the store is|has rung 0 times"):
        for seed in range(SEEDS_PER_BUG):
            run_seed(seed)
