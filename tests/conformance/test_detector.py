"""Failure detection: kills, partitions, paused and blocked nodes, and the four states of a node.

T is ``silence_ms``. Tests with few nodes run whole nodes in virtual time, those with a hundred only their detectors.
"""

import math
from collections.abc import Iterator
from random import Random

import pytest

from tests.support.protocols.detectors import Detectors
from zmqcluster import telemetry
from zmqcluster.network.protocol.failure_detector.broadcast_queue import BroadcastQueue, transmits_max
from zmqcluster.network.protocol.failure_detector.detector import suspicion_timeout_ms
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.testing import Conditions, Simulation, checkers

TIMING = Timing.local()
T = TIMING.silence_ms
REPORT_MS = 60  # two ticks and the time of a frame on the way
JOIN_MS_MAX = 10_000
STEADY = Conditions(gossip_loss=0.0, gives_up=0.0)  # no kernel closes a connection, so the detector must notice
MEMBERLIST_LAN = {"mult": 4, "max_mult": 6, "probe_ms": 1_000}


def meshed(nodes: int, seed: int = 1, conditions: Conditions = STEADY) -> Simulation:
    simulation = Simulation(seed, nodes, conditions=conditions, timing=TIMING)
    for name in simulation.names:
        simulation.start(name)
    simulation.holds(lambda: missing_connections(simulation), JOIN_MS_MAX)
    return simulation


@pytest.fixture
def five() -> Iterator[Simulation]:
    with meshed(5) as simulation:
        yield simulation
        assert checkers.alternating(simulation.trace.entries) == []


def missing_connections(simulation: Simulation) -> list[str]:
    return checkers.full_mesh(
        {simulation.full_name(name): simulation.node(name).nodes() for name in simulation.running}
    )


def state(simulation: Simulation, name: str, peer: str) -> str:
    return simulation.node(name).state(simulation.full_name(peer))


def downs(simulation: Simulation) -> list[tuple[str, str]]:
    return [(each.node, each.event[-1]) for each in simulation.trace.entries if each.event.startswith("node_down")]


def test_killed_node_then_one_node_down_on_every_other_node(five: Simulation) -> None:
    """At once, because its kernel closes the connections."""
    reasons = watched_reasons(five)
    five.crash("a")
    five.run_ms(REPORT_MS)
    assert sorted(downs(five)) == [(name, "a") for name in "bcde"]
    five.run_ms(3 * T)
    assert sorted(downs(five)) == [(name, "a") for name in "bcde"]
    assert set(reasons) == {"connection_closed"}


def test_unplugged_node_then_one_node_down_on_every_other_node_within_t(five: Simulation) -> None:
    reasons = watched_reasons(five)
    five.cut("a", "bcde")
    five.run_ms(T - TIMING.beat_ms - REPORT_MS)
    assert downs(five) == []
    five.run_ms(TIMING.beat_ms + 2 * REPORT_MS)
    assert sorted(each for each in downs(five) if each[1] == "a") == [(name, "a") for name in "bcde"]
    five.run_ms(3 * T)
    assert len(downs(five)) == 8 and set(reasons) == {"silence"}


def watched_reasons(simulation: Simulation, names: str = "abcde") -> list[str]:
    """The reasons of all later NodeDown events at these nodes."""
    reasons: list[str] = []
    for name in names:
        simulation.node(name).watch(lambda event: reasons.append(event.reason))  # type: ignore[union-attr]
    return reasons


def test_node_that_stops_then_left_and_no_suspicion(five: Simulation) -> None:
    suspicions = heard_events("zmqcluster.node.suspect")
    reasons = watched_reasons(five, "bcde")
    five.stop("a")
    five.run_ms(10)
    assert sorted(each for each in downs(five) if each[1] == "a") == [(name, "a") for name in "bcde"]
    assert reasons == ["left"] * 4
    five.run_ms(10 * T)
    assert suspicions == []


