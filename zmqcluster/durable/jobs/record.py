"""The stored form of jobs: the record of each job, and its transitions.

A job is work that a durable server runs beside its mailbox. An attempt is one run of the job's function, and a step is
a part of that run whose result is saved. The record of an unfinished job is a list in its server's state. ``Job`` owns
that list, and only the server's handlers use it. Everything else reads a record through ``JobRecord``.

Only these methods of ``Job`` change the status. "-" is a job without a record in the state.

    method     from                                        to                                when
    start      -                                           running, suspended                the second: for a permit
    resume     sleeping, suspended, interrupted, waiting   running                           the next attempt begins
    suspend    running                                     sleeping, suspended, interrupted  the attempt only waited
    interrupt  running; a suspect that is due              interrupted                       a stop, a move, no room
    lose       running                                     interrupted                       the attempt has vanished
    hold       any                                         waiting                           this release cannot run it
    hold_call  running                                     waiting                           a step has reused a key
    wake       sleeping, suspended, interrupted, waiting   interrupted                       it need wait no longer
    finish     any                                         -                                 done, failed or cancelled
    retry      -                                           interrupted                       a failed job continues

"running" says that an attempt was begun; "sleeping" is ``zc.sleep``; "suspended" is a wait for a signal, a permit or
another job; "interrupted" only needs its next attempt; and a "waiting" job is called held.

The record also counts the *losses* of a job: attempts that have vanished, usually with their node, since it last made
progress. A *suspect* is a job with so many losses that it may be what kills its nodes. Its *trial* is the attempt
whose loss gives it up, and an *excused* attempt is one whose loss does not count. pool.py decides all this.

A *permit* lets a step, or the whole job, run under a ``Limit``. A *signal* is a value that is sent to a job by name.

Where everything is stored:

    in the state      "zc.jobs": {id: record}                          the unfinished jobs, the oldest first
                      "zc.jobs.count": 12                              how many were started
                      "zc.jobs.ended": [generation, when it began]     of the rows of outcomes
                      "zc.jobs.failed": {method: how many are kept}
                      "zc.jobs.failures": 3                            how often a job has failed
                      "zc.timeouts": {"zc.jobs": (Unix time in ms, None)}
    "zc.jobs"         the arguments and the steps of each job          see row_format.py
    "zc.jobs.failed"  id -> FailedJob                                  its rows in "zc.jobs" stay
    "zc.jobs.ended"   the outcomes                                     see row_format.py

The first rows of a job are stored inline, in its record, while they fit INLINE_BYTES_MAX. So a small job writes, reads
and deletes no rows but its outcome.

A record may end before its optional fields, and may have further ones from a later release, which are kept.

The entry in "zc.timeouts" is no timeout, and never fires. It caches the time of the first job, so that a commit
need not read all records for the time to start a sleeping server.

The file has three parts: ``JobRecord`` and ``Job``; the functions that read the records of a state; and the tuples that
hold a record or a part of one.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from typing import Any, Literal, NamedTuple

from zmqcluster.core import decode, encode
from zmqcluster.durable.jobs.row_format import StepRecord, Tries, decode_name, encode_name
from zmqcluster.durable.jobs.signals import SIGNALS, Signals, awaited_in
from zmqcluster.durable.state.agenda import spread_backoff_ms
from zmqcluster.durable.state.state_format import JOBS, NEVER_MS, entry_of, split_entries
from zmqcluster.runtime.backoff import backoff_ms

COUNT = "zc.jobs.count"
ENDED = "zc.jobs.ended"
FAILED = "zc.jobs.failed"
FAILURES = "zc.jobs.failures"

WHOLE_JOB = ""  # in place of the name of a step, for a permit that covers all of a job

WAITERS_MAX = 100  # suspended jobs that one job wakes; further ones wait in memory
ORDINARY_LOSSES = 2  # in a row, as by two failovers
ERRORS_MAX = 5  # earlier failures that a job keeps: the first, and the latest
# Each commit of a server writes its inline rows again, so they are few.
INLINE_BYTES_MAX = 384  # of one job
INLINE_JOBS_MAX = 4  # a server with more unfinished jobs adds none

# The positions in a record, and the defaults of the fields from _LOSSES on, which a record may lack.
_NAME, _STATUS, _ATTEMPT, _STARTED_MS, _WAKE_MS, _LOSSES, _PROBLEM, _INLINE, _ROOM_BYTES, _HOLDS, _DETAILS = range(11)
_DEFAULTS = (None, None, None, None, None, 0, "", None, -1, 0, None)

# The keys of the dict at _DETAILS. ``Signals`` keeps two more there.
_PERMITS = "permits"  # {step or WHOLE_JOB: Permit}
_RESERVATIONS = "reservations"  # {step or WHOLE_JOB: the Permit that it has given back, while keeping its group's turn}
_REVOCATIONS = "revocations"  # how often it has lost a permit because its server did not start
_RETRYING = "retrying"  # [the step that has failed last, *its Tries]
_RETRIED = "retried"  # the same, after that step has ended
_HELD_AT = "held_at"  # the highest number of its steps when it was held, until it makes progress
_ACCEPTED = "accepted"  # up to this number, saved steps need not fit the code
_PASSED = "passed"  # [the first number, the one after the last] of the steps that it was held for passing over
_REUSED = "reused"  # [the attempt that was held for it, *ReusedKey]
_DECISIONS = "decisions"  # {ReusedKey.call_id: "retry", or the number of the try for which it is accepted}
_WAS_CUT = "was_cut"  # True once an attempt may have ended in the middle of a step
_REPEATS = "repeats"  # {encoded name of a step: how often a retry has repeated it on purpose}
_FIRST_RUNS = "first_runs"  # {encoded name of a step that a retry has removed: Unix time in ms of its first try}
_WAITERS = "waiters"  # [[kind, key, id]] of the suspended jobs that wait for its result
_ERRORS = "errors"  # [[Unix time in ms, class, text]] of its failures before a retry
_LOST = "lost"  # its RepeatedLosses
_TRIAL = "trial"  # the number of the attempt whose loss gives it up
_EXCUSED = "excused"  # the number of an attempt whose loss does not count
_RELEASES = "releases"  # the digests of the releases that it has met during repeated losses
_TITLE = "title"  # the name under which people see it, if that is not the one of its method
_TRACE = "trace"  # of the handler that has started it

_PERMIT_LIMIT = 4  # the position of ``limit`` in a saved Permit
RELEASES_MAX = 8  # further ones keep the count of losses, so a killer fails even if each start has other code

Status = Literal["running", "sleeping", "suspended", "interrupted", "waiting"]


class RepeatedLosses(NamedTuple):
    """The times of a job that has more than ORDINARY_LOSSES. An attempt lives until its loss is noticed."""

    last_ms: int  # when the last loss was noticed
    lived_ms: int  # how long that attempt has lived
    longest_ms: int  # the same for the longest of these attempts
    second_longest_ms: int = 0  # release 0.4 saves neither this nor the next
    excused_count: int = 0  # how many of these attempts were excused


class ReusedKey(NamedTuple):
    """A call of a step that has repeated an idempotency key with other arguments: see reused_keys.py."""

    call_id: str
    retry: int  # how many tries of its step had failed


class JobRecord:
    """A read-only view of the record of a job. Times are Unix times."""

    __slots__ = ("_fields",)

    def __init__(self, fields: list[Any]) -> None:
        self._fields = fields

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._fields!r})"

    def _optional(self, position: int) -> Any:
        return self._fields[position] if position < len(self._fields) else _DEFAULTS[position]

    def _known_fields(self) -> list[Any]:
        """Return a new list of exactly the fields that this release knows."""
        return [*self._fields[: len(_DEFAULTS)], *_DEFAULTS[len(self._fields) :]]

    @property
    def _details(self) -> dict[str, Any]:
        fields = self._fields
        return (fields[_DETAILS] or {}) if len(fields) > _DETAILS else {}

    @property
    def name(self) -> str:
        """The name of the job's method."""
        name: str = self._fields[_NAME]
        return name

    @property
    def shown_name(self) -> str:
        """The name in listings and logs: that of its method, or the title that a JobObserver has given it."""
        name: str = self._details.get(_TITLE) or self._fields[_NAME]
        return name

    @property
    def status(self) -> Status:
        status: Status = self._fields[_STATUS]
        return status

    @property
    def attempt(self) -> int:
        """The number of its last attempt; 0 while it waits for the permit to begin."""
        number: int = self._fields[_ATTEMPT]
        return number

    @property
    def started_ms(self) -> int:
        started_ms: int = self._fields[_STARTED_MS]
        return started_ms

    @property
    def wake_ms(self) -> int:
        """When it is due, or NEVER_MS. For a running job that is in the past."""
        wake_ms: int = self._fields[_WAKE_MS]
        return wake_ms

    @property
    def losses(self) -> int:
        """How many attempts were lost since it has last finished a step that no older one outlasted."""
        return int(self._optional(_LOSSES))

    @property
    def repeated_losses(self) -> RepeatedLosses | None:
        if self.losses <= ORDINARY_LOSSES or _LOST not in self._details:
            return None
        return RepeatedLosses(*self._details[_LOST][: len(RepeatedLosses._fields)])

    @property
    def is_on_trial(self) -> bool:
        """Whether its last attempt is the one that shows if it kills its node."""
        return self._details.get(_TRIAL) == self.attempt

    @property
    def is_excused(self) -> bool:
        """Whether its last attempt has begun while nodes were dying without it."""
        return self._details.get(_EXCUSED) == self.attempt

    @property
    def holds(self) -> int:
        """How often it was held since it has last finished a step."""
        return int(self._optional(_HOLDS))

    @property
    def problem(self) -> str:
        """Why it is held."""
        return str(self._optional(_PROBLEM))

    @property
    def inline(self) -> Mapping[bytes, bytes]:
        """Its first rows, by the encoded name of their step."""
        return self._optional(_INLINE) or {}

    @property
    def has_stored_rows(self) -> bool:
        """Whether it may have rows in the store's table, beside the inline ones."""
        return len(self._fields) <= _ROOM_BYTES or self._fields[_ROOM_BYTES] < 0

    @property
    def is_plain(self) -> bool:
        """Whether it has never had a permit, signal, waiter, trace, hold, retry or interruption, like most jobs."""
        return len(self._fields) <= _DETAILS

    @property
    def trace(self) -> str:
        trace = self._details.get(_TRACE)
        return trace if isinstance(trace, str) else ""

    @property
    def was_held(self) -> bool:
        """Whether it has made no progress since it was held. It may be making another try."""
        return _HELD_AT in self._details

    @property
    def accepted_number(self) -> int:
        """The number up to which an operator has accepted its saved steps, whatever their arguments were."""
        return int(self._details.get(_ACCEPTED, 0))

    @property
    def passed_numbers(self) -> range:
        """Those of the saved steps that it has once passed over, and was held for: see replay.py."""
        return range(*self._details.get(_PASSED, [0])[:2])

    @property
    def reused_key(self) -> ReusedKey | None:
        """The call on which an operator must decide. Release 0.9 resumes such a job, and leaves the detail behind."""
        reused = self._details.get(_REUSED)
        if reused is None or self.status != "waiting" or reused[0] != self.attempt:
            return None
        return ReusedKey(*reused[1:3])

    def decision_on(self, reused: ReusedKey) -> Literal["accept", "retry"] | None:
        """An acceptance covers one try of the step, because the next try may make yet another call with that key."""
        decision = self._details.get(_DECISIONS, {}).get(reused.call_id)
        return "retry" if decision == "retry" else "accept" if decision == reused.retry else None

    @property
    def was_cut(self) -> bool:
        """Whether an earlier attempt may have begun a step without saving it. Release 0.9 notes only losses."""
        return _WAS_CUT in self._details or self.losses > 0

    @property
    def repeats(self) -> Mapping[bytes, int]:
        """How often a retry has repeated a finished step on purpose, by the step's encoded name."""
        return self._details.get(_REPEATS) or {}

    @property
    def first_runs(self) -> Mapping[bytes, int]:
        """When each step that a retry has removed first ran, by its encoded name."""
        return self._details.get(_FIRST_RUNS) or {}

    @property
    def earlier_errors(self) -> tuple[tuple[int, str, str], ...]:
        """The time, the class and the text of its failures before a retry."""
        return tuple(map(tuple, self._details.get(_ERRORS, ())))

    @property
    def retrying(self) -> tuple[str, Tries] | None:
        """The step that has failed last and will be tried again, and its tries."""
        if _RETRYING not in self._details:
            return None
        step, *tries = self._details[_RETRYING]
        return step, Tries(*tries[: len(Tries._fields)])

    @property
    def last_error(self) -> LastError | None:
        """The last error of a step that was retried, or else of the job before a retry."""
        details = self._details
        retried = details.get(_RETRYING) or details.get(_RETRIED)
        if retried is not None:
            tries = Tries(*retried[1:][: len(Tries._fields)])
            return LastError(tries.retry_ms, retried[0], tries.failed_count, tries.error_type, tries.text)
        if _ERRORS in details:
            failed_ms, error_type, text = details[_ERRORS][-1][:3]
            return LastError(failed_ms, "", 0, error_type, text)
        return None

    @property
    def awaited_signals(self) -> list[str]:
        return awaited_in(self._details)

    @property
    def awaits_any_signal(self) -> bool:
        details = self._details
        return SIGNALS in details and Signals(details).awaits_any()

    def awaits(self, signal: str) -> bool:
        return Signals(self._details).awaits(signal)

    @property
    def unreceived_waits(self) -> list[str]:
        """The waits that have a signal, and whose end is not saved."""
        details = self._details
        return Signals(details).unreceived() if SIGNALS in details else []

    def last_wait(self, signal: str) -> int:
        """Return the number of its last wait for a signal, or 0."""
        return Signals(self._details).last_number(signal)

    def takes_signal(self, signal: str, now_ms: int) -> bool:
        return Signals(self._details).takes(signal, now_ms)

    def has_no_room_for(self, signal: str) -> bool:
        """Whether it keeps too many signals for which it has not waited yet."""
        return Signals(self._details).is_full_for(signal)

    @property
    def has_permits(self) -> bool:
        """Whether it holds a permit of a limit, has asked for one, or has a reservation."""
        if len(self._fields) <= _DETAILS:
            return False
        details = self._fields[_DETAILS] or ()
        return _PERMITS in details or _RESERVATIONS in details

    @property
    def permits(self) -> dict[str, Permit]:
        """Its permits and requests, by the name of a step or WHOLE_JOB."""
        return {step: Permit.of(fields) for step, fields in self._details.get(_PERMITS, {}).items()}

    def permit(self, step: str) -> Permit | None:
        fields = self._details.get(_PERMITS, {}).get(step)
        return None if fields is None else Permit.of(fields)

    @property
    def reservations(self) -> dict[str, Permit]:
        """The permits that it has given back while keeping its turn or its place, by the same names."""
        return {step: Permit.of(fields) for step, fields in self._details.get(_RESERVATIONS, {}).items()}

    def permits_outside(self, limit: str) -> list[tuple[str, Permit]]:
        """Return its permits, requests and reservations of all other limits, each with the name of its step."""
        details = self._details
        found = []
        for table in (_PERMITS, _RESERVATIONS):
            for step, fields in details.get(table, {}).items():
                if fields[_PERMIT_LIMIT] != limit:
                    found.append((step, Permit.of(fields)))
        return found

    @property
    def revocations(self) -> int:
        """How often it has lost a permit because its server did not start."""
        return int(self._details.get(_REVOCATIONS, 0))

    @property
    def awaited_limits(self) -> tuple[str, ...]:
        return tuple(sorted({permit.limit for permit in self.permits.values() if permit.is_requested}))

    @property
    def shown_status(self) -> Status | Literal["retrying"]:
        """The status in listings. The saved one only says whether the job has an attempt, which may be waiting."""
        status = self.status
        if not self._details:
            return status
        retrying = self.retrying
        if retrying is not None and status != "waiting":
            # Release 0.2 leaves the detail behind when the step succeeds. The job then sleeps past the retry.
            is_left_over = status == "sleeping" and self.wake_ms > retrying[1].retry_ms
            return status if is_left_over else "retrying"
        if status == "running" and (self.awaits_any_signal or self._only_awaits_permits()):
            return "suspended"
        return status

    def _only_awaits_permits(self) -> bool:
        """Whether it has asked for a permit, and none of its steps holds one."""
        permits = self.permits
        has_asked = any(permit.is_requested for permit in permits.values())
        return has_asked and all(permit.is_requested for step, permit in permits.items() if step != WHOLE_JOB)


