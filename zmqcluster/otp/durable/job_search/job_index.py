"""JobIndex: the reads of the built-in index of one kind. Its format is in indexes/job_entries.py."""

from __future__ import annotations

from collections.abc import AsyncIterator

from zmqcluster.errors import IndexNotReady
from zmqcluster.otp.durable.indexes.catalog import Catalog
from zmqcluster.otp.durable.indexes.job_entries import (
    HASH_BYTES,
    JOBS_DEFINITION,
    name_hash,
    status_prefix,
    surplus_of,
    surplus_prefix,
)
from zmqcluster.otp.durable.indexes.withdrawal import read_catalog
from zmqcluster.otp.durable.job_search.job_filter import JobFilter
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.stores.index_store import Hit, IndexRange, IndexStore
from zmqcluster.stores.row_store import Page

__all__ = ["JobIndex"]

PAGE_HITS = 250
AFTER_ALL = b"\xff" * (2 * HASH_BYTES + 1)


class JobIndex:
    """Each read raises IndexNotReady unless the index is complete in its snapshot."""

    def __init__(self, store: IndexStore, kind: str) -> None:
        self._store, self._kind = store, kind

    async def check(self) -> None:
        """Call it first: a store that is not migrated yet would read all its rows for a query."""
        self._check(await read_catalog(self._store, self._kind))

    async def hits(self, status: str, wanted: JobFilter, after: tuple[bytes, str]) -> AsyncIterator[Hit]:
        """Iterate over the matching entries that follow this key and name."""
        for prefix in await self._prefixes(status, wanted):
            query = self._range(prefix)._replace(count_max=PAGE_HITS, after=after if after[0] >= prefix else None)
            has_more = after[0] < query.end
            while has_more:
                hits, has_more = await self._read(query)
                for hit in hits:
                    yield hit
                if has_more:
                    query = query._replace(after=hits[-1][:2])

    async def first(self, status: str) -> Hit | None:
        return next(iter((await self._read(self._range(status_prefix(status)))).items), None)

    async def count(self, status: str) -> int:
        """Return how many jobs have a status other than "running". The queries for it are no snapshot."""
        count = await self._count(status_prefix(status))
        for key in await self._distinct(surplus_prefix(status)) if count else ():
            count += surplus_of(key) * await self._count(key)
        return max(0, count)

    async def _prefixes(self, status: str, wanted: JobFilter) -> list[bytes]:
        first = status_prefix(status)
        of_methods = sorted(first + name_hash(method) for method in wanted.methods)
        if wanted.signal is None:
            return of_methods or [first]
        return [each + name_hash(wanted.signal) for each in of_methods or await self._distinct(first)]

    async def _distinct(self, prefix: bytes) -> list[bytes]:
        """Return ``prefix`` with each value of the next part of a key: a loose index scan."""
        found, query = [], self._range(prefix)
        while hits := (await self._read(query)).items:
            found.append(hits[0].key[: len(prefix) + HASH_BYTES])
            query = query._replace(start=min(found[-1] + AFTER_ALL, query.end))
        return found

    def _range(self, prefix: bytes) -> IndexRange:
        return IndexRange(self._kind, JOBS, prefix, prefix + AFTER_ALL)

    async def _read(self, query: IndexRange) -> Page[Hit]:
        catalog, page = await self._store.read_index(query)
        self._check(catalog)
        return page

    async def _count(self, prefix: bytes) -> int:
        catalog, count = await self._store.count_index(self._range(prefix))
        self._check(catalog)
        return count

    def _check(self, text: str | None) -> None:
        if not (catalog := Catalog.of(text)).is_complete(JOBS, JOBS_DEFINITION):
            raise IndexNotReady(self._kind, JOBS, catalog.describe(JOBS))
