"""The two layouts of workers, for tests: a module with ``pytestmark = both_layouts`` runs without shards and with.

A test that needs to know takes the fixture ``shards``. One that is about a single layout has the mark
``only_without_shards`` or ``only_with_shards``.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest

import zmqcluster as zc
from zmqcluster.core import STATE_WRITER
from zmqcluster.stores.store import Key
from zmqcluster.testing import Simulation

SHARDS_COUNT = 16

both_layouts = pytest.mark.usefixtures("shards")
only_without_shards = pytest.mark.parametrize("shards", [None], ids=["plain"], indirect=True)
only_with_shards = pytest.mark.parametrize("shards", [SHARDS_COUNT], ids=["shards"], indirect=True)


@contextmanager
def with_shards(count: int | None) -> Iterator[None]:
    """Give this number of shards to all ``Workers`` that have none, also to those that exist already."""

    def get(workers: zc.Workers) -> int | None:
        return vars(workers)["shards"] or count

    with patch.object(zc.Workers, "shards", property(get, lambda it, own: vars(it).update(shards=own)), create=True):
        yield


def node_of(workers: zc.Workers, key: str) -> str | None:
    """Return the node of a worker or of its shard, as the running node knows it."""
    return workers._starter.layout.node_of(key)


def instance_of(simulation: Simulation, workers: zc.Workers, key: str) -> zc.Pid | None:
    """Return the process of a worker on any node. With shards no other node knows it."""
    writers = (simulation.node(name).scheduler.node_local.get(STATE_WRITER) for name in simulation.running)
    states = (writer.instance_of(Key(workers.names.scope, key)) for writer in writers if writer is not None)
    return next((state.pid for state in states if state is not None), None)
