"""Durable workers with copies keep their promises under random faults; planted bugs are found.

``python -m tests.simulation.durable.copies.copies_faults 17`` runs one seed, and prints its trace.
"""

from collections.abc import Callable, Iterable, Sequence

import pytest

from tests.simulation.durable import durable_bugs
from tests.simulation.durable.copies.copies_faults import run_seed
from tests.simulation.planted_bugs import search_from

pytestmark = pytest.mark.usefixtures("quiet")


@pytest.mark.seeds(range(0, 200, 10))
def test_faults_of_a_minority_then_every_acknowledged_change_is_there(seeds: Sequence[int]) -> None:
    for seed in seeds:
        run_seed(seed)


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in soak_seeds:
        run_seed(seed)


@pytest.mark.parametrize(
    ("plant", "seed"),
    [
        (durable_bugs.no_quorum, 0),
        (durable_bugs.no_terms, 48),
        (durable_bugs.pause_is_not_noticed, 3),
        (durable_bugs.default_for_unreachable_state, 14),
    ],
)
@pytest.mark.always
def test_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    # With shards it takes twice the seeds.
    monkeypatch.setattr("tests.simulation.durable.campaigns.SHARDS_COUNTS", [None])
    with pytest.raises(AssertionError, match=r"acknowledged were .* in the store is|has rung 0 times"):
        for each in search_from(seed):
            run_seed(each)
