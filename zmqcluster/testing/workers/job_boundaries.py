"""The step boundaries at which ``check_jobs`` kills a node, as the commits of a run show them.

    a step runs ── kill ── the commit of its result ── kill ── ... the job ends ── kill ── the commit of its outcome

``check_jobs`` runs a scenario once without a kill, while ``JobBoundaries`` watches the store. Each commit that saves
the progress of a job gives two *boundaries*: a kill just before the commit, and one just after it. The scenario then
runs again for each boundary. All runs are equal up to their kill, so the number of the commit identifies a boundary.

Besides the result of a step, progress is a failed attempt of a step, the beginning or the end of a wait, a signal, and
the retry of a failed job. Other kills need no test: each leaves the same data in the store as a kill at a boundary,
and fewer effects outside the store.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from zmqcluster.durable.jobs.record import ENDED, records_in
from zmqcluster.durable.jobs.row_format import Outcome, StepRecord, Tries, step_name
from zmqcluster.durable.jobs.signals import signal_of
from zmqcluster.durable.jobs.tries import RunningStep
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.native.codec import decode_stored
from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing.simulated_store import Commit, Failure


class Boundary(NamedTuple):
    """A moment at which a node is killed.

    Attributes:
        failure: whether the kill comes before or after the commit.
        place: describes the moment in a report, after the words "a kill".
        is_in_step: the function of a step has run, but the kill loses its result, so the step will run again.
    """

    failure: Failure
    commit_number: int
    place: str
    is_in_step: bool = False


class JobEvent(NamedTuple):
    """The progress of a job that a commit saves. ``before`` and ``after`` are the ``place`` of its two boundaries."""

    before: str
    after: str
    has_run: bool = False  # whether the function of a step has run before the commit


def name_of(worker: Key, attribute: str) -> str:
    return f"{worker.kind}[{worker.name!r}].{attribute}"


class JobBoundaries:
    """Collects the boundaries and the outcomes of jobs from the commits of one run.

    Attributes:
        outcomes: how each job has ended, by the job's name.
        names: a readable name for each job id and each idempotency key of a step. Ids and keys depend on the time,
            while the names are the same in each run, so that runs can be compared.
    """

    def __init__(self) -> None:
        self.boundaries: list[Boundary] = []
        self.outcomes: dict[str, Any] = {}
        self.names: dict[str, str] = {}
        self._counts: dict[str, int] = {}  # the number of jobs, for each method of each worker
        self._rows: dict[tuple[str, bytes], bytes] = {}  # the latest row of each step, by job id and row name
        self._failed: set[str] = set()  # the ids of failed jobs; if one has a record again, it was retried

    def on_commit(self, commit: Commit) -> None:
        changes = [change for change, is_accepted in zip(commit.changes, commit.accepted, strict=True) if is_accepted]
        events = [event for change in changes for event in self._events(change)]
        ends = [(change.key, *end) for change in changes if isinstance(change, RowChange) for end in _ends(change)]
        ended = [self.names[job_id] for _, job_id, _ in ends if job_id in self.names]
        if events:
            event = max(events, key=lambda each: each.has_run)
            self.boundaries.append(Boundary("kill before", commit.number, event.before, event.has_run))
            self.boundaries.append(Boundary("kill after", commit.number, event.after))
        elif ended:
            place = f"after {ended[0]} has ended, and before its outcome is saved"
            self.boundaries.append(Boundary("kill before", commit.number, place))
        for worker, job_id, (method, status, value, *_) in ends:
            details = [decode_stored(value)] if status == "done" else value or []
            self.outcomes[self._name(worker, job_id, method)] = (status, *details)
            if status == "failed":
                self._failed.add(job_id)

    def _events(self, change: Change) -> Iterator[JobEvent]:
        for job_id, record in records_in(change.state).items():
            job = self._name(change.key, job_id, record.name)
            if job_id in self._failed:
                self._failed.remove(job_id)
                yield _saving(f"the retry of {job}")
                for repeated, count in record.repeats.items():
                    self._name_key(change.key, job_id, repeated.decode(errors="surrogatepass"), count)
        for job_id, name, row in _rows_of_jobs(change):
            if name and job_id in self.names and self._rows.get((job_id, name)) != row:
                self._rows[job_id, name], saved = row, StepRecord.of(row)
                step = step_name(name.decode(errors="surrogatepass"), saved)
                self._name_key(change.key, job_id, step, 0)
                yield _event_of(self.names[job_id], step, saved)

    def _name_key(self, worker: Key, job_id: str, step: str, repeat: int) -> None:
        name = f"the step {step!r} of {self.names[job_id]}" + (f" (run {repeat + 1})" if repeat else "")
        self.names[RunningStep(worker, job_id, step, 0, repeat).key] = name

    def _name(self, worker: Key, job_id: str, method: str) -> str:
        if job_id not in self.names:
            name = name_of(worker, method)
            count = self._counts[name] = self._counts.get(name, 0) + 1
            self.names[job_id] = name if count == 1 else f"{name} (job {count})"
        return self.names[job_id]


def _event_of(job: str, step: str, record: StepRecord) -> JobEvent:
    name = f"the step {step!r} of {job}"
    match record.status:
        case "signal":
            return _saving(f"the signal {signal_of(step)[0]!r} to {job}")
        case "cancelled":
            return _saving(f"the cancellation of {name}")
        case "sleep" | "wait":
            name = name if record.status == "sleep" else f"the wait of {job} for {signal_of(step)[0]!r}"
            return _saving(f"the end of {name}" if record.has_ended else name)
        case "tries":
            name = f"try {Tries.of(record).failed_count} of {name}"
    return JobEvent(f"after {name} has run, and before it is saved", f"after {name} is saved", has_run=True)


def _saving(what: str) -> JobEvent:
    return JobEvent(f"before {what} is saved", f"after {what} is saved")


def _rows_of_jobs(change: Change) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the job id, the name and the content of each row of a job that a change writes.

    The first rows of a job are *inline*: they are part of its worker's state, so each change writes them again.
    """
    for job_id, record in records_in(change.state).items():
        for name, inline in record.inline.items():
            yield job_id, name, inline
    for collection, key, row in change.rows.written if isinstance(change, RowChange) else ():
        if collection == JOBS and row is not None:
            encoded_id, _, name = key.partition(b"/")
            yield encoded_id.decode(), name, row


def _ends(change: RowChange) -> Iterator[tuple[str, Outcome]]:
    """Yield the id and the outcome of each job that ends with this change."""
    for collection, key, row in change.rows.written:
        if collection == ENDED and row is not None:
            yield key[8:].decode(), Outcome.of(row)
