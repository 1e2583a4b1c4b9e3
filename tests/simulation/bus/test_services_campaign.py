"""Services under seeded faults: no request runs twice, and none fails in a graceful restart."""

import random

import pytest

import zmqcluster as zc
from tests.simulation.planted_bugs import search_from
from tests.support.bus.services import keeps_what_it_hands_back, started
from zmqcluster.bus.services import caller as service_caller
from zmqcluster.bus.services.instance import Offers
from zmqcluster.cluster.groups.handle import GroupsServer
from zmqcluster.testing import Conditions

GRACEFUL = ["stop", "close", "stop_node"]
FAULTS = [*GRACEFUL, "crash", "cut", "block"]


def disturb(pool, name, server, event, duration_ms):
    """Afterwards the node runs, and has no server."""
    cluster = pool.cluster
    if event == "cut":
        cluster.cut([name], ["c", "web"])
        cluster.run_ms(duration_ms)
        cluster.heal()
    elif event == "block":
        cluster.block(name)
        cluster.run_ms(duration_ms)
        cluster.resume(name)
    if event in ("stop", "cut", "block"):
        cluster.run_on(name, server.stop)
        return
    if event == "close":
        cluster.run_on(name, pool.services[name].close)
    if event == "crash":
        cluster.crash(name)
    else:
        cluster.stop(name)
    pool.start(name)


def run(seed, events):
    draw = random.Random(seed)
    conditions = Conditions(latency_ms=(0.2, draw.choice([5, 30, 80])))
    with started(seed=seed, clients=["web"], conditions=conditions) as pool:
        servers = {name: pool.serve(name) for name in draw.choice(["a", "ab", "ab"])}
        for name in ["c", "web"] * 2:
            pool.keep_asking(name, timeout_s=20)
        for event in draw.sample(events * 2, 6):
            pool.cluster.run_ms(draw.uniform(0, 600))
            pool.ask_in_background(draw.choice(["c", "web"]), 12, timeout_s=20)  # these wait, and move
            name = draw.choice(list(servers))
            disturb(pool, name, servers[name], event, draw.uniform(50, 3_000))
            servers[name] = pool.serve(name, work_s=draw.choice([0.005, 0.1]), concurrency=draw.choice([1, 3]))
        answered_count = len(pool.answers)
        pool.cluster.eventually(lambda: len(pool.answers) > answered_count + 50, 30_000)
        assert max(pool.runs.values()) == 1, "a request ran twice"
        assert all(number == answer for number, answer in pool.answers.items())
        if set(events) <= set(GRACEFUL):
            assert not pool.errors, "a request failed"


@pytest.mark.parametrize("events", [GRACEFUL, FAULTS], ids=["graceful", "faults"])
def test_campaign(seeds, events):
    for seed in seeds:
        run(seed, events)


@pytest.mark.always
def test_it_finds_a_retry_after_a_lost_connection(monkeypatch):
    monkeypatch.setattr(service_caller, "DID_NOT_RUN", (*service_caller.DID_NOT_RUN, zc.NoConnectionError))
    with pytest.raises(AssertionError, match="ran twice"):
        for seed in search_from(0):
            run(seed, FAULTS)


@pytest.mark.always
def test_it_finds_a_moved_request_that_also_stays(monkeypatch):
    monkeypatch.setattr(Offers, "_hand_back", keeps_what_it_hands_back)
    with pytest.raises(AssertionError, match="ran twice"):
        for seed in search_from(0):
            run(seed, GRACEFUL)


@pytest.mark.always
def test_it_finds_a_stop_that_does_not_wait_for_the_peers(monkeypatch):
    monkeypatch.setattr(GroupsServer, "_call_peers", lambda self, peers, request: {})
    with pytest.raises(AssertionError, match="a request failed"):
        for seed in search_from(0):
            run(seed, ["close"] * 3)
