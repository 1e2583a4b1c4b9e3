"""``zc.running``: a node in a program that has an event loop of its own."""

import asyncio
import contextvars
import gc
import sysconfig
import types
import weakref
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.testing.virtual_loop import VirtualLoop


class Till(zc.GenServer):
    stopped: list[object] = []

    def init(self) -> None:
        zc.trap_exits()
        self.total = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    def terminate(self, reason: object) -> None:
        self.stopped.append(reason)


class Broken(zc.GenServer):
    def init(self) -> zc.Stop:
        return zc.Stop("no database")


class Shop(zc.Supervisor):
    children = [zc.ChildSpec("till", Till, name="till")]


class BrokenShop(zc.Supervisor):
    children = [Till, Broken]


@pytest.fixture(autouse=True)
def reset_stopped() -> None:
    Till.stopped = []


def run_asyncio(program: Any) -> None:
    """Run a coroutine as ``asyncio.run`` does, in virtual time."""
    loop = VirtualLoop()
    try:
        loop.run(program)
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


def test_block_then_tasks_can_call_the_tree_and_it_stops_gracefully_after_it() -> None:
    async def program() -> None:
        for _ in range(2):  # as a web server that restarts its application
            async with zc.running(Shop) as node:
                assert zc.node() is node
                assert await Till.at("till").add(5) == 5
                assert await asyncio.create_task(Till.at("till").add(5)) == 10
                assert Till.stopped == []
            assert Till.stopped.pop() == zc.Shutdown()
            with pytest.raises(zc.NotInProcess):
                zc.node()

    run_asyncio(program())


def test_block_without_a_tree_then_servers_can_be_started_in_it() -> None:
    async def program() -> None:
        async with zc.running():
            till = await Till.start()
            assert await till.add(5) == 5

    run_asyncio(program())


def test_tree_that_fails_to_start_then_the_block_does_not_run() -> None:
    async def program() -> None:
        with pytest.raises(zc.StartFailed, match="no database"):
            async with zc.running(BrokenShop):
                raise AssertionError("it ran")
        assert Till.stopped == [zc.Shutdown()]

    run_asyncio(program())


def test_block_that_raises_then_the_tree_stops_before_the_error_is_raised() -> None:
    async def program() -> None:
        with pytest.raises(ZeroDivisionError):
            async with zc.running(Shop):
                raise ZeroDivisionError
        assert Till.stopped == [zc.Shutdown()]

    run_asyncio(program())


def test_tree_that_gives_up_then_the_block_continues_and_program_exited_at_its_end() -> None:
    async def program() -> None:
        with pytest.raises(zc.ProgramExited, match="reached_max_restart_intensity"):
            async with zc.running(Shop):
                for _ in range(Shop.max_restarts + 1):
                    zc.exit(Till.at("till").pid, zc.Kill())
                    await asyncio.sleep(0.01)
                with pytest.raises(zc.NoProcessError):
                    await Till.at("till").add(5)

    run_asyncio(program())


def test_function_instead_of_a_tree_then_config_error() -> None:
    async def program() -> None:
        with pytest.raises(zc.ConfigError, match="takes a Supervisor or Application class"):
            async with zc.running(program):  # type: ignore[arg-type]
                raise AssertionError("it ran")

    run_asyncio(program())


@pytest.mark.parametrize("freeze", [True, False])
def test_run_then_older_objects_are_hidden_from_the_collector_until_its_end(freeze: bool) -> None:
    older: list[object] = []

    def is_seen() -> bool:
        return any(each is older for each in gc.get_objects())

    async def main() -> bool:
        return is_seen()

    assert zc.run(main, freeze=freeze) is not freeze
    assert is_seen()


@pytest.mark.parametrize("freeze", [True, False])
def test_server_is_hidden_from_the_collector_until_it_ends_and_is_freed_then(freeze: bool) -> None:
    found: list[weakref.ref[Shelf]] = []

    class Shelf(zc.GenServer):
        def init(self) -> None:
            self.own_cycle = self
            found.append(weakref.ref(self))

    async def main() -> None:
        shelf = await Shelf.start()
        gc.collect()
        assert found[0]() is not None
        assert any(type(each) is Shelf for each in gc.get_objects()) is not freeze
        await zc.stop(shelf)
        gc.collect()
        assert found[0]() is None

    zc.run(main, freeze=freeze)


@pytest.mark.parametrize("end", ["return", "raise", zc.Shutdown(), zc.Kill(), "with its node"])
def test_plain_process_is_hidden_from_the_collector_until_it_exits(end: object) -> None:
    class Held:
        task: object

    found: list[weakref.ref[Held]] = []

    async def wait() -> None:
        held = Held()
        held.task = asyncio.current_task()
        found.append(weakref.ref(held))
        if await zc.receive() == "raise":
            raise zc.ProcessExit(zc.Shutdown())

    def seen_count() -> int:
        return sum(type(each) in (types.CoroutineType, contextvars.Context) for each in gc.get_objects())

    async def main() -> None:
        before = seen_count()
        pids = [zc.spawn(wait) for _ in range(100)]
        await asyncio.sleep(0)
        assert seen_count() - before < 10 or sysconfig.get_config_var("Py_GIL_DISABLED")  # see ``hide_process``
        for pid in pids if end != "with its node" else ():
            zc.monitor(pid)
            zc.send(pid, end) if isinstance(end, str) else zc.exit(pid, end)
            await zc.receive(zc.Down)

    zc.run(main)
    gc.collect()
    assert found and not any(each() for each in found)


def test_child_of_a_dynamic_supervisor_leaves_nothing_for_the_collector() -> None:
    async def main() -> None:
        tills = await zc.DynamicSupervisor.start_link()
        gc.collect()
        before = len(gc.get_objects())
        await tills.start_children([(Till,)] * 100)
        gc.collect()
        assert len(gc.get_objects()) - before < 50

    zc.run(main)


def test_idle_durable_server_with_an_alarm_leaves_one_object_for_the_collector(tmp_path: Path) -> None:
    class Box(zc.GenServer, durable="test boxes"):
        count: int = 0

        @zc.call
        def add(self) -> int:
            self.count += 1
            zc.set_alarm("later", 3_600)
            return self.count

    async def main() -> None:
        for count in range(700):  # so many that the node's periodic work, with some dozen objects, hardly counts
            if count == 100:
                gc.collect()
                before = len(gc.get_objects())
            await Box.start(name=f"{count}")
            await Box.at(f"{count}").add()
        gc.collect()
        assert (len(gc.get_objects()) - before) / 600 < 1.5  # the dict of its alarms

    zc.run(main, store=tmp_path / "boxes.db")


def test_cyclic_attributes_of_a_durable_server_are_freed_at_its_exit(tmp_path: Path) -> None:
    found: list[weakref.ref[zc.GenServer]] = []

    class Crate(zc.GenServer, durable="test crates"):
        count: int = 0

        def init(self) -> None:
            self.own_cycle = [self]
            found.append(weakref.ref(self))

    async def main() -> None:
        await zc.stop(await Crate.start(name="crate"))
        await asyncio.sleep(0)
        gc.collect()
        assert found[0]() is None

    zc.run(main, store=tmp_path / "crates.db")


def test_node_polls_for_replies_unless_told_not_to_or_in_virtual_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def polls() -> bool:
        return zc.node().scheduler.busy_poll is not None

    assert zc.run(polls)
    assert not zc.run(polls, busy_poll=False)
    assert not zc.run(polls, loop_factory=VirtualLoop)
    monkeypatch.setenv("ZMQCLUSTER_BUSY_POLL", "no")
    assert not zc.run(polls)
