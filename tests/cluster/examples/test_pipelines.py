"""The pipelines of docs/bus/pipelines.md, with more data than a queue group could hold, and the warning about it."""

import asyncio
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.cluster.examples.test_documented_programs import saved, terminal

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

TASKS_COUNT = 2_000


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    names = ("source", "stage", "drain", "ventilator", "worker", "sink", "service", "caller")
    saved("bus/pipelines.md", *[tmp_path / f"{name}.py" for name in names])
    return tmp_path


def test_pipeline_that_waits_has_each_result_once(folder: Path) -> None:
    with terminal(folder / "source.py") as source, terminal(folder / "stage.py"), terminal(folder / "stage.py"):
        with terminal(folder / "drain.py") as drain:
            lines = [drain.stdout.readline() for _ in range(TASKS_COUNT)]
        assert sorted(int(line.split()[0]) for line in lines) == list(range(TASKS_COUNT))
        assert source.wait() == 0


def test_stored_pipeline_has_each_result_once_although_a_worker_is_killed(folder: Path) -> None:
    with terminal(folder / "ventilator.py") as ventilator, terminal(folder / "sink.py") as sink:
        with terminal(folder / "worker.py"):
            lines = [sink.stdout.readline()]
        assert ventilator.wait() == 0
        with terminal(folder / "worker.py"):
            lines += [sink.stdout.readline() for _ in range(TASKS_COUNT - 1)]
    assert sorted(int(line.split()[0]) for line in lines) == list(range(TASKS_COUNT))


def test_pipeline_of_requests_has_each_result_in_order(folder: Path) -> None:
    with terminal(folder / "caller.py") as caller, terminal(folder / "service.py"), terminal(folder / "service.py"):
        assert [int(line.split()[0]) for line in caller.stdout] == list(range(TASKS_COUNT))
        assert caller.wait() == 0


@pytest.mark.parametrize("queue", ["workers", None])
async def test_the_warning_about_an_overflow_names_the_remedy(
    node: object, caplog: pytest.LogCaptureFixture, queue: str | None
) -> None:
    async with zc.AsyncBus("pipeline") as bus:
        await bus.on("tasks", sleep_a_second, queue=queue, backlog_max=2)
        for number in range(10):
            await bus.publish("tasks", number)
        await asyncio.sleep(10)
    assert "has lagged" in caplog.text
    assert "subscribe without backlog_max" in caplog.text


async def sleep_a_second(_: zc.Message[int]) -> None:
    await asyncio.sleep(1)
