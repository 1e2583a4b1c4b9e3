"""Seeds of the simulation tests: ZMQCLUSTER_SEED=17 runs one seed, ZMQCLUSTER_SEEDS=5000 so many with ``-m soak``."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

SEEDS = 200
CHUNK = 20
FAILED_SEEDS = Path(__file__).with_name("seeds.txt")


def failed_seeds() -> list[int]:
    """Return the seeds that failed in the past."""
    lines = (line.partition("#")[0].strip() for line in FAILED_SEEDS.read_text().splitlines())
    return [int(line) for line in lines if line]


def chunks(first: int, count: int) -> dict[str, range | list[int]]:
    """Return ``count`` seeds as ranges, by test id."""
    ranges = (range(start, min(start + CHUNK, first + count)) for start in range(first, first + count, CHUNK))
    return {f"seeds {each[0]} to {each[-1]}": each for each in ranges}


@pytest.fixture
def quiet() -> Iterator[None]:
    """Switch logging off: formatting the thousands of warnings about faults takes a third of the time."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.fixture
def unshrunk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let ``check_faults`` report the first failure as it is, which saves several runs for each planted bug."""
    monkeypatch.setattr("zmqcluster.testing.fault_check._shrink", lambda test, seed, failed: failed)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrize ``seeds`` with the first seeds, and ``soak_seeds`` with the ones after them."""
    for argument in {"seeds", "soak_seeds"} & set(metafunc.fixturenames):
        only = os.environ.get("ZMQCLUSTER_SEED")
        runs: dict[str, range | list[int]]
        if only is not None:
            runs = {f"seed {only}": [int(only)]}
        elif argument == "seeds":
            runs = {"known seeds": failed_seeds()} | chunks(0, SEEDS)
        else:
            runs = dict(chunks(SEEDS, int(os.environ.get("ZMQCLUSTER_SEEDS", "2000")) - SEEDS))
        metafunc.parametrize(argument, runs.values(), ids=runs.keys())
