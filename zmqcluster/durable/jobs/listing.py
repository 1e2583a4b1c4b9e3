"""Descriptions of jobs for programs and people: a JobInfo from the record of a job, and its steps from its rows.

These functions need no class of the program, so tools can use them on any stored state. The first rows of a job are
inline, which means in its record, and later ones are in the store's table.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

from zmqcluster.durable.jobs.record import FailedJob, JobRecord, records_in, records_of
from zmqcluster.durable.jobs.row_format import StepRecord, decode_name, row_range, step_name
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.state.state_format import JOBS, NEVER_MS
from zmqcluster.otp.server.job_info import JobInfo, StepInfo


def info_of(job_id: str, record: JobRecord) -> JobInfo:
    """Describe an unfinished job."""
    has_wake_time = record.status != "running" and record.wake_ms < NEVER_MS
    job = JobInfo(
        id=job_id,
        name=record.shown_name,
        status=record.shown_status,
        attempt=record.attempt,
        started_ms=record.started_ms,
        wake_ms=record.wake_ms if has_wake_time else None,
        problem=record.problem,
        signals=tuple(record.awaited_signals),
        earlier_errors=record.earlier_errors,
        limits=record.awaited_limits,
    )
    if record.retrying is None or job.status == "sleeping":
        return job
    step, tries = record.retrying
    job = replace(job, step=step, tries=tries.failed_count, error_type=tries.error_type, error=tries.text)
    return job if job.status == "waiting" else replace(job, wake_ms=tries.retry_ms)


def info_of_failed(job_id: str, failed: FailedJob) -> JobInfo:
    """Describe a failed job."""
    return replace(
        info_of(job_id, failed.record),
        status="failed",
        wake_ms=None,
        signals=(),
        failed_ms=failed.failed_ms,
        step=failed.steps[0].decode(errors="replace") if failed.steps else "",
        tries=failed.tries_count,
        error_type=failed.error_type,
        error=failed.text,
    )


def infos_of(entries: Mapping[str, Any], is_wanted: Callable[[str], bool]) -> list[JobInfo]:
    """Describe the unfinished jobs with a wanted method, of a running server whose state has these ``zc.*`` entries."""
    return [info_of(job_id, record) for job_id, record in records_of(entries).items() if is_wanted(record.name)]


def jobs_in(state: bytes | None) -> list[JobInfo]:
    """Describe the unfinished jobs of a stored state, without their steps. Raises DecodeError."""
    return [info_of(job_id, record) for job_id, record in records_in(state).items()]


def with_steps(job: JobInfo, rows: Iterable[tuple[str, bytes]]) -> JobInfo:
    """Return a job with the steps in its rows, which are those of ``job_rows``, in the order of their ends."""
    steps: dict[tuple[int, str], StepInfo] = {}
    for name, row in rows:
        if not name:  # the arguments
            continue
        step = StepRecord.of(row)
        if step.status not in ("signal", "tries"):
            steps[step.number, name] = StepInfo(step_name(name, step), step.status, step.at_ms, len(step.value))
    return replace(job, steps=tuple(steps[each] for each in sorted(steps)))


def inline_rows(record: JobRecord) -> dict[str, bytes]:
    """Return the rows in a job's record, by the names that ``job_rows`` gives them."""
    return {decode_name(name): row for name, row in record.inline.items()}


async def job_rows(reader: RowReader, job_id: str, record: JobRecord) -> AsyncIterator[tuple[str, bytes]]:
    """Iterate over the names and rows of a job's steps. The row of its arguments has the empty name."""
    for name, row in inline_rows(record).items():
        yield name, row
    if record.has_stored_rows:
        prefix, end = row_range(job_id)
        async for key, row in reader.scan(JOBS, (prefix, end)):
            yield key[len(prefix) :].decode(errors="surrogatepass"), row
