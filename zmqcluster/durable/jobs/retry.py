"""The retry of a failed job: which of its saved steps are removed, so that they run again.

The causes of a failure are the steps whose exceptions have ended the job. A retry removes them, with what has failed
or was cancelled after them. Finished steps stay, with the failures, timeouts and signals that may have led to them.

A step that began after the job had seen the failure may be a compensation, which has undone earlier steps. A person
must then say from where to run, with ``from_step``. Only a ``from_step`` that has succeeded repeats finished steps.

The command line gives one ``from_step`` to many jobs, and may be run again after a later failure. So it first plans
without ``repeat``, which refuses whatever may double an effect.
"""

from zmqcluster.core import decode
from zmqcluster.durable.jobs.listing import job_rows
from zmqcluster.durable.jobs.outcomes import is_removed, remove_failed
from zmqcluster.durable.jobs.record import FailedJob, Job, RetryPlan
from zmqcluster.durable.jobs.row_format import WAIT, StepRecord, Tries, decode_name, encode_name, row_key, step_name
from zmqcluster.durable.jobs.signals import wait_name
from zmqcluster.durable.once.replies import window_s_of
from zmqcluster.durable.rows.collection import reader_of
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.errors import UsageError

NAMED_MAX = 5  # steps in one error
COMPENSATED = (
    "after {0} had failed, the job has finished {1}, which may have undone earlier steps. It was not retried, and "
    "needs from_step. If nothing was undone, name {2!r}, and all finished steps stay. Otherwise name the first undone "
    "step: it runs again with all later ones, under new keys"
)
SUCCEEDED = (
    "the step {0!r} of this job has succeeded, so the job was not retried. Leave out from_step to continue it. Only "
    "with repeat do that step and all later ones have their effects again, under new keys"
)
HANDLED = (
    "the job has handled the failure of the step {0!r}, and a later step may have had its effect instead. It was not "
    "retried. Leave out from_step to continue it, or run that step nevertheless with repeat"
)
TOO_LATE = (
    "the step {0!r} first ran more than {1:g} s ago, so a worker or a service may have forgotten its key, and repeat "
    "its effect. The job was not retried: check that, and retry with force"
)


async def reopen_failed(
    state: SavedState, job_id: str, failed: FailedJob, from_step: str | None, force: bool
) -> Job | None:
    """Make a failed job unfinished again, in the running handler's change; None if it is no longer there.

    If this raises UsageError, nothing has changed.
    """
    rows = {name: row async for name, row in job_rows(reader_of(state), job_id, failed.record)}
    if is_removed(state, job_id):  # by another task of the handler, while this one read
        return None
    now_ms = state.writer.clock.unix_ms()
    window_s = None if force else window_s_of(state.fields)
    plan = plan_retry(failed, rows, from_step, now_ms, window_s, repeat=True)
    if failed.record.has_stored_rows:
        for name in plan.rows:
            state.pending_rows().writes().put(JOBS, row_key(job_id, encode_name(name)), None)
    remove_failed(state, job_id, failed)
    return Job.retry(state.extra_fields, job_id, failed, plan, now_ms)


def plan_retry(
    job: FailedJob, rows: dict[str, bytes], from_step: str | None, now_ms: int, window_s: float | None, repeat: bool
) -> RetryPlan:
    """Return what a retry would change. It does no I/O.

    Args:
        rows: all rows of the job, by name.
        window_s: how long the idempotency key of a step is remembered; None to ignore that.
        repeat: whether ``from_step`` may repeat an effect.
    Raises:
        UsageError: the retry is not safe, or ``from_step`` is unknown. DecodeError: a row is malformed.
    """
    steps = SavedSteps(rows)
    repeated, failed = _steps_to_run(steps, job, from_step, repeat)
    failed |= steps.failed_with(repeated | failed)
    removed = steps.rows_of(repeated, failed)

    first_runs = _first_runs(job, steps, removed)
    for step, ran_ms in first_runs.items():
        if window_s is not None and now_ms - ran_ms > window_s * 1000:
            raise UsageError(TOO_LATE.format(step.decode(errors="replace"), window_s))

    without_signal = repeated | (failed - steps.signalled)
    return RetryPlan(
        rows=list(removed),
        repeated=sorted(repeated & steps.done.keys()),
        waits=[name for name in sorted(without_signal) if steps.ends[name].fingerprint == WAIT],
        last_number=max((record.number for name, record in steps.records.items() if name not in removed), default=0),
        first_runs=first_runs,
    )


def _steps_to_run(steps: SavedSteps, job: FailedJob, from_step: str | None, repeat: bool) -> tuple[set[str], set[str]]:
    """Return the steps that run again whatever their end was, and the failed ones that run again."""
    causes = steps.causes_of(job)
    reaction = decode_name(job.reaction)
    if from_step is None:
        _check_compensations(steps, causes, reaction)
        return set(), causes
    first = steps.known(from_step)
    if first == reaction and first not in causes:  # the person says that nothing was undone
        return set(), causes
    if not repeat and first not in causes:
        if not steps.has_failed(first):
            raise UsageError(SUCCEEDED.format(first))
        if steps.after({first}) & steps.done.keys():
            raise UsageError(HANDLED.format(first))
    # A cause that the job had seen before it asked for ``first`` stays, so that it takes the same branch again.
    causes = {name for name in causes if not steps.ends[first].follows(steps.ends[name].number)}
    if steps.has_failed(first):
        return set(), causes | {first}
    return {first} | steps.after({first}), causes


