"""Pipelined calls that refuse at random leave what the accepted ones alone would, in memory and in the store."""

from __future__ import annotations

from collections import Counter

import pytest

import zmqcluster as zc
from tests.support.durable.refusal_model import callbacks, check, make_calls, permits, tills
from zmqcluster.durable.rows import log
from zmqcluster.testing import SimulatedStore, Simulation


class Shop(zc.Supervisor):
    children = [permits, tills]


@pytest.mark.parametrize("seed", range(3))
def test_only_accepted_calls_have_effects(seed, monkeypatch, caplog):
    monkeypatch.setattr(log, "DELETED_ROWS_MAX", 1)
    callbacks.clear()
    with Simulation(nodes=1, seed=seed, store=SimulatedStore(latency_s=0.005)) as cluster:
        cluster.start("a", Shop)
        cluster.run_ms(500)
        accepted = cluster.run_on("a", lambda: make_calls(seed, 100))
        cluster.run_ms(5000)
        cluster.run_on("a", lambda: check(seed, accepted))
        assert not caplog.messages
        cluster.crash("a")
        cluster.restart("a")
        cluster.run_ms(5000)
        assert Counter(callbacks) == cluster.run_on("a", lambda: check(seed, accepted)).callbacks
