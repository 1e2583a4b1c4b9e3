"""Seeds of the campaigns. A test with the argument ``seeds`` gets those that once failed, and then 200, five at a time.

A campaign with long runs names fewer: ``@pytest.mark.seeds(range(0, 200, 10))``. ZMQCLUSTER_SEED=17 runs one seed, and
ZMQCLUSTER_SEEDS=5000 so many with ``-m soak``.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

SEEDS = 200
CHUNK = 5  # so that the sample of CI has some seeds of each campaign
SOAK_CHUNK = 20
FAILED_SEEDS = Path(__file__).with_name("seeds.txt")


def known_seeds(file_name: str) -> list[object]:
    """Return the case of the seeds with which the campaign in this file has failed in the past, if there are any."""
    rows = (line.partition("#")[0].split() for line in FAILED_SEEDS.read_text().splitlines())
    seeds = [int(row[1]) for row in rows if row and row[0] == file_name]
    return [pytest.param(seeds, id="known seeds", marks=pytest.mark.always)] if seeds else []


def chunks(seeds: range, size: int) -> list[object]:
    """Return the cases of a test that gets ``size`` of the seeds at a time."""
    ranges = (seeds[start : start + size] for start in range(0, len(seeds), size))
    return [pytest.param(each, id=f"seeds {each[0]} to {each[-1]}") for each in ranges]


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
        if only is not None:
            cases = [pytest.param([int(only)], id=f"seed {only}")]
        elif argument == "seeds":
            mark = metafunc.definition.get_closest_marker("seeds")
            cases = known_seeds(metafunc.definition.path.name) + chunks(mark.args[0] if mark else range(SEEDS), CHUNK)
        else:
            cases = chunks(range(SEEDS, int(os.environ.get("ZMQCLUSTER_SEEDS", "2000"))), SOAK_CHUNK)
        metafunc.parametrize(argument, cases)
