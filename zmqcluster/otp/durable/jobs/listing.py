"""Descriptions of unfinished jobs, also from a stored state and its rows, without the classes of the program."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass, replace
from typing import Any

from zmqcluster.core import message
from zmqcluster.otp.durable.jobs.stored_format import JOBS, JobRecord, Status, StepRecord, row_range
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.reader import RowReader
from zmqcluster.otp.durable.state_entries import entry_of
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key

__all__ = [
    "JobInfo",
    "StepInfo",
    "infos_of",
    "inline_rows",
    "job_rows",
    "jobs_in",
    "records_in",
    "saved_jobs",
    "with_steps",
]


@message(tag="durable.step")
@dataclass(frozen=True, slots=True)
class StepInfo:
    """A finished step. ``status`` is "done", "failed" or "sleep"; ``at_ms`` is the Unix time at which it was saved."""

    name: str
    status: str
    at_ms: int
    size_bytes: int


@message(tag="durable.job")
@dataclass(frozen=True, slots=True)
class JobInfo:
    """An unfinished job. Times are Unix times in ms.

    Attributes:
        name: that of its method.
        status: "running"; "sleeping" in ``zc.sleep``; "interrupted" by a loss or a shutdown; or "waiting" for a release
            that can run it, and ``problem`` says why.
        wake_ms: when its next attempt is due; None while it runs.
        steps: the finished ones, only in a listing that is read from the store.
    """

    id: str
    name: str
    status: Status
    attempt: int
    started_ms: int
    wake_ms: int | None = None
    problem: str = ""
    steps: tuple[StepInfo, ...] = ()


def infos_of(table: dict[str, list[Any]]) -> list[JobInfo]:
    """Return the jobs in the entry JOBS of a state."""
    infos = []
    for job_id, entry in table.items():
        name, status, attempt, started_ms, wake_ms, _, problem, *_ = JobRecord.of(entry)
        infos.append(
            JobInfo(job_id, name, status, attempt, started_ms, None if status == "running" else wake_ms, problem)
        )
    return infos


def jobs_in(state: bytes | None) -> list[JobInfo]:
    """Return the unfinished jobs of a stored state, without their steps. Raises DecodeError."""
    return infos_of(entry_of(state, JOBS) or {})


def records_in(state: bytes | None) -> dict[str, JobRecord]:
    """Return the records of the unfinished jobs of a stored state, by id. Raises DecodeError."""
    return {job_id: JobRecord.of(entry) for job_id, entry in (entry_of(state, JOBS) or {}).items()}


async def saved_jobs(store: RowStore, key: Key, state: bytes | None) -> list[JobInfo]:
    """Return the unfinished jobs of a stored state, with the steps that they have now. Raises DecodeError, OSError."""
    reader, records = RowReader(store, key, entry_of(state, LIFE) or 0), records_in(state)
    return [
        with_steps(job, [each async for each in job_rows(reader, job.id, records[job.id])]) for job in jobs_in(state)
    ]


def with_steps(job: JobInfo, rows: Iterable[tuple[str, bytes]]) -> JobInfo:
    """Return a job with the steps in its rows, which are those of ``job_rows``."""
    steps: dict[tuple[int, str], StepInfo] = {}
    for name, row in rows:
        if name:
            step = StepRecord.of(row)
            steps[step.number, name] = StepInfo(name, step.status, step.at_ms, len(step.value))
    return replace(job, steps=tuple(steps[each] for each in sorted(steps)))


def inline_rows(record: JobRecord) -> dict[str, bytes]:
    """Return the rows in a job's record, by the names that ``job_rows`` gives them."""
    return {name.decode("utf-8", "surrogatepass"): row for name, row in (record.inline or {}).items()}


async def job_rows(reader: RowReader, job_id: str, record: JobRecord) -> AsyncIterator[tuple[str, bytes]]:
    """Iterate over the names and rows of a job's steps. The row of its arguments has the empty name."""
    for name, row in inline_rows(record).items():
        yield name, row
    if record.room_bytes < 0:
        prefix, end = row_range(job_id)
        async for key, row in reader.scan(JOBS, (prefix, end)):
            yield key[len(prefix) :].decode(errors="surrogatepass"), row
