"""asyncio.current_task() in processes."""

import asyncio

from tests.support.native.scheduler_network import SchedulerNetwork
from zmqcluster import _core as core


def test_current_task_when_processes_take_turns_then_each_reads_itself(network: SchedulerNetwork) -> None:
    read: list[object] = []

    async def reads() -> None:
        for _ in range(2):
            read.append(asyncio.current_task())
            await core.receive()

    first, second = [network["a"].spawn(reads()) for _ in range(2)]
    network.turn()
    for pid in (second, first):
        network["a"].deliver(pid, "continue")
    network.turn()
    assert [repr(task) for task in read] == [f"<Process {pid!r}>" for pid in (first, second, second, first)]
    assert asyncio.current_task(network["a"].loop) is None


def test_current_task_is_right_after_a_process_has_run_another_task(network: SchedulerNetwork) -> None:
    """Eager tasks, nest_asyncio, and code that runs the loop of a notebook do this."""
    read: list[object] = []

    async def lets_another_run() -> None:
        loop, itself, other = asyncio.get_running_loop(), asyncio.current_task(), object()
        asyncio._leave_task(loop, itself)  # type: ignore[attr-defined]
        asyncio._enter_task(loop, other)  # type: ignore[attr-defined]
        read.append(asyncio.current_task() is other)
        asyncio._leave_task(loop, other)  # type: ignore[attr-defined]
        asyncio._enter_task(loop, itself)  # type: ignore[attr-defined]
        read.append(asyncio.current_task() is itself)

    async def reads() -> None:
        read.append(repr(asyncio.current_task()))

    network["a"].spawn(lets_another_run())
    pid = network["a"].spawn(reads())
    network.turn()
    assert read == [True, True, f"<Process {pid!r}>"]
