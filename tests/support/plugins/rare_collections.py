"""Plugin that runs the garbage collector less often while pytest collects tests, and in tests of simulated clusters.

Nearly all objects of a simulation live until its end. At Python's threshold they reach the oldest generation, and each
collection of that one scans the million objects of pytest too.
Files that call ``zc.run`` keep Python's threshold, as a real node does.
"""

from __future__ import annotations

import gc
from collections.abc import Generator, Iterator
from contextlib import contextmanager, nullcontext
from functools import cache
from pathlib import Path

import pytest

YOUNG_OBJECTS_MAX = 100_000
SIMULATED = ("tests/life_events/", "tests/simulation/", "tests/unit/cluster/", "tests/unit/otp/", "tests/unit/testing/")


@contextmanager
def rare_collections() -> Iterator[None]:
    thresholds = gc.get_threshold()
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)


@cache
def calls_run(file: Path) -> bool:
    return "zc.run(" in file.read_text("utf-8")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    with rare_collections():
        return (yield)


@pytest.fixture(autouse=True, scope="module")
def collector_threshold(request: pytest.FixtureRequest) -> Iterator[None]:
    is_simulated = request.node.nodeid.startswith(SIMULATED) and not calls_run(request.path)
    with rare_collections() if is_simulated else nullcontext():
        yield
