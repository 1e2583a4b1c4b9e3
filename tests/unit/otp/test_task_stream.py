"""Task streams: source, options, early exit."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from typing import Any

import pytest

from tests.support.running import arriving, end_of, now_ms, run
from zmqcluster.errors import ConfigError, MaxChildren, NoProcessError, UsageError
from zmqcluster.exits import Crashed, Kill
from zmqcluster.otp import task_stream
from zmqcluster.otp.task import Exited, Finished, Task
from zmqcluster.otp.task_stream import stream_tasks
from zmqcluster.otp.task_supervisor import TaskSupervisor
from zmqcluster.runtime.process import exit, forever, process_info, scheduler, self, spawn, trap_exits

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


async def echo(item: int) -> int:
    await asyncio.sleep(0.01)
    return item


@pytest.mark.parametrize(
    "options",
    [
        {"max_concurrency": -1},
        {"max_concurrency": True},
        {"max_concurrency": 1.5},
        {"timeout_s": -1},
        {"timeout_s": float("nan")},
        {"on_timeout": "kill"},
    ],
)
def test_invalid_options_raise_config_error(options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        stream_tasks(echo, [1], **options)


def test_invalid_function_or_items_raise_config_error() -> None:
    with pytest.raises(ConfigError, match="a task is a function"):
        stream_tasks(7, [1])  # type: ignore[call-overload]
    with pytest.raises(ConfigError, match="from an iterable, not from 7"):
        stream_tasks(echo, 7)  # type: ignore[call-overload]


async def test_slow_consumer_slows_the_source() -> None:
    taken: list[int] = []

    def source() -> Iterator[int]:
        for item in range(100):
            taken.append(item)
            yield item

    received = 0
    async for outcome in stream_tasks(echo, source(), max_concurrency=4):
        assert outcome == Finished(received)
        received += 1
        assert len(taken) <= received + 4
        await asyncio.sleep(0.05)  # a slow consumer
        if received == 10:
            break
    assert len(taken) == 13


async def test_slow_item_does_not_delay_the_tasks_of_later_items(monkeypatch: pytest.MonkeyPatch) -> None:
    taken: list[int] = []

    def source() -> Iterator[int]:
        for item in [100, *[10] * 20]:
            taken.append(item)
            yield item

    async def work(ms: int) -> int:
        await asyncio.sleep(ms / 1000)
        return ms

    stream = stream_tasks(work, source(), max_concurrency=2)
    assert [outcome async for outcome in stream] == [Finished(100), *[Finished(10)] * 20]
    assert now_ms() == pytest.approx(150)
    taken.clear()
    monkeypatch.setattr(task_stream, "BUFFERED_MAX", 3)
    await anext(stream_tasks(work, source(), max_concurrency=2))
    assert len(taken) == 4  # the slow item, and three buffered outcomes


async def test_source_may_be_async() -> None:
    async def source() -> AsyncIterator[int]:
        for item in range(5):
            await asyncio.sleep(0.1)
            yield item

    stream = stream_tasks(echo, source(), max_concurrency=2)
    assert [outcome async for outcome in stream] == [Finished(item) for item in range(5)]


async def test_outcome_does_not_wait_for_max_concurrency_items_of_an_async_source() -> None:
    async def source() -> AsyncIterator[int]:
        for item in range(8):
            yield item
            await asyncio.sleep(1)

    async for outcome in stream_tasks(echo, source(), max_concurrency=8):
        assert isinstance(outcome, Finished)
        assert now_ms() == pytest.approx(1000 * (outcome.value + 1), abs=20)


async def test_source_that_raises_ends_the_stream_and_its_tasks() -> None:
    def source() -> Iterator[int]:
        yield 1
        yield 2
        raise OSError("the file is gone")

    before = scheduler().process_count
    stream = stream_tasks(echo, source(), max_concurrency=3)
    with pytest.raises(OSError, match="the file is gone"):
        await anext(stream)
    assert scheduler().process_count == before
    with pytest.raises(StopAsyncIteration):
        await anext(stream)


@pytest.mark.parametrize("max_concurrency", [1, 2, 8])
async def test_crash_of_a_linked_task_ends_the_consumer_with_its_reason(max_concurrency: int) -> None:
    """The consumer gets neither an exception nor the exit reason of the stream server."""

    async def consume() -> None:
        with suppress(Exception):
            async for _ in stream_tasks(lambda item: 1 // item, [1, 0, 1], max_concurrency=max_concurrency):
                pass

    reason = await end_of(spawn(consume))
    assert isinstance(reason, Crashed)
    assert reason.kind == "ZeroDivisionError"


async def test_zip_input_on_exit_adds_the_item_to_the_reason() -> None:
    """Source: Task.async_stream, zip_input_on_exit."""
    trap_exits()
    stream = stream_tasks(lambda item: 1 // item, [1, 0], ordered=False, zip_input_on_exit=True)
    outcomes = [outcome async for outcome in stream]
    assert Finished(1) in outcomes
    (exited,) = [outcome for outcome in outcomes if isinstance(outcome, Exited)]
    item, reason = exited.reason
    assert (item, reason.kind) == (0, "ZeroDivisionError")


async def test_empty_source_starts_no_task() -> None:
    assert [outcome async for outcome in stream_tasks(echo, [])] == []
    assert await arriving() == []


async def test_async_with_left_early_waits_for_the_end_of_the_tasks() -> None:
    before = scheduler().process_count
    async with stream_tasks(echo, [1, 2, 3], max_concurrency=2) as stream:
        assert await anext(stream) == Finished(1)
    assert scheduler().process_count == before
    await stream.aclose()


async def test_async_with_can_be_left_while_a_linked_task_crashes() -> None:
    async def work(is_killed: bool) -> str:
        if is_killed:
            exit(self(), Kill())
            await forever()
        return "done"

    async with stream_tasks(work, [False, True], max_concurrency=2) as stream:
        assert await anext(stream) == Finished("done")
    assert await arriving() == []


async def test_stream_leaves_nothing_in_the_mailbox_of_a_consumer_that_traps_exits() -> None:
    trap_exits()
    assert [outcome async for outcome in stream_tasks(echo, [1, 2])] == [Finished(1), Finished(2)]
    async with stream_tasks(echo, [1, 2, 3], max_concurrency=2) as stream:
        await anext(stream)
    async for _ in stream_tasks(echo, [1, 2, 3], max_concurrency=2):
        break
    assert await arriving() == []


async def test_cancelled_wait_loses_no_outcome() -> None:
    stream = stream_tasks(echo, [1, 2], max_concurrency=1)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.005):
            await anext(stream)
    assert [outcome async for outcome in stream] == [Finished(1), Finished(2)]


async def test_loop_left_by_a_timeout_ends_the_tasks() -> None:
    async def consume(supervisor: TaskSupervisor) -> None:
        async for _ in supervisor.stream_nolink(asyncio.sleep, [0.1, 100, 100], max_concurrency=2):
            pass

    supervisor = await TaskSupervisor.start_link()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1):
            await consume(supervisor)
    await asyncio.sleep(0.01)
    assert (await supervisor.count_children())["active"] == 0


async def test_stream_used_by_another_process_raises_usage_error() -> None:
    stream = stream_tasks(echo, [1, 2])
    await anext(stream)

    async def other() -> None:
        with pytest.raises(UsageError, match="is consumed by"):
            await anext(stream)

    await Task.spawn(other).result()
    assert await anext(stream) == Finished(2)


async def test_full_or_missing_supervisor_raises_in_the_consumer() -> None:
    full = await TaskSupervisor.start_link(max_children=2)
    with pytest.raises(MaxChildren):
        async for _ in full.stream(echo, range(5), max_concurrency=4):
            pass
    assert (await full.count_children())["specs"] == 0
    with pytest.raises(NoProcessError):
        await anext(TaskSupervisor.at("nobody").stream_nolink(echo, [1]))
    info = process_info(self())
    assert info is not None and len(info["links"]) == 1


async def test_stream_of_a_task_supervisor() -> None:
    supervisor = await TaskSupervisor.start_link()
    stream = supervisor.stream(echo, range(4), max_concurrency=2)
    assert [outcome async for outcome in stream] == [Finished(item) for item in range(4)]
    assert now_ms() == pytest.approx(20, abs=2)
    assert (await supervisor.count_children())["specs"] == 0


def test_stream_with_copy_messages() -> None:
    async def main() -> None:
        supervisor = await TaskSupervisor.start_link()
        for stream in (stream_tasks(echo, range(3)), supervisor.stream_nolink(echo, range(3))):
            assert [outcome async for outcome in stream] == [Finished(item) for item in range(3)]

    run(main, copy_messages=True)


async def test_outcome_in_transit_is_sent_again_after_a_cancellation() -> None:
    stream = stream_tasks(echo, range(3), max_concurrency=2)
    assert await anext(stream) == Finished(0)
    stream._received_count -= 1  # as after a timeout in the turn in which the outcome came
    stream._pending_count += 1
    assert [outcome async for outcome in stream] == [Finished(0), Finished(1), Finished(2)]
