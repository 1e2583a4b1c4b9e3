"""Task: checks, functions for many tasks, TaskServer."""

import asyncio
from typing import Any

import pytest

from tests.support.running import arriving, end_of, run
from zmqcluster.core import Down
from zmqcluster.errors import ConfigError, NotInProcess, UsageError
from zmqcluster.exits import Normal, Shutdown
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.otp.sys import resume, suspend
from zmqcluster.otp.task import Exited, Finished, Task, TaskResult
from zmqcluster.otp.task_supervisor import TaskServer, TaskSupervisor
from zmqcluster.runtime.process import demonitor, exit, forever, is_alive, process_info, receive, trap_exits

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


async def after_ms(ms: int) -> int:
    await asyncio.sleep(ms / 1000)
    return ms


@pytest.mark.parametrize("wrong", [7, None, "len", [len]])
async def test_invalid_function_raises_config_error(wrong: Any) -> None:
    supervisor = await TaskSupervisor.start_link()
    with pytest.raises(ConfigError, match="a task is a function"):
        Task.spawn(wrong)
    for start in (supervisor.spawn, supervisor.spawn_nolink, supervisor.start_child):
        with pytest.raises(ConfigError, match="a task is a function"):
            await start(wrong)
    assert (await supervisor.count_children())["specs"] == 0


async def test_spawn_outside_of_a_process_raises_not_in_process() -> None:
    async def plain_task() -> None:
        with pytest.raises(NotInProcess):
            Task.spawn(after_ms, 1)

    await asyncio.get_running_loop().create_task(plain_task())


async def test_spawn_passes_arguments_and_keywords() -> None:
    def join(*parts: str, by: str) -> str:
        return by.join(parts)

    supervisor = await TaskSupervisor.start_link()
    assert await Task.spawn(join, "a", "b", by="-").result() == "a-b"
    assert await (await supervisor.spawn(join, "a", "b", by="-")).result() == "a-b"


async def test_task_has_the_name_of_its_function_as_label() -> None:
    supervisor = await TaskSupervisor.start_link()
    for task in (Task.spawn(after_ms, 10), await supervisor.spawn(after_ms, 10)):
        await asyncio.sleep(0)
        info = process_info(task.pid)
        assert info is not None
        assert info["label"] == task.label == "after_ms"
        assert info["monitors"] == []
        assert repr(task) == f"<Task after_ms {task.pid!r}>"


async def test_start_and_start_link_send_no_result() -> None:
    trap_exits()
    pid = Task.start(after_ms, 1)
    assert await end_of(pid) == Normal()
    linked = Task.start_link(after_ms, 1)
    assert await end_of(linked) == Normal()
    assert [type(message).__name__ for message in await arriving()] == ["Exit"]


async def test_poll_many_returns_the_outcome_of_each_or_none() -> None:
    supervisor = await TaskSupervisor.start_link()
    quick, slow = Task.spawn(after_ms, 10), Task.spawn(after_ms, 100)
    killed = await supervisor.spawn_nolink(forever)
    exit(killed.pid, "enough")
    assert await Task.poll_many([slow, quick, killed], timeout_s=0.05) == [
        (slow, None),
        (quick, Finished(10)),
        (killed, Exited("enough")),
    ]
    assert await Task.poll_many([slow]) == [(slow, Finished(100))]
    with pytest.raises(UsageError):
        await Task.poll_many([quick])
    assert await arriving() == []


async def test_await_many_checks_all_owners_first() -> None:
    own, foreign = Task.spawn(after_ms, 10), Task.spawn(after_ms, 10)
    foreign.owner = own.pid
    with pytest.raises(UsageError):
        await Task.await_many([own, foreign])
    assert await own.result() == 10  # await_many has not changed it


async def test_shutdown_returns_another_exit_reason_than_its_own() -> None:
    supervisor = await TaskSupervisor.start_link()
    left, killed = [await supervisor.spawn_nolink(forever) for _ in range(2)]
    exit(left.pid, Shutdown("early"))
    await asyncio.sleep(0.01)
    assert await left.shutdown() == Exited(Shutdown("early"))

    async def traps() -> None:
        trap_exits()
        await receive()
        exit("on my own")

    own = await supervisor.spawn_nolink(traps)
    await asyncio.sleep(0.01)
    assert await own.shutdown() == Exited("on my own")
    assert await killed.shutdown(timeout_s=0) is None
    assert not is_alive(killed.pid)


async def test_result_can_be_received_as_a_message() -> None:
    task = Task.spawn(after_ms, 10)
    assert await receive() == TaskResult(task.ref, 10)
    assert await receive() == Down(task.ref, task.pid, Normal())
    again = Task.spawn(after_ms, 10)
    assert await receive(TaskResult) == TaskResult(again.ref, 10)
    demonitor(again.ref, flush=True)
    assert await arriving() == []


async def test_gather_of_results_raises_usage_error_with_await_many() -> None:
    tasks = [Task.spawn(lambda: 1), Task.spawn(lambda: 2)]
    with pytest.raises(UsageError, match=r"not in a task of asyncio .* there is Task\.await_many"):
        await asyncio.gather(*[task.result() for task in tasks])
    assert await Task.await_many(tasks) == [1, 2]


async def test_task_in_a_list_of_children_runs_once_and_is_removed() -> None:
    runs: list[str] = []

    async def warm_up(*caches: str) -> None:
        await asyncio.sleep(0.01)
        runs.extend(caches)

    tree = await Supervisor.start_link([(TaskServer, warm_up, "donors", "rates"), (TaskServer, runs.append, "x")])
    (child,) = await tree.which_children()  # the other has ended
    assert child.id.endswith("warm_up")
    await asyncio.sleep(0.02)
    assert runs == ["x", "donors", "rates"]
    assert await tree.which_children() == []


def test_spawn_that_times_out_then_no_child_is_left_that_waits_for_its_owner() -> None:
    async def main() -> None:
        supervisor = await TaskSupervisor.start()
        await suspend(supervisor)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await supervisor.spawn_nolink(len, "abc")
        await resume(supervisor)
        assert (await supervisor.count_children())["specs"] == 1
        await asyncio.sleep(61)
        assert (await supervisor.count_children())["specs"] == 0

    run(main)
