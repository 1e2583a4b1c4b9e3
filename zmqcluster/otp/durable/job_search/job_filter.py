"""JobFilter: which jobs a listing has."""

from __future__ import annotations

from typing import NamedTuple

from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.jobs.listing import JobInfo

__all__ = ["STATUSES", "JobFilter", "shown_status"]

STATUSES = ("failed", "interrupted", "retrying", "running", "sleeping", "suspended", "waiting")  # in the index's order


def shown_status(status: str) -> str:
    """People would take "waiting" for a job in ``zc.wait``."""
    return "held" if status == "waiting" else status


class JobFilter(NamedTuple):
    """An empty field matches each job. ``methods`` has the former names of a job too."""

    status: str | None = None
    methods: tuple[str, ...] = ()
    signal: str | None = None

    @classmethod
    def of(cls, status: str | None, method: str | None = None, signal: str | None = None) -> JobFilter:
        """Raises UsageError."""
        if status not in (None, "held", *STATUSES):
            raise UsageError(f"the status of a job is one of {', '.join(STATUSES)} (or held), not {status!r:.80}")
        for what, name in (("method", method), ("signal", signal)):
            if name is not None and not (isinstance(name, str) and name):
                raise UsageError(f"jobs are found by the name of a {what}, a str, not by {name!r:.80}")
        return cls("waiting" if status == "held" else status, () if method is None else (method,), signal)

    @property
    def statuses(self) -> list[str]:
        """Those that a match can have."""
        impossible = () if self.signal is None else ("failed", "running")
        return [each for each in STATUSES if self.status in (None, each) and each not in impossible]

    def matches(self, job: JobInfo) -> bool:
        is_method = not self.methods or job.name in self.methods
        return is_method and self.status in (None, job.status) and self.signal in (None, *job.signals)
