"""ServerJobs: the side of jobs that runs in their durable server, which is their host.

The host keeps the record of each unfinished job in its state, and begins an attempt, which is a process that runs the
job's function. The attempt calls the host to save each step, and the host commits how it has ended.

A job's *record* is its status in the server's state. Its *rows* are its arguments and its saved steps. A *permit* is a
limit's permission to run a step or a whole job. A *held* job waits for a release of the program that can run it, or
for an operator. An *instance* is one running process of the server, and its *agenda* is the timer that calls
``run_due``.

Rules:
- Only the host's handlers run this code, so each change commits with the server's state.
- An attempt begins when the commit with its number has succeeded. The calls of an earlier attempt are refused.
- A job that is "running" without an attempt on this node was lost. Losses without a new step between them are retried
  after growing delays, until pool.py gives the job up. A graceful shutdown commits "interrupted" instead, which
  does not count.
- After a crash of the server its attempts continue as orphans. The next instance adopts those that are still current.
- Each handler that changes a job ends with ``on_change`` or ``on_progress``.
"""

import logging
from collections.abc import Callable, Collection, Container
from functools import partial
from typing import Any, Protocol

from zmqcluster.core import CallMethod, current_scheduler, hash64
from zmqcluster.durable.jobs.attempt import (
    ASK,
    LEND,
    NEW_CALL,
    RELEASE,
    SAVE,
    SAVE_ALL,
    Attempt,
    AttemptFailure,
    AttemptPause,
    JobFunction,
    JobObserver,
    PermitTerms,
    held,
)
from zmqcluster.durable.jobs.outcomes import Outcomes, keep_failed, tell_cancelled, warn_of_unreceived
from zmqcluster.durable.jobs.pool import (
    LENDING_LOSSES,
    QUEUED_MAX,
    is_killer,
    is_suspicious,
    mark_attempt,
    node_jobs,
    sleep_ms,
)
from zmqcluster.durable.jobs.record import (
    COUNT,
    FAILED,
    WHOLE_JOB,
    FailedJob,
    Job,
    JobRecord,
    LastError,
    first_due_ms,
    first_wake_ms,
)
from zmqcluster.durable.jobs.row_format import (
    WAIT,
    Outcome,
    StepRecord,
    decode_name,
    encode_name,
    row_key,
    row_name,
    row_range,
    step_name,
)
from zmqcluster.durable.jobs.signals import signal_of
from zmqcluster.durable.jobs.unstarted import is_cancellation, job_id_of
from zmqcluster.durable.mail.inbox import Inbox
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.saved_state import ASLEEP, SavedState, own_server
from zmqcluster.durable.state.state_format import JOBS, NEVER_MS, TIMEOUTS
from zmqcluster.durable.state.state_writer import NODE_WORKERS, current_writer
from zmqcluster.errors import ConfigError, Refusal, TooManyJobs, UsageError
from zmqcluster.runtime.overload import report_overload
from zmqcluster.stores.row_store import Letter, Stage

log = logging.getLogger("zmqcluster.durable")

JOBS_MAX = 1_000  # unfinished ones of a server
JOBS_WARNED = 250  # from about so many, a job costs a multiple of what it costs alone
JOB_BYTES = 896  # memory of a record and an attempt; with the bytes that any row is charged, a start counts as 1 KiB

# Typed methods of the host. No attribute can have such a name.
RESULT = "@job wait"  # a caller waits for the outcome of a job
WATCH = "@job watch"  # a job that is about to be suspended asks to be woken at the end of a job of this host
WAKE = "@job wake"  # that job has ended, and the waiter is a job of this host

HELD = "%s %r: the job %s (%s) waits for a release that can run it: %s"
UNDECIDED = "%s %r: the job %s (%s) is held until an operator decides: %s. The command `jobs` shows the new arguments"
LOST = "%s %r: the job %s (%s) was lost %d times without finishing a step, and may be the cause. It waits %d s or more"
KILLS = "it was lost with its worker or node %d times without finishing a step, and may be what kills them"
GIVEN_UP = "%s %r: the job %s (%s) has failed, and is kept for a retry: " + KILLS
MANY_JOBS = (
    "%s %r has %d unfinished jobs, and can start no more than %d. Each of its commits writes them all, so each job "
    "gets slower with their number. Spread them over more keys, such as one for each job"
)


