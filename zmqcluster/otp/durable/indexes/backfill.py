"""Backfill: one node's part in making the catalog of a kind match the classes of its hosts.

    ask the hosts ──> list an index as building ──> wait until each writer has read that ──> scan.py

A host commits only within LEASE_S of reading the catalog, and withdraws what it lacks. So once an index has been
listed for that long, nobody writes states without it, not even a node that is cut off. The wait is skipped
if all nodes confirm that they have the index, or if nobody has ever saved a state of the kind.

It has a process only while it works. Whatever it must wait for, the next reading of the catalog starts it again.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace

from zmqcluster.core import self as current_pid
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.indexes.catalog import Catalog, Definition, Listed, Progress, known_catalogs
from zmqcluster.otp.durable.indexes.hosts import Declared, Hosts, ask_hosts, wanted_here
from zmqcluster.otp.durable.indexes.scan import CatalogChanged, Scan
from zmqcluster.otp.durable.indexes.withdrawal import read_catalog
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.index_store import IndexStore

__all__ = ["LEASE_S", "Backfill", "lacking"]

log = logging.getLogger("zmqcluster.durable")

LEASE_S = 10.0  # two periodic checks, so that a busy node rarely reads catalogs while changes wait
MARGIN_S = 2.0  # for a commit that is sent at the end of a lease
STALLED_S = 20.0  # without a change of the catalog; then another host takes over
NOT_MIGRATED = "the store is not migrated yet: see python -m zmqcluster upgrade"
FAILED = "%r: the backfill of %r is interrupted, and will continue: %r"


def lacking(hosts: list[str]) -> str:
    """Return the reason for which an index waits."""
    return f"the class on {', '.join(hosts)} lacks it, or has other attributes, columns, defaults or version"


class Backfill:
    """``was_empty``: the kind had no state just before this node began to host it."""

    def __init__(self, writer: Committer, store: IndexStore, kind: str, *, was_empty: bool) -> None:
        self._writer, self._store, self._kind = writer, store, kind
        self._new_until_s = writer.now_s() + (LEASE_S if was_empty else -1.0)
        self._is_running = self._is_due = False
        self._seen: tuple[Progress | None, float] = None, 0.0  # the backfill of another node, and since when
        self._reasons: dict[str, str] = {}  # that were logged

    def start(self) -> None:
        self._is_due = True
        if not self._is_running and not is_stopping():
            self._is_running = True
            spawn(self._run)

    async def _run(self) -> None:
        try:
            while self._is_due:
                self._is_due = False
                try:
                    await self._advance()
                except CatalogChanged:
                    self._is_due = True
        except Exception as problem:
            if not is_stopping() and self._writer.may_log((FAILED, self._kind)):
                level = logging.INFO if isinstance(problem, OSError) else logging.WARNING  # commits report an outage
                log.log(level, FAILED, self._store, self._kind, problem)
        finally:
            self._is_running = False

    async def _advance(self) -> None:
        text = await read_catalog(self._store, self._kind)
        stored = Catalog.of(text)
        declared = wanted_here(self._kind, stored)
        if stored.is_settled(declared) or self._is_run_by_another(stored.backfill):
            return
        catalog = await self._plan(stored.for_writer(declared, lacking([str(node().name)])), declared)
        if catalog != stored:
            if await self._store.write_catalog(self._kind, text, catalog.text) is None:
                raise CatalogChanged
            text, known_catalogs()[self._kind] = catalog.text, catalog
        if catalog.backfill is not None:
            if catalog.backfill.after is None and not await self._is_known_to_all(catalog):
                await asyncio.sleep(LEASE_S + MARGIN_S)
            await Scan(self._writer, self._store, self._kind, text).run()

    def _is_run_by_another(self, backfill: Progress | None) -> bool:
        """A node that is not connected may be cut off, and work. Taking over at once would make both take turns."""
        if backfill is None or backfill.node == str(node().name):
            return False
        if backfill != self._seen[0]:
            self._seen = backfill, self._writer.now_s()
        is_patient = backfill.after is None or backfill.node in node().nodes()
        return self._writer.now_s() - self._seen[1] < (STALLED_S if is_patient else MARGIN_S)

    async def _plan(self, catalog: Catalog, declared: Declared) -> Catalog:
        """Return the next catalog. A backfill that gains an index begins again."""
        hosts, is_migrated = await ask_hosts(self._kind), await self._store.has_indexes()
        indexes, trusted = dict(catalog.indexes), catalog.names_with("building", "complete")
        for name in sorted(declared.keys() - trusted):
            indexes[name] = self._listing(name, declared[name], indexes.get(name), hosts, is_migrated)
        for name in catalog.names_with("waiting"):
            if not any(name in each for each in (declared, *hosts.declared.values())):
                indexes[name] = Listed("dropping", indexes[name].definition)
        planned, me = replace(catalog, indexes=indexes), str(node().name)
        if not (scanned := planned.names_with("building", "dropping")):
            return planned
        if catalog.backfill is not None and scanned == catalog.names_with("building", "dropping"):
            return replace(planned, backfill=replace(catalog.backfill, node=me))
        run = f"{current_pid().incarnation} {self._writer.clock.unix_ms()} {self._writer.now_s()}"
        return replace(planned, backfill=Progress(run, me))

    def _listing(self, name: str, own: Definition, listed: Listed | None, hosts: Hosts, is_migrated: bool) -> Listed:
        others = hosts.without(name, own)
        if is_migrated and not others:
            return Listed("building", own)
        reason, self._new_until_s = lacking(others) if others else NOT_MIGRATED, -1.0
        if name != JOBS and self._reasons.get(name) != reason:
            self._reasons[name] = reason
            log.info("the backfill of the index %s of %r waits: %s", name, self._kind, reason)
        if listed is not None and any(hosts.declared[each].get(name) == listed.definition for each in others):
            return listed  # else the two sides would overwrite each other
        return Listed("waiting", own, reason)

    async def _is_known_to_all(self, catalog: Catalog) -> bool:
        """Whether each writer has these indexes. A node that begins to host the kind later reads the catalog first."""
        built = catalog.definitions_with("building")
        if catalog.has_outside_writer or not built:  # a removal is in no hurry, and a host may still object
            return False
        hosts = await ask_hosts(self._kind)
        is_whole = hosts.is_whole or self._writer.now_s() < self._new_until_s
        return is_whole and not any(hosts.without(name, definition) for name, definition in built.items())
