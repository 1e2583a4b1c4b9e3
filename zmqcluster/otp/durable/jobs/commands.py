"""Commands of a handler to the existing jobs of its server. ``method`` is a job's name, or None for any."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

from zmqcluster.core import encode
from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.jobs.entry import NAME, STATUS, details_of, put_row
from zmqcluster.otp.durable.jobs.failed_jobs import discard_failed, find_failed, reopen_failed
from zmqcluster.otp.durable.jobs.server_jobs import ServerJobs
from zmqcluster.otp.durable.jobs.signals import EARLY_MAX, Signals, checked_signal
from zmqcluster.otp.durable.jobs.stored_format import (
    ACCEPTED,
    HELD_AT,
    JOBS,
    WAIT,
    FailedJob,
    JobRecord,
    Outcome,
    StepRecord,
    encode_bounded,
    encode_name,
    row_name,
)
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


def _unfinished(state: SavedState, method: str | None, job_id: str | None) -> dict[str, list[Any]]:
    if job_id is not None:
        check_id(job_id)
    table = state.extra_fields.get(JOBS, {})
    ids = table if job_id is None else [job_id] if job_id in table else []
    return {each: table[each] for each in ids if is_named(state.fields.cls, table[each][NAME], method)}


def cancel(state: SavedState, method: str | None, job_id: str | None = None) -> bool:
    """End an unfinished job, or all of them; return whether there was one."""
    jobs, found = state.feature(ServerJobs), _unfinished(state, method, job_id)
    for each, entry in found.items():
        jobs.end(each, Outcome(entry[NAME], "cancelled"), jobs.attempts.get(each))
    jobs.on_change()
    return bool(found)


def signal(state: SavedState, method: str | None, name: str, value: object = None, job_id: str | None = None) -> bool:
    """Give a signal to one unfinished job, or to all; return whether one has taken it."""
    name, jobs, now_ms = checked_signal(name), state.feature(ServerJobs), state.writer.clock.unix_ms()
    record = StepRecord("signal", 0, WAIT, now_ms, encode_bounded("the value of the signal {!r}", name, value))
    found = _unfinished(state, method, job_id).items()
    takers = {each: entry for each, entry in found if _takes(state, each, entry, name, now_ms)}
    if not takers:  # nothing has changed, so a letter can be refused without a restart
        return False
    writes = state.pending_rows().reserve(len(takers) * len(record.value), "the signal", name)
    if (tracer := tracing.tracer) is not None:
        record = record._replace(trace=tracer.send(tracing.Destination("signal", state.store_key, name)))
    row = encode(tuple(record) if record.trace else record[:5])
    for each, entry in takers.items():
        signals = Signals(details_of(entry))
        is_awaited, step = name in signals.awaited(), signals.take(name)
        put_row(state, each, entry, encode_name(row_name("signal", step)), row)
        writes.callbacks.append(partial(jobs.on_signal, each, step, record))
        if is_awaited and entry[STATUS] == "suspended":
            jobs.resume_soon(each, entry)
    jobs.on_change()
    return True


def _takes(state: SavedState, job_id: str, entry: list[Any], name: str, now_ms: int) -> bool:
    signals = Signals(JobRecord.of(entry).details or {})
    if (is_full := signals.is_full_for(name)) and state.writer.may_log((state.store_key.kind, entry[NAME], TOO_EARLY)):
        log.warning(TOO_EARLY, *state.store_key, entry[NAME], job_id, EARLY_MAX, name)
    return not is_full and signals.takes(name, now_ms)


def accept(state: SavedState, method: str | None, job_id: str | None = None) -> bool:
    """Resume a held job, or all, with the saved results whatever their arguments were; return whether there was one."""
    jobs = state.feature(ServerJobs)
    found = _unfinished(state, method, job_id).items()
    held = {each: entry for each, entry in found if HELD_AT in (JobRecord.of(entry).details or ())}
    for each, entry in held.items():
        details = details_of(entry)
        details[ACCEPTED] = max(details[HELD_AT], details.get(ACCEPTED, 0))
        if entry[STATUS] == "waiting":  # else it is making another try
            jobs.resume_soon(each, entry)
    jobs.on_change()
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
    if (record := await reopen_failed(state, job_id, job, from_step, force)) is None:
        return False
    entry = list(record)
    state.put(JOBS, job_id, entry)
    jobs.resume_soon(job_id, entry)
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
