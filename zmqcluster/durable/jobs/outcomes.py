"""Outcomes of jobs that have ended, the records of failed jobs, and the letters that tell a server of an end.

All three commit with the end of the job.

The outcome is the result or the error, which callers wait for, and the job's history. Outcomes are rows, in
generations. The previous generation is kept until the current one is KEPT_MS old. The node's sweep measures that time
once it has marked the server. Until then the next job that ends does so, by the wall clock, because a short-lived node
never sweeps. So an outcome is kept for at least a day. It is found by its worker and its id: there is no index over all
of them.

A failed job is also kept whole, until it is retried, is discarded or expires. It is a row, beside the rows of its
steps. The state only counts such jobs.

A class with ``handle_job_ended`` gets a letter for each job that fails or is cancelled. The sender of that letter is
the job. So one that keeps failing delays no other letter, and is parked instead of being returned.

A signal that the job has taken, but whose value its code has not received, leaves a warning.
"""

import asyncio
import logging
import math
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.core import Call, NoReply, caller, current_scheduler, decode, encode
from zmqcluster.durable.commit.pending_rows import LIFE, WriteSet
from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.listing import info_of, info_of_failed
from zmqcluster.durable.jobs.record import ENDED, FAILED, FAILURES, FailedJob, Job, LastError
from zmqcluster.durable.jobs.row_format import Outcome, is_job_id, row_range
from zmqcluster.durable.jobs.signals import signal_of
from zmqcluster.durable.jobs.unstarted import find_letter, may_be_letter
from zmqcluster.durable.mail.inbox import MailHint
from zmqcluster.durable.mail.letter import CLOCK, new_body, new_letter
from zmqcluster.durable.rows.collection import RowReader, delete_later, key_after, reader_of
from zmqcluster.durable.state.agenda import misfit
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import EXPIRY, JOBS, entry_of
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.errors import ConfigError, NotSaved, Refusal
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.otp.server.server_classes import alike
from zmqcluster.runtime.process import is_duration, send, spawn
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key

log = logging.getLogger("zmqcluster.durable")

KEPT_MS = 86_400_000
POLL_S = 30.0  # a caller is told to ask again after at most this time, so one that has left is not kept
UNKNOWN = ()  # the reply for a job without an outcome, beside None for one that is unfinished
NO_REPLY = NoReply()

TELL_END = "@job ended"  # the typed method of the letter
HANDLER = "handle_job_ended"

NOT_RECEIVED = "%s %r: the job %s (%s) had taken the signal %r, but %s"
ENDS_WITHOUT_SIGNAL = {
    "done": "has ended without receiving it. The signal is lost",
    "cancelled": "was cancelled before it received it. The signal is lost",
    "failed": "has failed before it received it. The signal is lost unless the job is retried",
}


# --- outcomes


def outcome_key(generation: int, job_id: str = "") -> bytes:
    return generation.to_bytes(8) + job_id.encode()


def kept_generations(entry: list[int] | None) -> list[int]:
    """Return the generations that may have outcomes, the current one first. ``entry`` is ENDED of a state."""
    if entry is None:
        return []
    current = entry[0]
    return [current, current - 1] if current else [current]


