"""Fixtures with a network lab; the tests are skipped on machines that cannot run one."""

from __future__ import annotations

import fcntl
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.support.netlab import LabCluster, missing_requirement

HERE = Path(__file__).parent
SEED = 7


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Skip the tests of this folder, with the reason, if no lab can run."""
    here = [item for item in items if HERE in item.path.parents]
    reason = missing_requirement() if here else None
    for item in here:
        item.add_marker(pytest.mark.netlab)
        if reason is not None:
            item.add_marker(pytest.mark.skip(reason=f"no network lab here, {reason}"))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Run one lab test at a time on this machine, also if several test runs overlap.

    A hook instead of a fixture, because pytest-timeout would count the waiting time of a fixture.
    """
    if HERE not in item.path.parents or item.get_closest_marker("skip"):
        return (yield)
    with (Path(tempfile.gettempdir()) / "zmqcluster-netlab.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return (yield)


@pytest.fixture(scope="module")
def quick_cluster() -> Iterator[LabCluster]:
    """Four nodes with a silence of 0.6 s until nodedown."""
    with LabCluster(4, timing="local", seed=SEED) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def lan_cluster() -> Iterator[LabCluster]:
    """Four nodes with the default timing: 2 s until nodedown."""
    with LabCluster(4, timing="lan", seed=SEED) as cluster:
        yield cluster


@pytest.fixture
def quick(quick_cluster: LabCluster) -> Iterator[LabCluster]:
    """``quick_cluster``, fully connected before and after each test."""
    quick_cluster.mark()
    yield quick_cluster
    quick_cluster.recover()


@pytest.fixture
def lan(lan_cluster: LabCluster) -> Iterator[LabCluster]:
    """``lan_cluster``, fully connected before and after each test."""
    lan_cluster.mark()
    yield lan_cluster
    lan_cluster.recover()
