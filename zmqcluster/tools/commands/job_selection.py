"""JobSelection: the jobs that the command ``jobs`` is meant for, in the three places where the store has them.

    a letter ──> a record in its worker's state ──> an outcome

Read them in this order, so that a job which moves on meanwhile is not missed.
"""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from dataclasses import replace

from zmqcluster.durable.indexes.job_search import JobFilter, JobSearch, SavedJob, jobs_of_worker
from zmqcluster.durable.jobs.history import EndedJob, ended_jobs
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.jobs.unstarted import Unstarted, unstarted_work
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key
from zmqcluster.tools.commands.command import Options
from zmqcluster.tools.monitoring.open_work.known_starts import TASKS, known_start, task_result

ENDED_STATUSES = ("done", "cancelled")


class JobSelection:
    """``others_count`` is the number of letters that ``unstarted`` has passed, and that are no starts."""

    def __init__(self, store: RowStore, wanted: JobFilter, options: Options, now_ms: int) -> None:
        self._store = store
        self._wanted = wanted
        self._options = options
        self._now_ms = now_ms
        self._key = None if options.key is None else Key(options.kind, options.key)
        self.others_count = 0

    async def unstarted(self) -> AsyncIterator[tuple[Unstarted, JobInfo, str]]:
        """Iterate over the jobs that are still letters, each with its description and its method."""
        if not self._wanted.may_be_unstarted:
            return
        options = self._options
        cancels = options.repair == "cancel"
        works = unstarted_work(self._store, options.kind, self._now_ms, options.key, finds_duplicates=cancels)
        async for work in works:
            start = known_start(work)
            if start is None:
                self.others_count += 1
            elif self._matches(info := work.info(start.name), start.method):
                yield work, info, start.method

    async def saved(self) -> AsyncIterator[SavedJob]:
        """Iterate over the unfinished and failed jobs. A cancellation spares failed ones, unless it names them."""
        options = self._options
        spares_failed = options.repair == "cancel" and self._wanted.status is None and options.id is None
        async for job in self._saved(self._wanted):
            if not (spares_failed and job.failure):
                yield job

    async def held(self) -> AsyncIterator[SavedJob]:
        """A held job is tried again from time to time, and has another status for that moment. Jobs are repeated."""
        for status in ("waiting", "interrupted", "running", "waiting"):
            async for job in self._saved(self._wanted._replace(status=status)):
                if status == "waiting" or job.record.was_held:
                    yield job

    async def _saved(self, wanted: JobFilter) -> AsyncIterator[SavedJob]:
        if self._key is None:
            jobs = JobSearch(self._store, self._options.kind, wanted, self._now_ms).jobs()
        else:
            jobs = jobs_of_worker(self._store, self._key, await self._state_of(self._key), wanted)
        async for job in jobs:
            if self._options.id in (None, job.info.id):
                yield job

    async def ended(self) -> AsyncGenerator[EndedJob]:
        """Iterate over the jobs of one worker that have ended, and are not kept as failed."""
        key = self._key
        if key is None or self._wanted.status not in (None, *ENDED_STATUSES):
            return
        state = await self._state_of(key)
        # A failure is not the end of a job that is kept, or that was retried.
        superseded = set(records_in(state))
        superseded.update([job.info.id async for job in jobs_of_worker(self._store, key, state, JobFilter("failed"))])
        async with aclosing(ended_jobs(self._store, key, state, self._options.id)) as jobs:
            async for job in jobs:
                if job.info.id in superseded:
                    continue
                superseded.add(job.info.id)
                info = replace(job.info, status="discarded") if job.info.status == "failed" else job.info
                result = task_result(state) if key.kind == TASKS and info.status == "done" else job.result
                if self._matches(info, job.method):
                    yield job._replace(info=info, result=result)

    async def _state_of(self, key: Key) -> bytes | None:
        return (await self._store.load([key]))[0].state

    def _matches(self, job: JobInfo, method: str) -> bool:
        return self._wanted.matches(job, method) and self._options.id in (None, job.id)
