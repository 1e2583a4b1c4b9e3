"""A service whose instances are servers that also have other work."""

import asyncio
from collections import Counter
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.bus.server_world import TILL, Till
from tests.support.node_process import free_name


def start_two_servers(world):
    """Their lives are 0 and 1."""
    world.in_init = lambda till, bus: bus.serve("s", till.answer)
    for node in "bc":
        world.supervise(node, TILL)


def occupy(world, node, *durations_s):
    async def send():
        for duration_s in durations_s:
            Till.at("till").note(zc.Message("t", duration_s, "x"))

    world.run(node, send)


def outcomes(world, callers_count, requests_count, value="quick", timeout_s=1):
    counted = Counter()

    async def ask():
        for _ in range(requests_count):
            try:
                counted[await world.buses["a"].request("s", value, timeout_s=timeout_s)] += 1
            except zc.CallTimeout:
                counted["timeout"] += 1

    async def ask_together():
        await asyncio.gather(*(ask() for _ in range(callers_count)))

    world.run("a", ask_together)
    return counted


def test_requests_go_to_the_idle_server(world):
    start_two_servers(world)
    occupy(world, "b", 60.0)
    assert outcomes(world, 1, 20) == {1: 20}
    world.pass_s(60)
    assert outcomes(world, 1, 20) == {0: 10, 1: 10}


def test_blocked_server_takes_one_request_beside_a_saturated_one(world):
    start_two_servers(world)
    occupy(world, "b", 60.0)
    assert outcomes(world, 4, 25, 0.05) == {1: 99, "timeout": 1}
    world.pass_s(60)
    assert set(outcomes(world, 4, 25, 0.05)) == {0, 1}


def test_server_on_another_node_takes_one_request(world):
    world.register("remote name", lambda till, bus: bus.serve("s", till.answer))
    world.run("a", world.buses["a"].serve, "s", lambda value: "function")
    world.pass_s(1)
    occupy(world, "c", 60.0)
    assert outcomes(world, 1, 20) == {"function": 19, "timeout": 1}


def test_waiting_request_goes_to_the_first_server_that_is_unblocked(world):
    start_two_servers(world)
    occupy(world, "b", 60.0)
    occupy(world, "c", 10.0)
    assert outcomes(world, 2, 2) == {"timeout": 4}
    assert outcomes(world, 1, 1, timeout_s=20) == {1: 1}


def test_servers_that_are_always_busy_still_answer(world):
    async def register(till, bus):
        await bus.serve("s", till.answer)
        await bus.on("t", till.note)

    world.in_init = register
    for node in "bc":
        world.supervise(node, TILL)
    world.publish(*[0.3] * 100, every_ms=1)
    counted = outcomes(world, 1, 20, timeout_s=0.4)
    assert counted[0] + counted[1] == 20


class Pricer(zc.GenServer):
    async def init(self, bus):
        self.bus = bus
        await bus.serve("quote", self.quote)

    @zc.call
    def quote(self):
        return 1

    @zc.call
    async def error_of(self, service):
        with pytest.raises(zc.CallTimeout) as raised:
            await self.bus.request(service, timeout_s=0.05)
        return str(raised.value)


def test_timeout_of_a_request_to_its_own_service_names_the_cause():
    """The first request of a Bus goes through its outbox, and later ones start in the core."""

    async def main():
        async with zc.AsyncBus("shop") as bus:
            pricer = await Pricer.start_link(bus)
            for _ in range(2):
                assert "the server that answers this service with Pricer.quote" in await pricer.error_of("quote")
            await bus.serve("slow", partial(asyncio.sleep, 0.1))
            assert (await pricer.error_of("slow")).endswith("the call may still run.")

    zc.run(main, name=free_name("app"))