class Job(JobRecord):
    """An unfinished job, whose methods change its record in place.

    ``entries`` are the decoded ``zc.*`` entries of a state. A crash of the server replaces them, so do not keep a Job
    beyond one handler.
    """

    __slots__ = ("id",)

    def __init__(self, job_id: str, fields: list[Any]) -> None:
        self.id = job_id
        self._fields = fields

    @staticmethod
    def find(entries: Mapping[str, Any], job_id: str) -> Job | None:
        if JOBS in entries and job_id in entries[JOBS]:
            return Job(job_id, entries[JOBS][job_id])
        return None

    @staticmethod
    def find_running(entries: Mapping[str, Any], job_id: str, attempt: int) -> Job | None:
        """Return the job, unless it has ended, or that attempt is over."""
        fields = entries[JOBS].get(job_id) if JOBS in entries else None
        if fields is None or fields[_STATUS] != "running" or fields[_ATTEMPT] != attempt:
            return None
        return Job(job_id, fields)

    @staticmethod
    def all(entries: Mapping[str, Any]) -> list[Job]:
        """Return the unfinished jobs, the oldest first."""
        return [Job(job_id, fields) for job_id, fields in entries.get(JOBS, {}).items()]

    def snapshot(self) -> JobRecord:
        """Return the record for a new attempt. Its inline rows are a copy: a handler may add one, and then raise."""
        fields = self._fields.copy()
        fields[_INLINE] = dict(self.inline)
        return JobRecord(fields)

    def _own_details(self) -> dict[str, Any]:
        """Return the details to change in place, after adding the optional fields that the record lacks."""
        fields = self._fields
        if len(fields) <= _DETAILS:
            fields.extend(_DEFAULTS[len(fields) :])
        if fields[_DETAILS] is None:
            fields[_DETAILS] = {}
        details: dict[str, Any] = fields[_DETAILS]
        return details

    # --- the transitions

    @staticmethod
    def start(entries: dict[str, Any], job_id: str, name: str, now_ms: int, *, needs_permit: bool = False) -> Job:
        """Add a job. One that needs a permit has no attempt until it gets that."""
        fields: list[Any] = [name, "running", 1, now_ms, now_ms, 0, "", {}, INLINE_BYTES_MAX]
        if needs_permit:
            fields[_STATUS] = "suspended"
            fields[_ATTEMPT] = 0
        entries.setdefault(JOBS, {})[job_id] = fields
        return Job(job_id, fields)

    def resume(self, now_ms: int) -> None:
        """Begin the next attempt."""
        fields = self._fields
        if len(fields) <= _ROOM_BYTES:  # an earlier release has saved it without inline rows
            fields.extend(_DEFAULTS[len(fields) :])
        self._set_status("running", now_ms, "")
        fields[_ATTEMPT] += 1

    def suspend(
        self,
        status: Status,
        wake_ms: int,
        now_ms: int,
        *,
        signals: Collection[str] = (),
        has_run: bool = True,
        misses_permit: bool = False,
    ) -> None:
        """End an attempt that only waits. If its wait was over just as it ended, the job is due at once.

        Args:
            status: "sleeping" or "suspended".
            signals: those for which the attempt waited.
            has_run: False if it only waited for the permit to run its code. A hold is then not overcome yet.
            misses_permit: it waited for a permit that has been granted since, or that the record does not ask for.
        """
        self._set_status(status, wake_ms, "")
        if len(self._fields) <= _HOLDS and not misses_permit:
            return
        details = self._own_details()
        if has_run:
            details.pop(_HELD_AT, None)
        has_got_signal = bool(signals) and not set(signals) <= set(self.awaited_signals)
        if has_got_signal or misses_permit:
            self._set_status("interrupted", now_ms)

    def note_release(self, digest: str) -> None:
        """Forget the repeated losses if they all happened under other releases than this one."""
        known = self._details.get(_RELEASES, [])
        if digest in known or len(known) >= RELEASES_MAX:
            return
        self._own_details()[_RELEASES] = [*known, digest]
        if known:
            self._fields[_LOSSES] = ORDINARY_LOSSES

    def put_on_trial(self) -> None:
        """Note that the loss of the attempt that has just begun gives the job up."""
        self._own_details()[_TRIAL] = self.attempt

    def excuse(self) -> None:
        """Note that the loss of the attempt that has just begun does not count."""
        self._own_details()[_EXCUSED] = self.attempt

    def interrupt(self, wake_ms: int) -> None:
        """End an attempt on purpose, or put the next one off. That does not count as a loss."""
        self._own_details()[_WAS_CUT] = True
        self._set_status("interrupted", wake_ms, "")

    def lose(self, now_ms: int, *, is_counted: bool = True) -> None:
        """End an attempt that has vanished. The job may be the cause, so repeated losses have growing delays."""
        if self.losses == 0 and _RELEASES in self._details:
            del self._own_details()[_RELEASES]
        earlier = self.repeated_losses
        if earlier is None:  # release 0.3 also counts the losses that another job has caused
            self._fields[_LOSSES] = min(self.losses, ORDINARY_LOSSES)
        if is_counted:
            self._fields[_LOSSES] += 1
        if self.losses > ORDINARY_LOSSES:
            self._note_repeated_loss(earlier or RepeatedLosses(0, 0, 0), now_ms)
        self._own_details()[_WAS_CUT] = True
        self._set_status("interrupted", now_ms + spread_backoff_ms(self.losses, self.id), "")

    def _note_repeated_loss(self, earlier: RepeatedLosses, now_ms: int) -> None:
        lived_ms = max(0, now_ms - self.wake_ms)
        lives_ms = sorted([lived_ms, earlier.longest_ms, earlier.second_longest_ms])
        excused_count = earlier.excused_count + int(self.is_excused)
        self._own_details()[_LOST] = list(RepeatedLosses(now_ms, lived_ms, lives_ms[-1], lives_ms[-2], excused_count))

    def hold(self, problem: str, step_number: int, now_ms: int) -> None:
        """Leave the job to a release that can run it, and try again after a growing delay."""
        self._own_details().update({_HELD_AT: step_number, _WAS_CUT: True})
        self._fields[_HOLDS] += 1
        self._set_status("waiting", now_ms + backoff_ms(self.holds + 1), problem)

    def note_passed(self, numbers: range) -> None:
        self._own_details()[_PASSED] = [numbers.start, numbers.stop]

    def hold_call(self, problem: str, reused: ReusedKey) -> None:
        """Leave the job to an operator. It is not tried again, because each try would repeat the effects of a step."""
        details = self._own_details()
        details.pop(_HELD_AT, None)
        details.update({_REUSED: [self.attempt, *reused], _WAS_CUT: True})
        self._set_status("waiting", NEVER_MS, problem)

    def wake(self, now_ms: int) -> None:
        """Make a job without an attempt due."""
        self._set_status("interrupted", now_ms)

    def finish(self, entries: dict[str, Any]) -> None:
        """Remove the record from the state. It can still be read, and its permits released."""
        del entries[JOBS][self.id]
        if not entries[JOBS]:
            del entries[JOBS]
        if len(self._fields) > _DETAILS:
            self._own_details()  # a failed job is stored with empty details, not with None

    @staticmethod
    def retry(entries: dict[str, Any], job_id: str, failed: FailedJob, plan: RetryPlan, now_ms: int) -> Job:
        """Add a failed job again, without the inline rows that ``plan`` removes."""
        fields = failed.record._known_fields()
        fields[_LOSSES] = 0
        fields[_HOLDS] = 0
        removed = set(map(encode_name, plan.rows))
        fields[_INLINE] = {name: row for name, row in failed.record.inline.items() if name not in removed}
        job = Job(job_id, fields)
        job._set_status("interrupted", now_ms)
        job._note_retry(failed, plan)
        entries.setdefault(JOBS, {})[job_id] = fields
        return job

    def _note_retry(self, failed: FailedJob, plan: RetryPlan) -> None:
        details = self._own_details()
        for name in map(encode_name, plan.repeated):
            repeats = details.setdefault(_REPEATS, {})
            repeats[name] = repeats.get(name, 0) + 1
        for step in plan.waits:
            Signals(details).reset(step)
        if _ACCEPTED in details:  # the numbers of the removed steps are used again
            details[_ACCEPTED] = min(details[_ACCEPTED], plan.last_number)
        if _DECISIONS in details:  # so are the numbers of their tries
            details[_DECISIONS] = {call_id: each for call_id, each in details[_DECISIONS].items() if each == "retry"}
        details[_FIRST_RUNS] = plan.first_runs
        details[_WAS_CUT] = True
        details.pop(_HELD_AT, None)
        details.pop(_PASSED, None)
        errors = details.setdefault(_ERRORS, [])
        errors.append([failed.failed_ms, failed.error_type, failed.text])
        del errors[1 : 1 - ERRORS_MAX]
        details.pop(_RETRIED, None)
        details.pop(_RETRYING, None)

    def _set_status(self, status: Status, wake_ms: int, problem: str | None = None) -> None:
        self._fields[_STATUS] = status
        self._fields[_WAKE_MS] = wake_ms
        if problem is not None:
            self._fields[_PROBLEM] = problem

    # --- steps

    def put_inline(self, name: bytes, row: bytes, jobs_count: int) -> bool:
        """Add or replace a row; return False if it must go to the store's table instead, like all later ones."""
        fields = self._fields
        inline = fields[_INLINE]
        room_bytes = fields[_ROOM_BYTES] - len(name) - len(row)
        if inline and name in inline:
            replaced = inline.pop(name)
            if fields[_ROOM_BYTES] >= 0:
                room_bytes += len(name) + len(replaced)
        if room_bytes < 0 or jobs_count > INLINE_JOBS_MAX:
            fields[_ROOM_BYTES] = -1
            return False
        inline[name] = row
        fields[_ROOM_BYTES] = room_bytes
        return True

    def note_progress(self, retrying: list[Any] | None = None, *, keeps_losses: bool = False) -> bool:
        """Forget losses and holds, because a step was saved. Return whether listings may now show another status.

        ``retrying`` is the name and the Tries of the step that has failed last, unless all such steps have ended.
        ``keeps_losses`` says that an older step, which may be their cause, is unfinished.
        """
        fields = self._fields
        if not keeps_losses:
            fields[_LOSSES] = 0
        if retrying is None and len(fields) <= _HOLDS:
            return False
        details = self._own_details()
        fields[_HOLDS] = 0
        details.pop(_HELD_AT, None)
        if retrying is not None:
            details.pop(_RETRIED, None)
            details[_RETRYING] = retrying
        elif _RETRYING in details:
            details[_RETRIED] = details.pop(_RETRYING)
        return True

    def accept_steps(self) -> None:
        """Let a job that ``was_held`` use the steps that it had then, whatever their arguments were."""
        details = self._own_details()
        details[_ACCEPTED] = max(details[_HELD_AT], self.accepted_number)

    def decide(self, decision: Literal["accept", "retry"]) -> None:
        """Note an operator's decision on the ``reused_key`` of the job."""
        details = self._own_details()
        _, call_id, retry = details.pop(_REUSED)[:3]
        details.setdefault(_DECISIONS, {})[call_id] = retry if decision == "accept" else decision

    def set_title(self, title: str) -> None:
        self._own_details()[_TITLE] = title

    def set_trace(self, trace: str) -> None:
        self._own_details()[_TRACE] = trace

    # --- signals and waiters

    def take_signal(self, signal: str) -> str:
        """Return the step that gets a signal, if the job ``takes_signal``."""
        return Signals(self._own_details()).take(signal)

    def note_wait(self, step: str, record: StepRecord) -> None:
        """Note that the attempt has saved the beginning or the end of a wait for a signal."""
        signals = Signals(self._own_details())
        if record.phase == "open":
            deadline_ms: Any = decode(record.value)
            signals.on_opened(step, deadline_ms)
        else:
            signals.on_closed(step)
        if record.status == "wait" and record.has_ended:
            signals.on_received(step)

    def add_waiter(self, waiter: list[str], *, can_wake: bool) -> bool:
        """Note the kind, key and id of a job that awaits this one's result; return whether it will be woken."""
        details = self._own_details()
        if not can_wake:
            return False
        waiters = details.setdefault(_WAITERS, [])
        if waiter not in waiters and len(waiters) < WAITERS_MAX:
            waiters.append(waiter)
        return waiter in waiters

    def pop_waiters(self) -> Iterable[list[str]]:
        waiters: Iterable[list[str]] = self._details.pop(_WAITERS, ())
        return waiters

    # --- permits

    def put_permit(self, step: str, permit: Permit) -> None:
        self._own_details().setdefault(_PERMITS, {})[step] = list(permit)

    def pop_permit(self, step: str) -> Permit | None:
        """Remove a permit or a request, and return it."""
        return self._pop_from(_PERMITS, step)

    def put_reservation(self, step: str, permit: Permit) -> None:
        self._own_details().setdefault(_RESERVATIONS, {})[step] = list(permit)

    def pop_reservation(self, step: str) -> Permit | None:
        return self._pop_from(_RESERVATIONS, step)

    def _pop_from(self, table: str, step: str) -> Permit | None:
        details = self._own_details()
        if step not in details.get(table, ()):
            return None
        permit = Permit.of(details[table].pop(step))
        if not details[table]:
            del details[table]
        return permit

    def ask_again_at(self, wake_ms: int) -> None:
        """Set when a job that was started with ``needs_permit`` resumes if no grant has come."""
        self._fields[_WAKE_MS] = wake_ms

    def revoke_permit(self, step: str, now_ms: int) -> bool:
        """Remove a permit or a request. Return whether that wakes the job, which must ask again."""
        permit = self.pop_permit(step)
        must_ask = self.status in ("sleeping", "suspended") and permit is not None and permit.is_requested
        if must_ask:
            self.wake(now_ms)
        return must_ask

    def count_revocation(self) -> None:
        self._own_details()[_REVOCATIONS] = self.revocations + 1


