"""Servers that wait for each other: the timeout of each call that waits for them names the cycle."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, node_of
from zmqcluster.native.brief_text import outline
from zmqcluster.runtime.remote import call_cycles
from zmqcluster.testing import Simulation

pytestmark = both_layouts


class Bank(zc.GenServer, durable="banks in a cycle"):
    total: int = 0

    @zc.call
    async def pay(self, way: str, other: Any, me: Any) -> tuple[str, ...]:
        """Ask ``other``, which asks back; return the cycle of the timeout."""
        audit = handle(other).audit
        try:
            match way:
                case "gather":
                    await asyncio.gather(asyncio.sleep(0), audit(me))
                case "task":
                    await asyncio.ensure_future(ask(audit, me))
                case "once":
                    await audit.once("key")(me)
                case _:
                    await audit(me)
        except zc.CallTimeout as error:
            return error.circle
        return ()

    @zc.call
    async def audit(self, other: Any) -> None:
        await handle(other).balance.within(None)()

    @zc.call
    def balance(self) -> int:
        return 0

    @zc.call
    async def nap(self) -> None:
        await asyncio.sleep(10)


banks = zc.Workers(Bank)


async def ask(method: Any, argument: Any) -> None:
    await method(argument)


def handle(address: Any) -> Bank:
    return banks[address] if isinstance(address, str) else Bank.at(address)


async def program() -> None:
    await zc.Supervisor.start_link([banks])
    await zc.forever()


@pytest.fixture
def three() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name, program)
        simulation.run_ms(1_000)
        yield simulation


def server_on(simulation: Simulation, node: str, name: str) -> zc.Pid:
    return simulation.run_on(node, lambda: Bank.start(name=name)).pid


def worker_on(simulation: Simulation, node: str, prefix: str) -> str:
    async def find() -> str:
        keys = [f"{prefix}{number}" for number in range(20)]
        await banks.start_many(keys)
        by_node = {node_of(banks, key): key for key in keys}
        return by_node[simulation.full_name(node)]

    return simulation.run_on("a", find)


async def timeout_of(method: Any, timeout_s: float, *arguments: Any) -> zc.CallTimeout:
    began_s = asyncio.get_running_loop().time()
    with pytest.raises(zc.CallTimeout) as caught:
        await method.within(timeout_s)(*arguments)
    assert asyncio.get_running_loop().time() - began_s == pytest.approx(timeout_s, abs=0.0011)
    return caught.value


@pytest.mark.parametrize("start", [server_on, worker_on])
@pytest.mark.parametrize("nodes", ["aaa", "aab", "abb", "aba", "abc"])
def test_first_caller_with_the_shortest_timeout_is_told_the_cycle(three: Simulation, nodes: str, start: Any) -> None:
    one, other = start(three, nodes[1], "one"), start(three, nodes[2], "other")
    error = three.run_on(nodes[0], lambda: timeout_of(handle(one).pay, 0.5, "await", other, one))
    cycle = f"Bank.balance() -> Bank.audit({outline(one)}) -> Bank.balance()"
    assert str(error).endswith(f"They wait for each other: {cycle}.")


@pytest.mark.parametrize("way", ["await", "gather", "task", "once"])
@pytest.mark.parametrize("nodes", ["aa", "ab"])
def test_server_in_the_cycle_is_told_it(three: Simulation, nodes: str, way: str) -> None:
    one, other = worker_on(three, nodes[0], "one"), worker_on(three, nodes[1], "other")
    cycle = three.run_on("c", lambda: handle(one).pay.within(30)(way, other, one))
    assert cycle == (f"Bank.audit({outline(one)})", "Bank.balance()")


def test_slow_server_behind_another_is_no_cycle(three: Simulation) -> None:
    one, other = server_on(three, "b", "one"), server_on(three, "c", "other")
    three.spawn("a", lambda: handle(other).nap.within(None)())
    assert three.run_on("a", lambda: timeout_of(handle(one).audit, 1.0, other)).circle == ()


def test_searches_of_an_overloaded_node_are_limited(three: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(call_cycles, "STEPS_PER_S_MAX", 30)
    one, other = server_on(three, "a", "one"), server_on(three, "a", "other")

    async def many() -> list[zc.CallTimeout]:
        return await asyncio.gather(*(timeout_of(handle(one).pay, 0.1, "await", other, one) for _ in range(100)))

    assert 0 < sum(bool(error.circle) for error in three.run_on("a", many)) <= 20
