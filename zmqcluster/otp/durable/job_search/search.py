"""JobSearch: lists the jobs of a kind, from the index or else by a scan of the states.

The index only names workers. What is listed comes from their states, so an outdated entry shows no wrong job. If the
index is withdrawn during a search, a scan begins again: it repeats jobs, and misses none.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import suppress

from zmqcluster.errors import DecodeError, IndexNotReady
from zmqcluster.otp.durable.indexes.job_entries import entry_key, status_prefix
from zmqcluster.otp.durable.job_search.job_filter import JobFilter
from zmqcluster.otp.durable.job_search.job_index import JobIndex
from zmqcluster.otp.durable.job_search.saved_job import SavedJob, jobs_of_worker
from zmqcluster.otp.durable.row_sweep import row_store_of
from zmqcluster.stores.index_store import Hit, IndexStore
from zmqcluster.stores.store import Key, Saved, Store

__all__ = ["START", "JobSearch", "Position"]

log = logging.getLogger("zmqcluster.durable")

Position = tuple[bytes, str]  # the key of an entry, RUNNING or SCANNED, and the name of a worker
Visit = tuple[Position, Saved]
START: Position = (b"", "")
RUNNING, SCANNED = status_prefix("running"), b"\xff"
SKEW_MS = 300_000  # a running job is due by the clock of its host, which may be ahead
LOADED_MAX = 100


class JobSearch:
    """Its methods raise OSError. Without ``may_use_index`` it reads all states."""

    def __init__(self, store: Store, kind: str, wanted: JobFilter, now_ms: int, *, may_use_index: bool = True) -> None:
        self._store, self._kind, self._wanted = store, kind, wanted
        self._now_ms, self._may_use_index = now_ms, may_use_index

    async def jobs(self) -> AsyncIterator[SavedJob]:
        async for position, saved in self.visits(START):
            async for job in self.jobs_at(position, saved):
                yield job

    async def visits(self, after: Position) -> AsyncIterator[Visit]:
        """Iterate over the states that may have a match. Another search can continue after each."""
        if (store := await row_store_of(self._store)) is None:
            return
        if self._may_use_index and after[0] != SCANNED and isinstance(store, IndexStore):
            with suppress(IndexNotReady):
                async for key, name, saved in self._hits(JobIndex(store, self._kind), after):
                    yield (key, name), saved
                return
        async for name, saved in store.states(self._kind, after[1] if after[0] == SCANNED else ""):
            yield (SCANNED, name), saved

    async def jobs_at(self, position: Position, saved: Saved) -> AsyncIterator[SavedJob]:
        """A job that has several entries is listed at one of them."""
        key, name = position
        wanted = self._wanted if key == SCANNED else self._wanted._replace(status=key.partition(b"\0")[0].decode())
        try:
            async for job in jobs_of_worker(self._store, Key(self._kind, name), saved.state, wanted):
                signal = wanted.signal or min(job.info.signals, default="")
                if key in (SCANNED, RUNNING, entry_key(job.info.status, job.info.name, signal)):
                    yield job
        except DecodeError as error:
            log.warning("%s %r is corrupt, and its jobs are not listed: %s", self._kind, name, error)

    async def _hits(self, index: JobIndex, after: Position) -> AsyncIterator[Hit]:
        await index.check()
        for status in self._wanted.statuses:
            async for hit in self._due(after) if status == "running" else index.hits(status, self._wanted, after):
                yield hit

    async def _due(self, after: Position) -> AsyncIterator[Hit]:
        if after[0] > RUNNING:
            return
        due = self._store.due(self._kind, self._now_ms + SKEW_MS)
        names = sorted({name async for name in due if (RUNNING, name) > after})
        for first in range(0, len(names), LOADED_MAX):
            keys = [Key(self._kind, name) for name in names[first : first + LOADED_MAX]]
            for key, saved in zip(keys, await self._store.load(keys), strict=True):
                yield Hit(RUNNING, key.name, saved)