class Outcomes:
    """The outcomes of the jobs of one running server, and the callers that wait for one."""

    __slots__ = ("_state", "_timer", "_waiting")

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._waiting: dict[str, list[Call]] = {}  # by the id of an unfinished job
        self._timer: asyncio.TimerHandle | None = None  # tells all waiting callers to ask again

    def count_waiting(self) -> int:
        """Return how many replies it has deferred."""
        return sum(not call.done() for calls in self._waiting.values() for call in calls)

    def write(self, writes: WriteSet, job_id: str, outcome: Outcome) -> None:
        """Add an outcome to the running handler's change."""
        state = self._state
        now_ms = state.writer.clock.unix_ms()
        generation, began_ms = state.extra_fields.setdefault(ENDED, [0, now_ms])
        if now_ms - began_ms >= KEPT_MS and ENDED not in state.extra_fields.get(EXPIRY, ()):  # else the sweep does this
            if generation:
                delete_later(state, ENDED, outcome_key(generation - 1), outcome_key(generation))
            generation += 1
            state.extra_fields[ENDED] = [generation, now_ms]
        writes.put(ENDED, outcome_key(generation, job_id), encode(tuple(outcome)))

    def on_committed(self, job_id: str, outcome: Outcome) -> None:
        for call in self._waiting.pop(job_id, ()):
            call.reply(tuple(outcome))

    def wait(self, job_id: str) -> Any:
        """Handle a call for an outcome. The reply is its fields, UNKNOWN, or None if the caller should ask again."""
        if job_id in self._state.extra_fields.get(JOBS, ()):
            self._defer(caller(), job_id)
        else:
            spawn(self._reply_from_store, caller(), job_id)
        return NO_REPLY

    def _defer(self, call: Call, job_id: str) -> None:
        self._waiting.setdefault(job_id, []).append(call)
        if self._timer is None:
            scheduler = current_scheduler()
            self._timer = scheduler.loop.call_later(POLL_S, self._end_poll, context=scheduler.context.copy())

    def close(self) -> None:
        """Forget the waiting calls. The server has exited, which fails them."""
        if self._timer is not None:
            self._timer.cancel()
        self._waiting = {}

    def _end_poll(self) -> None:
        waiting = self._waiting
        self._waiting = {}
        self._timer = None
        for calls in waiting.values():
            for call in calls:
                call.reply(None)

    async def _reply_from_store(self, call: Call, job_id: str) -> None:
        try:
            reply = await self._read(job_id)
            if reply == UNKNOWN and may_be_letter(job_id):
                if await self._defer_if_unstarted(call, job_id):
                    return
                reply = await self._read(job_id)  # its letter may have been handled since the first read
        except Exception as error:
            reply = Refusal(error)
        if current_scheduler().is_alive(self._state.pid):
            call.reply(reply)

    async def _defer_if_unstarted(self, call: Call, job_id: str) -> bool:
        """Let a call wait for a job whose start is still a letter. Return False if it needs a reply now."""
        state = self._state
        self._defer(call, job_id)  # first, because the job may start and end during the read
        try:
            letter = await find_letter(state.writer.row_store, state.store_key, job_id)
        except OSError:  # the caller asks again after POLL_S
            return True
        calls = self._waiting.get(job_id, [])
        is_answered = call not in calls
        if is_answered or letter is not None or job_id in state.extra_fields.get(JOBS, ()):
            return True
        calls.remove(call)
        return False

    async def _read(self, job_id: str) -> Any:
        state = self._state
        generations = kept_generations(state.extra_fields.get(ENDED)) if is_job_id(job_id) else []
        for generation in generations:
            key = outcome_key(generation, job_id)
            page = await reader_of(state).page(ENDED, key, key_after(key), 1)
            for _, row in page.items:
                return decode(row)
        failed = await find_failed(state, job_id)  # a failed job is kept for longer than its outcome
        if failed is not None:
            return failed.record.name, "failed", (failed.error_type, failed.text)
        if job_id in state.extra_fields.get(JOBS, ()):  # the job was retried meanwhile
            return None
        if not await state.is_current():  # a later instance may have the job
            raise NotSaved(*state.store_key)
        return UNKNOWN


# --- failed jobs


def keep_s_of(fields: Any) -> float:
    """Return ``keep_failed_jobs_s`` of a class, also if it is annotated like an attribute. Raises ConfigError."""
    keep_s = fields.defaults.get("keep_failed_jobs_s", getattr(fields.cls, "keep_failed_jobs_s", None))
    if keep_s is not None and not is_duration(keep_s):
        name = fields.cls.__qualname__
        raise ConfigError(f"{name}.keep_failed_jobs_s is a number of seconds, or None for ever, not {keep_s!r:.80}")
    return math.inf if keep_s is None else float(keep_s)


def keep_failed(state: SavedState, job_id: str, job: FailedJob) -> None:
    """Add a failed job, and the letter that tells of it, to the running handler's change."""
    number = state.extra_fields.get(FAILURES, 0) + 1
    state.extra_fields[FAILURES] = number
    state.pending_rows().writes().put(FAILED, job_id.encode(), job._replace(number=number).to_row())
    _count_failed(state, job, 1)
    _tell_end(state, info_of_failed(job_id, job), job.record.trace)


async def find_failed(state: SavedState, job_id: str) -> FailedJob | None:
    """Return a failed job, unless the running handler has retried or discarded it."""
    if FAILED not in state.extra_fields or not is_job_id(job_id):
        return None
    key = job_id.encode()
    rows, _ = await reader_of(state).page(FAILED, key, key_after(key), 1)
    if not rows or is_removed(state, job_id):
        return None
    return FailedJob.of(rows[0][1])


def is_removed(state: SavedState, job_id: str) -> bool:
    """Return whether a failed job that a read has found was retried or discarded by the running handler."""
    unsettled = state.pending_rows().unsettled
    is_retried = job_id in state.extra_fields.get(JOBS, ())
    return is_retried or (unsettled is not None and (FAILED, job_id.encode()) in unsettled.written)


def discard_failed(state: SavedState, job_id: str, job: FailedJob) -> None:
    """Delete a failed job with its steps."""
    remove_failed(state, job_id, job)
    if job.record.has_stored_rows:
        state.pending_rows().writes().delete_range(JOBS, *row_range(job_id))


def remove_failed(state: SavedState, job_id: str, job: FailedJob) -> None:
    """Delete the row of a failed job, and leave those of its steps."""
    state.pending_rows().writes().put(FAILED, job_id.encode(), None)
    _count_failed(state, job, -1)
    if FAILED not in state.extra_fields:  # that was the last failed job, so the sweep has no age to measure
        state.put(EXPIRY, FAILED, None)


