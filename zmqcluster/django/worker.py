"""TaskWorker: the worker of one task. Its job runs the task as a single step, so at least once."""

from __future__ import annotations

import asyncio
from functools import cache
from typing import Any, ClassVar

from zmqcluster.django.execution import execute, failure
from zmqcluster.django.framework import InvalidTask
from zmqcluster.django.records import INDEX_PARTS, Record, check_arguments, index_key, result_of, with_attempt
from zmqcluster.durable.indexes.computed import ComputedIndex
from zmqcluster.durable.jobs.api import current_steps, job, step
from zmqcluster.durable.limits.limit import Limit
from zmqcluster.durable.state.saved_state import own_key
from zmqcluster.durable.workers.api import Workers
from zmqcluster.errors import JobCancelled, JobFailed
from zmqcluster.otp.gen_server import GenServer, call
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.runtime.current_node import node

__all__ = ["KIND", "TaskWorker", "limit_name", "task_workers"]

KIND = "django.tasks"
SHARDS_COUNT = 64
SHUTDOWN_S = 86_400.0  # so that the node's own shutdown_s decides


def limit_name(queue: str) -> str:
    return f"{KIND}.{queue}"


@cache
def _limit_of(queue: str) -> Limit:
    """Only its name counts. If the node does not run that limit, the job is held."""
    return Limit(limit_name(queue))


class TaskWorker(GenServer):
    """``request`` and ``progress`` are described in records.py."""

    alias: ClassVar[str]
    sleep_after_s = 1.0

    request: dict[str, Any] = {}
    progress: dict[str, Any] = {}
    by_status = ComputedIndex(index_key, ("request", "progress"), INDEX_PARTS)

    @call
    def accept(self, request: Record) -> None:
        self.request = request
        self.run.start(request["queue"], request["priority"])

    @job(limit=lambda queue, priority: _limit_of(queue)(priority=priority))
    async def run(worker: TaskWorker, queue: str, priority: int) -> None:
        result_id, (alias, request) = own_key(), await worker.read()
        if problem := await asyncio.to_thread(_why_held, alias, result_id, request):
            await current_steps().hold(problem)
        progress = await worker.begin()

        def task() -> Record:  # without arguments, which would have to be the same in each attempt
            return execute(alias, result_id, request, progress)

        await worker.finish(await step("task", task))

    @call(read_only=True)
    def read(self) -> tuple[str, Record]:
        return self.alias, self.request

    @call
    def begin(self) -> Record:
        if "finished_at" not in self.progress:  # else the node was lost between ``finish`` and the end of the job
            self.progress = with_attempt(self.progress, str(node().name))
        return self.progress

    @call
    def finish(self, progress: Record) -> None:
        self.progress = progress

    @call
    async def retry(self, finished_at: float, job_id: str | None) -> None:
        """Run the task again, unless it has moved on since the failure at that time."""
        if self.progress.get("finished_at") == finished_at and not self.run.unfinished():
            if job_id is None or not await self.run.retry(job_id, force=True):
                self.run.start(self.request["queue"], self.request["priority"])
            self.progress = {}

    def handle_job_ended(self, job: JobInfo) -> None:
        """An operator has cancelled the job, or it has failed outside of the task."""
        if "finished_at" not in self.progress:
            kind = JobFailed if job.status == "failed" else JobCancelled
            cause = f": {job.error_type}: {job.error}" if job.error_type and job.status == "failed" else ""
            self.progress = self.progress | failure(kind, f"the job of this task has the status {job.status!r}{cause}")


def _why_held(alias: str, result_id: str, request: Record) -> str:
    """It imports the task's module, which may block."""
    try:
        result = result_of(alias, result_id, request, {})
        check_arguments(result.task, result.args, result.kwargs)
    except (InvalidTask, TypeError) as error:
        return str(error)
    return ""


@cache
def task_workers(backend_alias: str, keep_results_s: float | None) -> Workers[TaskWorker]:
    """Return the workers with these settings, which belong to their class."""

    class Task(TaskWorker, durable=KIND):
        alias = backend_alias
        forget_after_s = keep_results_s

    return Workers(Task, shards=SHARDS_COUNT, shutdown_s=SHUTDOWN_S)
