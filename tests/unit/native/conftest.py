"""Fixtures for tests of the core and the codec."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests import reference
from tests.support.native.scheduler_network import SchedulerNetwork
from zmqcluster.native import codec as compiled


@pytest.fixture(params=[compiled, reference], ids=["core", "reference"])
def codec(request: pytest.FixtureRequest) -> Any:
    """The compiled codec and the reference."""
    return request.param


@pytest.fixture
def network() -> Iterator[SchedulerNetwork]:
    """Three nodes without sessions. No error may be reported to the event loop."""
    network = SchedulerNetwork("a", "b", "c")
    yield network
    network.close()
    assert network.problems == []


@pytest.fixture
def failing_network() -> Iterator[SchedulerNetwork]:
    """Two nodes without sessions, for tests that cause errors."""
    network = SchedulerNetwork("a", "b")
    yield network
    network.close()


@pytest.fixture
def connected(network: SchedulerNetwork) -> SchedulerNetwork:
    """Nodes ``a`` and ``b`` with a session, and ``c`` without one."""
    network.connect("a", "b")
    return network
