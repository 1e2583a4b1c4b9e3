"""The jobs of one running durable server: their records in its state, and their attempts. Its handlers run this code.

The status "running" is the mark of an attempt: see agenda.py. Without an attempt on this node it was lost, and losses
without a new step between them are retried with growing pauses. A graceful shutdown commits "interrupted" instead,
which does not count. After a crash the attempts wait for the next instance, which adopts those that are still current.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from zmqcluster.core import current_scheduler, hash64
from zmqcluster.errors import ConfigError, Refusal, TooManyJobs, UsageError
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.due_times import TIMEOUTS
from zmqcluster.otp.durable.feature import Feature
from zmqcluster.otp.durable.idle_round import ASLEEP
from zmqcluster.otp.durable.indexes.job_entries import JobEntries
from zmqcluster.otp.durable.jobs.attempt import Attempt, Failure, JobFunction, held
from zmqcluster.otp.durable.jobs.end_letters import tell_end
from zmqcluster.otp.durable.jobs.entry import (
    ATTEMPT,
    DETAILS,
    HOLDS,
    INLINE,
    LOSSES,
    NAME,
    PROBLEM,
    ROOM_BYTES,
    STARTED_MS,
    STATUS,
    WAKE_MS,
    Entry,
    details_of,
    put_row,
    put_rows,
    trace_of,
)
from zmqcluster.otp.durable.jobs.failed_jobs import keep_failed
from zmqcluster.otp.durable.jobs.listing import info_of, info_of_failed
from zmqcluster.otp.durable.jobs.lost_signals import warn_of_unreceived
from zmqcluster.otp.durable.jobs.node_jobs import QUEUED_MAX, node_jobs
from zmqcluster.otp.durable.jobs.outcomes import Outcomes
from zmqcluster.otp.durable.jobs.pauses import pause_after_loss, pause_job
from zmqcluster.otp.durable.jobs.permits.node_limits import why_unusable
from zmqcluster.otp.durable.jobs.permits.server_permits import ServerPermits, has_permits
from zmqcluster.otp.durable.jobs.permits.terms import WHOLE_JOB
from zmqcluster.otp.durable.jobs.stored_format import (
    COUNT,
    FAILED,
    HELD_AT,
    INLINE_BYTES_MAX,
    JOBS,
    NEVER_MS,
    RETRYING,
    TRACE,
    FailedJob,
    JobRecord,
    Outcome,
    StepRecord,
    encode_name,
    row_range,
    step_name,
)
from zmqcluster.otp.durable.jobs.waiters import wake_waiters
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.overload import report_overload
from zmqcluster.stores.row_store import Stage

__all__ = ["JOBS_MAX", "ServerJobs", "check_store"]

JOBS_MAX = 1_000  # unfinished ones of a server
JOB_BYTES = 896  # memory of a record and an attempt; with ROW_BYTES, a start counts as 1 KiB


def check_store(state: SavedState) -> None:
    """Raise ConfigError if the store cannot hold jobs."""
    if state.writer.stage is Stage.NO_ROWS:
        raise ConfigError(
            f"{state.fields.cls.__qualname__} has a job, which needs a store with rows, and {state.writer.store!r} has "
            "none: use SQLite or PostgreSQL"
        )


class ServerJobs(Feature):
    """The feature of a server that has or had a job."""

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._node_jobs = node_jobs()
        self._attempts: dict[str, Attempt] = {}
        self._is_new = False  # it has loaded jobs, and has not looked at them yet
        self._entries = JobEntries(state)
        self._is_moving = False
        self.outcomes = Outcomes(state)

    @property
    def table(self) -> dict[str, list[Any]]:
        """The records by id. A crash replaces the dict, so nothing keeps it."""
        table: dict[str, list[Any]] = self._state.extra_fields.get(JOBS, {})
        return table

    @property
    def is_busy(self) -> bool:
        return bool(self._attempts)

    @property
    def attempts(self) -> dict[str, Attempt]:
        return self._attempts

    @property
    def _is_closed(self) -> bool:
        """Whether its jobs are left to the next instance."""
        return self._is_moving or self._state.is_leaving or self._node_jobs.drain.is_closed(self._state.store_key.kind)

    @property
    def keeps_state(self) -> bool:
        return FAILED in self._state.extra_fields

    # --- called by the handlers: see also commands.py

    def check_room(self) -> None:
        """Raise TooManyJobs."""
        state = self._state
        if (has_too_many := len(state.extra_fields.get(JOBS, ())) >= JOBS_MAX) or self._node_jobs.is_full:
            report_overload(current_scheduler(), "job_refused", state.store_key.kind)
            if has_too_many:
                raise TooManyJobs(f"{state.store_key.kind} {state.key!r}", JOBS_MAX)
            raise TooManyJobs(f"the node {current_scheduler().node}", QUEUED_MAX)

    def start(self, function: JobFunction, arguments: bytes) -> str:
        """Add a job to the running handler's change; return its id."""
        state = self._state
        fields, now_ms = state.extra_fields, state.writer.clock.unix_ms()
        self.check_room()
        terms = None if function.limit is None else function.terms_for(arguments)
        rows = state.pending_rows()
        rows.reserve(JOB_BYTES + len(arguments), "a start of the job", function.name)
        count = fields[COUNT] = fields.get(COUNT, 0) + 1
        job_id = hash64(f"{rows.life} {count} {now_ms}".encode()).to_bytes(8).hex()  # a restore repeats the count
        table = fields.setdefault(JOBS, {})
        entry = table[job_id] = [function.name, "running", 1, now_ms, now_ms, 0, "", {}, INLINE_BYTES_MAX]
        put_row(self._state, job_id, entry, b"", arguments)
        tracer = tracing.tracer
        if tracer and (trace := tracer.send(tracing.Destination("job", state.store_key, function.name, job_id))):
            details_of(entry)[TRACE] = trace
        if terms is None or why_unusable(terms.limit, state.store_key.kind):  # which holds it
            self._begin_attempt(function, job_id, 1, arguments)
        else:
            entry[STATUS], entry[ATTEMPT] = "suspended", 0
            entry[WAKE_MS] = recheck_ms = self.permits(job_id).ask(WHOLE_JOB, terms)
            state.agenda.plan(recheck_ms)
        self.on_change()
        return job_id

    def permits(self, job_id: str) -> ServerPermits:
        return ServerPermits(self._state, job_id, self.table[job_id], self._attempts.get(job_id))

    def resume_soon(self, job_id: str, entry: Entry) -> None:
        """Resume a job that has no attempt: with this commit, unless the server is ending."""
        now_ms = self._state.writer.clock.unix_ms()
        entry[STATUS], entry[WAKE_MS] = "interrupted", now_ms
        if not self._is_closed:
            self._resume(job_id, entry, now_ms)
        self._state.agenda.plan()

    def wait(self, job_id: str) -> Any:
        """Handle a call for an outcome."""
        if job_id in self._node_jobs.drain.awaited:
            self._resume_for_cleanup(job_id)
            self.on_change()
        return self.outcomes.wait(job_id)

    def _resume_for_cleanup(self, job_id: str) -> None:
        entry = self.table.get(job_id)
        if entry is not None and entry[STATUS] == "interrupted" and not self._is_moving:
            self._resume(job_id, entry, self._state.writer.clock.unix_ms())

    def on_signal(self, job_id: str, step: str, record: StepRecord) -> None:
        """A signal is committed. An attempt that begins later finds it among its rows."""
        orphans = (each for each in self._node_jobs.orphans.get(self._state.store_key, ()) if each.id == job_id)
        if (attempt := self._attempts.get(job_id) or next(orphans, None)) is not None:  # ``init`` precedes the adoption
            attempt.signals[step] = record
            if attempt.order is not None:
                attempt.order.poke()

    def check_current(self, job_id: str, number: int) -> None:
        """Refuse the message of an attempt whose job has ended, or has a later attempt."""
        if not self.is_current(job_id, number):
            raise _over(job_id, number)

    def is_current(self, job_id: str, number: int) -> bool:
        entry = self._state.extra_fields.get(JOBS, {}).get(job_id)
        return entry is not None and entry[STATUS] == "running" and entry[ATTEMPT] == number

    def save_step(self, job_id: str, number: int, name: bytes, row: bytes) -> None:
        table = self._state.extra_fields.get(JOBS, ())
        if job_id not in table or (entry := table[job_id])[ATTEMPT] != number or entry[STATUS] != "running":
            raise _over(job_id, number)
        entry[LOSSES] = 0
        if len(entry) > HOLDS:
            if has_permits(entry):
                self.permits(job_id).release(name.decode("utf-8", "surrogatepass"))
            self._on_progress(entry, None)
        put_row(self._state, job_id, entry, name, row)

    def save_rows(self, job_id: str, number: int, rows: dict[bytes, bytes], retrying: list[Any] | None) -> None:
        """As ``save_step``, for rows of any status."""
        self.check_current(job_id, number)
        entry = self.table[job_id]
        put_rows(self._state, job_id, entry, rows)
        self._release_ended(job_id, entry, rows)
        self._on_progress(entry, retrying)

    def _release_ended(self, job_id: str, entry: Entry, rows: dict[bytes, bytes]) -> None:
        for name, row in rows.items() if has_permits(entry) else ():
            if (record := StepRecord.of(row)).phase != "open":
                self.permits(job_id).release(step_name(name.decode("utf-8", "surrogatepass"), record))

    def _on_progress(self, entry: Entry, retrying: list[Any] | None) -> None:
        entry[LOSSES] = 0
        if retrying is not None or len(entry) > HOLDS:
            details = details_of(entry)
            entry[HOLDS] = 0
            details.pop(HELD_AT, None)
            details.pop(RETRYING, None)
            if retrying is not None:
                details[RETRYING] = retrying
            self.on_change()

    # --- the agenda

    def begin(self) -> None:
        """Look at the jobs before the messages that have waited for the start: in a shard, one of them caused it."""
        if self.table:
            self._is_new = True
            self._state.agenda.run_first()

    def next_due_ms(self) -> int | None:
        if self._is_new:
            return 0
        times = [entry[WAKE_MS] for job_id, entry in self.table.items() if job_id not in self._attempts]
        return min(times) if times and min(times) < NEVER_MS and not self._is_closed else None

    def run_due(self, now_ms: int) -> None:
        is_new, self._is_new, agenda = self._is_new, False, self._state.agenda
        if self._is_closed:
            return
        self._adopt_orphans()
        idle, has_rival = [each for each in self.table.items() if each[0] not in self._attempts], agenda.has_rival
        if has_rival and any(entry[STATUS] == "running" for _, entry in idle) and agenda.yields():
            self._is_new = is_new
            return
        for job_id, entry in idle:
            if entry[STATUS] == "running":
                pause = pause_after_loss(self._state, job_id, entry, now_ms, not has_rival)
                pause_job(self._state, job_id, entry, pause)
            if entry[WAKE_MS] <= now_ms or (is_new and entry[STATUS] == "waiting"):
                self._resume(job_id, entry, now_ms)
        self.on_change()

    def on_attempt_ended(self, attempt: Attempt) -> None:
        if self._attempts.get(attempt.id) is attempt and self.is_current(attempt.id, attempt.number):
            del self._attempts[attempt.id]
            if attempt.last_rows:
                rows = {encode_name(name): row for name, row in attempt.last_rows.items()}
                put_rows(self._state, attempt.id, self.table[attempt.id], rows)
                self._release_ended(attempt.id, self.table[attempt.id], rows)
            if isinstance(attempt.ending, (Outcome, Failure)):
                self.end(attempt.id, attempt.ending, attempt)
            else:
                entry, now_ms = self.table[attempt.id], self._state.writer.clock.unix_ms()
                pause = attempt.ending or pause_after_loss(self._state, attempt.id, entry, now_ms, True)
                pause_job(self._state, attempt.id, entry, pause)
                if attempt.is_draining and attempt.id in self._node_jobs.drain.awaited:
                    self._resume_for_cleanup(attempt.id)
                self._state.agenda.plan()
        self.on_change()

    def _resume(self, job_id: str, entry: Entry, now_ms: int) -> None:
        cls = self._state.fields.cls
        function = getattr(cls, entry[NAME], None)
        if not isinstance(function, JobFunction):
            pause_job(self._state, job_id, entry, held(f"{cls.__qualname__} has no job {entry[NAME]!r}"))
            return
        if len(entry) <= ROOM_BYTES:  # it was saved without inline rows
            entry[:] = JobRecord.of(entry)
        entry[STATUS], entry[WAKE_MS], entry[PROBLEM] = "running", now_ms, ""
        entry[ATTEMPT] += 1
        fields = entry.copy()
        fields[INLINE] = dict(entry[INLINE] or {})  # a later handler may add a signal, and then raise
        self._begin_attempt(function, job_id, entry[ATTEMPT], JobRecord.of(fields))
        if has_permits(entry):
            self.permits(job_id).on_resume()

    # --- changes of a job

    def _begin_attempt(self, function: JobFunction, job_id: str, number: int, origin: bytes | JobRecord) -> None:
        state = self._state
        writes = state.pending_rows().writes()
        attempt = self._attempts[job_id] = Attempt(state, self._node_jobs, function, job_id, number, origin)
        attempt.is_draining = self._is_moving
        if tracing.tracer is not None:
            attempt.trace = trace_of(self.table[job_id])
        writes.callbacks.append(partial(self._node_jobs.on_committed, attempt))

    def end(self, job_id: str, ending: Outcome | Failure, attempt: Attempt | None) -> None:
        state = self._state
        entry, writes = state.extra_fields[JOBS][job_id], state.pending_rows().writes()
        state.put(JOBS, job_id, None)
        if len(entry) > DETAILS:
            ServerPermits(state, job_id, entry, attempt).release_all()
            wake_waiters(writes, entry[DETAILS])
            status = "failed" if isinstance(ending, Failure) else ending.status
            warn_of_unreceived(state, job_id, entry, status, attempt)
        if isinstance(ending, Failure):
            outcome = Outcome(entry[NAME], "failed", ending[:2])
            failed = FailedJob(JobRecord.of(entry), state.writer.clock.unix_ms(), **ending._asdict())
            keep_failed(state, job_id, failed)
            tell_end(state, info_of_failed(job_id, failed), entry)
        else:
            outcome = ending
            if len(entry) <= ROOM_BYTES or entry[ROOM_BYTES] < 0:
                writes.delete_range(JOBS, *row_range(job_id))
            if outcome.status == "cancelled":
                tell_end(state, replace(info_of(job_id, JobRecord.of(entry)), status="cancelled", wake_ms=None), entry)
        self.outcomes.write(writes, job_id, outcome)
        writes.callbacks.append(partial(self._on_ended, job_id, outcome))

    def _on_ended(self, job_id: str, outcome: Outcome) -> None:
        if outcome.status == "cancelled" and (attempt := self._attempts.pop(job_id, None)) is not None:
            attempt.stop()
        self._node_jobs.count(self._state.store_key.kind, outcome.status)
        self.outcomes.on_committed(job_id, outcome)

    def on_change(self, is_awake: bool = True) -> None:
        """Called after each change of a job's status. It has the server started for its first job.

        A held one stays due while the server is awake, and may move.
        """
        first_ms, table = NEVER_MS, self._state.extra_fields.get(JOBS, {})
        for entry in table.values():
            due_ms = entry[STARTED_MS if is_awake and entry[STATUS] == "waiting" else WAKE_MS]
            first_ms = min(first_ms, due_ms)
        self._state.put(TIMEOUTS, JOBS, None if first_ms == NEVER_MS else (first_ms, None))
        self._entries.on_change(self._state)

    # --- the end of the server

    def set_moving(self, is_moving: bool) -> None:
        """Drain the attempts before a voluntary move, or let the jobs continue here. Any process may call this."""
        if is_moving != self._is_moving:
            self._is_moving = is_moving
            for attempt in reversed(self._attempts.values()) if is_moving else ():
                attempt.drain()
            self._state.agenda.plan()

    def on_shutdown(self, reason: Any) -> None:
        """Stop the attempts before the last commit. The next instance resumes their jobs without a pause."""
        for job_id, attempt in list(self._attempts.items()):
            if attempt.has_exited and attempt.ending is not None:
                self.on_attempt_ended(attempt)
            elif self.is_current(job_id, attempt.number):
                self.table[job_id][STATUS] = "interrupted"
            attempt.stop()
        self.on_change(reason != ASLEEP)

    def on_exit(self) -> None:
        """After a crash the attempts continue, if all that they have seen of the server is committed."""
        may_continue = self._state.has_crashed and not self._state.is_refused and not self._state.has_unsaved()
        self.outcomes.close()
        attempts, self._attempts = list(self._attempts.values()), {}
        orphans = []
        for attempt in attempts:
            attempt.state = None
            if may_continue and attempt.is_launched:
                orphans.append(attempt)
            else:
                attempt.stop()
        if orphans:
            self._node_jobs.orphans.keep(self._state.store_key, orphans)

    def _adopt_orphans(self) -> None:
        for attempt in self._node_jobs.orphans.pop(self._state.store_key, ()):
            if self.is_current(attempt.id, attempt.number):
                self._attempts[attempt.id] = attempt
                attempt.adopt(self._state)
            else:
                attempt.stop()


def _over(job_id: str, number: int) -> Refusal:
    return Refusal(UsageError(f"attempt {number} of the job {job_id} is over: its call did not run"))
