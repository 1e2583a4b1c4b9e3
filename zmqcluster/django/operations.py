"""Operations on stored tasks, for the admin's page: list, read, retry and cancel. None imports a task's function.

They run on a node that has the store, as in ``options.client.run(list_tasks, options.workers, status="FAILED")``, and
need no other node. They raise OSError or CallTimeout without the store. Those that search raise IndexNotReady while the
index is being built.

A task is a *letter* until a node has accepted it, and from then on a state with one entry in the index. The entries
with the same status, queue and function are a *group*, in which they are ordered by time. A listing merges the groups
that match, so its cost grows with the number of functions, and not with that of tasks.
"""

import asyncio
import heapq
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.django.lookup import find_task, task_in
from zmqcluster.django.records import ID, Record, errors_of, index_key, time_of
from zmqcluster.django.worker import KIND, TaskWorker
from zmqcluster.durable.indexes.definition import encode_value, first_value
from zmqcluster.durable.indexes.index import IndexReader, Query
from zmqcluster.durable.indexes.job_search import JobFilter, jobs_of_worker
from zmqcluster.durable.jobs.listing import jobs_in
from zmqcluster.durable.jobs.outcomes import ended_jobs
from zmqcluster.durable.jobs.unstarted import cancel_unstarted
from zmqcluster.durable.rows.stored_format import AFTER_ALL_KEYS
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.api import Workers
from zmqcluster.errors import JobCancelled, UsageError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.index_store import IndexRange
from zmqcluster.stores.row_store import Letter
from zmqcluster.stores.store import Key

STATUSES = ("READY", "RUNNING", "FAILED", "SUCCESSFUL")
LETTERS_MAX = 1_000  # that one listing reads: the store cannot search them
PAGE_GROWTH = 4  # of the successive reads of one group
BATCH_TASKS = 100  # that are retried or cancelled at the same time
CANCELLED = f"{JobCancelled.__module__}.{JobCancelled.__qualname__}"  # the class of a cancelled task's error
CURSOR = re.compile(r"(\d{1,20})-([0-9a-f]{32})")

Tasks = Workers[TaskWorker]
Position = tuple[int, str]  # the time of the enqueue in microseconds, and the id


@dataclass(frozen=True, slots=True)
class TaskInfo:
    """A task as plain data. All texts may come from users.

    Attributes:
        function: its dotted path.
        status: one of STATUSES. A cancelled task is "FAILED".
        arguments: the JSON of ``[args, kwargs]``. ``return_value`` is JSON too, and None unless the task has succeeded.
        worker_ids: the node of each try.
        errors: the dotted path of the class and the traceback of each, the oldest first.
        job: the job that runs it, as the dashboard shows that. A listing may lack a job that has ended.
    """

    id: str
    function: str
    queue: str
    priority: int
    status: str
    arguments: str
    return_value: str | None
    enqueued_at: datetime | None
    run_after: datetime | None
    started_at: datetime | None
    last_attempted_at: datetime | None
    finished_at: datetime | None
    worker_ids: tuple[str, ...]
    errors: tuple[tuple[str, str], ...]
    job: JobInfo | None = None

    @property
    def held_because(self) -> str:
        """Why the task cannot run; "" unless it is held."""
        if self.job is None or self.job.status != "waiting":
            return ""
        return self.job.problem


class TaskPage(NamedTuple):
    """``cursor`` is the ``after=`` of the next page, or None. ``omits_letters``: more than LETTERS_MAX are waiting."""

    tasks: list[TaskInfo]
    cursor: str | None
    omits_letters: bool


class StoredTask(NamedTuple):
    id: str
    request: Record
    progress: Record

    @property
    def position(self) -> Position:
        key = index_key(self.request, self.progress)
        assert key is not None
        return key[-1], self.id

    @property
    def is_cancelled(self) -> bool:
        error: Record = self.progress.get("error", {})
        return error.get("class") == CANCELLED

    def matches(self, status: str | None, queue: str | None, function: str | None) -> bool:
        own = index_key(self.request, self.progress) or ()
        return all(wanted in (None, value) for wanted, value in zip((status, queue, function), own, strict=False))

    def info(self) -> TaskInfo:
        request = self.request
        progress = self.progress
        return TaskInfo(
            id=self.id,
            function=request["path"],
            queue=request["queue"],
            priority=request["priority"],
            status=progress.get("status", "READY"),
            arguments=request["arguments"],
            return_value=progress.get("return_value"),
            enqueued_at=time_of(request["enqueued_at"]),
            run_after=time_of(request["run_after"]),
            started_at=time_of(progress.get("started_at")),
            last_attempted_at=time_of(progress.get("last_attempted_at")),
            finished_at=time_of(progress.get("finished_at")),
            worker_ids=tuple(progress.get("worker_ids", ())),
            errors=tuple((error["class"], error["traceback"]) for error in errors_of(progress)),
        )


