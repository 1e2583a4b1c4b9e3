"""Finding and counting the jobs of all workers of a kind. This reads only the store, and needs no class.

A search uses the built-in index "zc.jobs", and scans all states while that index is not complete. The key of an entry
is a status, the hash of a method and the hash of an awaited signal. A worker has one entry for all its jobs with that
key, and a further one, the surplus, if it has more or fewer jobs of a status than entries. Running jobs have no
entries: their workers are found because they are due.

The index only names workers. What is listed comes from their states, so an outdated entry shows no wrong job. If the
index is withdrawn during a search, a scan begins again: it repeats jobs, and misses none.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, cast

from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.indexes.catalog import Catalog, read_catalog
from zmqcluster.durable.indexes.maintenance import (
    HASH_BYTES,
    JOBS_DEFINITION,
    ask_any_host,
    entry_key,
    hosted_classes,
    name_hash,
    status_prefix,
    surplus_of,
    surplus_prefix,
)
from zmqcluster.durable.jobs.listing import info_of, info_of_failed, job_rows, with_steps
from zmqcluster.durable.jobs.record import FAILED, FailedJob, JobRecord, records_in
from zmqcluster.durable.jobs.unstarted import Unstarted, unstarted_work
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.state.state_format import JOBS, entry_of
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import DecodeError, IndexNotReady, UsageError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.index_store import Hit, IndexRange, IndexStore
from zmqcluster.stores.row_store import Page, RowStore, row_store_of
from zmqcluster.stores.store import Key, Saved, Store

log = logging.getLogger("zmqcluster.durable")

STATUSES = ("failed", "interrupted", "retrying", "running", "sleeping", "suspended", "waiting")  # in the index's order
UNSTARTED_STATUSES = ("pending", "delayed", "parked")  # only a start that is still a letter has one of these
ALL_IDS = (b"", b"\x80")  # the range of the keys of failed jobs, which are ASCII
AFTER_ALL = b"\xff" * (2 * HASH_BYTES + 1)  # after a prefix, it sorts behind all keys that have this prefix
SKEW_MS = 300_000  # a running job is due by the clock of its host, which may be ahead

PAGE_HITS = 250  # in one read of the index
LOADED_MAX = 100  # states in one read
PAGE_ITEMS = 1_000  # states and jobs in one page of ``find_jobs``. A page ends with a whole worker

# A position is where a search continues: the key of an entry, or RUNNING or SCANNED, and the name of a worker.
Position = tuple[bytes, str]
START: Position = (b"", "")
RUNNING = status_prefix("running")
SCANNED = b"\xff"

Visit = tuple[Position, Saved]
JobPage = tuple[list[tuple[str, JobInfo]], Position | None]  # with the keys of their workers; None after the last page


def shown_status(status: str) -> str:
    """Return a status as people see it. They would take "waiting" for a job in ``zc.wait``."""
    return "held" if status == "waiting" else status


class JobFilter(NamedTuple):
    """Which jobs a listing has. An empty field matches each job. ``methods`` has the former names of a job too."""

    status: str | None = None
    methods: tuple[str, ...] = ()
    signal: str | None = None

    @classmethod
    def of(cls, status: str | None, method: str | None = None, signal: str | None = None) -> JobFilter:
        """Return the filter for a user's arguments. Raises UsageError."""
        statuses = (*UNSTARTED_STATUSES, *STATUSES)
        if status not in (None, "held", *statuses):
            raise UsageError(f"the status of a job is one of {', '.join(statuses)} (or held), not {status!r:.80}")
        for what, name in (("method", method), ("signal", signal)):
            if name is not None and not (isinstance(name, str) and name):
                raise UsageError(f"jobs are found by the name of a {what}, a str, not by {name!r:.80}")
        return cls("waiting" if status == "held" else status, () if method is None else (method,), signal)

    @property
    def statuses(self) -> list[str]:
        """The statuses that a matching job can have in a state."""
        impossible = () if self.signal is None else ("failed", "running")
        return [each for each in STATUSES if self.status in (None, each) and each not in impossible]

    @property
    def may_be_unstarted(self) -> bool:
        """Whether a job that is still a letter can match."""
        return self.signal is None and self.status in (None, *UNSTARTED_STATUSES, "retrying", "waiting", "cancelled")

    @property
    def indexed_methods(self) -> tuple[str, ...]:
        """The methods by which the index finds the matches. It does not have the titles of jobs, which have a dot."""
        return () if any("." in name for name in self.methods) else self.methods

    def matches(self, job: JobInfo, method: str = "") -> bool:
        """``method`` is that of the job, whose name may be a title."""
        is_method = not self.methods or job.name in self.methods or method in self.methods
        return is_method and self.status in (None, job.status) and self.signal in (None, *job.signals)


