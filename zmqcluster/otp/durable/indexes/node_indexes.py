"""NodeIndexes: keeps the catalogs true for the commits of one node, and starts its backfills.

Invariant: before the node acknowledges a commit, it has withdrawn each index that the commit has not maintained. For
that it reads the catalogs of its kinds, in one query, and trusts what it has read for LEASE_S: see backfill.py.
"""

from __future__ import annotations

import logging
import math
from dataclasses import replace
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.indexes.backfill import LEASE_S, Backfill, lacking
from zmqcluster.otp.durable.indexes.catalog import Catalog, known_catalogs
from zmqcluster.otp.durable.indexes.hosts import declared_here, hosted_classes, wanted_here
from zmqcluster.otp.durable.indexes.server_entries import JobEntries
from zmqcluster.otp.durable.indexes.withdrawal import change_catalog
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_writer import awake_servers
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Store

__all__ = ["NodeIndexes"]

log = logging.getLogger("zmqcluster.durable")

WITHDRAWN = "the index %s of %r is withdrawn, and find() raises until it is built again: %s"


class NodeIndexes:
    """It is the ``lease`` of the committer. ``classes`` are the DurableFields that were passed to ``host``."""

    def __init__(self, writer: Committer, store: Store) -> None:
        self.classes: set[Any] = set()
        self.store = store if isinstance(store, IndexStore) else None
        self.until_s = math.inf
        self._writer = writer
        self._hosted = hosted_classes()
        self._catalogs = known_catalogs()
        self._backfills: dict[str, Backfill] = {}
        self._announced: set[Any] = set()  # the classes for which the catalog has been read
        self._unused: set[Any] = set()
        self._read_s = -math.inf

    def host(self, fields: Any) -> None:
        """This node may save states with this class from now on. Raises ConfigError."""
        if fields in self.classes:
            return
        for index in fields.indexes:
            self.store_for(index.place)
        self.classes.add(fields)
        self._hosted.setdefault(fields.kind, []).append(fields)
        self.expire()
        if fields.indexes or fields.has_jobs:
            self.refresh()

    def store_for(self, place: str, *, is_open: bool = False) -> IndexStore:
        """Return the store, or raise ConfigError for the index ``place``. ``is_open``: its stage has been read."""
        if self.store is None or (is_open and self._writer.stage is Stage.NO_ROWS):
            raise ConfigError(
                f"{place} is an Index, and {self._writer.store!r} has no indexes: use SQLite or PostgreSQL with the "
                "tables of rows, or a store with the methods of zmqcluster.stores.index_store.IndexStore"
            )
        return self.store

    def expire(self) -> None:
        """Read the catalogs before the next commit."""
        if self.store is not None and self._hosted:
            self.until_s = -math.inf

    def job_entries(self, state: SavedState) -> JobEntries:
        return JobEntries(state)

    def refresh(self) -> None:
        """Read the catalogs with the node's next requests."""
        if self.store is not None and self._hosted:
            read = self._writer.queries.ask(self._read_catalogs, None)
            read.add_done_callback(lambda done: done.cancelled() or done.exception())  # it is logged, and retried

    def poll(self) -> None:
        """Called periodically, and when members change. An idle node whose kinds have no index reads nothing."""
        writer = self._writer
        has_committed = writer.commits and writer.commits[-1][1] >= self._read_s
        if has_committed or self._catalogs or self._backfills or self._unused or self._announced != self.classes:
            self.refresh()

    async def _read_catalogs(self, requests: list[None]) -> list[None]:
        self._drop_unused_classes()
        await self.renew()
        return requests

    async def renew(self) -> None:
        """Read the catalogs, and withdraw what this node lacks. It is part of a request to the store."""
        assert self.store is not None
        began_s, classes, kinds = self._writer.now_s(), set(self.classes), sorted(self._hosted)
        if self._writer.stage is not Stage.NO_ROWS:
            texts = await self.store.catalogs(kinds)
            for kind in kinds:
                await self._on_catalog(self.store, kind, Catalog.of(texts.get(kind)))
        self._announced, self._read_s = classes, began_s
        if classes == self.classes and self._writer.commits:  # the backfill of a new kind waits for no lease
            self.until_s = began_s + LEASE_S

    async def _on_catalog(self, store: IndexStore, kind: str, catalog: Catalog) -> None:
        if catalog.indexes and self._withdrawn(kind, catalog) != catalog:
            before, catalog = catalog, await change_catalog(store, kind, lambda stored: self._withdrawn(kind, stored))
            for name in sorted({*before.names_with("complete")} & {*catalog.names_with("waiting")} - {JOBS}):
                log.warning(WITHDRAWN, name, kind, catalog.indexes[name].reason)
        self._catalogs.pop(kind, None)
        if catalog.indexes:
            self._catalogs[kind] = catalog
        if not catalog.is_settled(wanted_here(kind, catalog)):
            if kind not in self._backfills:
                was_empty = not catalog.indexes and not (await store.scan_states(kind, "", 1)).items
                self._backfills[kind] = Backfill(self._writer, store, kind, was_empty=was_empty)
            self._backfills[kind].start()

    def _withdrawn(self, kind: str, catalog: Catalog) -> Catalog:
        withdrawn = catalog.for_writer(declared_here(kind) or {}, lacking([str(node().name)]))
        # If an index was built behind this node's back, the others cannot ask it, and must wait for its lease.
        is_overlooked = withdrawn != catalog and self._announced.issuperset(self._hosted[kind])
        return replace(withdrawn, has_outside_writer=True) if is_overlooked else withdrawn

    def _drop_unused_classes(self) -> None:
        """Drop a class at the second query that finds no server of it. Its last changes are committed between them."""
        writer, unused = self._writer, set()
        for kind, classes in self._hosted.items():
            if len(classes) > 1 and self._announced.issuperset(classes) and writer.backlog_count <= writer.queued_count:
                used = {state.fields for state in (*awake_servers(kind).states(), *writer.queued())}
                unused |= set(classes[:-1] if used.isdisjoint(classes) else classes) - used
                self.classes -= unused & self._unused
                classes[:] = [each for each in classes if each in self.classes]
        self._unused = unused