def check_store(state: SavedState) -> None:
    """Raise ConfigError if the store cannot hold jobs."""
    if state.writer.stage is Stage.NO_ROWS:
        raise ConfigError(
            f"{state.fields.cls.__qualname__} has a job, which needs a store with rows, and {state.writer.store!r} has "
            "none: use SQLite or PostgreSQL"
        )


class JobPermits(Protocol):
    """The permits in the record of one job. ``writer.limits`` supplies the implementation."""

    def acquire(self, step: str, terms: PermitTerms) -> int:
        """Ask a limit for a permit. Return the Unix time at which to ask again if no grant has come."""
        ...

    def release(self, step: str) -> None:
        """Give back the permit of a step or of the WHOLE_JOB, or withdraw its request, if there is one."""

    def lend(self, step: str) -> None:
        """As ``release``, for work that will be tried again. In an ordered limit the job keeps its group's turn."""

    def on_pause(self, pause: AttemptPause) -> bool:
        """Release what the job does not need until its next attempt. Return whether it would wait in vain."""
        ...

    def on_drained(self) -> None:
        """Give back the permit of a whole job that has begun no step, if its slot would be unused for long."""

    def on_repeated_loss(self) -> None:
        """Give back what other jobs can use during a long pause. The job keeps its order in ordered limits."""

    def on_resume(self) -> None:
        """Give a new attempt the permit that the whole job has kept."""


