"""Loops around awaits of ours that return at once let the other processes run."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.testing import Simulation

pytestmark = both_layouts

names, workers, local = zc.ClusterRegistry("names"), zc.ClusterSupervisor("workers"), zc.Registry("local")
missing, strong = zc.ClusterRegistry("missing"), zc.StrongRegistry("missing")  # they are not started


class Worker(zc.GenServer):
    pass


class Donor(zc.GenServer, durable="test donors that are asked again"):
    total: int = 0

    @zc.call
    def give(self) -> None:
        """Is never called."""


donors = zc.Workers(Donor)


async def no_receiver() -> None:
    await asyncio.Event().wait()


async def take_lock() -> None:
    async with local.lock("free"):
        pass


AWAITS: dict[str, Callable[[int], Awaitable[object]]] = {
    "register": names.register,
    "wait_for": lambda _: names.wait_for("known"),
    "ensure": lambda _: workers.ensure("child", Worker),
    "asend": lambda number: zc.asend("receiver", number),
    "connect": lambda _: zc.connect(zc.node().name),
    "joined": lambda _: zc.joined(0, 1.0),
    "multi_call to no nodes": lambda _: zc.multi_call(zc.nodes(), "counter", "read"),
    "multicall to no nodes": lambda _: zc.erpc.multicall(zc.nodes(), len, ()),
    "no tasks": lambda _: zc.Task.await_many([]),
    "requests that have their outcome": lambda _: zc.Requests().receive(),
    "free lock": lambda _: take_lock(),
    # What calls again and again until it succeeds:
    "call of a name": lambda _: zc.call("unknown", "ask"),
    "call of a name in the cluster": lambda _: zc.call(names.via("unknown"), "ask"),
    "call by a registry that does not run": lambda _: zc.call(missing.via("unknown"), "ask"),
    "call of an unknown node": lambda _: zc.call(("unknown", "z@10.0.0.9:7100"), "ask"),
    "a strong registry that does not run": lambda _: strong.register("mine"),
    "workers that do not run": lambda _: donors["aisha"].give(),
}


@pytest.mark.parametrize("name", AWAITS)
def test_loop_when_each_await_has_its_result_then_others_run(name: str) -> None:
    async def loop() -> bool:
        """Return whether another process has run before the end of the loop."""
        ended: list[str] = []
        await zc.Supervisor.start_link([names, workers, local])
        await names.register("known")
        zc.spawn(no_receiver, name="receiver")
        await workers.ensure("child", Worker)
        zc.spawn(ended.append, name)
        for number in range(1_000):
            with contextlib.suppress(zc.ClusterError):
                await AWAITS[name](number)
            if ended:
                return True
        return False

    with Simulation(seed=1) as simulation:
        simulation.start("a")
        assert simulation.run_on("a", loop)
