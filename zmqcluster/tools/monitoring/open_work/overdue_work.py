"""Overdue work: the jobs, alarms and timeouts in saved states whose time has long passed.

The causes differ: no node runs the kind, a worker's ``init`` hangs or fails, or a handler is stuck or keeps raising. In
each case the state stays due in the store, or becomes due again for a retry. So the search reads the states that are
due soon. Many healthy ones may be too, so a search reads a bounded part of them, and the next one continues.

A running job is due all the time, and may take long. It is overdue only if no member has its worker, which is
also true for the seconds of a failover.
"""

import asyncio
from typing import NamedTuple

from zmqcluster.durable.jobs.listing import info_of
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.limits.delivery import WorkerPresence, presence_of
from zmqcluster.errors import ClusterError, DecodeError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.runtime.backoff import BACKOFF_MS_MAX
from zmqcluster.stores.store import Key, Store
from zmqcluster.tools.monitoring.saved_worker import SavedAlarm, saved_alarms

NAMES_MAX = 20_000
STATES_MAX = 500
LOADED_MAX = 100  # in one request


class Overdue(NamedTuple):
    """A job or an alarm of the worker ``key``. With neither, its state is corrupt."""

    key: Key
    job: JobInfo | None = None
    alarm: SavedAlarm | None = None
    is_said_to_run: bool = False  # by the record of the job


class OverdueSearch:
    """The repeated search in the states of one kind."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._found_names: set[str] = set()  # by the last search
        self._last_name = ""  # that has had its turn

    async def find(self, store: Store, now_ms: int, overdue_ms: int) -> tuple[list[Overdue], bool]:
        """Return the work that was due before ``overdue_ms``, and whether there may be more. Raises as the store."""
        names: list[str] = []
        async for name in store.due(self._kind, now_ms + BACKOFF_MS_MAX):  # a failing alarm is due at its next retry
            names.append(name)
            if len(names) == NAMES_MAX:
                break
        keys = [Key(self._kind, name) for name in self._choose(names)]
        found = await _read(store, keys, overdue_ms)
        absent = await _absent(list(dict.fromkeys(each.key for each in found if each.is_said_to_run)))
        # A worker is also absent if its job has ended since the first reading.
        abandoned = [each for each in await _read(store, absent, overdue_ms) if each.is_said_to_run]
        overdue = [*abandoned, *(each for each in found if not each.is_said_to_run)]
        self._found_names = {each.key.name for each in overdue}
        return overdue, len(keys) < len(names)

    def _choose(self, names: list[str]) -> list[str]:
        """Return those that were overdue last time and those that are due first. The others take turns for the rest."""
        if len(names) <= STATES_MAX:
            return names
        likely = sorted(names, key=lambda name: name not in self._found_names)
        first_count = STATES_MAX // 2
        others = sorted(likely[first_count:], key=lambda name: (name <= self._last_name, name))
        chosen = others[: STATES_MAX - first_count]
        self._last_name = chosen[-1]
        return [*likely[:first_count], *chosen]


async def _read(store: Store, keys: list[Key], overdue_ms: int) -> list[Overdue]:
    found: list[Overdue] = []
    for first in range(0, len(keys), LOADED_MAX):
        part = keys[first : first + LOADED_MAX]
        for key, saved in zip(part, await store.load(part), strict=True):
            if saved.state is not None:
                found += _overdue_in(key, saved.state, overdue_ms)
                await asyncio.sleep(0)
    return found


def _overdue_in(key: Key, state: bytes, overdue_ms: int) -> list[Overdue]:
    try:
        alarms = [each for each in saved_alarms(state) if each.first_due_ms < overdue_ms]
        jobs = [
            Overdue(key, job=info_of(job_id, record), is_said_to_run=record.status == "running")
            for job_id, record in records_in(state).items()
            if record.wake_ms < overdue_ms and record.status != "waiting"  # that one is counted as held
        ]
    except DecodeError:
        return [Overdue(key)]
    return [*jobs, *(Overdue(key, alarm=each) for each in alarms)]


async def _absent(keys: list[Key]) -> list[Key]:
    """Return the workers that no member has. A member that does not answer may have any, and is reported itself."""
    try:
        presences = await presence_of(keys) if keys else []
    except ClusterError:
        return []
    return [key for key, presence in zip(keys, presences, strict=True) if presence is not WorkerPresence.ACTIVE]
