"""``@shared``: a resource that exists once on each node."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

events: list[str] = []


@zc.shared
def settings() -> Iterator[str]:
    events.append("settings opened")
    yield zc.node().name
    events.append("settings closed")


@zc.shared
async def pool() -> AsyncIterator[list[str]]:
    task, name = asyncio.current_task(), await settings()
    await asyncio.sleep(0.01)
    events.append("pool opened")
    try:
        yield [name]
    finally:
        await asyncio.sleep(0.01)
        assert asyncio.current_task() is task
        events.append("pool closed")


class User(zc.GenServer, durable="users of shared resources"):
    name: str = ""

    def init(self) -> None:
        zc.trap_exits()

    @zc.call
    async def use(self) -> list[str]:
        return await pool()

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(0.1)
        await pool()
        events.append("worker stopped")


users = zc.Workers(User)


class Users(zc.Supervisor):
    children = (users,)


@pytest.fixture(autouse=True)
def no_events() -> None:
    events.clear()


async def test_concurrent_first_uses_get_one_value(node: zc.Node) -> None:
    first, second = await asyncio.gather(pool(), pool())
    assert first is second is await pool()
    assert events == ["settings opened", "pool opened"]


async def test_first_caller_that_gives_up_does_not_stop_the_creation(node: zc.Node) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(pool(), 0.005)
    await pool()
    assert events.count("pool opened") == 1


async def test_failure_reaches_all_callers_and_the_next_use_retries(node: zc.Node) -> None:
    outcomes = [7, 0]

    @zc.shared
    async def flaky() -> float:
        await asyncio.sleep(1)
        return 7 / outcomes.pop()

    failures = await asyncio.gather(flaky(), flaky(), return_exceptions=True)
    assert [type(each) for each in failures] == [ZeroDivisionError] * 2
    assert await flaky() == 1


def test_each_node_has_its_own_and_closes_it_after_its_workers() -> None:
    with Simulation(nodes=2) as cluster:
        cluster.start("a", Users)
        cluster.start("b")
        assert cluster.run_on("a", users["ada"].use) == [cluster.full_name("a")]
        assert cluster.run_on("b", pool) == [cluster.full_name("b")]
        events.clear()
        cluster.stop("a")
        assert events == ["worker stopped", "pool closed", "settings closed"]


async def test_replacement_serves_all_nodes(cluster: Simulation, replace_shared: Any) -> None:
    replace_shared(pool, ["fake"])
    assert [cluster.run_on(name, pool) for name in "bc"] == [["fake"]] * 2
    assert events == []


def test_function_with_arguments_is_refused() -> None:
    with pytest.raises(zc.ConfigError, match="without arguments"):
        zc.shared(lambda url: url)  # type: ignore[arg-type, misc]


@pytest.mark.parametrize("first_count", [1, 2])
async def test_a_cycle_is_an_error_and_no_hang(node: zc.Node, first_count: int) -> None:
    @zc.shared
    async def hen() -> object:
        await asyncio.sleep(0.01)
        return await egg()

    @zc.shared
    async def egg() -> object:
        await asyncio.sleep(0.01)
        return await hen()

    errors = await asyncio.gather(*(each() for each in (hen, egg)[:first_count]), return_exceptions=True)
    assert all(isinstance(error, zc.UsageError) and "cycle" in str(error) for error in errors)


@zc.shared
async def bus_in_block() -> AsyncIterator[zc.AsyncBus]:
    async with zc.AsyncBus("shared") as bus:
        yield bus


@zc.shared
def bus_without_block() -> zc.AsyncBus:
    return zc.AsyncBus("shared")


@zc.shared
def blocking_bus() -> zc.Bus:
    return zc.Bus("shared")


async def use_bus(bus: zc.AsyncBus) -> None:
    await bus.serve("abs", abs)
    assert await bus.request("abs", -1) == 1


@pytest.mark.parametrize("resource", [bus_in_block, bus_without_block], ids=repr)
async def test_shared_bus_is_no_leak_on_a_node(node: zc.Node, resource: Any) -> None:
    await use_bus(await resource())


@pytest.mark.parametrize("resource", [bus_in_block, bus_without_block], ids=repr)
async def test_shared_bus_is_no_leak_in_a_cluster(cluster: Simulation, resource: Any) -> None:
    await use_bus(await resource())


async def test_shared_blocking_bus_is_no_leak(node: zc.Node) -> None:
    assert await asyncio.to_thread((await blocking_bus()).subscribers, "orders") == []