def heard_events(event: str) -> list[str]:
    """The nodes that emit the telemetry ``event`` from now on. ``detached`` removes the handler."""
    nodes: list[str] = []
    telemetry.attach(f"test {id(nodes)}", event, lambda _, fields: nodes.append(fields["node"][0]))
    return nodes


@pytest.fixture(autouse=True)
def detached() -> Iterator[None]:
    yield
    for event in ("suspect", "refuted", "stalled", "resumed"):
        for handler_id in list(telemetry._handlers.get(f"zmqcluster.node.{event}", {})):
            telemetry.detach(handler_id, f"zmqcluster.node.{event}")


@pytest.mark.parametrize("nodes", [10, 50, 100, 1_000, 10_000])
def test_confirmations_then_the_timeout_shrinks_by_the_formula(nodes: int) -> None:
    """With the numbers of memberlist. Here min is T - suspect_ms, and max 1.5 T - suspect_ms."""
    mult, max_mult, probe_ms = MEMBERLIST_LAN.values()
    min_ms = round(mult * max(1.0, math.log10(nodes)) * probe_ms)
    max_ms, needed = max_mult * min_ms, mult - 2
    for count in range(needed + 3):
        expected = max_ms - (max_ms - min_ms) * math.log(count + 1) / math.log(needed + 1)
        assert suspicion_timeout_ms(count, needed, min_ms=min_ms, max_ms=max_ms) == max(min_ms, round(expected))


def test_suspicion_of_the_node_itself_then_no_confirmation() -> None:
    """A suspects B and asks C; only an answer of C is a confirmation."""
    detectors = Detectors("abc")
    detectors.cut("a", "b")
    detectors.run_ms(2 * T)
    assert detectors.down("a") == {"b": detectors.timing.unreachable_ms + detectors.timing.tick_ms}


def test_paused_node_then_its_timeouts_grow_and_it_ends_no_session() -> None:
    """After 5 s its local health is 7 of 7, the worst, and goes back to 0."""
    detectors = Detectors("abcde")
    detectors.run_ms(1_000)
    detectors.pause("a")
    detectors.run_ms(5_000)
    detectors.resume("a")
    assert detectors.scores()["a"] == 7
    detectors.run_ms(8 * T)
    assert detectors.down("a") == {} and detectors.scores()["a"] == 0


