"""A client that has ended does not count as an unreached receiver once its record is removed."""

import pytest

import zmqcluster as zc
from tests.support.bus.broadcast_world import Bus
from tests.support.bus.quiet_simulation import let_clients_use_ipc
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.connections.peers import ENDED_MS
from zmqcluster.testing import Simulation

SCRIPT, WEB = "client-1-000001", "client-2-000002"


def test_client_that_outlives_its_last_peer_by_a_minute_stops_without_an_error(monkeypatch):
    let_clients_use_ipc(monkeypatch)
    with Simulation(1, ["a"], clients=[SCRIPT, WEB], hosts=[["a", SCRIPT, WEB]], timing=zc.Timing.lan()) as cluster:
        world = Bus(cluster, SlowLinks(monkeypatch))
        world.start(SCRIPT, WEB, subscribers=[SCRIPT])
        stopping = cluster.node(WEB).scheduler.node_local[BROADCAST_DRIVER].stopping
        world.publish(WEB)
        cluster.run_ms(1_000)
        assert world.got[SCRIPT] == [0]
        cluster.stop(SCRIPT)
        cluster.run_ms(ENDED_MS + 5_000)
        cluster.stop(WEB)
        assert stopping.unreached == []


@pytest.mark.parametrize("end", ["stop", "crash"])
def test_node_that_has_sent_to_an_ended_client_does_not_warn_of_later_broadcasts(monkeypatch, caplog, end):
    with Simulation(1, ["a"], clients=[SCRIPT], timing=zc.Timing.lan()) as cluster:
        monkeypatch.setattr("zmqcluster.testing.simulation.Static", lambda _: zc.Static([cluster.full_name("a")]))
        world = Bus(cluster, SlowLinks(monkeypatch))
        world.start("a", SCRIPT)
        getattr(cluster, end)(SCRIPT)
        cluster.run_ms(1_000)
        cluster.at("a", lambda: zc.send(("server", cluster.full_name(SCRIPT)), 1))
        cluster.run_ms(ENDED_MS + 10_000)
        world.publish()
        cluster.stop("a")
    assert "may not have reached" not in caplog.text
