"""A starting node runs no child before it has heard from its peers, and a moving child never runs twice."""

import asyncio
from functools import partial

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

pytestmark = pytest.mark.usefixtures("quiet")

IDS = [f"biller {number}" for number in range(8)]  # some of them belong on each node
servers = zc.ClusterSupervisor("servers")
starts: list[tuple[str, float]] = []
living: list[str] = []
overlaps: list[str] = []


class Biller(zc.GenServer):
    async def init(self, key: str, init_s: float) -> None:
        self.key = key
        starts.append((key, asyncio.get_running_loop().time()))
        if key in living:
            overlaps.append(key)
        living.append(key)
        await asyncio.sleep(init_s)

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(1)
        living.remove(self.key)


@pytest.fixture(autouse=True)
def _nothing_has_run() -> None:
    for each in (starts, living, overlaps):
        each.clear()


async def main(init_s: float = 0) -> None:
    await zc.Supervisor.start_link([servers, *(zc.Singleton(servers, key, Biller, key, init_s) for key in IDS)])
    await zc.forever()


def started() -> list[str]:
    return sorted(key for key, _ in starts)


@pytest.mark.parametrize("init_s", [0, 3], ids=["running", "in its first init"])
def test_later_node_starts_no_second_instance(init_s: float) -> None:
    with Simulation(1, 3) as simulation:
        for name in simulation.names:
            simulation.start(name, partial(main, init_s))
            simulation.run_ms(1_000)
        simulation.run_ms(10_000)
        assert started() == IDS


@pytest.mark.parametrize("seed", range(20))
def test_nodes_that_start_together_start_each_child_once(seed: int) -> None:
    with Simulation(seed, 4) as simulation:
        for name in simulation.names:
            simulation.start(name, partial(main, 0.1 * (seed % 2)))
            simulation.run_ms(seed // 2 % 10)
        simulation.run_ms(1_000)
        assert started() == IDS


@pytest.mark.parametrize("nodes_count", [1, 3], ids=["no peer is listed", "the ports of its peers are closed"])
def test_node_that_is_alone_starts_at_once(nodes_count: int) -> None:
    with Simulation(1, nodes_count) as simulation:
        simulation.start("a", main)
        simulation.run_ms(100)
        assert started() == IDS


@pytest.mark.parametrize("timing", [zc.Timing.lan(), zc.Timing.wan()], ids=["lan", "wan"])
def test_silent_peer_delays_a_start_by_the_silence_timeout_and_fails_no_call(timing: zc.Timing) -> None:
    with Simulation(1, 2, timing=timing) as simulation:
        simulation.start("b")
        simulation.stall("b")
        simulation.start("a", main)
        began_s = simulation.loop.time()
        simulation.run_on("a", lambda: asyncio.sleep(0.01))
        simulation.run_on("a", lambda: servers.ensure("other", Biller, "other", 0), within_ms=timing.silence_ms)
        simulation.run_ms(10)
        assert started() == [*IDS, "other"]
        assert all(timing.suspect_ms < (at_s - began_s) * 1000 <= timing.silence_ms for _, at_s in starts)


def test_replica_waits_for_a_connected_peer_whose_loop_is_busy() -> None:
    with Simulation(1, 2, timing=zc.Timing.lan()) as simulation:
        simulation.start("a", main)
        simulation.start("b")
        simulation.run_ms(1_000)
        simulation.block("a")
        simulation.spawn("b", main)
        simulation.run_ms(1_200)
        simulation.resume("a")
        simulation.run_ms(3_000)
        assert started() == IDS


def test_rolling_restart_starts_each_instance_after_the_terminate_of_the_last() -> None:
    with Simulation(1, 3) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        for name in simulation.names:
            simulation.run_ms(2_000)
            simulation.stop(name)
            simulation.restart(name)
        simulation.run_ms(2_000)
        assert len(starts) > len(IDS) and sorted(living) == IDS and overlaps == []