class ServerJobs(Feature):
    """The jobs of one running server that has or had a job."""

    _has_warned = False  # of the number of its jobs
    _starter_id = b""  # of the last letter whose handler has started a job

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._node_jobs = node_jobs()
        self._attempts: dict[str, Attempt] = {}  # by the id of their job
        self._is_new = False  # it has loaded jobs, and has not looked at them yet
        self._is_moving = False
        self._is_observed = state.fields.cls._observes_jobs
        writer = current_writer()
        self._limits = writer.limits
        self._index_entries = writer.indexes.job_entries(state)
        self.outcomes = Outcomes(state)

    @property
    def is_busy(self) -> bool:
        return bool(self._attempts)

    @property
    def keeps_state(self) -> bool:
        return FAILED in self._state.extra_fields and not self._is_observed

    @property
    def _observer(self) -> JobObserver:
        observer: JobObserver = own_server()
        return observer

    @property
    def attempts(self) -> dict[str, Attempt]:
        return self._attempts

    @property
    def _is_closed(self) -> bool:
        """Whether its jobs are left to the next instance."""
        return self._is_moving or self._state.is_leaving or self._node_jobs.drain.is_closed(self._state.store_key.kind)

    @property
    def waits_for_steps(self) -> bool:
        """Whether it resumes no job, and cannot leave before its running steps have ended."""
        return self._is_closed and any(not each.is_over for each in self._attempts.values())

    @property
    def waits_for_node(self) -> bool:
        """Whether it resumes no job, while its node waits for running steps. It may have no node to move to."""
        drain = self._node_jobs.drain
        return drain.is_closed(self._state.store_key.kind) and drain.attempts_count > 0

    def _now_ms(self) -> int:
        return self._state.writer.clock.unix_ms()

    def find(self, job_id: str) -> Job | None:
        """Return an unfinished job."""
        return Job.find(self._state.extra_fields, job_id)

    def running(self, job_id: str, number: int) -> Job:
        """Return the job of a calling attempt. The call is refused if the job has ended, or has a later attempt."""
        job = Job.find_running(self._state.extra_fields, job_id, number)
        if job is None:
            raise Refusal(UsageError(f"attempt {number} of the job {job_id} is over: its call did not run"))
        return job

    def is_current(self, job_id: str, number: int) -> bool:
        return Job.find_running(self._state.extra_fields, job_id, number) is not None

    def permits(self, job: Job) -> JobPermits:
        return self._permits_with(job, self._attempts.get(job.id))

    def _permits_with(self, job: Job, attempt: Attempt | None) -> JobPermits:
        permits: JobPermits = self._limits.permits_of_job(self._state, job, attempt)
        return permits

    def on_change(self, job_id: str | None = None, *, is_awake: bool = True) -> None:
        """Save the earliest due time, so that a sleeping worker is woken then, and update the index of jobs.

        Pass ``job_id`` if no other job has changed: the others then need not be counted again.
        """
        self._save_due_time(is_awake)
        self._index_entries.on_change(self._state, job_id)

    def on_index_rewritten(self, entries: dict[bytes, bytes]) -> None:
        """Note that a backfill has put these entries of the index of jobs into the next commit."""
        self._index_entries.on_rewritten(entries)

    def _save_due_time(self, is_awake: bool) -> None:
        state = self._state
        first_ms = first_due_ms(state.extra_fields, is_awake)
        state.put(TIMEOUTS, JOBS, None if first_ms == NEVER_MS else (first_ms, None))

    def on_progress(self, job: Job, was_listed: str, opened: Collection[str] = ()) -> None:
        """As ``on_change``, if only the steps and waits of a running job have changed.

        To write the index takes a time that grows with the worker's jobs and waits, so it is left alone while it still
        finds the job. The entries of waits that have ended stay until the next other change; they show no wrong job.

        Args:
            was_listed: the job's ``shown_status`` before.
            opened: the signals for which it has begun to wait.
        """
        status = job.shown_status
        if status == was_listed == "running":  # such a job has no entry
            return
        if status != was_listed:
            self._index_entries.on_change(self._state, job.id)
            return
        needed = opened if job.awaits_any_signal else ("",)  # "": the entry of a job that awaits no signal
        self._index_entries.on_waits_changed(self._state, job, needed)

    # --- beginning an attempt

    def check_room(self) -> None:
        """Raise TooManyJobs if the server or its node cannot take another job. Warn once, well before that."""
        state = self._state
        jobs_count = len(state.extra_fields.get(JOBS, ()))
        if jobs_count == JOBS_WARNED and not self._has_warned:
            self._has_warned = True
            if state.writer.may_log((state.store_key.kind, MANY_JOBS)):
                log.warning(MANY_JOBS, *state.store_key, jobs_count, JOBS_MAX)
        is_server_full = jobs_count >= JOBS_MAX
        if not is_server_full and not self._node_jobs.is_full:
            return
        report_overload(current_scheduler(), "job_refused", state.store_key.kind)
        if is_server_full:
            raise TooManyJobs(f"{state.store_key.kind} {state.key!r}", JOBS_MAX)
        raise TooManyJobs(f"the node {current_scheduler().node}", QUEUED_MAX)

    def start(self, function: JobFunction, arguments: bytes) -> str:
        """Add a job to the running handler's change; return its id."""
        state = self._state
        now_ms = state.writer.clock.unix_ms()
        letter = self._starting_letter()
        if letter is not None and is_cancellation(letter):  # ``end_unstarted`` follows
            self._starter_id = letter.id
            return job_id_of(letter)
        self.check_room()
        terms = None if function.limit is None else function.terms_for(arguments)
        unusable = None
        if terms is not None and self._limits.why_unusable(terms.limit, state.store_key.kind):
            unusable = terms
            terms = None  # its attempt finds the same problem, and holds the job
        rows = state.pending_rows()
        rows.reserve(JOB_BYTES + len(arguments), "a start of the job", function.name)

        count = state.extra_fields.get(COUNT, 0) + 1
        state.extra_fields[COUNT] = count
        if letter is None:
            job_id = hash64(f"{rows.life} {count} {now_ms}".encode()).to_bytes(8).hex()  # a restore repeats the count
        else:
            self._starter_id = letter.id
            job_id = job_id_of(letter)
        job = Job.start(state.extra_fields, job_id, function.name, now_ms, needs_permit=terms is not None)
        self.put_row(job, b"", arguments)
        if self._is_observed:
            job.set_title(self._observer._job_title())
        if tracing.tracer:
            trace = tracing.tracer.send(tracing.Destination("job", state.store_key, job.shown_name, job_id))
            if trace:
                job.set_trace(trace)

        if terms is None:
            if unusable is not None and self._node_jobs.drain.has_workers(state.store_key.kind):
                self.permits(job).acquire(WHOLE_JOB, unusable)  # so it has its place when the limit is back
            self._begin_attempt(function, job, arguments)
            if letter is not None or self._is_first_amid_letters():
                self._attempts[job_id].on_rest()
        else:
            recheck_ms = self.permits(job).acquire(WHOLE_JOB, terms)
            job.ask_again_at(recheck_ms)
            state.agenda.plan(recheck_ms)
        self.on_change(job_id)
        return job_id

    def _is_first_amid_letters(self) -> bool:
        """Return whether ``jobs --cancel`` may have replaced a start that the inbox has read: see cancellation.py."""
        inbox = self._state.find(Inbox)
        return inbox is not None and inbox.is_mid_page and len(self._attempts) == 1

    def _starting_letter(self) -> Letter | None:
        """Return the letter whose handler is running, unless that has started a job already."""
        inbox = self._state.find(Inbox)
        if inbox is None or inbox.running is None or self.has_started_for(inbox.running.letter):
            return None
        return inbox.running.letter

    def has_started_for(self, letter: Letter) -> bool:
        """Return whether the handler of the running letter has called ``start``."""
        return letter.id == self._starter_id

    def resume_soon(self, job: Job) -> None:
        """Resume a job that has no attempt: with this commit, unless the server is ending."""
        now_ms = self._now_ms()
        job.wake(now_ms)
        if not self._is_closed:
            self._resume_in_turn(job, now_ms)
        self._state.agenda.plan()

    def _resume_for_cleanup(self, job_id: str) -> None:
        """Resume a job although its node drains, because the cleanup of the program waits for its result."""
        job = self.find(job_id)
        if job is not None and job.status == "interrupted" and not self._is_moving:
            self._resume(job, self._now_ms())

    def _resume_in_turn(self, job: Job, now_ms: int) -> None:
        """Resume a job, unless it is a suspect that must wait for others, or for a calm."""
        state = self._state
        self._node_jobs.suspects.check_release(job)
        delay_ms = self._node_jobs.suspects.delay_ms(job, state.fields.cls, now_ms, state.writer.calm_ms())
        if delay_ms == 0:
            self._resume(job, now_ms)
        else:
            job.interrupt(now_ms + delay_ms)

    def _resume(self, job: Job, now_ms: int) -> None:
        cls = self._state.fields.cls
        function = getattr(cls, job.name, None)
        if not isinstance(function, JobFunction):
            self._pause(job, held(f"{cls.__qualname__} has no job {job.name!r}"))
            return
        job.resume(now_ms)
        if self._is_observed:
            job.set_title(self._observer._job_title())  # release 0.3 starts it without one
            self._observer._on_job_resumed(job)
        mark_attempt(job, cls, self._state.writer.calm_ms())
        self._begin_attempt(function, job, job.snapshot())
        self._attempts[job.id].on_rest()
        self._node_jobs.suspects.on_resumed(job, self._attempts[job.id], now_ms)
        self._state.agenda.on_mark()
        if job.has_permits:
            self.permits(job).on_resume()

    def _begin_attempt(self, function: JobFunction, job: Job, origin: bytes | JobRecord) -> None:
        """Make the attempt, which runs after this commit. ``origin`` is the arguments of a new job, or the record."""
        state = self._state
        writes = state.pending_rows().writes()
        trace = "" if tracing.tracer is None else job.trace
        name = job.shown_name if self._is_observed else function.name
        attempt = Attempt(state, self._node_jobs, function, job.id, job.attempt, origin, self._is_moving, trace, name)
        self._attempts[job.id] = attempt
        writes.callbacks.append(partial(self._node_jobs.on_committed, attempt))

    def on_permitted(self, job: Job, attempt: Attempt) -> None:
        """Note that this commit gives an attempt the permit of its whole job."""
        if self._is_observed:
            self._observer._on_job_permitted(job, attempt)

    # --- saving steps

    def put_row(self, job: Job, name: bytes, row: bytes) -> None:
        """Write a row of a job, or replace it."""
        state = self._state
        if not job.put_inline(name, row, len(state.extra_fields[JOBS])):
            state.pending_rows().writes().put(JOBS, row_key(job.id, name), row)

    def save_step(self, job_id: str, number: int, name: bytes, row: bytes) -> None:
        """Save the result or the error of one step."""
        job = self.running(job_id, number)
        was_listed = "running" if job.is_plain else job.shown_status
        if job.has_permits:
            self.permits(job).release(decode_name(name))
        if job.note_progress(keeps_losses=number > 1 and self._has_older_step(job, ())):
            self.on_progress(job, was_listed)
        self.put_row(job, name, row)

    def save_rows(self, job_id: str, number: int, rows: dict[bytes, bytes], retrying: list[Any] | None) -> None:
        """Save rows of any status. ``retrying`` is the name and the tries of the step that has failed last."""
        job = self.running(job_id, number)
        was_listed = job.shown_status
        opened = self._put_steps(job, rows)
        if job.note_progress(retrying, keeps_losses=number > 1 and self._has_older_step(job, rows)):
            self.on_progress(job, was_listed, opened)

    def _has_older_step(self, job: Job, rows: Container[bytes]) -> bool:
        """Return whether a lost job saves ``rows`` while its oldest step, which may be the cause, is unfinished."""
        attempt = self._attempts.get(job.id)
        if not job.losses or attempt is None or attempt.steps is None:
            return False
        name = attempt.steps.unfinished_oldest()
        return name is not None and encode_name(row_name("tries", name)) not in rows

    def _put_steps(self, job: Job, rows: dict[bytes, bytes]) -> list[str]:
        """Write rows of steps, note the waits among them, and release the permits of those that have ended.

        Return the signals whose waits have begun.
        """
        opened = []
        for name, row in rows.items():
            self.put_row(job, name, row)
            record = StepRecord.of(row)
            if record.fingerprint == WAIT:
                step = step_name(decode_name(name), record)
                job.note_wait(step, record)
                if record.phase == "open":
                    opened.append(signal_of(step)[0])
        if job.has_permits:
            for name, row in rows.items():
                record = StepRecord.of(row)
                if record.status == "tries":
                    self.permits(job).lend(step_name(decode_name(name), record))
                elif record.phase != "open":
                    self.permits(job).release(step_name(decode_name(name), record))
        return opened

    def on_signal(self, job_id: str, step: str, record: StepRecord) -> None:
        """Give a committed signal to the job's attempt. An attempt that begins later finds it among its rows."""
        attempt = self._attempts.get(job_id)
        if attempt is None:  # ``init`` may send a signal, and runs before the adoption
            orphans = self._node_jobs.orphans.get(self._state.store_key, ())
            attempt = next((orphan for orphan in orphans if orphan.id == job_id), None)
        if attempt is not None:
            attempt.on_signal(step, record)

    # --- waiting for the result of a job

    def wait(self, job_id: str) -> Any:
        """Handle a call for the outcome of a job."""
        if job_id in self._node_jobs.drain.awaited:
            self._resume_for_cleanup(job_id)
            self.on_change()
        return self.outcomes.wait(job_id)

    def wake(self, job_id: str) -> None:
        """Let a job ask again for the results that it awaits, because one of those jobs has ended."""
        attempt = self._attempts.get(job_id)
        if attempt is not None:
            attempt.on_wake_up()
            return
        job = self.find(job_id)
        if job is not None and job.status == "suspended":
            self.resume_soon(job)
            self.on_change()

    # --- the agenda

    def begin(self) -> None:
        """Look at the jobs before the messages that have waited for the start: in a shard, one of them caused it."""
        if not self._state.extra_fields.get(JOBS):
            return
        if self._has_only_jobs_at_rest():
            self._state.agenda.plan()
        else:
            self._is_new = True
            self._state.agenda.run_first()

    def _has_only_jobs_at_rest(self) -> bool:
        """Return whether ``run_due`` would change nothing now, as when a grant or a signal has started the worker."""
        entries = self._state.extra_fields
        first_ms = first_due_ms(entries, is_awake=True)
        saved_ms, _ = entries.get(TIMEOUTS, {}).get(JOBS, (NEVER_MS, None))
        if first_ms <= self._now_ms() or saved_ms != first_ms or self._state.store_key in self._node_jobs.orphans:
            return False
        return all(job.status in ("suspended", "sleeping") for job in Job.all(entries))

    def _jobs_without_attempt(self) -> list[Job]:
        return [job for job in Job.all(self._state.extra_fields) if job.id not in self._attempts]

    def next_due_ms(self) -> int | None:
        if self._is_new:
            return 0
        first_ms = first_wake_ms(self._state.extra_fields, self._attempts)
        if first_ms >= NEVER_MS or self._is_closed:
            return None
        return first_ms

    def run_due(self, now_ms: int) -> None:
        """Adopt orphans, note the losses of other attempts, and resume the jobs that are due."""
        agenda = self._state.agenda
        is_new = self._is_new
        self._is_new = False
        if self._is_closed:
            return
        self._adopt_orphans()
        jobs = self._jobs_without_attempt()
        # A rival is another live instance of this worker. The attempts that seem lost may be running there.
        if any(job.status == "running" for job in jobs) and agenda.yields():
            self._is_new = is_new
            return
        for job in jobs:
            if job.status == "running":
                self._lose(job, now_ms, may_count=not agenda.has_rival)
                if self.find(job.id) is None:  # it was given up
                    continue
            may_fit_now = is_new and job.status == "waiting" and job.reused_key is None  # on another release
            if job.wake_ms <= now_ms or may_fit_now:
                self._resume_in_turn(job, now_ms)
        self.on_change()

    # --- the end of an attempt

    def on_attempt_ended(self, attempt: Attempt) -> None:
        """Commit how an attempt has ended, unless its job has ended or has a later attempt."""
        job = Job.find_running(self._state.extra_fields, attempt.id, attempt.number)
        if job is not None and self._attempts.get(attempt.id) is attempt:
            del self._attempts[attempt.id]
            had_entry = not job.is_plain and job.shown_status != "running"
            if attempt.last_rows:
                self._put_steps(job, {encode_name(name): row for name, row in attempt.last_rows.items()})
            ending = attempt.ending
            if isinstance(ending, (Outcome, AttemptFailure)):
                self.end(job, ending, attempt)
                if isinstance(ending, Outcome) and not had_entry:  # the index of jobs stays as it is
                    self._save_due_time(True)
                    return
            else:
                self._leave_to_next_attempt(job, ending, attempt)
        self.on_change(attempt.id)

    def _leave_to_next_attempt(self, job: Job, pause: AttemptPause | None, attempt: Attempt) -> None:
        if pause is None:
            self._lose(job, self._now_ms(), may_count=True)
        else:
            self._pause(job, pause)
            if attempt.is_draining and pause.status == "interrupted" and job.has_permits:
                self._permits_with(job, attempt).on_drained()
        if attempt.is_draining and job.id in self._node_jobs.drain.awaited:
            self._resume_for_cleanup(job.id)
        self._state.agenda.plan()

    def _pause(self, job: Job, pause: AttemptPause) -> None:
        misses_permit = False
        if pause.permits or job.has_permits:
            misses_permit = self._permits_with(job, None).on_pause(pause)
        if pause.status == "interrupted":
            job.interrupt(pause.wake_ms)
        elif pause.reused_key is not None:
            job.hold_call(pause.problem, pause.reused_key)
            self._node_jobs.count(self._state.store_key.kind, "waiting")
            self._warn(UNDECIDED, job, pause.problem.partition(NEW_CALL)[0])
        elif pause.status == "waiting":
            job.hold(pause.problem, pause.number, self._now_ms())
            if pause.passed_numbers is not None:
                job.note_passed(pause.passed_numbers)
            self._node_jobs.count(self._state.store_key.kind, "waiting")
            self._warn(HELD, job, pause.problem)
        else:
            job.suspend(
                pause.status,
                pause.wake_ms,
                self._now_ms(),
                signals=pause.awaited,
                has_run=pause.number > 0 or not pause.permits,
                misses_permit=misses_permit,
            )

    def _lose(self, job: Job, now_ms: int, *, may_count: bool) -> None:
        """Plan the next attempt of a job whose attempt has vanished, or give the job up."""
        state = self._state
        self._node_jobs.suspects.check_release(job)
        is_counted = may_count and is_suspicious(job, now_ms)
        is_given_up = is_counted and is_killer(job, state.fields.cls, now_ms, state.writer.calm_ms())
        job.lose(now_ms, is_counted=is_counted)
        self._node_jobs.count(state.store_key.kind, "lost")
        delay_ms = job.wake_ms - now_ms
        if is_given_up:
            self.end(job, AttemptFailure("Interrupted", KILLS % job.losses, [], 0, b""), None)
            about = (*state.store_key, job.shown_name, job.id, job.losses)
            state.pending_rows().writes().callbacks.append(partial(log.error, GIVEN_UP, *about))
            return
        if may_count and job.losses >= LENDING_LOSSES and job.has_permits:
            self._permits_with(job, None).on_repeated_loss()
        if delay_ms:
            job.interrupt(now_ms + sleep_ms(job, now_ms, delay_ms))
            self._warn(LOST, job, job.losses, round(delay_ms / 1000))

    def _warn(self, text: str, job: Job, *arguments: object) -> None:
        state = self._state
        if state.writer.may_log((state.store_key.kind, job.shown_name, text)):
            log.warning(text, *state.store_key, job.shown_name, job.id, *arguments)

    # --- the end of a job

    def end(self, job: Job, ending: Outcome | AttemptFailure, attempt: Attempt | None) -> None:
        """Replace a job by its outcome. A failed job keeps its record and its steps, so that it can be retried."""
        state = self._state
        writes = state.pending_rows().writes()
        now_ms = self._now_ms()
        outcome = _outcome_of(job, ending, now_ms)
        job.finish(state.extra_fields)
        if self._is_observed:
            self._observer._on_job_ended(ending, attempt)
        if not job.is_plain:
            for step in (*job.permits, *job.reservations):
                self._permits_with(job, attempt).release(step)
            self._wake_waiters(job)
            warn_of_unreceived(state, job, outcome.status, attempt)
        if isinstance(ending, AttemptFailure):
            keep_failed(state, job.id, FailedJob(job, now_ms, **ending._asdict()))
        else:
            if job.has_stored_rows:
                writes.delete_range(JOBS, *row_range(job.id))
            if outcome.status == "cancelled":
                tell_cancelled(state, job)
        self._write_outcome(job.id, outcome)

    def _write_outcome(self, job_id: str, outcome: Outcome) -> None:
        writes = self._state.pending_rows().writes()
        self.outcomes.write(writes, job_id, outcome)
        writes.callbacks.append(partial(self._on_end_committed, job_id, outcome))

    def end_unstarted(self, name: str, job_id: str, is_duplicate: bool) -> None:
        """Add the outcome of a job that was cancelled while it was a letter. It has asked for no permit.

        A duplicate would have started nothing, and the job with its idempotency key goes on. So the class is not told.
        """
        if is_duplicate:
            now_ms = self._now_ms()
            self._write_outcome(job_id, Outcome(name, "cancelled", started_ms=now_ms, ended_ms=now_ms))
            return
        job = Job.start(self._state.extra_fields, job_id, name, self._now_ms(), needs_permit=True)
        if self._is_observed:
            job.set_title(self._observer._job_title())
        self.end(job, Outcome(name, "cancelled"), None)

    def _wake_waiters(self, job: Job) -> None:
        """Wake the suspended jobs that await this one's result, when its end is committed."""
        workers = current_scheduler().node_local.get(NODE_WORKERS)
        if workers is not None:
            writes = self._state.pending_rows().writes()
            writes.callbacks.extend(partial(workers.wake_job, *waiter) for waiter in job.pop_waiters())

    def _on_end_committed(self, job_id: str, outcome: Outcome) -> None:
        if outcome.status == "cancelled" and job_id in self._attempts:
            self._attempts.pop(job_id).stop()
        self._node_jobs.count(self._state.store_key.kind, outcome.status)
        self.outcomes.on_committed(job_id, outcome)

    # --- the end of the server

    def set_moving(self, is_moving: bool) -> None:
        """Drain the attempts before a voluntary move, or let the jobs continue here. Any process may call this."""
        if is_moving == self._is_moving:
            return
        self._is_moving = is_moving
        if is_moving:
            for attempt in reversed(self._attempts.values()):
                attempt.drain()
        self._state.agenda.plan()

    def on_shutdown(self, reason: Any) -> None:
        """Stop the attempts before the last commit. The next instance resumes their jobs without a delay."""
        for attempt in list(self._attempts.values()):
            job = Job.find_running(self._state.extra_fields, attempt.id, attempt.number)
            if attempt.has_exited and attempt.ending is not None:
                self.on_attempt_ended(attempt)
            elif job is not None:
                job.interrupt(job.wake_ms)
            attempt.stop()
        self.on_change(is_awake=reason != ASLEEP)

    def on_exit(self) -> None:
        """Stop the attempts. After a crash they continue, if all that they have seen of the server is committed."""
        state = self._state
        may_continue = state.has_crashed and not state.is_refused and not state.has_unsaved()
        self.outcomes.close()
        attempts = list(self._attempts.values())
        self._attempts = {}
        orphans = []
        for attempt in attempts:
            attempt.on_server_exit()
            if may_continue and attempt.is_launched:
                orphans.append(attempt)
            else:
                attempt.stop()
        if orphans:
            self._node_jobs.orphans.keep(state.store_key, orphans)

    def _adopt_orphans(self) -> None:
        for attempt in self._node_jobs.orphans.pop(self._state.store_key, ()):
            if self.is_current(attempt.id, attempt.number):
                self._attempts[attempt.id] = attempt
                attempt.adopt(self._state)
            else:
                attempt.stop()


