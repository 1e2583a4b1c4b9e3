"""Processes: spawn, context variables, checks of arguments, and the end. More is in tests/conformance."""

import asyncio
import contextvars
import functools
import signal
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, end_of, run, run_real

pytestmark = pytest.mark.zmqcluster(copy_messages=False)

VARIABLE: contextvars.ContextVar[str] = contextvars.ContextVar("variable", default="unset")


async def tell(owner: zc.Pid, *values: Any) -> None:
    zc.send(owner, values)


# --- forever


@pytest.mark.parametrize("runner", [run, run_real])
def test_forever_keeps_messages_and_ends_on_an_exit_signal(runner: Any) -> None:
    async def main() -> None:
        pid, ref = zc.spawn_monitor(zc.forever)
        zc.send(pid, "never")
        await asyncio.sleep(0)
        assert (zc.process_info(pid) or {})["queued"] == 1
        zc.exit(pid, zc.Shutdown())
        assert await zc.receive() == zc.Down(ref, pid, zc.Shutdown())

    runner(main)


def test_forever_in_a_task_without_a_node_ends_on_cancellation() -> None:
    async def main() -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(zc.forever(), 0.001)

    asyncio.run(main())


def test_forever_in_main_ends_on_shutdown_and_runs_finally_blocks() -> None:
    steps = []

    async def main() -> None:
        try:
            signal.raise_signal(signal.SIGTERM)
            await zc.forever()
        finally:
            steps.append("cleaned up")

    zc.run(main, freeze=False)
    assert steps == ["cleaned up"]


# --- spawn


async def test_spawn_of_any_callable_then_it_runs_with_its_arguments() -> None:
    owner = zc.self()
    zc.spawn(tell, owner, "async", 1)
    zc.spawn(zc.send, owner, "plain")
    zc.spawn(functools.partial(tell, owner), "partial")
    zc.spawn(lambda: tell(owner, "lambda"))
    assert await arriving(0) == []
    assert await arriving() == [("async", 1), "plain", ("partial",), ("lambda",)]


@pytest.mark.parametrize("bad", [None, 7, "name"])
async def test_spawn_of_something_else_than_a_function_then_config_error(bad: Any) -> None:
    with pytest.raises(zc.ConfigError, match="spawn takes a function"):
        zc.spawn(bad)


async def test_spawn_then_the_context_variables_of_the_parent_are_copied() -> None:
    async def changes(owner: zc.Pid) -> None:
        zc.send(owner, VARIABLE.get())
        VARIABLE.set("the child's")

    VARIABLE.set("the parent's")
    await end_of(zc.spawn(changes, zc.self()))
    assert await arriving(0) == ["the parent's"]
    assert VARIABLE.get() == "the parent's"


async def test_process_is_the_current_task_of_asyncio() -> None:
    task = asyncio.current_task()
    assert task is not None
    assert not task.done()
    assert task.get_name().startswith("Process-")


def test_new_processes_then_no_pid_is_used_again() -> None:
    async def main() -> None:
        pids = []
        for _ in range(50):
            pids.append(zc.spawn(tell, zc.self()))
            await zc.receive()
            await end_of(pids[-1])
        assert len(set(pids)) == 50
        zc.spawn(zc.forever)
        for pid in pids:
            zc.send(pid, "late")
            assert not zc.is_alive(pid)

    run(main)


# --- outside of processes


OUTSIDE: list[tuple[str, Any]] = [
    ("self", zc.self),
    ("send", lambda: zc.send("x", 1)),
    ("receive", lambda: zc.receive()),
    ("spawn", lambda: zc.spawn(zc.self)),
    ("link", lambda: zc.link(zc.Pid("a@h", 1, 1))),
    ("monitor", lambda: zc.monitor("x")),
    ("trap_exits", lambda: zc.trap_exits()),
    ("whereis", lambda: zc.whereis("x")),
    ("exit", lambda: zc.exit("x")),
    ("call", lambda: zc.call("x", 1)),
    ("cast", lambda: zc.cast("x", 1)),
    ("node", zc.node),
]


@pytest.mark.parametrize(("name", "function"), OUTSIDE, ids=[name for name, _ in OUTSIDE])
def test_function_called_outside_of_a_node_then_not_in_process(name: str, function: Any) -> None:
    with pytest.raises(zc.NotInProcess):
        function()


def test_functions_in_an_asyncio_task_then_only_those_that_need_a_mailbox_fail() -> None:
    async def main() -> None:
        owner = zc.self()

        async def task() -> zc.Pid:
            zc.send(owner, "from the task")
            zc.register("owner", owner)
            assert zc.whereis("owner") == owner
            for needs_process in (zc.self, zc.receive, zc.trap_exits):
                with pytest.raises(zc.NotInProcess):
                    needs_process()
            with pytest.raises(zc.NotInProcess):
                zc.spawn_link(zc.forever)
            with pytest.raises(zc.NotInProcess, match=r"^start_link\(\) needs a process.* write start\(\)"):
                await zc.Supervisor.start_link([])
            return zc.spawn(zc.forever)

        pid = await asyncio.create_task(task())
        assert zc.is_alive(pid)
        assert await arriving(0) == ["from the task"]

    run(main)


