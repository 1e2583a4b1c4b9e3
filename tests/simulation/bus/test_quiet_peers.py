"""Programs with a Bus on one host watch each other only while something waits, and still notice every failure."""

import asyncio
from contextlib import contextmanager
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import BusWorld
from tests.support.bus.quiet_simulation import QuietSimulation, let_clients_use_ipc
from zmqcluster.network.protocol.failure_detector.watch_list import WATCHES_MAX
from zmqcluster.network.protocol.session.handshake import CLIENT
from zmqcluster.network.transport.memory.network import MemoryTransport
from zmqcluster.runtime.connections.relay.driver import Switchboard

TIMING = zc.Timing.lan()
SILENCE_MS = TIMING.silence_ms
SOON_MS = SILENCE_MS + 2 * TIMING.tick_ms
QUIET_MS = 63_000  # several inspections
HALF_MINUTE_MS = 30_000
CROWD = "abcdefghijklm"

any_phase = pytest.mark.parametrize("phase_ms", [0, 330, 960])  # of the ticks of a node that rests


@contextmanager
def quiet_world(names="abc", *, of_buses="abc", host="abc", clients=()):
    nodes = [name for name in names if name not in clients]
    options = {"of_buses": of_buses, "hosts": [list(host)], "clients": clients, "timing": TIMING}
    with QuietSimulation(1, nodes, **options) as cluster:
        world = BusWorld(cluster)
        for name in names:
            world.start(name)
        world.meet()
        yield world


@pytest.fixture
def world():
    with quiet_world() as world:
        yield world


@pytest.fixture
def clients_use_ipc(monkeypatch):
    let_clients_use_ipc(monkeypatch)


def state(world, observer, peer):
    return world.cluster.node(observer).state(world.name_of(peer))


def ms_until(world, observer, peer, wanted):
    began_ms = world.cluster.loop.now_ms
    world.cluster.eventually(lambda: state(world, observer, peer) == wanted, 2 * QUIET_MS, step_ms=10)
    return world.cluster.loop.now_ms - began_ms


def count_calls(monkeypatch, method):
    """Return the names of the nodes whose transport has ``method`` called from now on, once for each call."""
    callers, original = [], getattr(MemoryTransport, method)

    def counted(self, *arguments):
        callers.append(self.name.partition("@")[0])
        return original(self, *arguments)

    monkeypatch.setattr(MemoryTransport, method, counted)
    return callers


def assert_all_rest(world, monkeypatch, names="abc"):
    """The transport is told of each tick, and of each rest that follows one."""
    with monkeypatch.context() as patch:
        ticks_and_rests, heartbeats = count_calls(patch, "rest"), count_calls(patch, "receive_gossip")
        world.cluster.run_ms(QUIET_MS)
    for name in names:
        assert ticks_and_rests.count(name) == pytest.approx(2 * QUIET_MS / TIMING.resting_tick_ms, rel=0.2)
        assert name not in heartbeats
        assert {state(world, name, peer) for peer in names if peer != name} == {"up"}


# --- rest


def test_idle_nodes_tick_once_a_second_and_get_no_heartbeats(world, monkeypatch):
    assert_all_rest(world, monkeypatch)


def test_clients_rest_too_and_never_connect_for_gossip(monkeypatch, clients_use_ipc):
    subscriptions = count_calls(monkeypatch, "subscribe")
    with quiet_world(clients=["b", "c"]) as world:
        assert CLIENT in world.cluster.node("b").capabilities
        assert_all_rest(world, monkeypatch)
    assert subscriptions == []


def test_a_client_connects_for_gossip_when_it_first_subscribes_to_a_topic(clients_use_ipc):
    async def listen():
        world.cluster.node("b").subscribe("news", zc.self())
        received.append((await zc.receive()).message)

    received = []
    with quiet_world(clients=["b", "c"]) as world:
        world.cluster.spawn("b", listen)
        world.cluster.run_ms(100)
        world.cluster.at("c", lambda: world.cluster.node("c").publish("news", 1))
        world.cluster.run_ms(100)
    assert received == [1]