# --- the records of a state


def record_of(entries: Mapping[str, Any], job_id: str) -> JobRecord | None:
    """Return an unfinished job of a state that has these decoded entries."""
    fields = entries.get(JOBS, {}).get(job_id)
    return None if fields is None else JobRecord(fields)


def records_of(entries: Mapping[str, Any]) -> dict[str, JobRecord]:
    """Return the unfinished jobs of a state that has these decoded entries, by id."""
    return {job_id: JobRecord(fields) for job_id, fields in (entries.get(JOBS) or {}).items()}


def records_in(state: bytes | None) -> dict[str, JobRecord]:
    """Return the unfinished jobs of a stored state, by id. Raises DecodeError."""
    return records_of({JOBS: entry_of(state, JOBS)})


def checked_records_in(state: bytes | None) -> dict[str, JobRecord]:
    """As ``records_in``, but a state that is too damaged to show whether it has jobs raises DecodeError too."""
    records = records_in(state)
    if state is not None and not records:
        split_entries(state)
    return records


def first_due_ms(entries: Mapping[str, Any], is_awake: bool) -> int:
    """Return when the first job is due, or NEVER_MS.

    A held job stays due while its server is awake: if that moves, the next node may have a release that can run it.
    That does not help a job that is held for an operator, which is never due.
    """
    first_ms = NEVER_MS
    for fields in entries.get(JOBS, {}).values():
        stays_due = is_awake and fields[_STATUS] == "waiting" and fields[_WAKE_MS] != NEVER_MS
        due_ms = fields[_STARTED_MS if stays_due else _WAKE_MS]
        if due_ms < first_ms:
            first_ms = due_ms
    return first_ms


