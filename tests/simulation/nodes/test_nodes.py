"""Nodes under a single fault: their views, the time until nodedown and nodeup, and the messages in between."""

import asyncio
from collections.abc import Iterator

import pytest

from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.process import receive, register, send, spawn
from zmqcluster.runtime.process import self as this_process
from zmqcluster.support.constants import BUSY_BYTES
from zmqcluster.testing import Conditions, checkers
from zmqcluster.testing.simulation import Simulation

TIMING = Timing.local()
MARGIN_MS = 300  # latency of the network, and ticks
JOIN_MS_MAX = 10_000


@pytest.fixture
def trio() -> Iterator[Simulation]:
    # The kernel ends no connection, so that only the failure detector notices the faults.
    with Simulation(seed=1, nodes=3, conditions=Conditions(gives_up=0)) as simulation:
        for name in simulation.names:
            simulation.start(name)
        simulation.eventually(lambda: mesh(simulation) == [], JOIN_MS_MAX)
        yield simulation
        assert checkers.alternating(simulation.trace.entries) == []


def mesh(simulation: Simulation) -> list[str]:
    return checkers.full_mesh(
        {simulation.full_name(name): simulation.node(name).nodes() for name in simulation.running}
    )


def sees(simulation: Simulation, name: str) -> str:
    """Return the peers of a node as a string of short names."""
    return "".join(peer[0] for peer in simulation.node(name).nodes())


def views(simulation: Simulation) -> list[str]:
    return [sees(simulation, name) for name in simulation.running]


def test_cut_then_nodedown_on_both_sides_and_nodeup_after_the_heal(trio: Simulation) -> None:
    trio.cut("a", "bc")
    trio.run_ms(TIMING.silence_ms - TIMING.beat_ms - 100)
    assert views(trio) == ["bc", "ac", "ab"]
    trio.run_ms(TIMING.beat_ms + 100 + MARGIN_MS)
    assert views(trio) == ["", "c", "b"]
    trio.run_ms(20_000)
    assert views(trio) == ["", "c", "b"]
    trio.heal()
    trio.eventually(lambda: mesh(trio) == [], JOIN_MS_MAX)


def test_crash_then_nodedown_at_once_and_nodeup_after_a_restart(trio: Simulation) -> None:
    trio.crash("a")
    trio.run_ms(30)
    assert views(trio) == ["c", "b"]
    trio.restart("a")
    trio.eventually(lambda: mesh(trio) == [], JOIN_MS_MAX)
    assert trio.node("a").incarnation == 2


def test_graceful_shutdown_then_nodedown_at_once(trio: Simulation) -> None:
    trio.stop("a")
    trio.run_ms(10)
    assert views(trio) == ["c", "b"]


def test_stall_then_nodedown_after_the_silence_and_nodeup_after_resume(trio: Simulation) -> None:
    trio.stall("a")
    trio.run_ms(TIMING.silence_ms + MARGIN_MS)
    assert [sees(trio, "b"), sees(trio, "c")] == ["c", "b"]
    trio.run_ms(3_000)
    trio.resume("a")
    trio.eventually(lambda: mesh(trio) == [], JOIN_MS_MAX)


def test_blocked_loop_then_no_nodedown(trio: Simulation) -> None:
    trio.block("a")
    trio.run_ms(3 * TIMING.silence_ms)
    assert [sees(trio, "b"), sees(trio, "c")] == ["ac", "ab"]
    trio.resume("a")
    trio.run_ms(3 * TIMING.silence_ms)
    assert views(trio) == ["bc", "ac", "ab"]
    assert not [entry for entry in trio.trace.entries if entry.event.startswith("node_down")]


def test_one_way_cut_then_both_sides_have_nodedown_and_do_not_flap(trio: Simulation) -> None:
    trio.cut("a", "b", one_way=True)  # a receives the heartbeats of b, but b not those of a
    trio.run_ms(2 * TIMING.silence_ms)
    assert views(trio) == ["c", "c", "ab"]
    count = len(trio.trace.entries)
    trio.run_ms(10 * TIMING.silence_ms)
    assert len(trio.trace.entries) - count <= 2 * 10
    trio.heal()
    trio.eventually(lambda: mesh(trio) == [], JOIN_MS_MAX)