def test_a_node_does_not_rest_while_it_tries_to_connect(world, monkeypatch):
    """The deadlines of an attempt are checked at ticks."""
    world.cluster.stall("b")
    ms_until(world, "a", "b", "down")
    node, rested_during_attempt, rest = world.cluster.node("a"), [], MemoryTransport.rest

    def noted_rest(transport, rest_s):
        if rest_s and transport is node.transport:
            rested_during_attempt.append(node.links.has_attempts())
        rest(transport, rest_s)

    monkeypatch.setattr(MemoryTransport, "rest", noted_rest)
    world.cluster.eventually(node.links.has_attempts, 10_000)
    world.cluster.run_ms(HALF_MINUTE_MS)
    assert True not in rested_during_attempt


def test_messages_to_healthy_peers_need_no_heartbeats_and_the_rest_returns(world, monkeypatch):
    reader = world.subscribe()
    heartbeats = count_calls(monkeypatch, "receive_gossip")
    for every_ms in (7, 130, 1_370):
        world.publish(*range(20), every_ms=every_ms)
    assert reader.read() == [*range(20)] * 3
    assert heartbeats == []
    assert_all_rest(world, monkeypatch)


# --- failures


def test_a_kill_is_noticed_at_once(world):
    world.cluster.crash("b")
    assert ms_until(world, "a", "b", "down") <= 50


@any_phase
def test_a_suspended_subscriber_is_down_after_the_silence_timeout_once_a_message_waits(world, phase_ms):
    reader = world.subscribe()
    world.cluster.run_ms(QUIET_MS + phase_ms)
    world.cluster.stall("b")
    world.publish(1)
    assert SILENCE_MS - TIMING.beat_ms <= ms_until(world, "a", "b", "down") <= SOON_MS
    world.publish(2)
    world.cluster.resume("b")
    world.cluster.run_ms(4_000)
    assert reader.read() == [1, 2]


def test_a_server_that_is_suspended_after_it_has_acknowledged_a_request_is_down_as_soon(world, caplog):
    async def slow(value):
        await asyncio.sleep(1_000)

    async def request():
        with pytest.raises(zc.NoConnectionError):
            await world.buses["a"].request("slow", 1, timeout_s=500)

    world.run("b", world.buses["b"].serve, "slow", slow)
    world.cluster.spawn("a", request)
    with caplog.at_level("INFO", "zmqcluster"):
        world.cluster.run_ms(QUIET_MS)
    assert caplog.messages == []  # the server rests meanwhile, and that is neither a stall nor a silence
    world.cluster.stall("b")
    assert ms_until(world, "a", "b", "down") <= SOON_MS


def test_a_member_of_a_queue_is_watched_until_it_has_finished_its_messages(world, monkeypatch):
    reader = world.subscribe(queue="packers")
    world.publish(1, 2)
    assert reader.read() == [1, 2]
    world.cluster.run_ms(2 * SILENCE_MS)
    assert_all_rest(world, monkeypatch)
    world.publish(3)
    world.cluster.run_ms(1_000)
    world.cluster.stall("b")
    assert ms_until(world, "a", "b", "down") <= SOON_MS


@pytest.mark.parametrize("phase_ms", [0, 4_000, 9_000, 14_000, 19_000])
def test_a_suspended_program_for_which_nothing_waits_is_down_within_half_a_minute(world, phase_ms):
    world.cluster.run_ms(phase_ms)
    world.cluster.stall("b")
    assert ms_until(world, "a", "b", "down") + ms_until(world, "c", "b", "down") <= HALF_MINUTE_MS


@contextmanager
def publisher_and_crowd():
    """The node a, and twelve subscribers."""
    with quiet_world(CROWD, of_buses=CROWD, host=CROWD) as world:
        for name in CROWD[1:]:
            world.subscribe(name=name)
        yield world


def watched_count(world):
    return sum(known.is_watched for known in world.cluster.node("a")._network.detector.core.peers.values())


def test_of_many_late_peers_only_some_are_watched_at_first_but_all_suspended_ones_are_found():
    with publisher_and_crowd() as world:
        for name in CROWD[1:]:
            world.cluster.stall(name)
        world.publish(1)
        world.cluster.run_ms(900)
        assert watched_count(world) == WATCHES_MAX
        world.cluster.eventually(lambda: not world.cluster.node("a").links.up, 2 * SILENCE_MS - 900)


