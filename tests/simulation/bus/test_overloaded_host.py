"""On an overloaded host, a program with many partners is starved. Those partners neither give it up nor add load."""

import pytest

from tests.simulation.bus import test_connect_on_need
from tests.simulation.bus.test_quiet_peers import SILENCE_MS, TIMING, ms_until, quiet_world, state
from zmqcluster.network.discovery.node_entries import NodeEntries
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.testing import Simulation

host = test_connect_on_need.host


@pytest.fixture
def overload(monkeypatch):
    """The host is overloaded until the test clears this list."""
    overload = [True]
    monkeypatch.setattr(PeerConnections, "is_host_overloaded", lambda _: bool(overload))
    return overload


def test_starved_subscriber_stays_connected_and_gets_its_message(overload):
    with quiet_world() as world:
        reader = world.subscribe()
        world.cluster.stall("b")
        world.publish(1)
        for _ in range(10):
            world.cluster.run_ms(1_000)
            assert state(world, "a", "b") == "up"
        world.cluster.resume("b")
        assert reader.read() == [1]


@pytest.mark.parametrize(("has_ended", "within_ms"), [(True, 2 * SILENCE_MS), (False, 20_000)])
def test_suspended_subscriber_is_still_given_up(overload, has_ended, within_ms):
    with quiet_world() as world:
        world.subscribe()
        world.cluster.stall("b")
        world.publish(1)
        world.cluster.run_ms(1_000)
        if has_ended:
            overload.clear()
        assert ms_until(world, "a", "b", "down") < within_ms


def test_handshake_with_a_starved_node_continues_until_the_node_counts_as_hung(overload):
    with Simulation(1, 2, hosts=[["a", "b"]], timing=TIMING) as cluster:
        cluster.start("b")
        cluster.block("b")
        node = cluster.start("a")
        cluster.run_ms(TIMING.hung_ms - 2_000)
        assert node.last_problem(cluster.full_name("b")) is None
        cluster.eventually(lambda: node.last_problem(cluster.full_name("b")), 5_000)


def test_handshake_through_a_relay_continues_while_its_peer_is_starved(overload):
    with Simulation(1, ["hub"], clients=["x", "y"], timing=TIMING) as cluster:
        cluster.start("hub")
        cluster.start("y")
        cluster.run_ms(1_000)
        cluster.block("y")
        node = cluster.start("x")
        cluster.eventually(lambda: (peer := node.links.peers.get(cluster.full_name("y"))) and peer.is_relayed, 15_000)
        attempt = cluster.at("x", lambda: node.links.connect(cluster.full_name("y")))
        cluster.run_ms(3 * TIMING.setup_ms)
        assert not attempt.done()
        cluster.resume("y")
        cluster.run_ms(1_000)
        assert attempt.result()


@pytest.mark.usefixtures("quiet")
def test_program_that_waits_for_a_partner_does_not_read_all_entries_again_and_again(host, monkeypatch):
    reads = []
    read_needs = NodeEntries.read_needs
    monkeypatch.setattr(NodeEntries, "read_needs", lambda entries: reads.append(entries) or read_needs(entries))
    with host("ab") as world:
        reader = world.subscribe()
        world.cluster.stall("b")
        world.publish(1)
        world.cluster.run_ms(2_000)
        reads.clear()
        world.cluster.run_ms(5_000)
        assert len(reads) <= 1
        world.cluster.resume("b")
        assert reader.read(3) == [1]