def _outcome_of(job: Job, ending: Outcome | AttemptFailure, now_ms: int) -> Outcome:
    """Return the outcome of a job with its history."""
    if isinstance(ending, AttemptFailure):
        step = ending.steps[0].decode(errors="replace") if ending.steps else ""
        failure = LastError(now_ms, step, ending.tries_count, ending.error_type, ending.text)
        ending = Outcome(job.name, "failed", ending[:2], last_error=failure)
    error = ending.last_error
    recorded = None if job.is_plain or ending.status == "failed" else job.last_error
    if recorded is not None and (error is None or recorded.at_ms > error[0]):
        error = recorded
    name = job.name
    title = "" if job.is_plain or job.shown_name == name else job.shown_name
    error_fields = None if error is None else tuple(error)
    return Outcome(name, ending.status, ending.value, job.started_ms, now_ms, job.attempt, error_fields, title)


# --- the typed methods that a class with jobs gets. An attempt names itself by the job's id and its own number.


def _save(server: Any, job_id: str, number: int, name: bytes, row: bytes) -> None:
    server._saved.feature(ServerJobs).save_step(job_id, number, name, row)


def _save_all(server: Any, job_id: str, number: int, rows: dict[bytes, bytes], retrying: list[Any] | None) -> None:
    server._saved.feature(ServerJobs).save_rows(job_id, number, rows, retrying)


