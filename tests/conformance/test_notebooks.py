"""Notebooks: cells share a loop that somebody else runs, and are run twice. The node that lives is the one they use."""

import asyncio
import gc
from asyncio.events import Handle
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.nodes.memory_cluster import A, B, MemoryCluster
from tests.support.nodes.memory_cluster import cluster as cluster


class Till(zc.GenServer):
    """Adds one."""

    @zc.call
    def add(self, amount: int) -> int:
        return amount + 1

    @zc.call
    async def add_slowly(self, amount: int) -> int:
        await asyncio.sleep(0.01)
        return amount + 1


async def use() -> None:
    """A cell that starts a server and calls it."""
    till = await Till.start()
    assert await till.add(1) == await till.add_slowly(1) == 2


def node(cluster: MemoryCluster, name: str = A) -> zc.Node:
    made = zc.Node(name, transport=cluster.network.transport(name, cookie=b""))
    cluster.nodes.append(made)
    return made


def test_cell_that_starts_a_node_runs_twice_then_the_first_node_is_used(cluster: MemoryCluster) -> None:
    async def cells() -> None:
        first = node(cluster)
        await first.start()
        with pytest.raises(zc.NameInUse):
            await node(cluster).start()
        await use()
        assert zc.node() is first

    cluster.run(cells())


@pytest.mark.parametrize("name", [A, B])
def test_node_stopped_and_another_started_then_that_one_is_used(cluster: MemoryCluster, name: str) -> None:
    async def cells() -> None:
        await (first := node(cluster)).start()
        await use()
        await first.stop()
        await (second := node(cluster, name)).start()
        await use()
        assert zc.node() is second

    cluster.run(cells())


def test_unnamed_node_started_twice_then_the_later_is_used_and_kept_alive() -> None:
    async def cells() -> None:
        for _ in range(2):
            await zc.Node().start()
            gc.collect()
            till = await Till.start()
            gc.collect()
            assert await till.add(1) == 2

    asyncio.run(cells())


def test_node_that_was_stopped_then_it_says_that_another_is_to_be_made(cluster: MemoryCluster) -> None:
    async def cells() -> None:
        await (first := node(cluster)).start()
        await first.stop()
        with pytest.raises(zc.UsageError, match=r"was stopped, and starts only once: make a new one with Node\(...\)"):
            await first.start()

    cluster.run(cells())


def test_node_whose_start_failed_then_it_can_be_started_once_more(cluster: MemoryCluster) -> None:
    async def cells() -> None:
        first, second = node(cluster), node(cluster)
        await first.start()
        with pytest.raises(zc.NameInUse):
            await second.start()
        await first.stop()
        await second.start()
        await use()
        assert zc.node() is second

    cluster.run(cells())


def test_several_nodes_on_the_loop_then_the_error_names_them(cluster: MemoryCluster) -> None:
    async def cells() -> None:
        await node(cluster, B).start()
        await node(cluster, A).start()
        with pytest.raises(zc.NotInProcess, match=f"several run on this loop: {A}, {B}"):
            await Till.start()

    cluster.run(cells())


def test_task_that_outlives_its_node_then_it_uses_the_one_that_lives() -> None:
    async def wait(is_started: asyncio.Event) -> None:
        await is_started.wait()
        await use()

    async def main(is_started: asyncio.Event) -> asyncio.Task[None]:
        return asyncio.create_task(wait(is_started))

    async def cells() -> None:
        is_started = asyncio.Event()
        task = await zc.run_node(zc.Node(), main, is_started)
        await zc.Node().start()
        is_started.set()
        await task

    asyncio.run(cells())


# --- nest_asyncio lets code run the loop once more, inside of itself


def run_nested(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """``asyncio.run`` as nest_asyncio patches it: each callback finds no current task, and leaves the one there was."""
    loop: Any = asyncio.get_running_loop()
    swap_current_task = asyncio.tasks._swap_current_task  # type: ignore[attr-defined]
    run = Handle._run  # type: ignore[attr-defined]

    def run_without_task(handle: Handle) -> None:
        current = swap_current_task(loop, None)
        run(handle)
        if current is not None:
            swap_current_task(loop, current)

    task = loop.create_task(coroutine)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Handle, "_run", run_without_task)
        while not task.done():
            loop._run_once()
    return task.result()


class Nested(zc.GenServer):
    """Its handlers run the loop."""

    @zc.call
    def plain(self) -> None:
        run_nested(use())

    @zc.call
    async def slow(self) -> None:
        await asyncio.sleep(0.01)
        run_nested(use())


class Cell(zc.GenServer):
    """Runs a cell in a process."""

    @zc.call
    async def run(self, cell: Callable[[], Awaitable[None]]) -> None:
        await cell()


def test_cell_and_handlers_that_run_the_loop_once_more_then_processes_run_there_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(asyncio, "_nest_patched", True, raising=False)

    async def cells() -> None:
        await zc.Node().start()
        await use()
        run_nested(use())
        nested = await Nested.start()
        await nested.plain()
        await nested.slow()
        run_nested(use())

    asyncio.run(cells())


@pytest.mark.parametrize("in_process", [False, True])
def test_nest_asyncio_applied_late_then_processes_run_in_a_nested_run(
    monkeypatch: pytest.MonkeyPatch, in_process: bool
) -> None:
    async def cell() -> None:
        till = await Till.start()
        await till.add(1)  # after this the cell runs within a turn of the node
        asked = till.add_slowly(1)
        monkeypatch.setattr(asyncio, "_nest_patched", True, raising=False)
        run_nested(use())
        assert await asked == 2

    async def cells() -> None:
        await zc.Node().start()
        await ((await Cell.start()).run(cell) if in_process else cell())

    asyncio.run(cells())
