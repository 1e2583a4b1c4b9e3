"""Commands of a handler to the existing jobs of its server. ``method`` is a job's name, or None for any."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

from zmqcluster.core import encode
from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.jobs.failed_jobs import discard_failed, find_failed, reopen_failed
from zmqcluster.otp.durable.jobs.host import ServerJobs
from zmqcluster.otp.durable.jobs.record import (
    WAIT,
    FailedJob,
    Job,
    Outcome,
    StepRecord,
    encode_bounded,
    encode_name,
    row_name,
)
from zmqcluster.otp.durable.jobs.signals import EARLY_MAX, checked_signal
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["accept", "cancel", "check_id", "discard", "is_named", "retry", "signal"]

log = logging.getLogger("zmqcluster.durable")

TOO_EARLY = "%s %r: the job %s (%s) keeps %d signals for which it has not waited yet, and does not take %r"


def check_id(job_id: object) -> None:
    if not isinstance(job_id, str):
        raise ConfigError(f"a job is named by the id that start() has returned, a str, not {job_id!r:.80}")


def is_named(cls: type[Any], saved_name: str, method: str | None) -> bool:
    """Whether a saved job is one of ``method``. A renamed job has its former name as an alias."""
    return method in (None, saved_name) or getattr(cls, saved_name, 0) is getattr(cls, method or "", None)


def _unfinished(state: SavedState, method: str | None, job_id: str | None) -> list[Job]:
    """Return the unfinished jobs that a command is meant for."""
    if job_id is None:
        jobs = Job.all(state.extra_fields)
    else:
        check_id(job_id)
        job = Job.find(state.extra_fields, job_id)
        jobs = [] if job is None else [job]
    return [job for job in jobs if is_named(state.fields.cls, job.name, method)]


def cancel(state: SavedState, method: str | None, job_id: str | None = None) -> bool:
    """End an unfinished job, or all of them; return whether there was one."""
    host = state.feature(ServerJobs)
    jobs = _unfinished(state, method, job_id)
    for job in jobs:
        host.end(job, Outcome(job.name, "cancelled"), host.attempts.get(job.id))
    host.on_change()
    return bool(jobs)


def signal(state: SavedState, method: str | None, name: str, value: object = None, job_id: str | None = None) -> bool:
    """Give a signal to one unfinished job, or to all; return whether one has taken it."""
    name = checked_signal(name)
    host = state.feature(ServerJobs)
    now_ms = state.writer.clock.unix_ms()
    record = StepRecord("signal", 0, WAIT, now_ms, encode_bounded("the value of the signal {!r}", name, value))
    takers = [job for job in _unfinished(state, method, job_id) if _takes(state, job, name, now_ms)]
    if not takers:  # nothing has changed, so a letter can be refused without a restart
        return False
    writes = state.pending_rows().reserve(len(takers) * len(record.value), "the signal", name)
    if tracing.tracer is not None:
        record = record._replace(trace=tracing.tracer.send(tracing.Destination("signal", state.store_key, name)))
    row = encode(tuple(record) if record.trace else record[:5])
    for job in takers:
        is_awaited = name in job.awaited_signals
        step = job.take_signal(name)
        host.put_row(job, encode_name(row_name("signal", step)), row)
        writes.callbacks.append(partial(host.on_signal, job.id, step, record))
        if is_awaited and job.status == "suspended":
            host.resume_soon(job)
    host.on_change()
    return True


def _takes(state: SavedState, job: Job, name: str, now_ms: int) -> bool:
    if not job.has_no_room_for(name):
        return job.takes_signal(name, now_ms)
    if state.writer.may_log((state.store_key.kind, job.name, TOO_EARLY)):
        log.warning(TOO_EARLY, *state.store_key, job.name, job.id, EARLY_MAX, name)
    return False


def accept(state: SavedState, method: str | None, job_id: str | None = None) -> bool:
    """Resume a held job, or all, with the saved results whatever their arguments were; return whether there was one."""
    host = state.feature(ServerJobs)
    held = [job for job in _unfinished(state, method, job_id) if job.was_held]
    for job in held:
        job.accept_steps()
        if job.status == "waiting":  # else it is making another try
            host.resume_soon(job)
    host.on_change()
    return bool(held)


async def retry(
    state: SavedState, method: str | None, job_id: str, from_step: str | None = None, force: bool = False
) -> bool:
    """Continue a failed job; return whether there was one. Raises ConfigError, UsageError and TooManyJobs."""
    if not isinstance(from_step, str | None) or not isinstance(force, bool):
        raise ConfigError(f"from_step is the name of a step, and force a bool, not {from_step!r:.80} and {force!r:.80}")
    if (job := await _failed(state, method, job_id)) is None:
        return False
    jobs = state.feature(ServerJobs)
    jobs.check_room()
    if (reopened := await reopen_failed(state, job_id, job, from_step, force)) is None:
        return False
    jobs.resume_soon(reopened)
    jobs.on_change()
    return True


async def discard(state: SavedState, method: str | None, job_id: str) -> bool:
    """Delete a failed job; return whether there was one."""
    if (job := await _failed(state, method, job_id)) is not None:
        discard_failed(state, job_id, job)
        state.feature(ServerJobs).on_change()
    return job is not None


async def _failed(state: SavedState, method: str | None, job_id: str) -> FailedJob | None:
    check_id(job_id)
    job = await find_failed(state, job_id)
    return job if job is not None and is_named(state.fields.cls, job.record.name, method) else None
