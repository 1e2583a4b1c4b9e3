"""The pages of ``Workers.jobs``: from this node's store, or through a host if it has none."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from zmqcluster.otp.durable.indexes.hosts import hosted_classes
from zmqcluster.otp.durable.indexes.reader import ask_any_host
from zmqcluster.otp.durable.job_search.job_filter import JobFilter
from zmqcluster.otp.durable.job_search.search import START, JobSearch, Position
from zmqcluster.otp.durable.jobs.listing import JobInfo
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.remote.exported_functions import remote

__all__ = ["find_jobs"]

PAGE_ITEMS = 1_000  # states and jobs. A page ends with a whole worker
JobPage = tuple[list[tuple[str, JobInfo]], Position | None]


async def find_jobs(kind: str, wanted: JobFilter) -> AsyncIterator[tuple[str, JobInfo]]:
    after: Position | None = START
    while after is not None:
        if node().store is None:
            jobs, after = await ask_any_host(kind, JOBS, page_for_client, kind, tuple(wanted), after)
        else:
            jobs, after = await _page(kind, wanted, after)
        for each in jobs:
            yield each


async def _page(kind: str, wanted: JobFilter, after: Position) -> JobPage:
    writer = current_writer()
    writer.check_stores()
    search = JobSearch(writer.store, kind, wanted, writer.clock.unix_ms())
    try:
        return await _read(search, after)
    except TimeoutError:
        raise
    except OSError:  # an idle connection fails once after a restart of the database
        return await _read(search, after)


async def _read(search: JobSearch, after: Position) -> JobPage:
    jobs: list[tuple[str, JobInfo]] = []
    states_count = 0
    async for position, saved in search.visits(after):
        jobs += [(job.key.name, job.info) async for job in search.jobs_at(position, saved)]
        states_count += 1
        if states_count + len(jobs) >= PAGE_ITEMS:
            return jobs, position
    return jobs, None


@remote(name="zmqcluster.jobs:page")
async def page_for_client(kind: str, wanted: tuple[Any, ...], after: Position) -> JobPage | str | None:
    """It answers as ``ask_any_host`` expects."""
    try:
        return await _page(kind, JobFilter(*wanted), after) if kind in hosted_classes() else None
    except OSError as problem:
        return str(problem)