# --- reading


async def read_task(result_id: str) -> TaskInfo | None:
    """Return the task with this id, which may be any text; None if there is none."""
    found = await find_task(result_id) if ID.fullmatch(result_id) else None
    if found is None:
        return None
    return await _with_job(StoredTask(result_id, *found).info(), reads_history=True)


async def _with_job(task: TaskInfo, *, reads_history: bool) -> TaskInfo:
    """Add what only the job of a task knows. Its history is the jobs that have ended."""
    if task.finished_at is not None and not reads_history:
        return task
    writer = current_writer()
    key = Key(KIND, task.id)
    saved = await writer.read(key)
    jobs = jobs_in(saved.state)
    if reads_history:
        jobs += [ended.info async for ended in ended_jobs(writer.row_store, key, saved.state)]
    latest = max(jobs, key=lambda job: job.started_ms, default=None)
    return replace(task, job=latest)


async def list_tasks(
    workers: Tasks,
    *,
    status: str | None = None,
    queue: str | None = None,
    function: str | None = None,
    after: str | None = None,
    limit: int = 50,
) -> TaskPage:
    """Return a page of the matching tasks, the newest first. Raises UsageError for a bad status, cursor or limit."""
    if status not in (None, *STATUSES):
        raise UsageError(f"the status of a task is one of {', '.join(STATUSES)}, not {status!r:.80}")
    if limit < 1:
        raise UsageError(f"limit is at least 1, not {limit!r}")
    before = _position_of(after) if after else None
    # Letters are read first, so that a task which a node accepts meanwhile is found in one of the two places.
    letters, omits_letters = await _first_letters() if status in (None, "READY", "FAILED") else ([], False)
    found = {
        task.id: task
        for task in letters
        if task.matches(status, queue, function)
        if before is None or task.position < before
    }
    index = TaskIndex(workers)
    groups = await index.groups(STATUSES if status is None else (status,), queue, function)
    found.update((task.id, task) for task in await index.newest(groups, before, limit + 1))
    tasks = heapq.nlargest(limit + 1, found.values(), key=lambda task: task.position)
    cursor = "{}-{}".format(*tasks[limit - 1].position) if len(tasks) > limit else None
    infos = await asyncio.gather(*[_with_job(task.info(), reads_history=False) for task in tasks[:limit]])
    return TaskPage(infos, cursor, omits_letters)


def _position_of(cursor: str) -> Position:
    parts = CURSOR.fullmatch(cursor)
    if parts is None:
        raise UsageError(f"after={cursor!r:.80} is no cursor of a list of tasks")
    return int(parts[1]), parts[2]


async def _letters(result_id: str | None = None) -> AsyncIterator[tuple[Letter, StoredTask]]:
    """Iterate over the tasks that are letters."""
    async for letter in current_writer().row_store.letters(KIND, result_id):
        found = task_in(letter)
        if found is not None:
            yield letter, StoredTask(letter.to.name, *found)


async def _first_letters() -> tuple[list[StoredTask], bool]:
    """Return the tasks among the first LETTERS_MAX letters, and whether there are more."""
    tasks: list[StoredTask] = []
    async for _, task in _letters():
        if len(tasks) == LETTERS_MAX:
            return tasks, True
        tasks.append(task)
    return tasks, False


class TaskIndex:
    """Reads the index of tasks. A group is named by the prefix of its keys."""

    def __init__(self, workers: Tasks) -> None:
        server: Any = workers.server
        index = server.by_status.definition
        self._name = index.name
        self._reader = IndexReader(index, Query(KIND, index.name, index.stored, (), None, None))

    async def groups(self, statuses: tuple[str, ...], queue: str | None, function: str | None) -> list[bytes]:
        """Return the groups that may have a match. None matches each queue or function."""
        prefixes = [encode_value(status, ["str"]) for status in statuses]
        for value in (queue, function):
            if value is None:
                found = await asyncio.gather(*map(self._distinct, prefixes))
                prefixes = [prefix for each in found for prefix in each]
            else:
                prefixes = [prefix + encode_value(value, ["str"]) for prefix in prefixes]
        return prefixes

    async def _distinct(self, prefix: bytes) -> list[bytes]:
        """Return ``prefix`` with each value of the next part of a key: a loose index scan."""
        found: list[bytes] = []
        wanted = IndexRange(KIND, self._name, prefix, prefix + AFTER_ALL_KEYS)
        while hits := (await self._reader.page(wanted))[0]:
            found.append(prefix + first_value(hits[0][0][len(prefix) :]))
            wanted = wanted._replace(start=found[-1] + AFTER_ALL_KEYS)
        return found

    async def newest(self, groups: list[bytes], before: Position | None, count: int) -> list[StoredTask]:
        """Return the ``count`` newest tasks of these groups before a position."""
        readers = [self.tasks(group, before) for group in groups]
        firsts = await asyncio.gather(*[anext(reader, None) for reader in readers])
        heads = {reader: task for reader, task in zip(readers, firsts, strict=True) if task is not None}
        positions = {reader: task.position for reader, task in heads.items()}
        tasks: list[StoredTask] = []
        while positions and len(tasks) < count:
            reader = max(positions, key=positions.__getitem__)
            tasks.append(heads[reader])
            following = await anext(reader, None)
            if following is None:
                del positions[reader]
            else:
                heads[reader] = following
                positions[reader] = following.position
        return tasks

    async def tasks(self, group: bytes, before: Position | None = None) -> AsyncIterator[StoredTask]:
        """Iterate over a group, the newest first. The first reads are short, because a merge needs few of most."""
        after = None if before is None else (group + encode_value(before[0], ["number"]), before[1])
        wanted = IndexRange(KIND, self._name, group, group + AFTER_ALL_KEYS, 1, True, after)
        has_more = True
        while has_more:
            hits, has_more = await self._reader.page(wanted)
            for _, name, state in hits:
                if state is not None and state["request"]:
                    yield StoredTask(name, state["request"], state["progress"])
            if has_more:
                wanted = wanted._replace(count_max=min(PAGE_GROWTH * wanted.count_max, BATCH_TASKS), after=hits[-1][:2])


