"""Survey: one reading of the open work of a kind. With the index it reads only the states of the first jobs.

KindList finds the kinds that there are to survey.
"""

import asyncio
from contextlib import suppress
from typing import NamedTuple

from zmqcluster.durable.indexes.catalog import Catalog, read_catalog
from zmqcluster.durable.indexes.job_search import JobFilter, JobIndex, JobSearch, SavedJob, shown_status
from zmqcluster.durable.indexes.maintenance import job_entries_in, wanted_here
from zmqcluster.durable.jobs.pool import LENDING_LOSSES
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.errors import IndexNotReady
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import RowStore, row_store_of
from zmqcluster.stores.store import Store
from zmqcluster.tools.monitoring.open_work.overdue_work import Overdue, OverdueSearch
from zmqcluster.tools.monitoring.open_work.saved_limit import SavedLimit, limit_name, read_limit
from zmqcluster.tools.monitoring.open_work.waiting_mail import MAIL_STATUSES, WaitingMail
from zmqcluster.tools.monitoring.readable_state import is_internal

COUNTED = ("failed", "held", "retrying", "suspended")
LISTED = (*COUNTED, "suspected")
SHOWN_MAX = 20  # of each status
SUSPECTED_MAX = 200  # that are counted; the index does not tell them from other interrupted jobs
FAILED_MAX = 1_000  # jobs that are read to find one that has killed its nodes
OVERDUE_MS = 60_000  # well above the time of a failover, and of the scan that starts sleeping workers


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
        self.limit: SavedLimit | None = None  # if the kind is that of one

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
