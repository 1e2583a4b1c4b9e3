"""The store of the node under test."""

from __future__ import annotations

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore


@pytest.fixture
def store(node: zc.Node) -> SlowStore:
    node.store = SlowStore()
    return node.store
