"""TaskWorker: the worker of one task. Its job runs the task as a single step, so at least once.

A task takes three commits of its worker. The worker *observes* its job, so the task's progress is a part of the commits
that the job needs anyway:

    the letter is accepted,      the permit is granted,       the job ends, the permit is released,
    and the job asks its limit   and the task is RUNNING      and the task has its result

Release 0.3 commits the task's beginning, its step and its result separately. Either release continues what the other
has left, so these stay: the job's name and arguments, the name of its step, and the progress as that step's result.
"""

import asyncio
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, ClassVar, NamedTuple

from django.tasks.base import Task, TaskResult
from django.tasks.exceptions import InvalidTask

from zmqcluster.core import call, cast
from zmqcluster.django.execution import Ending, Execution, failure, has_late_success, take_late_success, why_no_thread
from zmqcluster.django.records import (
    INDEX_PARTS,
    Record,
    awaiting_retry,
    check_arguments,
    delay_s_of,
    imported_task,
    index_key,
    result_of,
    with_attempt,
)
from zmqcluster.durable.indexes.index import ComputedIndex
from zmqcluster.durable.jobs.api import current_steps, job
from zmqcluster.durable.jobs.attempt import CALL, Attempt, AttemptFailure
from zmqcluster.durable.jobs.record import JobRecord
from zmqcluster.durable.jobs.row_format import Outcome
from zmqcluster.durable.jobs.runner import end_as_failed
from zmqcluster.durable.jobs.steps import Steps
from zmqcluster.durable.jobs.tries import STEP, StepFunction, run_in_thread
from zmqcluster.durable.limits.limit import Limit
from zmqcluster.durable.state.saved_state import own_key
from zmqcluster.durable.workers.api import Workers
from zmqcluster.errors import JobCancelled, JobFailed
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.runtime.current_node import node

KIND = "django.tasks"
STEP_NAME = "task"
SHARDS_COUNT = 64
SHUTDOWN_S = 86_400.0  # so that the node's own shutdown_s decides


class QueueRules(NamedTuple):
    """The options of a queue that are not those of its limit."""

    retries: int = 0
    timeout_s: float | None = None


DEFAULT_RULES = QueueRules()


@dataclass(slots=True)
class Handover:
    """What a worker and an attempt of its job give each other in memory."""

    begun: Execution | None = None  # the try that was counted in the commit of its permit
    progress: Record | None = None  # the final one, for the commit of the job's end


def limit_name(queue: str) -> str:
    return f"{KIND}.{queue}"


@cache
def _limit_of(queue: str) -> Limit:
    """Only its name counts. If the node does not run that limit, the job is held."""
    return Limit(limit_name(queue))


class TaskWorker(GenServer):
    """``request`` and ``progress`` are described in records.py. They are replaced, and never changed in place."""

    alias: ClassVar[str]
    rules: ClassVar[dict[str, QueueRules]]
    workers: ClassVar[Workers[TaskWorker]]
    sleep_after_s = 1.0
    _observes_jobs = True

    request: dict[str, Any] = {}
    progress: dict[str, Any] = {}
    by_status = ComputedIndex(index_key, ("request", "progress"), INDEX_PARTS)

    @call
    def accept(self, request: Record) -> None:
        self.request = request
        self.run.start(request["queue"], request["priority"])

    @job(limit=lambda queue, priority: _limit_of(queue)(priority=priority))
    async def run(worker: TaskWorker, queue: str, priority: int) -> None:
        steps = current_steps()
        rules = steps.attempt.cls.rules  # a lookup through ``worker`` is slow
        await TaskRun(worker, steps, rules.get(queue, DEFAULT_RULES)).run()

    @call(read_only=True)
    def read(self) -> Record:
        return self.request

    @call
    def begin(self) -> Record:
        self.progress = with_attempt(self.progress, str(node().name))
        return self.progress

    @cast
    def await_retry(self, error: Record) -> None:
        self.progress = awaiting_retry(self.progress, error)

    @call
    async def retry(self, last_attempted_at: float | None, job_id: str | None) -> None:
        """Run a failed task again, unless it has had a later attempt."""
        progress = self.progress
        is_meant = progress.get("status") == "FAILED" and progress.get("last_attempted_at") == last_attempted_at
        if not is_meant or self.run.unfinished():
            return
        delay_s = delay_s_of(self.request)
        was_cancelled_early = delay_s > 0 and job_id is None
        if was_cancelled_early:  # it is a letter again until its time, as after its enqueue
            self.workers[own_key()].accept.on_commit.after(delay_s)(self.request)
            self.request = {}
        elif job_id is None or not await self.run.retry(job_id, force=True):
            self.run.start(self.request["queue"], self.request["priority"])
        self.progress = {}

    def handle_job_ended(self, job: JobInfo) -> None:
        """Release 0.3 leaves it to this letter to note that a job was cancelled, or has failed outside of its task."""
        if self.request and not self.run.unfinished():
            self._fail_with_job(job.status, job.error_type, job.error)

    def _fail_with_job(self, status: str, error_type: str = "", text: str = "") -> None:
        if "finished_at" not in self.progress:
            kind = JobFailed if status == "failed" else JobCancelled
            cause = f": {error_type}: {text}" if error_type and status == "failed" else ""
            self.progress = self.progress | failure(kind, f"the job of this task has the status {status!r}{cause}")

    # --- as a JobObserver

    def _job_title(self) -> str:
        path: str = self.request["path"]
        return path

    def _on_job_resumed(self, record: JobRecord) -> None:
        was_retried = self.progress.get("status") == "FAILED" and record.earlier_errors
        if was_retried:
            self.progress = {}

    def _on_job_permitted(self, record: JobRecord, attempt: Attempt) -> None:
        """Count a try with this commit, if it is sure to be next. Otherwise the job finds out, and calls ``begin``."""
        handover = attempt.handover(Handover)
        path = self.request["path"]
        task = imported_task(path)
        retrying = record.retrying
        is_early = retrying is not None and retrying[1].retry_ms > attempt.writer.clock.unix_ms()
        has_saved_step = "finished_at" in self.progress  # release 0.3 was lost just before the end of the job
        if task is None or handover.begun is not None or is_early or has_saved_step:
            return
        if why_no_thread(path, attempt.key.name) or (retrying is not None and has_late_success(attempt.key.name)):
            return
        progress = with_attempt(self.progress, str(node().name))
        try:
            result = _runnable(self.alias, attempt.key.name, self.request, progress, task)
        except (InvalidTask, TypeError):
            return
        self.progress = progress
        handover.begun = Execution(result, self.request, progress)

    def _on_job_ended(self, ending: Outcome | AttemptFailure, attempt: Attempt | None) -> None:
        progress = None if attempt is None or ending is not attempt.ending else attempt.handover(Handover).progress
        if progress is not None:
            self.progress = progress
        elif isinstance(ending, AttemptFailure):
            self._fail_with_job("failed", ending.error_type, ending.text)
        else:
            self._fail_with_job(ending.status)