def test_paused_node_among_a_hundred_then_it_ends_no_session() -> None:
    """A detector with one silence timeout ends all sessions when the node resumes."""
    wan = Timing.wan()
    plain, ours = Detectors.of_count(100, timing=wan, is_plain=True), Detectors.of_count(100, timing=wan)
    for detectors in (plain, ours):
        detectors.run_ms(wan.beat_ms)
        (stalled,) = Random(8).sample(detectors.names, 1)
        detectors.pause(stalled)
        detectors.run_ms(3 * wan.silence_ms // 2)
        detectors.resume(stalled)
        detectors.run_ms(3 * wan.beat_ms)
    healthy = [len(detectors.down(stalled)) for detectors in (plain, ours)]
    assert healthy == [99, 0]


def test_stopped_node_that_resumes_then_connected_again() -> None:
    with meshed(3) as simulation:
        simulation.stall("a")
        simulation.run_ms(2 * T)
        assert sorted(downs(simulation)) == [("b", "a"), ("c", "a")]
        simulation.run_ms(30_000)
        simulation.resume("a")
        simulation.holds(lambda: missing_connections(simulation), 2 * T)


def test_node_restarted_during_a_partition_then_connected_after_it() -> None:
    """The silence has freed its name."""
    with meshed(2) as simulation:
        links = simulation.node("b").links
        assert links is not None
        simulation.cut("a", "b")
        simulation.run_ms(T + 2 * REPORT_MS)
        assert simulation.node("b").nodes() == []
        simulation.crash("a")
        simulation.restart("a")
        simulation.heal()
        simulation.holds(lambda: missing_connections(simulation), JOIN_MS_MAX)
        assert links.up[simulation.full_name("a")].incarnation == 2


@pytest.mark.parametrize("nodes", [3, 9, 10, 100, 1_000])
def test_queued_broadcasts_then_each_published_so_often_and_the_newest_first(nodes: int) -> None:
    broadcasts = BroadcastQueue(mult=4)
    broadcasts.add("x", b"old news of x")
    broadcasts.add("y", b"news of y")
    broadcasts.add("x", b"news of x")
    published = [frame for _ in range(100) for frame in broadcasts.take(nodes, 1)]
    limit = 4 * math.ceil(math.log10(nodes + 1))
    assert limit == transmits_max(nodes, 4)
    assert sorted(published) == [b"news of x"] * limit + [b"news of y"] * limit
    assert published[:4] == [b"news of x", b"news of y"] * 2


def test_idle_cluster_then_a_node_publishes_as_much_with_any_number_of_nodes() -> None:
    """One heartbeat per interval, and no probe. Unlike SWIM, it goes to each peer, so it is sent N - 1 times."""
    for count in (3, 100):
        detectors = Detectors.of_count(count)
        detectors.run_ms(6 * TIMING.beat_ms)
        assert detectors.published_count == 6 * count
        assert detectors.sent_count == 0


# --- states


def test_states_up_stalled_suspect_and_down(five: Simulation) -> None:
    reports = {
        event: heard_events(f"zmqcluster.node.{event}") for event in ("stalled", "resumed", "suspect", "refuted")
    }
    assert state(five, "b", "a") == state(five, "a", "a") == "up"
    five.block("a")
    five.run_ms(3 * TIMING.beat_ms)
    assert state(five, "b", "a") == "stalled"
    five.resume("a")
    five.run_ms(2 * TIMING.beat_ms)
    assert state(five, "b", "a") == "up"
    five.cut("a", "bcde")
    five.run_ms(TIMING.suspect_ms + REPORT_MS)
    assert state(five, "b", "a") == "suspect"
    five.heal()
    five.run_ms(TIMING.suspect_ms + 500)
    assert state(five, "b", "a") == "up"
    five.crash("a")
    five.run_ms(REPORT_MS)
    assert state(five, "b", "a") == "down" == five.node("b").state("stranger@10.0.0.99:7100")
    assert {event: set(nodes) for event, nodes in reports.items()} == {
        "stalled": set("bcde"),
        "resumed": set("bcde"),
        "suspect": set("abcde"),
        "refuted": set("abcde"),
    }


def test_loop_blocked_for_seconds_then_stalled_and_not_down(five: Simulation) -> None:
    """It is stalled within two heartbeats."""
    five.block("a")
    for ms in (2 * TIMING.beat_ms + TIMING.tick_ms + 10, 5_000):
        five.run_ms(ms)
        assert {state(five, name, "a") for name in "bcde"} == {"stalled"}
    five.resume("a")
    five.run_ms(3 * T)
    assert downs(five) == []


def test_stopped_process_then_down_within_1_1_t() -> None:
    """As SIGSTOP: the loop stops, and so do the heartbeats. The last one was at most an interval before."""
    for seed in range(5):
        with meshed(3, seed) as simulation:
            simulation.run_ms(37 * seed)
            simulation.stall("a")
            began_ms = simulation.loop.now_ms
            simulation.eventually(lambda: len(downs(simulation)) == 2, 2 * T, step_ms=5)
            assert T - TIMING.beat_ms - REPORT_MS < simulation.loop.now_ms - began_ms <= 1.1 * T


def test_stopped_process_that_resumes_before_t_then_no_session_ends() -> None:
    with meshed(3) as simulation:
        simulation.stall("a")
        simulation.run_ms(int(T * 0.8))
        simulation.resume("a")
        simulation.run_ms(3 * T)
        assert downs(simulation) == []


def test_all_heartbeats_lost_then_probes_over_connections_keep_the_sessions() -> None:
    """All gossip and all datagrams are lost; only connections work."""
    with meshed(3) as simulation:
        simulation.weather(gossip_loss=1.0)
        simulation.run_ms(20 * T)
        assert downs(simulation) == []