def _count_failed(state: SavedState, job: FailedJob, change: int) -> None:
    count = state.extra_fields.get(FAILED, {}).get(job.record.name, 0) + change
    state.put(FAILED, job.record.name, count if count > 0 else None)


# --- the letter for ``handle_job_ended``


def tell_cancelled(state: SavedState, job: Job) -> None:
    _tell_end(state, replace(info_of(job.id, job), status="cancelled", wake_ms=None), job.trace)


def _tell_end(state: SavedState, job: JobInfo, trace: str) -> None:
    """Add the letter to the running handler's change, if the class takes it."""
    if not state.fields.cls._handles_job_ends():
        return
    rows = state.pending_rows()
    now_ms = state.writer.clock.unix_ms()
    clock = state.extra_fields.setdefault(CLOCK, [0, 0])
    body = new_body(TELL_END, (job,), {}).replace(trace=trace)
    rows.writes().send(new_letter(Key(JOBS, job.id), rows.life, clock, state.store_key, body, now_ms))
    rows.writes().callbacks.append(lambda: hint_own_inbox(state))


def hint_own_inbox(state: SavedState) -> None:
    """Have a server read its inbox. Without ``Workers``, nothing else tells it of these letters."""
    if not awake_servers(state.store_key.kind).has_workers and state.fields.cls._handles_job_ends():
        send(state.pid, MailHint())


def warn_of_unusable_handler(cls: type[Any], base: type[Any]) -> None:
    """Log if ``handle_job_ended`` does not fit, or seems misspelled."""
    if cls._handles_job_ends():
        problem = misfit(cls.handle_job_ended, 1)
        if problem:
            log.warning("%s.%s is called with one JobInfo, and will fail: %s", cls.__qualname__, HANDLER, problem)
    elif hasattr(cls, HANDLER):
        log.warning("%s.%s is not told of ended jobs: make it a method without a decorator", cls.__qualname__, HANDLER)
    else:
        own = (name for name in dir(cls) if name.isidentifier() and name != "handle_job" and not hasattr(base, name))
        found = alike(HANDLER, own)
        if found:
            log.warning("%s.%s is not told of ended jobs: did you mean %s?", cls.__qualname__, found, HANDLER)


def warn_of_unreceived(state: SavedState, job: Job, status: str, attempt: Attempt | None) -> None:
    """Log each signal that an ending job has taken but not received. It may stand for a payment."""
    steps = set(job.unreceived_waits)
    if attempt is not None:  # the attempt knows what it has received since its last save
        steps -= attempt.received.keys()
        if status == "done":  # the job may have cancelled a wait while the wait's end was being saved
            steps.update(attempt.signals.keys() - attempt.received.keys())
    for step in sorted(steps):
        about = (*state.store_key, job.name, job.id, signal_of(step)[0], ENDS_WITHOUT_SIGNAL[status])
        state.pending_rows().writes().callbacks.append(partial(log.warning, NOT_RECEIVED, *about))


# --- the jobs of a worker that have ended. Reading them needs only the store


class EndedJob(NamedTuple):
    """A job with its outcome. The step and the error of ``info`` are the last that it has met.

    An outcome of release 0.3 has no history: ``ended_ms`` is None, and the time and the attempt in ``info`` are 0.
    """

    info: JobInfo
    method: str
    ended_ms: int | None
    result: bytes | None  # encoded; None unless the job is done


async def ended_jobs(
    store: RowStore, key: Key, state: bytes | None, job_id: str | None = None
) -> AsyncGenerator[EndedJob]:
    """Iterate over the outcomes of a stored state, or those of one job. Raises DecodeError, OSError.

    A job that has failed may have been retried since. It is then unfinished, or its later outcome has come first.
    """
    if job_id is not None and not is_job_id(job_id):
        return
    reader = RowReader(store, key, entry_of(state, LIFE) or 0)
    for generation in kept_generations(entry_of(state, ENDED)):
        first = outcome_key(generation, job_id or "")
        end = outcome_key(generation + 1) if job_id is None else key_after(first)
        async with aclosing(reader.scan(ENDED, (first, end))) as rows:
            async for row_key, row in rows:
                yield _ended_job(row_key.removeprefix(outcome_key(generation)).decode(), Outcome.of(row))


def _ended_job(job_id: str, outcome: Outcome) -> EndedJob:
    name = outcome.title or outcome.name
    info = JobInfo(job_id, name, outcome.status, outcome.attempts_count, outcome.started_ms)
    if outcome.last_error is not None:
        error = LastError(*outcome.last_error[: len(LastError._fields)])
        info = replace(info, step=error.step, tries=error.tries_count, error_type=error.error_type, error=error.text)
    elif outcome.status == "failed":
        info = replace(info, error_type=outcome.value[0], error=outcome.value[1])
    return EndedJob(info, outcome.name, outcome.ended_ms, outcome.value if outcome.status == "done" else None)