def _runnable(
    alias: str, result_id: str, request: Record, progress: Record, task: Task[..., Any] | None = None
) -> TaskResult[..., Any]:
    """Raises InvalidTask or TypeError if this release cannot run the task. Without ``task`` an import may block."""
    result = result_of(alias, result_id, request, progress, task)
    check_arguments(result.task, result.args, result.kwargs)
    return result


class TaskStep(StepFunction):
    def may_change_locale(self) -> bool:
        """The task runs in a copy of the context."""
        return False


class TaskRun:
    """The code of one attempt of a task's job."""

    def __init__(self, worker: TaskWorker, steps: Steps, rules: QueueRules) -> None:
        self._worker = worker
        self._steps = steps
        self._rules = rules
        self._handover = steps.attempt.handover(Handover)
        self._error: BaseException | None = None  # of the last try

    async def run(self) -> None:
        tries = TaskStep(self._try, (), self._rules.retries, Exception, None)
        self._handover.progress = await self._steps.run_last(STEP_NAME, tries)
        if self._error is not None:
            # An exception would run the task again if the node is stopping, and would be reported a second time.
            end_as_failed(self._steps, self._error, STEP_NAME)

    async def _try(self) -> Record:
        """Return the final progress of the task. Raise the error of a try that is not the last."""
        running = STEP.get()
        assert running is not None
        is_last = running.retry >= self._rules.retries
        execution = self._handover.begun
        if execution is None:
            request = await self._worker.read()
            result = await self._hold_unless_runnable(request)
            late = take_late_success(result.id)
            if late is not None and running.retry:
                return await self._finish_late(*late)
            execution = await self._begin(request, result)
        self._handover.begun = None
        entries, error = await self._execute(execution, is_last)
        if error is None or is_last:
            self._error = error
            return execution.progress | entries
        self._worker.await_retry(entries["error"])  # it arrives before the call that saves the failed try
        raise error if isinstance(error, Exception) else RuntimeError(f"the task has raised {error!r}")

    async def _hold_unless_runnable(self, request: Record) -> TaskResult[..., Any]:
        """Import the task. Hold the job if it cannot run."""
        attempt = self._steps.attempt
        alias = self._worker.alias
        try:
            result = await asyncio.to_thread(_runnable, alias, attempt.key.name, request, {})
        except (InvalidTask, TypeError) as error:
            await self._steps.hold(str(error))
        problem = why_no_thread(request["path"], result.id)
        if problem:
            await self._steps.hold(problem)
        return result

    async def _finish_late(self, execution: Execution, success: Ending) -> Record:
        await run_in_thread(partial(execution.announce, success, True), True, None)
        return execution.progress | success.entries

    async def _begin(self, request: Record, result: TaskResult[..., Any]) -> Execution:
        """Count a try."""
        attempt = self._steps.attempt
        alias = self._worker.alias
        progress = await attempt.call(CALL, ("begin", None))  # without a key: a plain call in a step counts once
        return Execution(result_of(alias, result.id, request, progress, result.task), request, progress)

    async def _execute(self, execution: Execution, is_last: bool) -> Ending:
        timeout_s = self._rules.timeout_s
        run = partial(execution.run, is_last, timeout_s is not None)
        if timeout_s is None:
            ending: Ending = await run_in_thread(run, True, None)
            return ending
        try:
            async with asyncio.timeout(timeout_s) as timeout:
                in_time: Ending = await run_in_thread(run, True, timeout)
                return in_time
        except TimeoutError:
            late, is_new = execution.abandon(timeout_s)
        if is_new:
            await run_in_thread(partial(execution.announce, late, is_last), True, None)
        return late


@cache
def task_workers(
    backend_alias: str, keep_results_s: float | None, queues: tuple[tuple[str, QueueRules], ...] = ()
) -> Workers[TaskWorker]:
    """Return the workers with these settings, which belong to their class."""

    class Task(TaskWorker, durable=KIND):
        alias = backend_alias
        rules = dict(queues)
        forget_after_s = keep_results_s

    Task.workers = Workers(Task, shards=SHARDS_COUNT, shutdown_s=SHUTDOWN_S)
    return Task.workers
