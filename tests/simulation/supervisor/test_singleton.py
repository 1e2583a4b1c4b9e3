"""A Singleton returns after an outage of something that it needs. Other children stay failed."""

import asyncio
from functools import partial
from itertools import pairwise
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.supervisor.scenario import TIMING
from zmqcluster.testing import Simulation

outages: set[str] = set()
starts_s: list[float] = []


class Poller(zc.GenServer):
    def init(self) -> None:
        starts_s.append(asyncio.get_running_loop().time())
        zc.send_after(0.1, zc.self(), "poll")

    def handle_info(self, message: object) -> zc.Stop | None:
        if outages:
            return zc.Stop("the database is away")
        zc.send_after(0.1, zc.self(), "poll")
        return None


@pytest.fixture(autouse=True)
def _outage() -> None:
    outages.add("database")
    starts_s.clear()


async def run(*children: Any) -> None:
    await zc.Supervisor.start_link(list(children))
    await zc.forever()


def states(simulation: Simulation, servers: zc.ClusterSupervisor, node: str = "a") -> dict[str, str]:
    return {child: state for child, _, state in simulation.run_on(node, servers.which_children)}


@pytest.mark.parametrize("distribution", [zc.Uniform(), zc.UniformRandom(), zc.UniformQuorum(3)], ids=type)
def test_singleton_is_retried_with_a_backoff_and_then_runs_once(distribution: zc.Placement) -> None:
    servers = zc.ClusterSupervisor("servers", distribution=distribution)
    with Simulation(1, 3, timing=TIMING) as simulation:
        for name in simulation.names:
            simulation.start(name, partial(run, servers, zc.Singleton(servers, "poller", Poller, max_restarts=0)))
        simulation.run_ms(110_000)
        pauses_s = [later - earlier for earlier, later in pairwise(starts_s)]
        assert pauses_s[-5:] == pytest.approx([5, 9, 17, 31, 31], abs=1.1)
        outages.clear()
        starts_s.clear()
        simulation.run_ms(32_000)
        assert states(simulation, servers) == {"poller": "running"} and len(starts_s) == 1


@pytest.mark.parametrize("is_owner_lost", [False, True])
def test_child_that_failed_before_any_node_listed_it_returns_alone(is_owner_lost: bool) -> None:
    """A rolling upgrade finds such a record."""
    servers = zc.ClusterSupervisor("servers")

    async def upgraded() -> None:
        await zc.Supervisor.start_link([servers])
        while servers.count() < 2:  # without the record, it would simply start the child
            await asyncio.sleep(0.1)
        await run(zc.Singleton(servers, "poller", Poller))

    with Simulation(1, 3, timing=TIMING) as simulation:
        simulation.start("a", partial(run, servers))
        simulation.run_ms(2_000)
        for child in ("poller", "other"):
            simulation.run_on("a", partial(servers.ensure, child, Poller))
        simulation.start("b", partial(run, servers))
        simulation.run_ms(3_000)
        outages.clear()
        if is_owner_lost:
            simulation.crash("a")
        assert states(simulation, servers, "b") == {"poller": "failed", "other": "failed"}
        simulation.start("c", upgraded)
        simulation.run_ms(8_000)
        assert states(simulation, servers, "b") == {"poller": "running", "other": "failed"}


def test_singleton_that_is_terminated_during_a_pause_stays_terminated() -> None:
    servers = zc.ClusterSupervisor("servers")
    with Simulation(1, 1, timing=TIMING) as simulation:
        simulation.start("a", partial(run, servers, zc.Singleton(servers, "poller", Poller)))
        simulation.run_ms(15_000)
        assert states(simulation, servers) == {"poller": "failed"}
        assert simulation.run_on("a", partial(servers.terminate, "poller"))
        simulation.run_ms(40_000)
        assert states(simulation, servers) == {}
