"""Pydantic AI's own suite for durable engines, on a real event loop and SQLite: its cases use threads."""

import inspect
from functools import wraps
from typing import Any

import pytest
from pydantic_ai import Agent
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

import zmqcluster as zc
from zmqcluster.durable.jobs.api import current_steps
from zmqcluster.pydantic_ai import JobDurability
from zmqcluster.tools.commands.workers.readable import jobs_with_steps


class Cell(zc.GenServer, durable="engine cells"):
    @zc.job
    async def run(cell: Any, prompt: str) -> None:
        Engine.attempt = current_steps().attempt
        try:
            Engine.output = (await Engine.agent.run(prompt)).output
        except Exception as error:
            Engine.output = error
        raise RuntimeError("a failed job keeps its steps, and a retry replays them")


cells = zc.Workers(Cell)


class Engine:
    name = "zmqcluster"
    agent: Agent[None, str]
    attempt: Any
    output: str | Exception

    def durability(self) -> JobDurability[None]:
        return JobDurability()

    async def run(self, agent: Agent[None, str], prompt: str) -> EngineRun:
        Engine.agent = agent
        return await self.ended(await cells["cell"].run.start(prompt))

    async def recover(self, run: EngineRun, *, after: int | None = None) -> EngineRun:
        assert await cells["cell"].run.retry(run.id, from_step=None if after is None else run.units[after])
        return await self.ended(run.id)

    async def ended(self, job_id: str) -> EngineRun:
        with pytest.raises(zc.JobFailed, match="keeps its steps"):
            await cells["cell"].run.result(job_id, timeout_s=30)
        store, key = Engine.attempt.writer.row_store, Engine.attempt.key
        jobs = await jobs_with_steps(store, key, (await store.load([key]))[0].state)
        (job,) = (each for each in jobs if each.id == job_id)
        output = Engine.output
        del Engine.output
        assert job.steps or isinstance(output, Exception)
        done, failed = ([each.name for each in job.steps if each.status == status] for status in ("done", "failed"))
        return EngineRun(job_id, output, done, failed=failed)


def on_a_node(test: Any) -> Any:
    @wraps(test)
    def run(self: Any, **fixtures: Any) -> None:
        async def main() -> BaseException | None:
            await zc.Supervisor.start_link([cells])
            try:
                return await test(self, **fixtures)
            except pytest.skip.Exception as skipped:
                return skipped

        if skipped := zc.run(main, store=self.store):
            raise skipped

    return run


class TestJobs(DurableEngineSuite):
    @pytest.fixture
    def engine(self, tmp_path_factory: pytest.TempPathFactory) -> Engine:
        self.store = str(tmp_path_factory.mktemp("engine") / "cells.db")
        return Engine()


for name, member in vars(DurableEngineSuite).items():
    if name.startswith("test_") and inspect.iscoroutinefunction(member):
        setattr(TestJobs, name, on_a_node(member))
