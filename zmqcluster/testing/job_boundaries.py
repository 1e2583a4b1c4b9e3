"""The step boundaries at which ``check_jobs`` kills a node, as the commits of a run show them.

    a step runs ── kill ── the commit of its result ── kill ── ... the job ends ── kill ── the commit of its outcome

A kill anywhere else leaves the same in the store as one of these, and less outside of it. Runs are equal up to their
kill, so a boundary is identified by the number of its commit.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from zmqcluster.core import decode
from zmqcluster.otp.durable.jobs.listing import records_in
from zmqcluster.otp.durable.jobs.running_step import RunningStep
from zmqcluster.otp.durable.jobs.stored_format import ENDED, JOBS, Outcome
from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing.simulated_store import Commit, Failure

__all__ = ["Boundary", "JobBoundaries", "name_of"]


class Boundary(NamedTuple):
    """``place`` completes "a kill ...". After one ``is_in_step``, a step that has run runs again."""

    failure: Failure
    commit_number: int
    place: str
    is_in_step: bool = False


def name_of(worker: Key, attribute: str) -> str:
    return f"{worker.kind}[{worker.name!r}].{attribute}"


class JobBoundaries:
    """Observes the commits of a run.

    Attributes:
        outcomes: how each job has ended, by its name.
        names: of job ids and step keys, which depend on the time. The names are the same in each run.
    """

    def __init__(self) -> None:
        self.boundaries: list[Boundary] = []
        self.outcomes: dict[str, Any] = {}
        self.names: dict[str, str] = {}
        self._counts: dict[str, int] = {}  # of the jobs of each method of each worker
        self._saved_rows: set[tuple[str, bytes]] = set()  # job and step

    def on_commit(self, commit: Commit) -> None:
        changes = commit.changes
        rows = [change for change in changes if isinstance(change, RowChange)]
        steps = [step for change in changes for step in self._steps(change)]
        ends = [(change.key, job_id, outcome) for change in rows for job_id, outcome in _ends(change)]
        ended = [self.names[job_id] for _, job_id, _ in ends if job_id in self.names]
        if steps:
            place = f"after {steps[0]} has run, and before it is saved"
            self.boundaries.append(Boundary("kill before", commit.number, place, is_in_step=True))
            self.boundaries.append(Boundary("kill after", commit.number, f"after {steps[0]} is saved"))
        elif ended:
            place = f"after {ended[0]} has ended, and before its outcome is saved"
            self.boundaries.append(Boundary("kill before", commit.number, place))
        for change, is_accepted in zip(changes, commit.accepted, strict=True):
            self._saved_rows.update(_rows_of_jobs(change) if is_accepted else ())
            for job_id, record in records_in(change.state).items():
                self._name(change.key, job_id, record.name)
        for worker, job_id, (method, status, value) in ends:
            details = [decode(value)] if status == "done" else value or []
            self.outcomes[self._name(worker, job_id, method)] = (status, *details)

    def _steps(self, change: Change) -> Iterator[str]:
        """Name the steps that this change saves."""
        for job_id, encoded in _rows_of_jobs(change):
            step = encoded.decode(errors="surrogatepass")
            if step and job_id in self.names and (job_id, encoded) not in self._saved_rows:
                name = f"the step {step!r} of {self.names[job_id]}"
                self.names[RunningStep(change.key, job_id, step, 0).key] = name
                yield name

    def _name(self, worker: Key, job_id: str, method: str) -> str:
        if job_id not in self.names:
            name = name_of(worker, method)
            count = self._counts[name] = self._counts.get(name, 0) + 1
            self.names[job_id] = name if count == 1 else f"{name} (job {count})"
        return self.names[job_id]


def _rows_of_jobs(change: Change) -> Iterator[tuple[str, bytes]]:
    """Yield the job and the step of each row that a change writes. Each change repeats the inline ones."""
    for job_id, record in records_in(change.state).items():
        for step in record.inline or ():
            yield job_id, step
    for collection, key, _ in change.rows.written if isinstance(change, RowChange) else ():
        if collection == JOBS:
            encoded_id, _, step = key.partition(b"/")
            yield encoded_id.decode(), step


def _ends(change: RowChange) -> Iterator[tuple[str, Outcome]]:
    for collection, key, row in change.rows.written:
        if collection == ENDED and row is not None:
            fields: Any = decode(row)
            yield key[8:].decode(), Outcome(*fields)
