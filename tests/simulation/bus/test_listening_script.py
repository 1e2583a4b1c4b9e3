"""The end of a script that listens, and knows nothing of the clients that dial it."""

import pytest

import zmqcluster as zc
from tests.support.bus.broadcast_world import list_only_nodes
from tests.support.bus.endpoint_world import EndpointWorld
from zmqcluster.bus.lifecycle.own_node import dial_round_s, own_node
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.stopping import BusRules
from zmqcluster.testing import Simulation

ROUND_S = 4.0
CLIENTS = ["web", "shop"]


class ScriptWorld(EndpointWorld):
    def start_script(self):
        self.start("a")
        self.stopping = self.cluster.node("a").scheduler.node_local[BROADCAST_DRIVER].stopping
        self.stopping.use_for_bus(BusRules(True, list, lambda: 60.0, ROUND_S))

    def end_script(self):
        """Return how many seconds that takes."""
        began_s = self.cluster.loop.time()
        self.cluster.stop("a")
        return self.cluster.loop.time() - began_s


@pytest.fixture
def world(monkeypatch, request):
    list_only_nodes(monkeypatch)
    with Simulation(getattr(request, "param", 1), ["a"], clients=CLIENTS, timing=zc.Timing.lan()) as cluster:
        yield ScriptWorld(cluster)


@pytest.mark.parametrize("world", range(5), indirect=True)
def test_script_reaches_all_subscribers_that_dial_it(world, caplog):
    world.start(*CLIENTS)
    backlogs = [world.subscribe(name) for name in CLIENTS]
    world.cluster.run_ms(20_000)
    world.start_script()
    message = world.publish(1)
    assert world.end_script() == pytest.approx(ROUND_S, abs=0.2)
    for backlog in backlogs:
        assert [each.payload for each in world.read(backlog)] == [message.payload]
    assert "may not have reached" not in caplog.text


@pytest.mark.parametrize(("runs_s", "waits_s"), [(0, 4), (3, 1), (5, 0), (60, 0)])
def test_script_that_meets_nobody_waits_for_the_rest_of_the_round_and_warns(world, caplog, runs_s, waits_s):
    world.start_script()
    world.cluster.run_ms(runs_s * 1000)
    world.publish(1)
    assert world.end_script() == pytest.approx(waits_s, abs=0.2)
    assert "its broadcasts may not have reached any node" in caplog.text
    assert world.stopping.unreached == []  # so the close does not raise


def test_time_in_which_the_loop_was_blocked_does_not_count(world):
    world.start_script()
    world.cluster.block("a")
    world.cluster.run_ms(8_000)
    world.cluster.resume("a")
    world.publish(1)
    assert world.end_script() == pytest.approx(ROUND_S - 1, abs=0.2)


def test_script_that_has_published_nothing_ends_at_once(world, caplog):
    world.start_script()
    assert world.end_script() < 0.2
    assert "may not have reached" not in caplog.text


def test_script_that_has_met_one_subscriber_still_waits_for_the_others_in_silence(world, caplog):
    world.start_script()
    world.start("web")
    world.cluster.run_ms(200)
    world.publish(1)
    assert world.end_script() == pytest.approx(ROUND_S - 0.2, abs=0.2)
    assert "may not have reached" not in caplog.text and "waiting for" not in caplog.text


@pytest.mark.parametrize(
    ("name", "expected_s"),
    [(None, 0), ("camera", 0), ("camera@127.0.0.1", 0), ("camera@127.0.0.1:7200", 4), ("camera@10.0.0.5", 4)],
)
def test_only_an_address_that_other_hosts_can_know_has_a_round(name, expected_s):
    assert dial_round_s(own_node({"name": name, "cookie": "a cookie that has 32 characters."})) == expected_s