def test_reset_of_one_connection_then_nodedown_on_both_sides_and_a_new_session(trio: Simulation) -> None:
    trio.reset("a", "b")
    trio.run_ms(1_000)
    assert views(trio) == ["bc", "ac", "ab"]
    downs = sorted((entry.node, entry.event) for entry in trio.trace.entries if "down" in entry.event)
    assert downs == [("a", "node_down b"), ("b", "node_down a")]


async def send_numbers(target: tuple[str, str], pause_s: float = 0.01) -> None:
    number = 0
    while True:
        await asyncio.sleep(pause_s)
        send(target, ("number", number))
        number += 1


@pytest.mark.parametrize("seed", range(20))
def test_messages_under_faults_then_each_session_delivers_consecutive_numbers(seed: int) -> None:
    """Delivery is at most once and in order; messages are lost only at the end of a session."""
    sessions: dict[str, list[int]] = {}

    with Simulation(seed, nodes=2) as simulation:

        async def receive_numbers() -> None:
            register("listener")
            simulation.node("b").monitor_nodes(this_process())
            count = 0
            while True:
                match await receive():
                    case NodeUp():
                        count += 1
                        sessions[f"session {count}"] = []
                    case NodeDown():
                        pass
                    case ("number", number):
                        sessions[f"session {count}"].append(number)

        async def start_sender() -> None:
            spawn(send_numbers, ("listener", simulation.full_name("b")))

        simulation.start("b", receive_numbers)
        simulation.start("a", start_sender)
        for _ in range(6):
            simulation.run_ms(simulation.chance.randint(100, 1_500))
            simulation.cut("a", "b", one_way=simulation.chance.random() < 0.3)
            simulation.run_ms(simulation.chance.randint(10, 2_500))
            simulation.heal()
        simulation.eventually(lambda: mesh(simulation) == [], JOIN_MS_MAX)
        simulation.run_ms(500)
        assert checkers.alternating(simulation.trace.entries) == []
    assert checkers.contiguous(sessions) == []
    assert len(sessions) > 1 and list(sessions.values())[-1]


@pytest.mark.parametrize("size_bytes", [20_000, 100_000])  # the slow sender never fills a connection within a beat
@pytest.mark.parametrize("is_cut", [True, False], ids=["cut", "stall"])
def test_peer_lost_then_a_process_that_sends_to_it_and_to_others_continues(
    trio: Simulation, is_cut: bool, size_bytes: int
) -> None:
    """It waits for the lost one for two heartbeats at most, and only once, whatever it sends."""
    received: list[int] = []

    async def count() -> None:
        register("listener")
        while True:
            received.append(len(await receive()))

    async def send_to_both() -> None:
        while True:
            for name in "ac":
                send(("listener", trio.full_name(name)), bytes(size_bytes))
            await asyncio.sleep(0.01)

    trio.spawn("a", count)
    trio.spawn("c", count)
    trio.spawn("b", send_to_both)
    trio.run_ms(100)
    if is_cut:
        trio.cut("a", "bc")
    else:
        trio.stall("a")
    trio.eventually(lambda: sees(trio, "b") == "c", TIMING.silence_ms + MARGIN_MS, step_ms=1)
    if size_bytes * 100 * TIMING.beat_ms / 1000 > BUSY_BYTES / 2:
        trio.run_ms(2 * TIMING.beat_ms)
    received.clear()
    trio.run_ms(3 * TIMING.setup_ms)
    assert len(received) >= 3 * TIMING.setup_ms / 10 - 5
    trio.heal() if is_cut else trio.resume("a")
    trio.eventually(lambda: mesh(trio) == [], JOIN_MS_MAX)
    received.clear()
    trio.run_ms(1_000)
    assert len(received) >= 190


def test_one_way_cut_and_lost_connection_then_unacked_data_ends_the_session(
    trio: Simulation,
) -> None:
    """b has ended the session, but cannot tell a. The data that a sends is never acknowledged."""
    trio.cut("a", "b", one_way=True)
    trio.reset("b", "a")
    trio.run_ms(TIMING.silence_ms + MARGIN_MS)
    assert "a" not in sees(trio, "b")
    trio.run_ms(TIMING.verify_ms + TIMING.silence_ms)
    assert views(trio) == ["c", "c", "ab"]
