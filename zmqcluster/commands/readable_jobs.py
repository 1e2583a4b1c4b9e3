"""The unfinished jobs of a saved state for people to read, without the classes of the program."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from zmqcluster.otp.durable.jobs.listing import JobInfo, inline_rows, jobs_in, records_in, with_steps
from zmqcluster.otp.durable.jobs.stored_format import JOBS, row_range

__all__ = ["jobs_with_rows", "readable_jobs"]


def readable_jobs(jobs: Iterable[JobInfo]) -> dict[str, Any]:
    """Return the field ``jobs`` of a line; nothing if there are none."""
    described = [
        {"id": job.id, "name": job.name, "status": job.status, "steps": [step.name for step in job.steps]}
        for job in jobs
    ]
    return {"jobs": described} if described else {}


def jobs_with_rows(state: bytes, rows: Sequence[tuple[str, bytes, bytes]]) -> list[JobInfo]:
    """As ``saved_jobs``, for a state whose ``rows`` are all at hand. Raises DecodeError."""
    jobs, records = [], records_in(state)
    for job in jobs_in(state):
        prefix, steps = row_range(job.id)[0], inline_rows(records[job.id])
        for collection, key, row in rows:
            if collection == JOBS and key.startswith(prefix):
                steps[key.removeprefix(prefix).decode(errors="surrogatepass")] = row
        jobs.append(with_steps(job, steps.items()))
    return jobs