def test_a_node_whose_own_ticks_are_late_watches_only_one_peer():
    with publisher_and_crowd() as world:
        for name in CROWD[1:]:
            world.cluster.block(name)
        world.publish(1)
        world.cluster.run_ms(1)
        for _ in range(10):
            world.cluster.stall("a")
            world.cluster.run_ms(600)
            world.cluster.resume("a")
            world.cluster.run_ms(1)
        assert watched_count(world) == 1


def test_a_late_node_that_watches_a_healthy_server_still_notices_a_suspended_subscriber(clients_use_ipc):
    with quiet_world(clients=["a", "b"]) as world:
        world.run("c", world.buses["c"].serve, "slow", partial(asyncio.sleep, 1_000))
        world.cluster.spawn("a", lambda: world.buses["a"].request("slow", timeout_s=None))
        world.subscribe()
        world.cluster.run_ms(SILENCE_MS)
        for second in range(120):  # its timeouts are prolonged, and the blocks do not count
            world.cluster.block("a")
            world.cluster.run_ms(800)
            world.cluster.resume("a")
            world.cluster.run_ms(200)
            if second == 2:
                world.cluster.stall("b")
                world.publish(1)
        assert state(world, "a", "b") == "down"


def test_a_blocked_loop_is_stalled_and_not_down_and_is_released_afterwards(world, monkeypatch):
    reader = world.subscribe()
    world.cluster.block("b")
    world.publish(1)
    assert ms_until(world, "a", "b", "stalled") <= SILENCE_MS
    world.cluster.run_ms(HALF_MINUTE_MS)
    assert state(world, "a", "b") == state(world, "c", "b") == "stalled"
    world.cluster.resume("b")
    assert reader.read() == [1]
    world.cluster.run_ms(2 * SILENCE_MS)
    assert_all_rest(world, monkeypatch)


@pytest.mark.parametrize("missing_ms", [0, 800])
def test_a_client_connects_for_heartbeats_when_it_first_waits_so_a_blocked_peer_is_not_down(
    clients_use_ipc, monkeypatch, missing_ms
):
    def without_run_directory(_, endpoint, node):
        raise zc.ConfigError(f"{endpoint} is not in a run directory")

    with quiet_world(clients=["b", "c"]) as world:
        world.subscribe()
        world.cluster.block("b")
        world.publish(1, name="c")
        with monkeypatch.context() as patch:
            patch.setattr(MemoryTransport, "subscribe", without_run_directory)
            world.cluster.run_ms(missing_ms)
        world.cluster.run_ms(5 * SILENCE_MS)
        assert state(world, "c", "b") == "stalled"
        world.cluster.resume("b")
        world.cluster.run_ms(2 * SILENCE_MS)
        assert world.cluster.node("c").gossip.endpoint_of(world.name_of("b")) is None


def test_a_hung_loop_for_which_nothing_waits_is_down_in_the_end(world):
    world.cluster.block("b")
    assert TIMING.hung_ms <= ms_until(world, "a", "b", "down") <= TIMING.hung_ms + HALF_MINUTE_MS


@any_phase
def test_a_node_that_rests_notices_each_pause_for_which_a_peer_may_have_given_it_up(world, phase_ms):
    world.cluster.run_ms(phase_ms)
    node = world.cluster.node("b")
    detector = node._network.detector
    assert not detector.was_paused(node.links.now_ms())
    world.cluster.stall("b")
    world.cluster.run_ms(SILENCE_MS - TIMING.beat_ms)
    world.cluster.resume("b")
    world.cluster.run_ms(10)
    assert detector.was_paused(node.links.now_ms())


def test_a_short_block_after_a_rest_has_ended_is_no_pause(world):
    """Otherwise a crash at that moment would be a gap in unrelated topics."""
    world.subscribe()
    node = world.cluster.node("b")
    world.cluster.eventually(lambda: node.scheduler.on_traffic is not None, 1_000, step_ms=1)
    world.publish(1)
    world.cluster.eventually(lambda: node.scheduler.on_traffic is None, 100, step_ms=1)
    world.cluster.block("b")
    world.cluster.run_ms(950)
    assert not node._network.detector.was_paused(node.links.now_ms())