@pytest.mark.filterwarnings("ignore:receive.. was never awaited")
async def test_receive_of_another_process_then_not_in_process() -> None:
    async def steals(pending: Any, owner: zc.Pid) -> None:
        with pytest.raises(zc.NotInProcess):
            await pending
        zc.send(owner, "refused")

    zc.spawn(steals, zc.receive(lambda _: True), zc.self())
    zc.spawn(steals, zc.receive(), zc.self())
    assert await arriving() == ["refused", "refused"]


# --- arguments


@pytest.mark.parametrize("dest", [None, 7, object(), ("a", "b", "c"), b"name"])
async def test_send_to_something_else_than_a_destination_then_config_error(dest: Any) -> None:
    with pytest.raises(zc.ConfigError, match="is not a destination"):
        zc.send(dest, "x")


@pytest.mark.parametrize("timeout_s", [-1, float("nan")])
async def test_receive_with_an_invalid_timeout_then_config_error(timeout_s: float) -> None:
    with pytest.raises(zc.ConfigError, match="timeout"):
        await zc.receive(timeout_s=timeout_s)


@pytest.mark.parametrize("arguments", [(), (1, 2), ("pid", "reason"), (1, 2, 3)])
async def test_exit_with_wrong_arguments_then_config_error(arguments: tuple[Any, ...]) -> None:
    with pytest.raises(zc.ConfigError, match="exit takes"):
        zc.exit(*arguments)


async def test_predicate_that_raises_stop_iteration_then_runtime_error() -> None:
    """``await`` would take the StopIteration for the result. Source: PEP 479."""
    zc.send(zc.self(), 7)
    with pytest.raises(RuntimeError, match="raised StopIteration"):
        await zc.receive(lambda message: next(one for one in (1, 2) if one == message))
    assert await zc.receive() == 7


async def test_predicate_that_raises_then_receive_raises_and_the_mailbox_is_unchanged() -> None:
    zc.send(zc.self(), "text")
    with pytest.raises(ZeroDivisionError):
        await zc.receive(lambda message: 1 / 0)
    assert await arriving(0) == ["text"]


async def test_trap_exits_then_the_old_setting_is_returned() -> None:
    assert zc.trap_exits(True) is False
    assert zc.trap_exits() is True
    assert zc.trap_exits(False) is True


def test_unlink_and_demonitor_twice_then_no_error() -> None:
    async def main() -> None:
        pid = zc.spawn(zc.forever)
        zc.unlink(pid)
        ref = zc.monitor(pid)
        assert zc.demonitor(ref, info=True) is True
        assert zc.demonitor(ref, info=True) is False
        assert zc.demonitor(ref) is True
        assert await arriving() == []

    run(main)


async def test_is_alive_of_a_remote_process_then_config_error() -> None:
    with pytest.raises(zc.ConfigError, match="another node"):
        zc.is_alive(zc.Pid("b@10.0.0.7:7101", 1, 1))


async def test_set_label_then_process_info_shows_it() -> None:
    zc.set_label(("importer", 7))
    info = zc.process_info(zc.self())
    assert info is not None
    assert (info["label"], info["status"]) == (("importer", 7), "running")


# --- the end


async def test_end_of_a_process_then_its_finally_blocks_run_before_down() -> None:
    order: list[str] = []

    async def tidies() -> None:
        try:
            await zc.forever()
        finally:
            order.append("tidied")

    pid, _ = zc.spawn_monitor(tidies)
    await arriving()
    zc.exit(pid, "bang")
    await zc.receive(zc.Down)
    order.append("down")
    assert order == ["tidied", "down"]


def test_finally_block_that_raises_then_logged_and_the_exit_reason_is_unchanged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def stumbles() -> None:
        try:
            await zc.forever()
        finally:
            raise ValueError("stumbled")

    async def main() -> None:
        pid, ref = zc.spawn_monitor(stumbles)
        await arriving()
        zc.exit(pid, "bang")
        assert await zc.receive() == zc.Down(ref, pid, "bang")

    run(main)
    (record,) = caplog.records
    assert "stumbled" in record.getMessage()


async def test_cancelled_process_then_exit_reason_shutdown() -> None:
    async def cancels() -> None:
        task = asyncio.current_task()
        assert task is not None
        task.cancel()
        await zc.forever()

    assert await end_of(zc.spawn(cancels)) == zc.Shutdown("cancelled")


def test_process_that_awaits_asyncio_then_messages_queue_and_an_exit_signal_ends_it() -> None:
    cancelled: list[str] = []

    async def waits(owner: zc.Pid) -> None:
        try:
            await asyncio.sleep(3600)
        except BaseException as error:
            cancelled.append(type(error).__name__)
            raise

    async def main() -> None:
        pid, ref = zc.spawn_monitor(waits, zc.self())
        await arriving()
        zc.send(pid, "unread")
        await arriving()
        info = zc.process_info(pid)
        assert info is not None
        assert info["queued"] == 1
        zc.exit(pid, "bang")
        assert await zc.receive() == zc.Down(ref, pid, "bang")

    run(main)
    assert cancelled == ["ProcessExit"]