def _wait(server: Any, job_id: str) -> Any:
    return server._saved.feature(ServerJobs).wait(job_id)


def _watch(server: Any, job_id: str, waiter: list[str]) -> int | None:
    """Return the age of a job in ms, if it is unfinished and will wake the waiter."""
    state: SavedState = server._saved
    job = Job.find(state.extra_fields, job_id)
    can_wake = current_scheduler().node_local.get(NODE_WORKERS) is not None
    if job is None or not job.add_waiter(waiter, can_wake=can_wake):
        return None
    return state.writer.clock.unix_ms() - job.started_ms


def _wake(server: Any, job_id: str) -> None:
    server._saved.feature(ServerJobs).wake(job_id)


def _ask(server: Any, job_id: str, number: int, step: str, terms: tuple[Any, ...]) -> int:
    """Ask for the permit of a step. Return the Unix time at which to ask again if no grant has come."""
    jobs: ServerJobs = server._saved.feature(ServerJobs)
    job = jobs.running(job_id, number)
    recheck_ms = jobs.permits(job).acquire(step, PermitTerms(*terms))
    jobs.on_change(job_id)
    return recheck_ms


def _release(server: Any, job_id: str, number: int, steps: list[str]) -> None:
    """Give back the permits of these steps."""
    jobs: ServerJobs = server._saved.feature(ServerJobs)
    job = jobs.running(job_id, number)
    for step in steps:
        jobs.permits(job).release(step)
    jobs.on_change(job_id)


def _lend(server: Any, job_id: str, number: int) -> None:
    """Give back the permit of a whole job until its retry."""
    jobs: ServerJobs = server._saved.feature(ServerJobs)
    jobs.permits(jobs.running(job_id, number)).lend(WHOLE_JOB)
    jobs.on_change()


def named(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Give a function the name under which it is called as a typed method."""
    function.__name__ = name
    function.__qualname__ = name
    return function


HOST_METHODS: tuple[CallMethod[..., Any], ...] = (
    CallMethod(named(SAVE, _save)),
    CallMethod(named(SAVE_ALL, _save_all)),
    CallMethod(named(RESULT, _wait), read_only=True),
    CallMethod(named(WATCH, _watch)),
    CallMethod(named(WAKE, _wake)),
    CallMethod(named(ASK, _ask)),
    CallMethod(named(RELEASE, _release)),
    CallMethod(named(LEND, _lend)),
)