def first_wake_ms(entries: Mapping[str, Any], running: Container[str]) -> int:
    """Return when the first job is due whose id is not among ``running``, or NEVER_MS."""
    jobs = entries.get(JOBS, {})
    return min([fields[_WAKE_MS] for job_id, fields in jobs.items() if job_id not in running], default=NEVER_MS)


def listed_jobs(entries: Mapping[str, Any], job_ids: Iterable[str] | None = None) -> dict[str, tuple[str, ...]]:
    """Return by id what finds each unfinished job: its shown status, its method, and the signals that it awaits.

    Jobs that are shown as running are left out. ``job_ids`` selects some. This may run for a thousand jobs at a commit,
    so one that simply waits is read without a JobRecord.
    """
    jobs = entries.get(JOBS) or {}
    if job_ids is not None:
        jobs = {job_id: jobs[job_id] for job_id in job_ids if job_id in jobs}
    found: dict[str, tuple[str, ...]] = {}
    for job_id, fields in jobs.items():
        status = fields[_STATUS]
        details = fields[_DETAILS] if len(fields) > _DETAILS else None
        if details and (status == "running" or _RETRYING in details):
            status = JobRecord(fields).shown_status
        if status != "running":
            signals = awaited_in(details) if details and SIGNALS in details else ()
            found[job_id] = (status, fields[_NAME], *signals)
    return found


