"""Surveys of *open work*: the jobs, alarms and letters that wait, are overdue or have failed, as the store has them.

A node keeps the last ``Survey`` of each kind that it hosts, or has found in the store. There is no timer. A scrape or
an open dashboard asks for the next survey, so a node that nobody watches reads nothing.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from zmqcluster.core import Scheduler
from zmqcluster.durable.indexes.catalog import Catalog, read_catalog
from zmqcluster.durable.indexes.job_search import JobFilter, JobIndex, JobSearch, SavedJob, shown_status
from zmqcluster.durable.indexes.maintenance import HOSTED, job_entries_in, wanted_here
from zmqcluster.durable.jobs.listing import info_of
from zmqcluster.durable.jobs.pool import LENDING_LOSSES
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.limits.delivery import WorkerPresence, presence_of
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import ClusterError, DecodeError, IndexNotReady
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.runtime.backoff import BACKOFF_MS_MAX
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import RowStore, row_store_of
from zmqcluster.stores.store import Key, Store
from zmqcluster.support.node_local import NodeKey
from zmqcluster.tools.monitoring.readable_state import is_internal
from zmqcluster.tools.monitoring.workers.saved_limit import SavedLimit, limit_name, read_limit
from zmqcluster.tools.monitoring.workers.saved_worker import SavedAlarm, saved_alarms
from zmqcluster.tools.monitoring.workers.waiting_mail import MAIL_STATUSES, WaitingMail

log = logging.getLogger("zmqcluster.node")

COUNTED = ("failed", "held", "retrying", "suspended")
LISTED = (*COUNTED, "suspected")
SHOWN_MAX = 20  # of each status
SUSPECTED_MAX = 200  # suspected jobs that are counted; the index does not tell them from other interrupted jobs
FAILED_MAX = 1_000  # jobs that are read to find one that has killed its nodes
OVERDUE_MS = 60_000  # well above the time of a failover, and of the scan that starts sleeping workers

NAMES_MAX = 20_000
STATES_MAX = 500
LOADED_MAX = 100  # in one request


# --- one reading of a kind; with the index it reads only the states of the first jobs


class Killer(NamedTuple):
    losses: int
    name: str
    key: str


class Survey:
    """The open work of a kind, which this node need not host.

    Attributes:
        counts: the jobs with each status of COUNTED, the "overdue" jobs and alarms, and the statuses of ``mail``.
            "suspected" jobs wait because they were lost again and again, and may be what kills their nodes.
        killers: by "suspected" and "failed", the job that was lost most often, among those that were read.
        lower_bounds: the statuses of which there may be more than that.
    """

    def __init__(self, kind: str, now_ms: int, search: OverdueSearch | None = None) -> None:
        """``search`` is that of the last survey, which this one continues."""
        self.kind, self.at_ms = kind, now_ms
        self._search = search or OverdueSearch(kind)
        self.counts: dict[str, int] = dict.fromkeys((*LISTED, "overdue", *MAIL_STATUSES), 0)
        self.lower_bounds: list[str] = []
        self.jobs: dict[str, list[tuple[str, JobInfo]]] = {status: [] for status in LISTED}
        self.killers: dict[str, Killer] = {}
        self.overdue: list[Overdue] = []
        self.mail = WaitingMail(kind, now_ms, now_ms - OVERDUE_MS)
        self.has_scanned = False
        self.limit: SavedLimit | None = None  # if the kind is that of a limit

    async def read(self, any_store: Store) -> None:
        """Raises the errors of the store."""
        name = limit_name(self.kind)
        if name is None:  # a limit whose alarm is overdue is reported as stalled
            await self._read_overdue(any_store)
        if (store := await row_store_of(any_store)) is None:
            return
        await self._read_mail(store)
        if name is not None:
            self.limit = await read_limit(store, name, self.at_ms)
            return
        catalog = Catalog.of(await read_catalog(store, self.kind) if isinstance(store, IndexStore) else None)
        if JOBS not in catalog.indexes and JOBS not in wanted_here(self.kind, catalog):
            return
        with suppress(IndexNotReady):
            if isinstance(store, IndexStore):
                await self._read_index(store)
                return
        await self._scan(store)

    async def _read_overdue(self, store: Store) -> None:
        found, may_have_more = await self._search.find(store, self.at_ms, self.at_ms - OVERDUE_MS)
        self.counts["overdue"] = len(found)
        self.overdue = found[:SHOWN_MAX]
        if found and may_have_more:
            self.lower_bounds.append("overdue")

    async def _read_mail(self, store: RowStore) -> None:
        await self.mail.read(store)
        self.counts |= self.mail.counts
        self.lower_bounds += self.mail.lower_bounds
        self.has_scanned = self.mail.has_scanned

    async def _read_index(self, store: IndexStore) -> None:
        index = JobIndex(store, self.kind)
        await index.check()
        for status in COUNTED:
            wanted = JobFilter.of(status)
            if (first := await index.first(wanted.statuses[0])) is None:
                continue
            if first.key not in job_entries_in(first.saved.state):
                raise IndexNotReady(self.kind, JOBS, "a state was changed by release 0.2, or with SQL")
            self.counts[status] = await index.count(wanted.statuses[0])
            await self._read_first(store, status)
        if await index.first("interrupted") is not None:
            await self._read_interrupted(store)

    async def _read_first(self, store: IndexStore, status: str) -> None:
        read_count = 0
        async for job in JobSearch(store, self.kind, JobFilter.of(status), self.at_ms).jobs():
            read_count += 1
            if read_count <= SHOWN_MAX:
                self.jobs[status].append((job.key.name, job.info))
            self._note_losses(job)
            seeks_killer = status == "failed" and status not in self.killers and read_count < FAILED_MAX
            if read_count >= SHOWN_MAX and not seeks_killer:
                break

    async def _read_interrupted(self, store: IndexStore) -> None:
        async for job in JobSearch(store, self.kind, JobFilter("interrupted"), self.at_ms).jobs():
            if self.counts["suspected"] == SUSPECTED_MAX:
                self.lower_bounds.append("suspected")
                break
            self._note_losses(job)
            await asyncio.sleep(0)

    def _note_losses(self, job: SavedJob) -> None:
        """Note a job that waits as a suspect, or was given up as one."""
        record = job.record
        if record.status != "interrupted" or record.losses < LENDING_LOSSES:
            return
        status = "failed"
        if job.failure is None:
            status = "suspected"
            self._add(status, job)
        killer = Killer(record.losses, job.info.name, job.key.name)
        self.killers[status] = max(killer, self.killers.get(status, killer))

    def _add(self, status: str, job: SavedJob) -> None:
        self.counts[status] += 1
        if self.counts[status] <= SHOWN_MAX:
            self.jobs[status].append((job.key.name, job.info))

    async def _scan(self, store: RowStore) -> None:
        self.has_scanned = True
        for status in LISTED:
            self.counts[status], self.jobs[status] = 0, []
        async for job in JobSearch(store, self.kind, JobFilter(), self.at_ms, may_use_index=False).jobs():
            if (status := shown_status(job.info.status)) in COUNTED:
                self._add(status, job)
            self._note_losses(job)
            await asyncio.sleep(0)


class KindList:
    """The kinds of workers that have states or letters in the store, whether or not a node hosts them.

    Limits are left out: the jobs that need a limit which nobody runs are held, and are counted with their own kind.
    """

    def __init__(self) -> None:
        self.kinds: list[str] = []
        self.has_scanned = False

    async def read(self, any_store: Store) -> None:
        """Raises the errors of the store."""
        if (store := await row_store_of(any_store)) is None:
            return
        state_kinds = getattr(store, "kinds", None)
        kinds = set[str]() if state_kinds is None else set(await state_kinds())
        if (mail_kinds := getattr(store, "mail_kinds", None)) is not None:
            kinds.update(await mail_kinds())
        else:
            self.has_scanned = True
            kinds.update({letter.to.kind async for letter in store.letters()})
        self.kinds = sorted(kind for kind in kinds if not is_internal(kind) and limit_name(kind) is None)


# --- overdue work: the jobs, alarms and timeouts in saved states whose time has long passed
#
# The causes differ: no node runs the kind, a worker's ``init`` hangs or fails, or a handler is stuck or keeps raising.
# In each case the state stays due in the store, or becomes due again for a retry. So the search reads the states that
# are due soon. Many healthy ones may be too, so a search reads a bounded part of them, and the next one continues.
#
# A running job is due all the time, and may take long. It is overdue only if no member has its worker, which is
# also true for the seconds of a failover.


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
        self._found_names: set[str] = set()  # the workers that the last search has found
        self._last_name = ""  # the last worker that has had its turn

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
        """Return the workers that were overdue last time or are due first. The others take turns for the rest."""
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


# --- the last readings of a node


SURVEYS: NodeKey[dict[str, Surveys]] = NodeKey("monitoring.surveys")
KIND_LISTS: NodeKey[Readings[KindList]] = NodeKey("monitoring.kind_lists")
PAUSE_FACTOR = 50  # times the duration of a survey, after it
PAUSE_S_MIN, PAUSE_S_MAX, SCAN_PAUSE_S_MAX = 2.0, 30.0, 600.0
NEED_REPAIR = ("failed", "held", "parked")
FAILED = "the jobs and the mail of %s cannot be counted"


def hosted_kinds(scheduler: Scheduler) -> list[str]:
    """Return the kinds that this node hosts. Any thread may call this function, and the next two."""
    return sorted(kind for kind in scheduler.node_local.get(HOSTED, {}).copy() if not is_internal(kind))


def kind_lists_of(scheduler: Scheduler) -> Readings[KindList]:
    known = scheduler.node_local.get(KIND_LISTS)
    return known or scheduler.node_local.setdefault(KIND_LISTS, Readings(scheduler, "the store", lambda _: KindList()))


def surveys_of(scheduler: Scheduler, kind: str) -> Surveys:
    known = scheduler.node_local.setdefault(SURVEYS, {})
    return known.get(kind) or known.setdefault(kind, Surveys(scheduler, kind))


class Readings[R: (Survey, KindList)]:
    """Repeated readings of the store. ``last`` is None before the first, and after one has failed with ``problem``.

    Args:
        subject: for the log.
        new: makes a reading for a Unix time in ms.
    """

    def __init__(self, scheduler: Scheduler, subject: str, new: Callable[[int], R]) -> None:
        self.last: R | None = None
        self.problem = ""
        self._scheduler = scheduler
        self._subject = subject
        self._new: Callable[[int], R] = new
        self._read_s = self._next_s = -math.inf
        self._wanted_s = math.inf  # the beginning of the first reading since the last one that has succeeded
        self._running: asyncio.Event | None = None

    @property
    def age_s(self) -> float:
        return self._scheduler.loop.time() - self._read_s

    @property
    def late_s(self) -> float:
        """For how long the next reading has been running or failing."""
        return max(0.0, self._scheduler.loop.time() - self._wanted_s)

    def refresh_soon(self) -> None:
        """Begin the next reading if it is due. Any thread may call it."""
        with suppress(RuntimeError):  # the loop has just been closed
            self._scheduler.loop.call_soon_threadsafe(self._start)

    async def refresh(self, wait_s: float) -> None:
        """As ``refresh_soon``, and wait for its end for a while."""
        self._start()
        if self._running is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._running.wait()

    def _start(self) -> None:
        if self._running is None and self._scheduler.loop.time() >= self._next_s and not self._scheduler.has_left:
            self._running = asyncio.Event()
            self._scheduler.spawn(self._run(self._running))

    async def _run(self, ended: asyncio.Event) -> None:
        try:
            if not is_stopping():
                await self._read()
        finally:
            self._running = None
            ended.set()

    async def _read(self) -> None:
        writer, now_s = current_writer(), self._scheduler.loop.time
        began_s = now_s()
        self._wanted_s = min(self._wanted_s, began_s)
        reading = self._new(writer.clock.unix_ms())
        try:
            await reading.read(writer.store)
        except Exception as error:
            self.last, self.problem = None, f"reading the store failed with {type(error).__name__}"
            self._next_s = now_s() + PAUSE_S_MIN
            if not isinstance(error, OSError) and not is_stopping() and writer.may_log(FAILED):
                log.exception(FAILED, self._subject)  # commits report an outage
        else:
            self.last, self.problem, self._read_s = reading, "", now_s()
            self._wanted_s = math.inf
            pause_s = min(PAUSE_FACTOR * (now_s() - began_s), SCAN_PAUSE_S_MAX if reading.has_scanned else PAUSE_S_MAX)
            self._next_s = now_s() + max(PAUSE_S_MIN, pause_s)


class Surveys(Readings[Survey]):
    """The surveys of one kind."""

    def __init__(self, scheduler: Scheduler, kind: str) -> None:
        super().__init__(scheduler, repr(kind), partial(Survey, kind, search=OverdueSearch(kind)))
        self._incidents = self._surveyed_incidents = 0

    @property
    def is_outdated(self) -> bool:
        """Whether the last survey has found nothing to repair, and there was an incident after it began."""
        is_clean = self.last is not None and not any(self.last.counts.get(each) for each in NEED_REPAIR)
        return is_clean and self._incidents != self._surveyed_incidents

    def on_incidents(self, count: int) -> None:
        """Take the sum of ``incidents_count`` over all nodes. It is negative if the reader does not know it."""
        if count >= 0:
            self._incidents = count
        if self.is_outdated:
            self._next_s = -math.inf

    async def _read(self) -> None:
        incidents = self._incidents
        await super()._read()
        self._surveyed_incidents = incidents
