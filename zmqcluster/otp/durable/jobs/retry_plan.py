"""RetryPlan: which saved steps a retry of a failed job removes, so that they run again. It does no I/O.

The failed steps go, with what has failed or was cancelled after them. A step that began after the job had seen the
failure may have undone earlier ones, so a person must say from where to run. Only a ``from_step`` that has succeeded
repeats finished steps. Otherwise they stay, with the failures, timeouts and signals that may have led to them.

The command gives one ``from_step`` to many jobs, and may be run again after a later failure. So it plans without
``repeat`` first, which refuses whatever may double an effect.
"""

from __future__ import annotations

from zmqcluster.core import decode
from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.jobs.record import WAIT, FailedJob, RetryPlan, StepRecord, Tries, encode_name, step_name
from zmqcluster.otp.durable.jobs.signals import wait_name

__all__ = ["plan_retry"]

NAMED_MAX = 5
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


class SavedSteps:
    """``ends`` has the last record of each step, in order. A step that was cancelled too late is also in ``done``."""

    def __init__(self, rows: dict[str, bytes]) -> None:
        self.records = {name: StepRecord.of(row) for name, row in rows.items() if name}
        named = sorted(((step_name(*each), each[1]) for each in self.records.items()), key=lambda each: each[1].number)
        self.ends = {name: each for name, each in named if each.status not in ("signal", "tries")}
        self.done = {name: each for name, each in named if each.status == "done"}
        self.signalled = {name for name, each in named if each.status == "signal"}

    def known(self, name: str) -> str:
        for each in (name, wait_name(name, 1)):
            if each in self.ends:
                return each
        names = list(self.ends)
        raise UsageError(f"the job has no saved step {name!r:.220}, and was not retried. It has {names!r:.500}")

    def has_failed(self, name: str) -> bool:
        end = self.ends[name]
        has_timed_out = end.status == "wait" and end.has_ended and name not in self.signalled
        return has_timed_out or end.status in ("failed", "cancelled")

    def causes_of(self, job: FailedJob) -> set[str]:
        """The error of an asyncio timeout does not name the steps that it has cancelled. They are the last ones."""
        if job.steps or job.error_type != "TimeoutError":
            return self.ends.keys() & job.step_names
        last = max((each.number for each in self.done.values()), default=0)
        return {name for name, each in self.ends.items() if each.status == "cancelled" and each.number > last}

    def after(self, names: set[str]) -> set[str]:
        """Return the steps that the job has asked for after the end of the first of these."""
        first = min((self.ends[name].number for name in names), default=None)
        return {name for name, each in self.ends.items() if first is not None and each.follows(first)}

    def failed_with(self, again: set[str]) -> set[str]:
        """Return what has failed after these steps, unless a step that stays may have been the job's reaction."""
        numbers = {self.ends[name].number for name in again}
        first = min(numbers, default=None)
        kept = [each for name, each in self.done.items() if name not in again]
        last = max((each.number for each in kept), default=0)
        seen = max((each.number - 1 if each.seen < 0 else each.seen for each in kept), default=0)

        def is_free(end: StepRecord) -> bool:
            if end.status == "cancelled":
                return end.number > last or decode(end.value) in numbers
            return end.number > seen

        later = {name: each for name, each in self.ends.items() if first is not None and each.number > first}
        pauses = {name for name in self.after(again) if self.ends[name].status == "sleep"}
        return {name for name, each in later.items() if (self.has_failed(name) or name in pauses) and is_free(each)}

    def rows_of(self, repeated: set[str], failed: set[str]) -> dict[str, StepRecord]:
        """Of a step that was cancelled too late, the result, the signal or the deadline of a sleep stays."""

        def is_removed(step: str, record: StepRecord) -> bool:
            if step in repeated or step not in self.ends:  # one that was being retried gets all its retries again
                return step in repeated or record.status == "tries"
            return step in failed and (record is self.ends[step] or record.status not in ("done", "signal", "sleep"))

        return {name: each for name, each in self.records.items() if is_removed(step_name(name, each), each)}


def plan_retry(
    job: FailedJob, rows: dict[str, bytes], from_step: str | None, now_ms: int, window_s: float | None, repeat: bool
) -> RetryPlan:
    """``rows`` are those of ``job_rows``. ``window_s`` is None for ``force``. Raises UsageError, DecodeError."""
    steps = SavedSteps(rows)
    repeated, failed = _chosen(steps, job, from_step, repeat)
    failed |= steps.failed_with(repeated | failed)
    removed = steps.rows_of(repeated, failed)
    first_runs = _first_runs(job, steps, removed)
    for step, ran_ms in first_runs.items():
        if window_s is not None and now_ms - ran_ms > window_s * 1000:
            raise UsageError(TOO_LATE.format(step.decode(errors="replace"), window_s))
    waits = [name for name in sorted(repeated | (failed - steps.signalled)) if steps.ends[name].fingerprint == WAIT]
    last_number = max((each.number for name, each in steps.records.items() if name not in removed), default=0)
    return RetryPlan(list(removed), sorted(repeated & steps.done.keys()), waits, last_number, first_runs)


def _check_compensations(steps: SavedSteps, causes: set[str], reaction: str) -> None:
    later = steps.after(causes)
    if reaction in steps.ends:
        later |= {reaction} | steps.after({reaction})
    if finished := [name for name in steps.done if name in later]:
        first = next((name for name in steps.ends if name in causes), reaction)
        culprit = f"the step {first!r}" if causes and reaction not in steps.ends else "its own code"
        raise UsageError(COMPENSATED.format(culprit, ", ".join(map(repr, finished[:NAMED_MAX])), first))


def _chosen(steps: SavedSteps, job: FailedJob, from_step: str | None, repeat: bool) -> tuple[set[str], set[str]]:
    """Return the steps that run again whatever their end was, and the failed ones that do."""
    causes, reaction = steps.causes_of(job), job.reaction.decode("utf-8", "surrogatepass")
    if from_step is None:
        _check_compensations(steps, causes, reaction)
        return set(), causes
    first = steps.known(from_step)
    if first == reaction and first not in causes:
        return set(), causes
    if not repeat and first not in causes:
        if not steps.has_failed(first):
            raise UsageError(SUCCEEDED.format(first))
        if steps.after({first}) & steps.done.keys():
            raise UsageError(HANDLED.format(first))
    causes = causes - {name for name in causes if steps.ends[first].follows(steps.ends[name].number)}  # its branch
    return (set(), causes | {first}) if steps.has_failed(first) else ({first} | steps.after({first}), causes)


def _first_runs(job: FailedJob, steps: SavedSteps, removed: dict[str, StepRecord]) -> dict[bytes, int]:
    """Return since when each step that may run again has used its key, also before an earlier retry."""
    found: dict[bytes, int] = dict(job.record.first_runs)
    for name, record in removed.items():
        if record.fingerprint >= 0:
            step = encode_name(step_name(name, record))
            ran_ms = Tries.of(record).first_ms if record.status == "tries" else record.at_ms
            found[step] = min(ran_ms, found.get(step, ran_ms))
    done = set(map(encode_name, steps.done))
    return {step: ran_ms for step, ran_ms in found.items() if step not in done}
