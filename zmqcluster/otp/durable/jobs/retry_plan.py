"""RetryPlan: which saved steps a retry of a failed job removes, so that they run again. It does no I/O.

The failed steps go, with all that has failed or was cancelled after them. A step that began after the job had seen the
failure may have undone earlier ones, so a person must say from where to repeat. One that ran beside them stays.
"""

from __future__ import annotations

from typing import NamedTuple

from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.jobs.stored_format import WAIT, FailedJob, StepRecord, Tries, step_name, wait_name

__all__ = ["RetryPlan", "plan_retry"]

NAMED_MAX = 5
COMPENSATED = (
    "after the step {0!r} had failed, the job has finished {1}, which may have undone earlier steps. It was not "
    "retried: name the first step to run again with from_step"
)
TOO_LATE = (
    "the step {0!r} first ran more than {1:g} s ago, so a worker or a service may have forgotten its key, and repeat "
    "its effect. The job was not retried: check that, and retry with force"
)


class RetryPlan(NamedTuple):
    """``rows`` are deleted. Of their steps, the ``repeated`` ones had succeeded, and ``waits`` need a new signal."""

    rows: list[str]
    repeated: list[str]
    waits: list[str]


def plan_retry(
    job: FailedJob, rows: dict[str, bytes], from_step: str | None, now_ms: int, window_s: float | None
) -> RetryPlan:
    """``rows`` are those of ``job_rows``. ``window_s`` is None for ``force``. Raises UsageError, DecodeError."""
    records = {name: StepRecord.of(row) for name, row in rows.items() if name}
    in_order = sorted(records.items(), key=lambda each: each[1].number)
    steps = {step_name(name, each): each for name, each in in_order if each.status not in ("signal", "tries")}
    failed = [name for name in steps if name in job.step_names]
    again = _with_later(steps, failed)
    finished = [name for name in again if steps[name].status == "done"]
    if from_step is not None:
        again = _with_later(steps, [_known(from_step, steps)])
        if not set(finished) <= set(again):  # the job takes the branch of the failure again
            failed = []
        again = list(dict.fromkeys(again + _with_later(steps, failed)))
    elif finished:
        raise UsageError(COMPENSATED.format(failed[0], ", ".join(map(repr, finished[:NAMED_MAX]))))
    first = min((steps[name].number for name in again), default=None)
    unfinished = {name for name, each in steps.items() if _is_unfinished(each) and first and each.number > first}
    removed = _rows_of(records, set(again), unfinished)
    if window_s is not None:
        _check_age({name: records[name] for name in removed}, now_ms, window_s)
    signalled = {step_name(name, each) for name, each in records.items() if each.status == "signal"} - set(again)
    waits = [name for name in sorted({*again, *unfinished} - signalled) if steps[name].fingerprint == WAIT]
    return RetryPlan(removed, [name for name in again if steps[name].status == "done"], waits)


def _known(name: str, steps: dict[str, StepRecord]) -> str:
    for each in (name, wait_name(name, 1)):
        if each in steps:
            return each
    raise UsageError(f"the job has no saved step {name!r:.220}, and was not retried. It has {list(steps)!r:.500}")


def _with_later(steps: dict[str, StepRecord], names: list[str]) -> list[str]:
    """Return these steps, and those that the job has asked for after the end of the first."""
    first = min((steps[name].number for name in names), default=None)
    return [name for name, each in steps.items() if name in names or (first is not None and each.follows(first))]


def _is_unfinished(record: StepRecord) -> bool:
    return record.status in ("failed", "cancelled")


def _rows_of(records: dict[str, StepRecord], again: set[str], unfinished: set[str]) -> list[str]:
    """A step that was cancelled too late keeps its result, and a wait its signal."""

    def is_removed(step: str, record: StepRecord) -> bool:
        return step in again or (step in unfinished and record.status not in ("done", "signal", "sleep"))

    return [name for name, each in records.items() if is_removed(step_name(name, each), each)]


def _check_age(removed: dict[str, StepRecord], now_ms: int, window_s: float) -> None:
    for name, record in removed.items():
        ran_ms = Tries.of(record).first_ms if record.status == "tries" else record.at_ms
        if record.fingerprint >= 0 and record.status != "done" and now_ms - ran_ms > window_s * 1000:
            raise UsageError(TOO_LATE.format(step_name(name, record), window_s))
