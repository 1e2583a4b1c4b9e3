"""JobInfo, the description of a job that ``handle_job_ended`` and listings give, and the form in which it is sent.

It is plain data. It is defined here because ``GenServer`` names it, and must not import the code of durable servers.

A program may return one from a call, or keep it in its state. Stores and nodes of release 0.3 have this format: eight
fields, and the later ones as JSON in the name of a further step.
"""

import json
from dataclasses import dataclass, fields
from typing import Any, Literal

from zmqcluster.core import message
from zmqcluster.native.message_types import register_stand_in

DETAILS = "details"  # the status of that step


@message(tag="durable.step")
@dataclass(frozen=True, slots=True)
class StepInfo:
    """A step that is "done", "failed", "cancelled", a "sleep" or a "wait", saved at the Unix time ``at_ms``."""

    name: str
    status: str
    at_ms: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class JobInfo:
    """Describes one job, as listed by ``Workers.jobs`` or passed to ``handle_job_ended``. Times are Unix times in
    milliseconds.

    Attributes:
        id: The id that ``start`` returned.
        name: The name of the job's method. For a Django task, the path of its function.
        status: ``"running"``, ``"sleeping"`` in ``zc.sleep``, ``"suspended"`` in ``zc.wait`` or for a limit,
            ``"retrying"`` a step, ``"interrupted"`` by a crash or a shutdown, ``"waiting"`` for a release that can run
            the job or for an operator, or ``"failed"``. ``handle_job_ended`` can also get ``"cancelled"``. While the
            job's start is still a stored message, the status is ``"pending"``, ``"delayed"`` or ``"parked"``. Only the
            command ``zmqcluster jobs`` shows ``"done"`` and ``"discarded"``.
        attempt: Starts at 1, and increases each time that the job resumes.
        started_ms: When the job was started.
        wake_ms: When the job resumes or retries next. None while it runs, or if no such time is set.
        problem: For the status ``"waiting"``, why the job is held.
        steps: The finished steps. Only listings that are read from the store include them.
        signals: The names of the signals for which the job waits.
        step: The name of the step that is being retried, or that has failed the job.
        tries: The number of failed attempts of that step.
        error_type: The class name of the last exception of that step, or of the job.
        error: The text of that exception.
        failed_ms: When the job failed. None if it has not failed.
        earlier_errors: The time, exception class and text of each failure of the job before it was retried with
            ``retry``.
        limits: The names of the limits for whose permits the job waits.
    """

    id: str
    name: str
    status: Literal[
        "running", "sleeping", "suspended", "interrupted", "waiting", "retrying", "failed", "cancelled",
        "pending", "delayed", "parked", "done", "discarded",
    ]
    attempt: int
    started_ms: int
    wake_ms: int | None = None
    problem: str = ""
    steps: tuple[StepInfo, ...] = ()
    signals: tuple[str, ...] = ()
    step: str = ""
    tries: int = 0
    error_type: str = ""
    error: str = ""
    failed_ms: int | None = None
    earlier_errors: tuple[tuple[int, str, str], ...] = ()
    limits: tuple[str, ...] = ()

    @property
    def _sent_steps(self) -> tuple[StepInfo, ...]:
        details = {name: value for name, default in LATER.items() if (value := getattr(self, name)) != default}
        return (*self.steps, StepInfo(json.dumps(details), DETAILS, 0, 0)) if details else self.steps


@message(tag="durable.job")
@dataclass(frozen=True, slots=True)
class SentJobInfo:
    """The stand-in of a JobInfo. The decoder calls the class, and gets a JobInfo."""

    id: str
    name: str
    status: str
    attempt: int
    started_ms: int
    wake_ms: int | None
    problem: str
    _sent_steps: tuple[StepInfo, ...]

    def __new__(
        cls, id: str, name: str, status: Any, attempt: int, started_ms: int, wake_ms: int | None, problem: str,
        _sent_steps: tuple[StepInfo, ...],
    ) -> Any:
        steps, details = _sent_steps, {}
        if steps and steps[-1].status == DETAILS:
            details = {key: _tuples(value) for key, value in json.loads(steps[-1].name).items() if key in LATER}
            steps = steps[:-1]
        return JobInfo(id, name, status, attempt, started_ms, wake_ms, problem, steps, **details)


def _tuples(value: Any) -> Any:
    return tuple(map(_tuples, value)) if isinstance(value, list) else value


LATER = {each.name: each.default for each in fields(JobInfo)[len(fields(SentJobInfo)) :]}
register_stand_in(JobInfo, SentJobInfo)
