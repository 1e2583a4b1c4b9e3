"""Durable workers under random faults keep their promises; planted bugs are found.

``python -m tests.simulation.durable.durable_faults 17`` runs one seed, and prints its trace.
"""

import asyncio
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

import pytest

import zmqcluster as zc
from tests.simulation.durable import durable_bugs
from tests.simulation.durable.durable_campaign import ACCOUNTS, KEYS, Account, main
from tests.simulation.durable.durable_faults import run_seed
from tests.simulation.planted_bugs import search_from
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = pytest.mark.usefixtures("quiet")


@pytest.mark.seeds(range(0, 200, 5))
def test_faults_then_every_acknowledged_change_counts_once(seeds: Sequence[int]) -> None:
    for seed in seeds:
        run_seed(seed)


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in soak_seeds:
        run_seed(seed)


@pytest.mark.parametrize(
    ("plant", "problem", "seed"),
    [
        (durable_bugs.reply_before_commit, "acknowledged were .* in the store is", 0),
        (durable_bugs.save_without_condition, "acknowledged were .* in the store is", 0),
        (durable_bugs.no_check_before_reads, "a stale read", 0),
        (durable_bugs.no_check, r"\naccount . has \[", 1),
    ],
)
@pytest.mark.always
def test_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], problem: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=problem):
        for each in search_from(seed):
            run_seed(each)


@contextmanager
def three_nodes(store: SimulatedStore) -> Iterator[Simulation]:
    with Simulation(1, 3, store=store) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.eventually(lambda: all(len(peers) == 2 for peers in simulation.peers().values()), 5_000)
        yield simulation


def errors_on_the_larger_side() -> set[str]:
    """Cut one of three nodes off while the others are called. All reach the store. Return what the callers got."""
    with three_nodes(SimulatedStore(1)) as simulation:

        async def give() -> set[str]:
            errors = set()
            for gift in range(5):
                for key in KEYS:
                    await ACCOUNTS.start(key)
                    try:
                        await Account.at(ACCOUNTS.names.via(key)).give(gift)
                    except zc.ClusterError as error:
                        errors.add(type(error).__name__)
            return errors

        simulation.run_on("a", give)
        simulation.cut("b", "ac")
        simulation.run_ms(3_000)  # each side starts the workers of the other
        return simulation.run_on("a", give)


@pytest.mark.always
def test_a_side_that_nobody_calls_does_not_disturb_the_other(monkeypatch: pytest.MonkeyPatch) -> None:
    assert errors_on_the_larger_side() == set()
    durable_bugs.take_row_at_load(monkeypatch)
    assert "NotSaved" in errors_on_the_larger_side()


def test_callers_on_all_nodes_are_told_why_a_worker_does_not_answer() -> None:
    store = SimulatedStore(1)
    with three_nodes(store) as simulation:

        async def give() -> list[str]:
            answers = await asyncio.gather(*(ACCOUNTS[key].give(1) for key in KEYS), return_exceptions=True)
            return [f"{type(answer).__name__}: {answer}" for answer in answers]

        assert all(text.startswith("tuple: (1, ") for text in simulation.run_on("a", give))
        store.away = set(simulation.names)
        for problem in ("running", "asleep"):
            for text in simulation.run_on("a", give):
                assert text.startswith("CallTimeout: ") and "SimulatedStore" in text, problem
                assert re.search(r"has failed since \d\d:\d\d:\d\d UTC: the store cannot be reached", text), problem
            simulation.run_ms(5_000)