class SavedJob(NamedTuple):
    """An unfinished or failed job, as it is read from the store. ``info`` has no steps."""

    reader: RowReader
    info: JobInfo
    record: JobRecord
    failure: FailedJob | None

    @property
    def key(self) -> Key:
        return self.reader.key

    async def rows(self) -> dict[str, bytes]:
        return {name: row async for name, row in job_rows(self.reader, self.info.id, self.record)}

    async def with_steps(self) -> JobInfo:
        return with_steps(self.info, (await self.rows()).items())


async def jobs_of_worker(store: Store, key: Key, state: bytes | None, wanted: JobFilter) -> AsyncIterator[SavedJob]:
    """Iterate over the jobs of a stored state, the unfinished ones first. Raises DecodeError, OSError."""
    records = records_in(state)
    has_failed = "failed" in wanted.statuses and entry_of(state, FAILED)
    if not records and not has_failed:
        return
    reader = RowReader(cast("RowStore", store), key, entry_of(state, LIFE) or 0)
    if wanted.status != "failed":
        for job_id, record in records.items():
            info = info_of(job_id, record)
            if wanted.matches(info, record.name):
                yield SavedJob(reader, info, record, None)
    if has_failed:
        async for encoded_id, row in reader.scan(FAILED, ALL_IDS):
            failure = FailedJob.of(row)
            info = info_of_failed(encoded_id.decode(), failure)
            if wanted.matches(info, failure.record.name):
                yield SavedJob(reader, info, failure.record, failure)


class JobIndex:
    """Reads the index of one kind. Each read raises IndexNotReady unless the index is complete in its snapshot."""

    def __init__(self, store: IndexStore, kind: str) -> None:
        self._store = store
        self._kind = kind

    async def check(self) -> None:
        """Check that the index is complete. Call this first: a store that is not migrated would read all its rows."""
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
        page = await self._read(self._range(status_prefix(status)))
        return next(iter(page.items), None)

    async def count(self, status: str) -> int:
        """Return how many jobs have a status other than "running". The queries for it are no snapshot."""
        count = await self._count(status_prefix(status))
        if not count:
            return 0
        for key in await self._distinct(surplus_prefix(status)):
            count += surplus_of(key) * await self._count(key)
        return max(0, count)

    async def _prefixes(self, status: str, wanted: JobFilter) -> list[bytes]:
        """Return the prefixes of the keys that can match, in order."""
        first = status_prefix(status)
        of_methods = sorted(first + name_hash(method) for method in wanted.indexed_methods)
        if wanted.signal is None:
            return of_methods or [first]
        if not of_methods:
            of_methods = await self._distinct(first)
        return [prefix + name_hash(wanted.signal) for prefix in of_methods]

    async def _distinct(self, prefix: bytes) -> list[bytes]:
        """Return ``prefix`` with each value of the next part of a key: a loose index scan."""
        found = []
        query = self._range(prefix)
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
        catalog = Catalog.of(text)
        if not catalog.is_complete(JOBS, JOBS_DEFINITION):
            raise IndexNotReady(self._kind, JOBS, catalog.describe(JOBS))