def all_just_run(entries: Mapping[str, Any]) -> bool:
    """Return whether every unfinished job is plain and running."""
    for fields in entries.get(JOBS, {}).values():  # this runs at each change, and ``all`` is slower
        if len(fields) > _DETAILS or fields[_STATUS] != "running":
            return False
    return True


# --- the tuples that hold a record or a part of one


class Permit(NamedTuple):
    """A job's permit of a limit, or its request for one. It is saved as a list, to which a later release may add.

    Only limits change it. The job has *requested* it ("asked"), has *taken* a grant for a try ("granted"), or has
    *kept* it for its whole run while it sleeps or waits without an attempt ("kept").
    """

    status: Literal["asked", "granted", "kept"]
    ticket: str
    number: int
    sent_ms: int  # when its request last left
    limit: str
    group: str
    priority: int
    cost: float

    @property
    def is_requested(self) -> bool:
        return self.status == "asked"

    @property
    def is_taken(self) -> bool:
        return self.status == "granted"

    @classmethod
    def of(cls, fields: list[Any]) -> Permit:
        return cls(*fields[: len(cls._fields)])


class FailedJob(NamedTuple):
    """The row of a job that has failed."""

    record: JobRecord
    failed_ms: int
    error_type: str
    text: str
    steps: list[bytes]  # the encoded names of those whose exceptions have ended it
    tries_count: int  # of the first of them
    number: int = 0  # among the failures of its server
    reaction: bytes = b""  # the first step that it has begun while it handled an error of its own code

    @classmethod
    def of(cls, row: bytes) -> FailedJob:
        fields: Any = decode(row)
        return cls(JobRecord(fields[0]), *fields[1 : len(cls._fields)])

    def to_row(self) -> bytes:
        return encode((self.record._known_fields(), *self[1:]))

    @property
    def step_names(self) -> list[str]:
        return [decode_name(step) for step in self.steps]


class RetryPlan(NamedTuple):
    """What the retry of a failed job changes."""

    rows: list[str]  # the names of those to delete
    repeated: list[str]  # of their steps, those that had succeeded
    waits: list[str]  # of their steps, those that need a new signal
    last_number: int  # of the rows that stay
    first_runs: dict[bytes, int]  # the new ``JobRecord.first_runs``


class LastError(NamedTuple):
    """An error that a job has met. ``at_ms`` only orders errors: for a retried step it is the time of the retry."""

    at_ms: int
    step: str  # "" if it is not known to be that of a step
    tries_count: int  # the failed ones of that step
    error_type: str
    text: str