def _check_compensations(steps: SavedSteps, causes: set[str], reaction: str) -> None:
    """Raise UsageError if a step has finished after the failure.

    ``reaction`` is the first step that the job has begun while it handled an error of its own code, or "".
    """
    later = steps.after(causes)
    if reaction in steps.ends:
        later |= steps.since(reaction)
    finished = [name for name in steps.done if name in later]
    if finished:
        first = next((name for name in steps.ends if name in causes), reaction)
        culprit = f"the step {first!r}" if causes and reaction not in steps.ends else "its own code"
        raise UsageError(COMPENSATED.format(culprit, ", ".join(map(repr, finished[:NAMED_MAX])), first))


def _first_runs(job: FailedJob, steps: SavedSteps, removed: dict[str, StepRecord]) -> dict[bytes, int]:
    """Return since when each step that may run again has used its key, also before an earlier retry."""
    first_runs = dict(job.record.first_runs)
    for name, record in removed.items():
        if record.fingerprint >= 0:  # sleeps and waits have no key
            step = encode_name(step_name(name, record))
            ran_ms = Tries.of(record).first_ms if record.status == "tries" else record.at_ms
            first_runs[step] = min(ran_ms, first_runs.get(step, ran_ms))
    done = set(map(encode_name, steps.done))
    return {step: ran_ms for step, ran_ms in first_runs.items() if step not in done}


class SavedSteps:
    """The steps of a failed job. One step may have several rows.

    Attributes:
        records: all rows but that of the arguments, by the name of the row.
        ends: the last record of each step, in the order of their numbers.
        done: the results. A step that was cancelled just as it succeeded is here, although its end is "cancelled".
        signalled: the waits that have a signal.
    """

    def __init__(self, rows: dict[str, bytes]) -> None:
        self.records = {name: StepRecord.of(row) for name, row in rows.items() if name}
        steps = [(step_name(name, record), record) for name, record in self.records.items()]
        steps.sort(key=lambda step: step[1].number)
        self.ends = {name: record for name, record in steps if record.status not in ("signal", "tries")}
        self.done = {name: record for name, record in steps if record.status == "done"}
        self.signalled = {name for name, record in steps if record.status == "signal"}

    def known(self, name: str) -> str:
        """Return the step that a person means. A signal's name means the first wait for it. Raises UsageError."""
        for step in (name, wait_name(name, 1)):
            if step in self.ends:
                return step
        names = list(self.ends)
        raise UsageError(f"the job has no saved step {name!r:.220}, and was not retried. It has {names!r:.500}")

    def has_failed(self, name: str) -> bool:
        """Return whether a step has raised, was cancelled, or is a wait that has timed out."""
        end = self.ends[name]
        has_timed_out = end.status == "wait" and end.has_ended and name not in self.signalled
        return has_timed_out or end.status in ("failed", "cancelled")

    def causes_of(self, job: FailedJob) -> set[str]:
        """Return the steps that have ended the job."""
        if job.steps or job.error_type != "TimeoutError":
            return self.ends.keys() & job.step_names
        # The error of an asyncio timeout does not name the steps that it has cancelled. They are the last ones.
        last_done = max((record.number for record in self.done.values()), default=0)
        return {name for name, end in self.ends.items() if end.status == "cancelled" and end.number > last_done}

    def after(self, names: set[str]) -> set[str]:
        """Return the steps that the job has asked for after the end of the first of these."""
        if not names:
            return set()
        first = min(self.ends[name].number for name in names)
        return {name for name, end in self.ends.items() if end.follows(first)}

    def since(self, first: str) -> set[str]:
        """Return a step with those that the job has asked for together with it, or later."""
        seen = self.ends[first].seen
        if seen < 0:  # it was alone
            return {first} | self.after({first})
        return {name for name, end in self.ends.items() if end.follows(seen)}

    def failed_with(self, again: set[str]) -> set[str]:
        """Return the failures and sleeps after the steps that run again, unless a step that stays may react to one."""
        if not again:
            return set()
        numbers = {self.ends[name].number for name in again}
        first = min(numbers)
        kept = [record for name, record in self.done.items() if name not in again]
        last_kept = max((record.number for record in kept), default=0)
        last_seen = max((record.number - 1 if record.seen < 0 else record.seen for record in kept), default=0)

        def has_no_reaction(end: StepRecord) -> bool:
            if end.status == "cancelled":  # its value is the number of the end after which the job has cancelled it
                return end.number > last_kept or decode(end.value) in numbers
            return end.number > last_seen

        sleeps = {name for name in self.after(again) if self.ends[name].status == "sleep"}
        return {
            name
            for name, end in self.ends.items()
            if end.number > first and (self.has_failed(name) or name in sleeps) and has_no_reaction(end)
        }

    def rows_of(self, repeated: set[str], failed: set[str]) -> dict[str, StepRecord]:
        """Return the rows to remove, by name."""

        def must_go(step: str, record: StepRecord) -> bool:
            if step in repeated:
                return True
            if step not in self.ends:  # it was being retried, and gets all its tries again
                return record.status == "tries"
            # A step that was cancelled too late keeps its result, its signal, or the deadline of its sleep.
            is_kept = record is not self.ends[step] and record.status in ("done", "signal", "sleep")
            return step in failed and not is_kept

        return {name: record for name, record in self.records.items() if must_go(step_name(name, record), record)}