class JobSearch:
    """Lists the matching jobs of one kind. Its methods raise OSError. Without ``may_use_index`` it scans."""

    def __init__(self, store: Store, kind: str, wanted: JobFilter, now_ms: int, *, may_use_index: bool = True) -> None:
        self._store = store
        self._kind = kind
        self._wanted = wanted
        self._now_ms = now_ms
        self._may_use_index = may_use_index

    async def jobs(self) -> AsyncIterator[SavedJob]:
        async for position, saved in self.visits(START):
            async for job in self.jobs_at(position, saved):
                yield job

    async def visits(self, after: Position) -> AsyncIterator[Visit]:
        """Iterate over the states that may have a match. Another search can continue after each."""
        store = await row_store_of(self._store)
        if store is None or not self._wanted.statuses:
            return
        if self._may_use_index and after[0] != SCANNED and isinstance(store, IndexStore):
            with suppress(IndexNotReady):
                async for key, name, saved in self._hits(JobIndex(store, self._kind), after):
                    yield (key, name), saved
                return
        async for name, saved in store.states(self._kind, after[1] if after[0] == SCANNED else ""):
            yield (SCANNED, name), saved

    async def jobs_at(self, position: Position, saved: Saved) -> AsyncIterator[SavedJob]:
        """Iterate over the matching jobs of a visited state. A job with several entries is listed at one of them."""
        key, name = position
        wanted = self._wanted
        if key != SCANNED:  # the jobs of other statuses are listed at other positions
            wanted = wanted._replace(status=key.partition(b"\0")[0].decode())
        try:
            async for job in jobs_of_worker(self._store, Key(self._kind, name), saved.state, wanted):
                signal = wanted.signal or min(job.info.signals, default="")
                if key in (SCANNED, RUNNING, entry_key(job.info.status, job.record.name, signal)):
                    yield job
        except DecodeError as error:
            log.warning("%s %r is corrupt, and its jobs are not listed: %s", self._kind, name, error)

    async def _hits(self, index: JobIndex, after: Position) -> AsyncIterator[Hit]:
        await index.check()
        for status in self._wanted.statuses:
            hits = self._due(after) if status == "running" else index.hits(status, self._wanted, after)
            async for hit in hits:
                yield hit

    async def _due(self, after: Position) -> AsyncIterator[Hit]:
        """Iterate over the workers that are due, as those with a running job are."""
        if after[0] > RUNNING:
            return
        due = self._store.due(self._kind, self._now_ms + SKEW_MS)
        names = sorted({name async for name in due if (RUNNING, name) > after})
        for first in range(0, len(names), LOADED_MAX):
            keys = [Key(self._kind, name) for name in names[first : first + LOADED_MAX]]
            for key, saved in zip(keys, await self._store.load(keys), strict=True):
                yield Hit(RUNNING, key.name, saved)


# --- the pages of ``Workers.jobs``


async def find_jobs(kind: str, wanted: JobFilter) -> AsyncIterator[tuple[str, JobInfo]]:
    """Iterate over jobs and the keys of their workers: from this node's store, or through a host if it has none.

    Only the store shows the jobs that are still letters. They come first, so one that starts meanwhile is not missed.
    """
    if node().store is None and wanted.status in UNSTARTED_STATUSES:
        raise UsageError(f"{wanted.status} jobs are read from the store, and this node has none")
    if node().store is not None and wanted.may_be_unstarted:
        async for each in _unstarted_jobs(kind, wanted):
            yield each
    after: Position | None = START
    while after is not None:
        if node().store is None:
            jobs, after = await ask_any_host(kind, JOBS, page_for_client, kind, tuple(wanted), after)
        else:
            jobs, after = await _page(kind, wanted, after)
        for each in jobs:
            yield each


async def _unstarted_jobs(kind: str, wanted: JobFilter) -> AsyncIterator[tuple[str, JobInfo]]:
    work, later = await _with_retry(partial(_first_unstarted, kind))
    while work is not None:
        info = work.info(work.job_name)
        if info.name and info.status != "cancelled" and wanted.matches(info):
            yield work.key.name, info
        work = await anext(later, None)


async def _first_unstarted(kind: str) -> tuple[Unstarted | None, AsyncIterator[Unstarted]]:
    """Return the first letter to a kind, and an iterator over the others."""
    writer = current_writer()
    writer.check_stores()
    works = unstarted_work(writer.row_store, kind, writer.clock.unix_ms())
    has_mail = await row_store_of(writer.store) is not None
    return await anext(works, None) if has_mail else None, works


async def _page(kind: str, wanted: JobFilter, after: Position) -> JobPage:
    writer = current_writer()
    writer.check_stores()
    search = JobSearch(writer.store, kind, wanted, writer.clock.unix_ms())
    return await _with_retry(partial(_read, search, after))


async def _with_retry[T](read: Callable[[], Awaitable[T]]) -> T:
    try:
        return await read()
    except TimeoutError:
        raise
    except OSError:  # an idle connection fails once after a restart of the database
        return await read()


async def _read(search: JobSearch, after: Position) -> JobPage:
    jobs: list[tuple[str, JobInfo]] = []
    states_count = 0
    async for position, saved in search.visits(after):
        jobs += [(job.key.name, job.info) async for job in search.jobs_at(position, saved)]
        states_count += 1
        if states_count + len(jobs) >= PAGE_ITEMS:
            return jobs, position
    return jobs, None


@remote(name="zmqcluster.jobs:page")
async def page_for_client(kind: str, wanted: tuple[Any, ...], after: Position) -> JobPage | str | None:
    """Return a page for a node without a store; None if this node is no host of the kind, or the store's problem."""
    try:
        return await _page(kind, JobFilter(*wanted), after) if kind in hosted_classes() else None
    except OSError as problem:
        return str(problem)
