"""JobInfo, the description of a job that ``handle_job_ended`` and listings give, and the form in which it is sent.

It is plain data. It is defined here because ``GenServer`` names it, and must not import the code of durable servers.

A program may return one from a call, or keep it in its state. Stores and nodes of release 0.3 have this format: eight
fields, and the later ones as JSON in the name of a further step.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, fields
from typing import Any, Literal

from zmqcluster.core import message
from zmqcluster.native.message_types import register_stand_in

__all__ = ["LATER", "JobInfo", "StepInfo"]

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
    """A job. Times are Unix times in ms.

    Attributes:
        name: that of its method; for a Django task, the path of its function.
        status: "running"; "sleeping" in ``zc.sleep``; "suspended" in ``zc.wait``; "retrying" a step; "interrupted" by a
            loss or a shutdown; "waiting" for a release that can run it, and ``problem`` says why; "failed"; or,
            for ``handle_job_ended``, "cancelled". While its start is a stored message it is "pending", "delayed" or
            "parked". Only the command ``jobs`` shows "done" and "discarded".
        wake_ms: when its next attempt or try is due; None while it runs, and without such a time.
        signals: the names for which it waits. ``limits`` are those for which it is "suspended" too.
        step: the one that is retried or has failed the job, which has failed ``tries`` times.
        error_type, error: the class and the text of the last exception of that step, or of the job.
        earlier_errors: the time, the class and the text of its failures before a ``retry``.
        steps: the finished ones, only in a listing that is read from the store.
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
