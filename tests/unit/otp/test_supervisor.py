"""Supervisor: settings of a class, as the main program, names of children."""

import asyncio
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, end_of, run
from zmqcluster.runtime.fairness import AWAITS_MAX


class Named(zc.GenServer):
    """A worker that ends with the reason that is cast to it."""

    def init(self, *arguments: Any) -> None:
        self.arguments = arguments

    def handle_call(self, request: Any, caller: zc.Call) -> Any:
        return self.arguments

    def handle_cast(self, request: Any) -> zc.Stop:
        return zc.Stop(request)


class Tree(zc.Supervisor):
    """A supervisor with settings in its class."""

    children = (zc.ChildSpec("one", Named, (1,), name="one"), zc.ChildSpec("two", Named, (2,), name="two"))
    strategy = "rest_for_one"
    max_restarts = 1


def test_settings_of_a_subclass_are_used() -> None:
    async def main() -> None:
        tree = await Tree.start_link(name="tree")
        assert [await zc.call(name, "who") for name in ("one", "two")] == [(1,), (2,)]
        before = zc.whereis("two")
        zc.cast("one", "bang")
        await arriving()
        assert zc.whereis("two") not in (None, before)
        assert [info.id for info in await Tree.at("tree").which_children()] == ["one", "two"]
        zc.trap_exits(True)
        zc.cast("one", "bang")
        assert await zc.receive() == zc.Exit(tree.pid, zc.Shutdown("reached_max_restart_intensity"))
        assert (zc.whereis("one"), zc.whereis("two")) == (None, None)

    run(main)


def test_arguments_of_start_override_the_settings_of_the_class() -> None:
    async def main() -> None:
        tree = await Tree.start([], strategy="one_for_one", max_restarts=0)
        assert await tree.which_children() == []
        await tree.start_child(zc.ChildSpec("a", Named, name="a"))
        zc.cast("a", "bang")
        assert await end_of(tree.pid) == zc.Shutdown("reached_max_restart_intensity")

    run(main)


def test_supervisor_as_main_runs_the_node_until_it_ends() -> None:
    class Short(zc.Supervisor):
        children = (zc.ChildSpec("ender", Named, name="ender", restart="transient", significant=True),)
        auto_shutdown = "any_significant"

    class Ender(zc.GenServer):
        def init(self) -> None:
            zc.cast("ender", zc.Normal())

    class Main(zc.Supervisor):
        children = (Short, Ender)
        max_restarts = 0

    with pytest.raises(zc.ServerExited, match="ended with Shutdown") as caught:
        run(Main)
    assert caught.value.reason == zc.Shutdown("reached_max_restart_intensity")


@pytest.mark.parametrize("fails", [False, True])
def test_supervisors_started_by_a_main_function_stop_gracefully_after_it(fails: bool) -> None:
    stopped: list[str] = []

    class Slow(zc.GenServer):
        def init(self, id: str) -> None:
            zc.trap_exits()
            self.id = id

        async def terminate(self, reason: Any) -> None:
            await asyncio.sleep(1)
            stopped.append(self.id)

    async def main() -> str:
        await zc.Supervisor.start_link([zc.ChildSpec(id, Slow, (id,)) for id in "ab"])
        await Slow.start_link("c")
        await Slow.start("not linked")
        await Named.start_link()
        if fails:
            raise ValueError("over")
        return "over"

    if fails:
        with pytest.raises(ValueError, match="over"):
            run(main)
    else:
        assert run(main) == "over"
    assert sorted(stopped) == ["a", "b", "c"]
    assert stopped.index("b") < stopped.index("a")


def test_child_with_a_registered_name_fails_the_start_with_its_holder() -> None:
    async def main() -> None:
        zc.register("one")
        with pytest.raises(zc.StartFailed) as caught:
            await Tree.start()
        assert caught.value.reason == zc.Shutdown(("failed_to_start_child", "one", ("already_started", zc.self())))

    run(main)


def test_restarts_fail_until_the_limit_if_the_name_of_the_child_is_taken(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        tree = await Tree.start(max_restarts=5)
        one = Named.at("one").pid
        zc.unregister("one")
        zc.register("one")
        zc.exit(one, "bang")
        assert await end_of(tree.pid) == zc.Shutdown("reached_max_restart_intensity")

    run(main)
    contexts = [vars(record)["zmqcluster"]["context"] for record in caplog.records]
    assert contexts == ["child_terminated", *["start_error"] * 5, "shutdown"]


def test_exit_signal_of_another_process_does_not_end_the_supervisor() -> None:
    async def main() -> None:
        tree = await Tree.start()
        zc.exit(tree.pid, "a stranger's")
        zc.send(tree, "a message")
        assert await arriving() == []
        assert zc.is_alive(tree.pid)
        assert await tree.count_children() == {"specs": 2, "active": 2, "supervisors": 0, "workers": 2}

    run(main)


def test_many_children_then_other_processes_run_while_they_are_started_and_listed() -> None:
    count, log = 3 * AWAITS_MAX, []

    class Worker(zc.GenServer):
        def init(self, number: int) -> None:
            log.append(number)

    async def main() -> None:
        async def other() -> None:
            while True:
                log.append("other")
                await asyncio.sleep(0)

        specs = [zc.ChildSpec(str(number), Worker, (number,)) for number in range(count)]
        zc.spawn(other)
        supervisor = await zc.Supervisor.start(specs)
        assert "other" in log[log.index(0) : log.index(count - 1)]
        log.clear()
        listed = await supervisor.which_children()
        assert [child.id for child in listed] == [spec.id for spec in specs] and len(log) > 1

    run(main)
