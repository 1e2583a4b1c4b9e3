"""The permits in the record of a job: ``{the name of a step, or WHOLE_JOB: Permit}``.

    "asked" ──> "granted" ──> released, with the end of its try or its job
       ^           │  ^
       └── lost ───┘  └──> "kept", by a whole job that sleeps or waits without an attempt
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from zmqcluster.otp.durable.jobs.permits.terms import WHOLE_JOB
from zmqcluster.otp.durable.jobs.stored_format import PERMITS

__all__ = ["Permit", "awaited_limits", "only_waits", "permit_in", "permits_in"]


class Permit(NamedTuple):
    """It is saved as a list, to which a later release may add. ``sent_ms`` is when its request last left."""

    status: Literal["asked", "granted", "kept"]
    ticket: str
    number: int
    sent_ms: int
    limit: str
    group: str
    priority: int
    cost: float

    @classmethod
    def of(cls, fields: list[Any]) -> Permit:
        return cls(*fields[: len(cls._fields)])


def permit_in(details: dict[str, Any] | None, step: str) -> Permit | None:
    fields = details[PERMITS].get(step) if details and PERMITS in details else None
    return None if fields is None else Permit.of(fields)


def permits_in(details: dict[str, Any] | None) -> dict[str, Permit]:
    return {step: Permit.of(fields) for step, fields in (details or {}).get(PERMITS, {}).items()}


def awaited_limits(details: dict[str, Any]) -> tuple[str, ...]:
    return tuple(sorted({each.limit for each in permits_in(details).values() if each.status == "asked"}))


def only_waits(details: dict[str, Any]) -> bool:
    """Whether the job waits for a permit, and none of its steps has one."""
    statuses = {each[0] for step, each in details[PERMITS].items() if step != WHOLE_JOB or each[0] == "asked"}
    return statuses == {"asked"}
