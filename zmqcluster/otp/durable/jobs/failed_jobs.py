"""The failed jobs of one running server. Each is a row, beside the rows of its steps; the state only counts them."""

from __future__ import annotations

import math
from typing import Any

from zmqcluster.constants import KEEP_FAILED_JOBS_S
from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable.expiry.subject import EXPIRY
from zmqcluster.otp.durable.jobs.listing import job_rows
from zmqcluster.otp.durable.jobs.record import (
    FAILED,
    FAILURES,
    JOBS,
    FailedJob,
    Job,
    encode_name,
    is_job_id,
    row_key,
    row_range,
)
from zmqcluster.otp.durable.jobs.retry_plan import plan_retry
from zmqcluster.otp.durable.reply_rows import window_s_of
from zmqcluster.otp.durable.rows.collection import key_after, reader_of
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.process import is_duration

__all__ = ["discard_failed", "find_failed", "keep_failed", "keep_s_of", "reopen_failed"]


def keep_s_of(fields: Any) -> float:
    """Return ``keep_failed_jobs_s`` of a class, also if it is annotated like an attribute. Raises ConfigError."""
    keep_s = fields.defaults.get("keep_failed_jobs_s", getattr(fields.cls, "keep_failed_jobs_s", KEEP_FAILED_JOBS_S))
    if keep_s is not None and not is_duration(keep_s):
        name = fields.cls.__qualname__
        raise ConfigError(f"{name}.keep_failed_jobs_s is a number of seconds, or None for ever, not {keep_s!r:.80}")
    return math.inf if keep_s is None else float(keep_s)


def keep_failed(state: SavedState, job_id: str, job: FailedJob) -> None:
    """Add a job to the running handler's change."""
    number = state.extra_fields[FAILURES] = state.extra_fields.get(FAILURES, 0) + 1
    job = job._replace(number=number)
    state.pending_rows().writes().put(FAILED, job_id.encode(), job.to_row())
    _count(state, job, 1)


async def find_failed(state: SavedState, job_id: str) -> FailedJob | None:
    """Return a failed job, unless the running handler has retried or discarded it."""
    if FAILED not in state.extra_fields or not is_job_id(job_id):
        return None
    key = job_id.encode()
    rows, _ = await reader_of(state).page(FAILED, key, key_after(key), 1)
    return FailedJob.of(rows[0][1]) if rows and not _is_removed(state, job_id) else None


def _is_removed(state: SavedState, job_id: str) -> bool:
    unsettled = state.pending_rows().unsettled
    is_retried = job_id in state.extra_fields.get(JOBS, ())
    return is_retried or (unsettled is not None and (FAILED, job_id.encode()) in unsettled.written)


def discard_failed(state: SavedState, job_id: str, job: FailedJob) -> None:
    _remove(state, job_id, job)
    if job.record.has_stored_rows:
        state.pending_rows().writes().delete_range(JOBS, *row_range(job_id))


async def reopen_failed(
    state: SavedState, job_id: str, job: FailedJob, from_step: str | None, force: bool
) -> Job | None:
    """Return the record with which a job continues. If it raises UsageError, nothing has changed."""
    rows = {name: row async for name, row in job_rows(reader_of(state), job_id, job.record)}
    if _is_removed(state, job_id):  # by another task of the handler
        return None
    now_ms = state.writer.clock.unix_ms()
    plan = plan_retry(job, rows, from_step, now_ms, None if force else window_s_of(state.fields), repeat=True)
    if job.record.has_stored_rows:
        for name in map(encode_name, plan.rows):
            state.pending_rows().writes().put(JOBS, row_key(job_id, name), None)
    _remove(state, job_id, job)
    return Job.retry(state.extra_fields, job_id, job, plan, now_ms)


def _remove(state: SavedState, job_id: str, job: FailedJob) -> None:
    state.pending_rows().writes().put(FAILED, job_id.encode(), None)
    _count(state, job, -1)
    if FAILED not in state.extra_fields:
        state.put(EXPIRY, FAILED, None)


def _count(state: SavedState, job: FailedJob, change: int) -> None:
    count = state.extra_fields.get(FAILED, {}).get(job.record.name, 0) + change
    state.put(FAILED, job.record.name, count if count > 0 else None)