# --- other peers


@pytest.mark.parametrize(("of_buses", "host"), [("abc", "ab"), ("ab", "abc")], ids=["other host", "not of a Bus"])
@pytest.mark.parametrize(("observer", "suspended"), ["ca", "ac"])
def test_any_other_pair_is_watched_as_before(of_buses, host, observer, suspended):
    with quiet_world(of_buses=of_buses, host=host) as world:
        world.cluster.run_ms(QUIET_MS)
        assert state(world, observer, suspended) == "up"
        world.cluster.stall(suspended)
        assert ms_until(world, observer, suspended, "down") <= SILENCE_MS + TIMING.tick_ms


def test_nodes_watch_each_other_for_a_node_of_their_ring_and_rest_when_it_has_left(monkeypatch):
    with quiet_world("abcd", of_buses="abc", host="abcd") as world:
        world.cluster.stall("c")
        assert ms_until(world, "a", "c", "down") <= SOON_MS
        world.cluster.resume("c")
        world.cluster.stop("d")
        world.meet()
        monkeypatch.setattr("zmqcluster.runtime.connections.peer_connections.PeerConnections._start", lambda *_: None)
        assert_all_rest(world, monkeypatch)


def test_a_relay_watches_the_clients_of_its_host_for_a_client_of_another_host(clients_use_ipc):
    """Otherwise that client would take half a minute to notice, because it gets no heartbeats through a tunnel."""
    with quiet_world(host="ab", clients=["b", "c"]) as world:
        world.cluster.stall("b")
        assert ms_until(world, "a", "b", "down") <= SOON_MS


@pytest.fixture
def beside_other_host(clients_use_ipc, monkeypatch):
    """The node a relays between the clients b and c of its host, and the client d of another."""
    monkeypatch.setattr("zmqcluster.testing.simulation.Static", lambda names: zc.Static([next(iter(names))]))
    with quiet_world("abcd", of_buses="abcd", clients=["b", "c", "d"]) as world:
        world.cluster.run_ms(QUIET_MS)
        assert world.cluster.node("b").links.peers.get(world.name_of("d")).is_relayed
        yield world


def test_clients_rest_beside_a_client_of_another_host(beside_other_host, monkeypatch, caplog):
    with caplog.at_level("INFO", "zmqcluster"):
        assert_all_rest(beside_other_host, monkeypatch, "bc")
    assert caplog.messages == []  # the relay, which watches them, sees no stall
    assert state(beside_other_host, "b", "d") == state(beside_other_host, "d", "b") == "up"


@any_phase
@pytest.mark.parametrize(("observer", "suspended"), ["bd", "db"])
def test_a_rest_does_not_delay_the_verdict_on_either_end_of_a_tunnel(beside_other_host, observer, suspended, phase_ms):
    world = beside_other_host
    world.cluster.run_ms(phase_ms)
    world.cluster.stall(suspended)
    assert SILENCE_MS - TIMING.beat_ms <= ms_until(world, observer, suspended, "down") <= SOON_MS


@any_phase
def test_a_client_does_not_rest_until_its_relay_has_forwarded_a_frame(beside_other_host, monkeypatch, phase_ms):
    world = beside_other_host
    reader = world.subscribe(name="d")
    world.cluster.run_ms(QUIET_MS + phase_ms)
    with monkeypatch.context() as patch:
        patch.setattr(Switchboard, "on_packet", lambda *_: None)
        world.publish(1, name="b")
        world.cluster.run_ms(10)
    world.cluster.run_ms(3 * TIMING.beat_ms)
    assert not world.cluster.node("b").links.relay.tunnels.has_unacked_frames()
    assert reader.read() == [1]


def test_a_node_with_a_strong_registry_never_rests(world):
    class Locks(zc.Supervisor):
        children = [zc.StrongRegistry("locks", voters=[world.name_of("a")]).child_spec()]

    world.cluster.spawn("a", Locks)
    world.cluster.run_ms(QUIET_MS)
    world.cluster.stall("b")
    assert ms_until(world, "a", "b", "down") <= SOON_MS
