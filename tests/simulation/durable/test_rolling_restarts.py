"""A rolling restart under calls and casts to durable workers loses nothing; a planted bug is found.

``python -m tests.simulation.durable.rolling_restarts 17`` runs one seed, and prints its trace.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import pytest

from tests.simulation.durable import durable_bugs
from tests.simulation.durable.campaigns import every
from tests.simulation.durable.rolling_restarts import run_seed

SEEDS_PER_BUG = 100  # at most

pytestmark = pytest.mark.usefixtures("quiet")


def test_all_nodes_restart_then_every_message_counts_once_and_in_order(seeds: Sequence[int]) -> None:
    for seed in every(10, seeds):
        run_seed(seed)


@pytest.mark.soak
def test_restarts_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in soak_seeds:
        run_seed(seed)


def test_a_planted_bug_is_found_by_one_of_a_few_seeds(monkeypatch: pytest.MonkeyPatch) -> None:
    durable_bugs.cast_is_not_sent_again(monkeypatch)
    with pytest.raises(AssertionError, match=r"journal . has lost"):
        for seed in range(SEEDS_PER_BUG):
            run_seed(seed)
