"""Pipelined calls that refuse at random leave what the accepted ones alone would, in memory and in the store."""

from collections import Counter
from random import Random

import pytest

import zmqcluster as zc
from tests.support.durable.refusal_model import callbacks, check, make_calls, permits, tasks, tills
from tests.support.layouts import both_layouts, instance_of
from zmqcluster.durable.rows import log
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts


class Shop(zc.Supervisor):
    children = [permits, tills]


@pytest.mark.parametrize("kind", ["plain", "cached", "tasked"])
@pytest.mark.parametrize("seed", range(2))
def test_only_accepted_calls_have_effects(seed, kind, monkeypatch, caplog):
    key = f"{kind} {seed}"
    monkeypatch.setattr(log, "DELETED_ROWS_MAX", 1)
    callbacks.clear()
    with Simulation(nodes=1, seed=seed, store=SimulatedStore(latency_s=0.005)) as cluster:
        cluster.start("a", Shop)
        cluster.run_ms(500)
        accepted = cluster.run_on("a", lambda: make_calls(key, 100))
        cluster.run_ms(5000)
        cluster.run_on("a", lambda: check(key, accepted))
        assert not caplog.messages
        assert tasks[key] == (kind == "tasked")
        cluster.crash("a")
        cluster.restart("a")
        cluster.run_ms(5000)
        assert Counter(callbacks) == cluster.run_on("a", lambda: check(key, accepted)).callbacks


@pytest.mark.parametrize("fault", ["stop", "crash"])
@pytest.mark.parametrize("seed", range(2))
def test_a_worker_with_a_cache_loses_nothing_when_its_node_ends_between_restarts(seed, fault, caplog):
    async def call_all() -> None:
        accepted.append(await make_calls(key, 50, ways=("once",) if fault == "crash" else ("plain", "once", "step")))

    key, accepted = f"cached {seed}", []
    with Simulation(nodes=3, seed=seed, store=SimulatedStore(latency_s=0.005)) as cluster:
        for name in "abc":
            cluster.start(name, Shop)
        cluster.run_ms(2000)
        cluster.run_on("a", tills[key].read)
        host = instance_of(cluster, tills, key).node[0]
        other = next(name for name in "abc" if name != host)
        cluster.spawn(other, call_all)
        cluster.run_ms(Random(seed).randrange(100, 1000))
        getattr(cluster, fault)(host)
        cluster.run_ms(40_000)
        cluster.run_on(other, lambda: check(key, accepted[0]))
        assert not [record for record in caplog.records if record.levelname == "ERROR"]
