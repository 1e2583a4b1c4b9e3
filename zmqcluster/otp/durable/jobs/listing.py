"""Descriptions of unfinished jobs, also from a stored state and its rows, without the classes of the program."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import replace
from typing import Any

from zmqcluster.otp.durable.jobs.permits.records import awaited_limits, only_waits
from zmqcluster.otp.durable.jobs.signals import Signals
from zmqcluster.otp.durable.jobs.stored_format import (
    ERRORS,
    JOBS,
    NEVER_MS,
    PERMITS,
    RETRYING,
    SIGNALS,
    FailedJob,
    JobRecord,
    Status,
    StepRecord,
    Tries,
    row_range,
    step_name,
)
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.reader import RowReader
from zmqcluster.otp.durable.state_entries import entry_of
from zmqcluster.otp.server.job_info import JobInfo, StepInfo
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key

__all__ = [
    "JobInfo",
    "StepInfo",
    "info_of",
    "info_of_failed",
    "infos_of",
    "inline_rows",
    "job_rows",
    "jobs_in",
    "records_in",
    "saved_jobs",
    "status_of",
    "with_steps",
]


def status_of(saved: Status, wake_ms: int, details: dict[str, Any] | None) -> tuple[Any, Sequence[str]]:
    """Return the status of an unfinished job, and the signals that it awaits.

    Its saved status only says whether it has an attempt, which may be waiting.
    """
    if not details:
        return saved, ()
    signals = Signals(details).awaited() if SIGNALS in details else ()
    if RETRYING in details and saved != "waiting":
        is_left_over = saved == "sleeping" and wake_ms > _tries_of(details).retry_ms  # the step has succeeded on 0.2
        return saved if is_left_over else "retrying", signals
    is_waiting = signals or (PERMITS in details and only_waits(details))
    return "suspended" if is_waiting and saved == "running" else saved, signals


def _tries_of(details: dict[str, Any]) -> Tries:
    return Tries(*details[RETRYING][1 : 1 + len(Tries._fields)])


def info_of(job_id: str, record: JobRecord) -> JobInfo:
    """Return an unfinished job."""
    wake_ms = None if record.status == "running" or record.wake_ms >= NEVER_MS else record.wake_ms
    job = JobInfo(job_id, record.name, record.status, record.attempt, record.started_ms, wake_ms, record.problem)
    if not (details := record.details):
        return job
    errors = tuple(map(tuple, details.get(ERRORS, ())))
    status, signals = status_of(record.status, record.wake_ms, details)
    job = replace(job, status=status, signals=tuple(signals), earlier_errors=errors, limits=awaited_limits(details))
    if RETRYING in details and status != "sleeping":
        step, tries = details[RETRYING][0], _tries_of(details)
        job = replace(job, step=step, tries=tries.failed_count, error_type=tries.error_type, error=tries.text)
        return job if job.status == "waiting" else replace(job, wake_ms=tries.retry_ms)
    return job


def info_of_failed(job_id: str, failed: FailedJob) -> JobInfo:
    job = replace(info_of(job_id, failed.record), status="failed", wake_ms=None, signals=(), failed_ms=failed.failed_ms)
    step = failed.steps[0].decode(errors="replace") if failed.steps else ""
    return replace(job, step=step, tries=failed.tries_count, error_type=failed.error_type, error=failed.text)


def infos_of(table: dict[str, list[Any]]) -> list[JobInfo]:
    """Return the jobs in the entry JOBS of a state."""
    return [info_of(job_id, JobRecord.of(entry)) for job_id, entry in table.items()]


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
        if name and (step := StepRecord.of(row)).status not in ("signal", "tries"):
            steps[step.number, name] = StepInfo(step_name(name, step), step.status, step.at_ms, len(step.value))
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
