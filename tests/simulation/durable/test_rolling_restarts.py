"""A rolling restart under calls and casts to durable workers loses nothing; a planted bug is found.

``python -m tests.simulation.durable.rolling_restarts 17`` runs one seed, and prints its trace.
"""

from collections.abc import Iterable, Sequence

import pytest

from tests.simulation.durable import durable_bugs
from tests.simulation.durable.rolling_restarts import run_seed
from tests.simulation.planted_bugs import search_from

pytestmark = pytest.mark.usefixtures("quiet")


@pytest.mark.seeds(range(0, 200, 10))
def test_all_nodes_restart_then_every_message_counts_once_and_in_order(seeds: Sequence[int]) -> None:
    for seed in seeds:
        run_seed(seed)


@pytest.mark.soak
def test_restarts_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in soak_seeds:
        run_seed(seed)


@pytest.mark.always
def test_planted_bug_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    durable_bugs.cast_is_not_sent_again(monkeypatch)
    with pytest.raises(AssertionError, match=r"journal . has lost"):
        for seed in search_from(0):
            run_seed(seed)