# --- retrying and cancelling. Both are stored at once, and a worker follows them as soon as a node runs


async def retry_task(workers: Tasks, result_id: str) -> bool:
    """Have a failed task run again, with its progress reset; return False if there is no such failed task."""
    found = await find_task(result_id) if ID.fullmatch(result_id) else None
    return found is not None and await _retry(workers, StoredTask(result_id, *found))


async def cancel_task(workers: Tasks, result_id: str) -> bool:
    """Have an unfinished task fail with JobCancelled; return False if there is none. A thread is not interrupted."""
    if not ID.fullmatch(result_id):
        return False
    for letter, task in [each async for each in _letters(result_id)]:
        if await _cancel_letter(letter, task):
            return True
    found = await find_task(result_id)
    return found is not None and await _cancel(workers, StoredTask(result_id, *found))


async def retry_all(workers: Tasks, function: str, *, queue: str | None = None) -> int:
    """Retry the failed tasks of a function, but not those that somebody has cancelled; return their number."""
    index = TaskIndex(workers)
    groups = await index.groups(("FAILED",), queue, function)
    failed = (task for group in groups async for task in index.tasks(group) if not task.is_cancelled)
    return await _count(partial(_retry, workers, task) async for task in failed)


async def cancel_all(workers: Tasks, function: str, *, queue: str | None = None) -> int:
    """Cancel the unfinished tasks of a function; return their number.

    It follows a task's way from a letter to its run, so none slips through. One that moves on may be counted twice.
    """
    index = TaskIndex(workers)
    await index.groups(("READY",), None, function)  # IndexNotReady is raised before anything is cancelled
    count = await _count(
        partial(_cancel_letter, letter, task)
        async for letter, task in _letters()
        if task.matches("READY", queue, function)
    )
    for status in ("READY", "RUNNING"):
        groups = await index.groups((status,), queue, function)
        count += await _count(partial(_cancel, workers, task) for group in groups async for task in index.tasks(group))
    return count


async def _count(actions: AsyncIterator[Callable[[], Awaitable[bool]]]) -> int:
    """Run the actions in batches, which share their commits. Return how many have had an effect."""
    count = 0
    batch = []
    async for action in actions:
        batch.append(action)
        if len(batch) == BATCH_TASKS:
            count += sum(await asyncio.gather(*[each() for each in batch]))
            batch = []
    return count + sum(await asyncio.gather(*[each() for each in batch]))


async def _retry(workers: Tasks, task: StoredTask) -> bool:
    """A task that was cancelled, or that has failed on release 0.3, has no failed job, and gets a new one."""
    if task.progress.get("status") != "FAILED":
        return False
    writer = current_writer()
    key = Key(KIND, task.id)
    saved = await writer.read(key)
    job_ids = [job.info.id async for job in jobs_of_worker(writer.store, key, saved.state, JobFilter("failed"))]
    await workers[task.id].retry.enqueue(task.progress.get("last_attempted_at"), job_ids[0] if job_ids else None)
    return True


async def _cancel(workers: Tasks, task: StoredTask) -> bool:
    if "finished_at" in task.progress:
        return False
    await workers[task.id].run.cancel.enqueue()
    return True


async def _cancel_letter(letter: Letter, task: StoredTask) -> bool:
    """Return False if the task is cancelled already, or if a node has accepted it meanwhile."""
    writer = current_writer()
    if task.progress:
        return False
    return await cancel_unstarted(writer.row_store, letter, TaskWorker.run.name, writer.clock.unix_ms())
