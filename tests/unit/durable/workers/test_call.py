"""The call through ``Workers`` to a worker that runs: it takes the fast path, and is a coroutine like any other."""

import asyncio
import copy
import inspect
from typing import Any
from unittest import mock

import pytest

import zmqcluster as zc
from zmqcluster.core import SlotTemplate
from zmqcluster.durable.workers import call
from zmqcluster.testing import Simulation


class Till(zc.GenServer, durable="test tills of the fast path"):
    total: int = 0

    @zc.call(raises=ValueError)
    def add(self, amount: int = 1) -> int:
        if amount < 0:
            raise ValueError("negative")
        self.total += amount
        return self.total

    @zc.cast
    def double(self) -> None:
        self.total *= 2

    @zc.call
    def where(self) -> tuple[str, str]:
        return zc.own_key(), zc.node().name

    @zc.call
    async def dawdle(self) -> None:
        await asyncio.sleep(1.0)

    @zc.call
    def die(self) -> None:
        zc.exit(zc.self(), zc.Kill())


@pytest.fixture(params=[None, 8], ids=["named", "sharded"])
def workers(request: pytest.FixtureRequest) -> zc.Workers[Till]:
    return zc.Workers(Till, shards=request.param)


@pytest.fixture
async def tills(node: zc.Node, workers: zc.Workers[Till]) -> zc.Workers[Till]:
    """The workers a and b run."""
    await zc.Supervisor.start_link([workers])
    await workers.start_many("ab")
    return workers


def no_slow_path() -> Any:
    return mock.patch.object(call, "CallRetries", side_effect=AssertionError("it took the slow path"))


async def test_it_works_wherever_a_coroutine_does(tills: zc.Workers[Till]) -> None:
    add = tills["a"].add
    with no_slow_path():
        assert inspect.iscoroutine(first := add())
        assert await first == 1
        assert await asyncio.create_task(add(amount=1)) == 2
        assert await asyncio.Task(add()) == 3
        assert list(await asyncio.gather(add(), add.within(1.0)())) == [4, 5]
        assert await asyncio.wait_for(add(), 1.0) == 6
        async with asyncio.TaskGroup() as group:
            group.create_task(add())
        assert await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(add(), asyncio.get_running_loop())) == 8
    assert inspect.iscoroutinefunction(type(add).__call__)  # how web frameworks recognize it
    assert await type(add).__call__(add, amount=2) == 10


async def test_nothing_is_sent_until_it_is_awaited(tills: zc.Workers[Till]) -> None:
    keywords = {"amount": 5}
    later = tills["a"].add(**keywords)
    keywords["amount"] = 50
    with pytest.warns(RuntimeWarning, match="WorkerCall.__call__' was never awaited"):
        tills["a"].add(100)  # type: ignore[unused-coroutine]
    assert await tills["a"].add(1) == 1
    assert await later == 6


async def test_handles_and_methods_that_are_kept_stay_with_their_worker(tills: zc.Workers[Till]) -> None:
    handle, method, pending = tills["a"], tills["a"].where, tills["a"].where()
    assert (await tills["b"].where())[0] == (await copy.deepcopy(tills)["b"].where())[0] == "b"
    assert [key for key, _ in (await handle.where(), await method(), await pending)] == ["a"] * 3


async def test_it_stays_behind_earlier_casts_when_the_worker_ends(tills: zc.Workers[Till]) -> None:
    await tills["a"].add(1)
    tills["a"].double()
    with no_slow_path():
        assert await tills["a"].add(1) == 3
    ended = tills.names.whereis("a")
    assert ended is not None
    tills["a"].double()
    zc.exit(ended, zc.Kill())
    assert await tills["a"].add(1) == 7


async def test_first_attempts_that_did_not_run_are_retried_in_their_order(tills: zc.Workers[Till]) -> None:
    calls = tills["a"].die(), *(tills["a"].add(amount) for amount in (1, 10, 100))
    error, *totals = await asyncio.gather(*calls, return_exceptions=True)
    assert isinstance(error, zc.ServerExited) and totals == [1, 11, 111]


async def test_a_timeout_names_the_worker_and_a_cancelled_caller_leaves(tills: zc.Workers[Till]) -> None:
    with pytest.raises(zc.CallTimeout) as raised:
        await tills["a"].dawdle.within(0.1)()
    assert raised.value.server == tills.names.via("a")
    task = asyncio.create_task(tills["b"].dawdle())
    await asyncio.sleep(0.1)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    with pytest.raises(ValueError, match="negative"):
        await tills["b"].add(-1)


async def test_a_method_of_the_handles_can_be_patched(tills: zc.Workers[Till]) -> None:
    with mock.patch.object(type(tills["a"]), "add", mock.AsyncMock(return_value=-1)):
        assert await tills["b"].add() == -1
    assert await tills["b"].add() == 1


def test_calls_to_other_nodes_take_the_fast_path(workers: zc.Workers[Till]) -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([workers])
        await zc.forever()

    async def nodes_of(count: int) -> set[str]:
        return {(await workers[str(key)].where())[1] for key in range(count)}

    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(2_000)
        simulation.run_on("a", lambda: nodes_of(60))
        simulation.run_ms(2_000)
        with no_slow_path():  # with shards, also to workers that sleep
            assert len(simulation.run_on("a", lambda: nodes_of(80 if workers.shards else 60))) == 2


def test_a_template_refuses_an_object_that_it_cannot_copy() -> None:
    class WithDict:
        __slots__ = ("__dict__", "key")

    for original in (WithDict(), Till, 7):
        with pytest.raises(TypeError, match="more than slots"):
            SlotTemplate(original, "key")
