"""Survey: one reading of the open work of a kind. With the index it reads only the states of the first jobs."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from zmqcluster.durable.indexes.catalog import Catalog, read_catalog
from zmqcluster.durable.indexes.hosts import wanted_here
from zmqcluster.durable.indexes.job_search import JobFilter, JobIndex, JobSearch, shown_status
from zmqcluster.durable.indexes.server_entries import job_entries_in
from zmqcluster.durable.jobs.record import JOBS
from zmqcluster.errors import IndexNotReady
from zmqcluster.monitoring.open_work.saved_limit import SavedLimit, limit_name, read_limit
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import Letter, RowStore, row_store_of
from zmqcluster.stores.store import Store

__all__ = ["COUNTED", "Survey", "first_parked"]

COUNTED = ("failed", "held", "retrying", "suspended")
SHOWN_MAX = 20  # of each status


class Survey:
    """``counts`` has the statuses of COUNTED, and "parked". ``inboxes`` are the first that have parked mail."""

    def __init__(self, kind: str, now_ms: int) -> None:
        self.kind, self.at_ms = kind, now_ms
        self.counts: dict[str, int] = dict.fromkeys((*COUNTED, "parked"), 0)
        self.jobs: dict[str, list[tuple[str, JobInfo]]] = {status: [] for status in COUNTED}
        self.inboxes: list[str] = []
        self.has_scanned = False
        self.limit: SavedLimit | None = None  # if the kind is that of one

    async def read(self, any_store: Store) -> None:
        """Raises the errors of the store."""
        if (store := await row_store_of(any_store)) is None:
            return
        await self._read_mail(store)
        if name := limit_name(self.kind):
            self.limit = await read_limit(store, name, self.at_ms)
            return
        catalog = Catalog.of(await read_catalog(store, self.kind) if isinstance(store, IndexStore) else None)
        if JOBS not in wanted_here(self.kind, catalog):
            return
        with suppress(IndexNotReady):
            if isinstance(store, IndexStore):
                await self._read_index(store)
                return
        await self._scan(store)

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
            async for job in JobSearch(store, self.kind, wanted, self.at_ms).jobs():
                self.jobs[status].append((job.key.name, job.info))
                if len(self.jobs[status]) == SHOWN_MAX:
                    break

    async def _scan(self, store: RowStore) -> None:
        self.has_scanned = True
        for status in COUNTED:
            self.counts[status], self.jobs[status] = 0, []
        async for job in JobSearch(store, self.kind, JobFilter(), self.at_ms, may_use_index=False).jobs():
            if (status := shown_status(job.info.status)) in COUNTED:
                self.counts[status] += 1
                if self.counts[status] <= SHOWN_MAX:
                    self.jobs[status].append((job.key.name, job.info))
            await asyncio.sleep(0)

    async def _read_mail(self, store: RowStore) -> None:
        if (count_parked := getattr(store, "count_parked", None)) is not None:
            self.counts["parked"], self.inboxes = await count_parked(self.kind, SHOWN_MAX)
            return
        async for letter in store.letters(self.kind):
            if letter.due_ms is None:
                self.counts["parked"] += 1
                if len(self.inboxes) < SHOWN_MAX and letter.to.name not in self.inboxes:
                    self.inboxes.append(letter.to.name)


async def first_parked(store: RowStore, survey: Survey) -> list[Letter]:
    """Return the first parked letters. A survey does not keep them, because they may be large."""
    found: list[Letter] = []
    for name in survey.inboxes:
        async for letter in store.letters(survey.kind, name):
            if letter.due_ms is None:
                found.append(letter)
                if len(found) == min(SHOWN_MAX, survey.counts["parked"]):
                    return found
    return found
