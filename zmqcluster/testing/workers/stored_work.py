"""The alarms, letters and jobs in the store of a run: what the run waits for, and how much time it may skip."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from zmqcluster.durable.jobs.listing import info_of
from zmqcluster.durable.jobs.record import JobRecord, records_in
from zmqcluster.durable.limits.settings import KIND_PREFIX
from zmqcluster.durable.state.state_format import ALARMS, REPEATS, TIMEOUTS, decode_entries
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.store import Key
from zmqcluster.testing.simulated_store import Commit, SimulatedStore
from zmqcluster.testing.workers.job_boundaries import name_of

RINGS_MAX = 50  # of one alarm; after that, time is skipped over it, and it misses rings as in a downtime
LIMIT_RINGS_MAX = 2  # of a limit since the last change: its alarm restarts it, and frees the permits of forgotten jobs
HOLDS_MAX = 6  # tries of a held job, which take a minute; a rolling restart of a run is over by then


class StoredTimer(NamedTuple):
    """An alarm, the timeout of a state machine, or the time at which the jobs of a worker are due."""

    name: str
    due_ms: int
    is_alarm: bool
    repeats: bool = False


class StoredWork:
    """Observes the commits for the workers of ``kinds``. ``now_ms`` returns the time of the clock that is most ahead.

    Attributes:
        changes_count: of accepted changes, without those of an alarm that has rung and is set again.
        rings_count: of those, up to RINGS_MAX for each alarm.
    """

    def __init__(self, store: SimulatedStore, kinds: Collection[str], now_ms: Callable[[], float]) -> None:
        self.changes_count = self.rings_count = 0
        self._store, self._kinds, self._now_ms = store, kinds, now_ms
        self._timers: dict[Key, list[StoredTimer]] = {}
        self._rings: Counter[tuple[Key, str]] = Counter()
        store.on_commit.append(self._on_commit)

    def due_times_ms(self) -> Iterator[int]:
        """Yield the times that must not be skipped. A running job has one that has passed."""
        for key, timers in self._timers.items():
            yield from (each.due_ms for each in timers if self._is_on_time(key, each))
        for letter in self._store.mail_table.letters():
            if letter.due_ms is not None and letter.to.kind in self._kinds:
                yield letter.due_ms

    def _is_on_time(self, key: Key, timer: StoredTimer) -> bool:
        return self._rings[key, timer.name] < (LIMIT_RINGS_MAX if key.kind.startswith(KIND_PREFIX) else RINGS_MAX)

    def jobs(self) -> dict[object, str]:
        """Return a description of each unfinished job, by its id."""
        return {job.id: _describe(key, job) for key, job, _ in self._jobs()}

    def held_jobs(self) -> list[str]:
        """Return a description of each job that stays held."""
        jobs = self._jobs()
        return [_describe(key, job) for key, job, record in jobs if job.problem and record.holds >= HOLDS_MAX]

    def endless_jobs(self) -> list[JobInfo]:
        """Return the jobs that only a signal can resume."""
        return [job for _, job, record in self._jobs() if record.status == "suspended" and job.wake_ms is None]

    def awaits_signal(self) -> bool:
        return any(job.signals for _, job, _ in self._jobs())

    def _jobs(self) -> Iterator[tuple[Key, JobInfo, JobRecord]]:
        for key, (_, saved) in self._store.rows.items():
            for job_id, record in records_in(saved.state).items():
                yield key, info_of(job_id, record), record

    def letters(self) -> dict[object, str]:
        """Return a description of each letter that is not parked."""
        return {
            (each.to, each.id): f"a letter to {each.to.kind}[{each.to.name!r}]"
            + ("" if each.to.kind in self._kinds else ", whose Workers are not among the children")
            for each in self._store.mail_table.letters()
            if each.due_ms is not None
        }

    def alarms(self, ignored: Collection[str]) -> dict[object, str]:
        """Return a description of each alarm and timeout that does not repeat."""
        return {
            (key, each): f"the alarm {each.name!r} of {key.kind}[{key.name!r}]"
            for key, timers in self._timers.items()
            for each in timers
            if not each.repeats and each.name not in ignored and not each.name.startswith("zc.")
        }

    def _on_commit(self, commit: Commit) -> None:
        for change, is_accepted in zip(commit.changes, commit.accepted, strict=True):
            if is_accepted and not change.key.kind.startswith("zc."):  # an idle node writes sweeps and probes too
                self._on_change(change.key)

    def _on_change(self, key: Key) -> None:
        before, after = self._timers.pop(key, []), []
        if key in self._store.alarms and key.kind in self._kinds and (state := self._store.rows[key][1].state):
            after = self._timers[key] = _timers_in(state)
        due = {each.name for each in before if each.is_alarm and each.due_ms <= self._now_ms() + 1}
        if not any(each.name in due for each in after):
            self.changes_count += 1
            for ring in [each for each in self._rings if each[0].kind.startswith(KIND_PREFIX)]:
                del self._rings[ring]
        for each in after:
            if each.name in due and each not in before and self._is_on_time(key, each):
                self._rings[key, each.name] += 1
                self.rings_count += 1


def _describe(key: Key, job: JobInfo) -> str:
    if job.limits:
        doing = f"waits for the limit {' and '.join(map(repr, job.limits))}"
    elif job.status == "retrying":
        doing = f"retries its step {job.step!r} after {job.error_type}: {job.error}"
    elif job.signals:
        doing = f"waits for the signal {' or '.join(map(repr, job.signals))}"
    else:
        doing = job.status
    return f"{name_of(key, job.name)} ({job.problem or doing})"


def _timers_in(state: bytes) -> list[StoredTimer]:
    entries = decode_entries(state)
    repeating = entries.get(REPEATS, ())
    return [
        *(StoredTimer(name, due_ms, True, name in repeating) for name, due_ms in entries.get(ALARMS, {}).items()),
        *(StoredTimer(str(name), due_ms, False) for name, (due_ms, _) in entries.get(TIMEOUTS, {}).items()),
    ]
