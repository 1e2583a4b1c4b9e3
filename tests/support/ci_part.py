"""The part of the tests that one Python of CI runs: ZMQCLUSTER_PART=1/2 takes every other file of a folder.

Tests of real processes and networks wait more than they compute, and those of networks take turns on a machine. The
two Pythons of CI therefore share them. They also share the simulations, the property tests and the conformance
tests, which need much CPU time.
"""

from __future__ import annotations

import os
from collections.abc import Set
from pathlib import Path

import pytest

__all__ = ["keep_part", "own_share", "part"]

IN_EACH_PART = "test_asyncio"  # these files test what differs most between versions of Python


def part() -> tuple[int, int]:
    """Return which part this is, from 1, and of how many."""
    number, count = os.environ.get("ZMQCLUSTER_PART", "1/1").split("/")
    return int(number), int(count)


def own_share(numbers: range) -> range:
    """Return those of ``numbers`` that neither another part nor another worker of pytest-xdist gets."""
    number, count = part()
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers_count = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    return numbers[number - 1 :: count][worker % workers_count :: workers_count]


def keep_part(folder: Path, config: pytest.Config, items: list[pytest.Item], *, unless: Set[str] = frozenset()) -> None:
    """Deselect the tests of ``folder`` that are in files of another part, ``unless`` they use one of these fixtures."""
    number, count = part()
    files = [file for file in sorted(folder.glob("test_*.py")) if not file.name.startswith(IN_EACH_PART)]
    foreign = set(files) - set(files[number - 1 :: count])
    others = [item for item in items if item.path in foreign and unless.isdisjoint(item.fixturenames)]
    if others:
        config.hook.pytest_deselected(items=others)
        left_out = set(others)
        items[:] = [item for item in items if item not in left_out]
