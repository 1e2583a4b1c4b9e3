"""Keeps the catalogs of indexes true, and builds the indexes that a deploy adds.

The *catalog* of a kind is a text in the store that lists each index as waiting, building, complete or dropping. A
*host* is a node that saves states of the kind, and writes the entries of its class's indexes with each commit.

    NodeIndexes   reads the catalogs for the commits of one node, and starts its backfills
    Backfill      makes the catalog of one kind match the classes of its hosts
    Scan          the walk of a backfill, which repairs the entries of the states that are already saved

Invariant: before a node acknowledges a commit, it has *withdrawn* each index that the commit has not maintained, which
means that it has set the index back to waiting. For that it reads the catalogs of its kinds, and trusts what it has
read for LEASE_S. So once an index has been listed as building for that long, nobody writes states without it, not even
a node that is cut off. An entry that is right then stays right, and the scan may begin:

    ask the hosts ──> list an index as building ──> wait until each writer has read that ──> scan ──> complete

The wait is skipped if all nodes confirm that they have the index, or if nobody has ever saved a state of the kind.
"""

import asyncio
import logging
import math
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from zmqcluster.core import self as current_pid
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.indexes.catalog import (
    BackfillProgress,
    Catalog,
    Definition,
    Listed,
    change_catalog,
    known_catalogs,
    read_catalog,
)
from zmqcluster.durable.indexes.maintenance import (
    JOBS_DEFINITION,
    Declared,
    Hosts,
    JobEntries,
    ask_hosts,
    declared_here,
    hosted_classes,
    job_entries_in,
    leave_to_instances,
    wanted_here,
)
from zmqcluster.durable.indexes.saved_attributes import read_attributes
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import JOBS, is_placeholder
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.durable.state.walker import WalkPace, pages_of, walk
from zmqcluster.errors import ConfigError, StateNotEncodable
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.index_store import IndexedState, IndexStore, Repair
from zmqcluster.stores.row_store import Page, Stage
from zmqcluster.stores.store import Store

log = logging.getLogger("zmqcluster.durable")

LEASE_S = 10.0  # two periodic checks, so that a busy node rarely reads catalogs while changes wait
MARGIN_S = 2.0  # for a commit that is sent at the end of a lease
STALLED_S = 20.0  # without a change of the catalog; then another host takes over

# The scan.
PAGE_STATES = 1_000
PAGE_STATES_MIN = 10  # a slow code_change makes pages smaller, or another host would take over before each one ends
TURN_STATES = 250  # compared in one turn of the event loop: a few milliseconds
PAUSE_SHARE = 0.5  # of the time of a page, after it. Workers also commit while the scan waits for the store
PAUSE_S_MAX = 1.0
RETRY_S_MIN = 0.005
LOG_S = 10.0

NOT_MIGRATED = "the store is not migrated yet: see python -m zmqcluster upgrade"
INTERRUPTED = "%r: the backfill of %r is interrupted, and will continue: %r"
STUCK = "the backfill of %r cannot continue, and is retried. Forget this state, or convert it in code_change: %s"
WITHDRAWN = "the index %s of %r is withdrawn, and find() raises until it is built again: %s"


class CatalogChanged(Exception):
    """Somebody else has changed the catalog. Nothing was written."""


class ScanStuck(Exception):
    """A state cannot be indexed. The catalog says why, and a later backfill tries again."""


def _lacking(hosts: list[str]) -> str:
    """Return the reason for which an index waits while these hosts do not declare it."""
    return f"the class on {', '.join(hosts)} lacks it, or has other attributes, columns, defaults or version"


class NodeIndexes:
    """The indexes of the classes that one node hosts. The committer calls ``renew`` when the lease has ended.

    Attributes:
        classes: the DurableFields that were passed to ``host``.
        store: the node's store, or None if it cannot have indexes.
        until_s: the end of the lease. No commit is sent or acknowledged later without reading the catalogs again.
    """

    def __init__(self, writer: Committer, store: Store) -> None:
        self.classes: set[Any] = set()
        self.store = store if isinstance(store, IndexStore) else None
        self.until_s = math.inf
        self._writer = writer
        self._hosted = hosted_classes()
        self._catalogs = known_catalogs()
        self._backfills: dict[str, Backfill] = {}
        self._announced: set[Any] = set()  # the classes for which the catalog has been read
        self._unused: set[Any] = set()  # the classes that had no server at the last reading
        self._read_s = -math.inf  # when that reading began

    def host(self, fields: Any) -> None:
        """Declare that this node may save states with this class from now on. Raises ConfigError."""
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
        """Read the catalogs, unless the node is idle and has no index. Call it regularly, and if members change."""
        writer = self._writer
        has_committed = writer.commits and writer.commits[-1][1] >= self._read_s
        have_classes_changed = self._unused or self._announced != self.classes
        if has_committed or have_classes_changed or self._catalogs or self._backfills:
            self.refresh()

    async def _read_catalogs(self, requests: list[None]) -> list[None]:
        self._drop_unused_classes()
        await self.renew()
        return requests

    async def renew(self) -> None:
        """Read the catalogs, and withdraw what this node lacks. It is part of a request to the store."""
        assert self.store is not None
        began_s = self._writer.now_s()
        classes = set(self.classes)
        kinds = sorted(self._hosted)
        if self._writer.stage is not Stage.NO_ROWS:
            texts = await self.store.catalogs(kinds)
            found = {kind: Catalog.of(texts.get(kind)) for kind in kinds}
            unsettled = [kind for kind in kinds if await self._on_catalog(self.store, kind, found[kind])]
            await self._start_backfills(self.store, unsettled)
        self._announced = classes
        self._read_s = began_s
        # The node takes no lease before its first commit, because the backfill of a new kind does not wait for one.
        if classes == self.classes and self._writer.commits:
            self.until_s = began_s + LEASE_S

    async def _on_catalog(self, store: IndexStore, kind: str, catalog: Catalog) -> bool:
        """Withdraw the indexes that this node lacks. Return whether the catalog still differs from its classes."""
        if catalog.indexes and self._withdrawn(kind, catalog) != catalog:
            were_complete = set(catalog.names_with("complete"))
            catalog = await change_catalog(store, kind, lambda stored: self._withdrawn(kind, stored))
            for name in sorted(were_complete.intersection(catalog.names_with("waiting")) - {JOBS}):
                log.warning(WITHDRAWN, name, kind, catalog.indexes[name].reason)
        self._catalogs.pop(kind, None)
        if catalog.indexes:
            self._catalogs[kind] = catalog
        return not catalog.is_settled(wanted_here(kind, catalog))

    async def _start_backfills(self, store: IndexStore, kinds: list[str]) -> None:
        new_kinds = [kind for kind in kinds if kind not in self._backfills and kind not in self._catalogs]
        pages = await self._writer.read_all([partial(store.scan_states, kind, "", 1) for kind in new_kinds])
        empty = {kind for kind, page in zip(new_kinds, pages, strict=True) if not page.items}
        for kind in kinds:
            if kind not in self._backfills:
                self._backfills[kind] = Backfill(self._writer, store, kind, was_empty=kind in empty)
            self._backfills[kind].start()

    def _withdrawn(self, kind: str, catalog: Catalog) -> Catalog:
        """Return the catalog that is true while this node commits."""
        withdrawn = catalog.for_writer(declared_here(kind) or {}, _lacking([str(node().name)]))
        # If an index was built behind this node's back, the others cannot ask it, and must wait for its lease.
        is_overlooked = withdrawn != catalog and self._announced.issuperset(self._hosted[kind])
        return replace(withdrawn, has_outside_writer=True) if is_overlooked else withdrawn

    def _drop_unused_classes(self) -> None:
        """Stop hosting the classes that a code change has replaced, so that their indexes no longer count.

        A class is dropped at the second reading that finds no server of it. Its last changes commit between the two.
        """
        writer = self._writer
        are_all_changes_queued = writer.backlog_count <= writer.queued_count
        unused = set()
        for kind, classes in self._hosted.items():
            if len(classes) > 1 and self._announced.issuperset(classes) and are_all_changes_queued:
                used = {state.fields for state in (*awake_servers(kind).states(), *writer.queued())}
                candidates = classes[:-1] if used.isdisjoint(classes) else classes  # without servers, the latest stays
                unused |= set(candidates) - used
                self.classes -= unused & self._unused
                classes[:] = [each for each in classes if each in self.classes]
        self._unused = unused


class Backfill:
    """One node's part in making the catalog of a kind match the classes of its hosts.

    It has a process only while it works. Whatever it must wait for, the next reading of the catalog starts it again.

    Args:
        was_empty: the kind had no state just before this node began to host it.
    """

    def __init__(self, writer: Committer, store: IndexStore, kind: str, *, was_empty: bool) -> None:
        self._writer = writer
        self._store = store
        self._kind = kind
        # Until then the kind counts as new, so a node that cannot be asked does not delay its first indexes.
        self._new_until_s = writer.now_s() + LEASE_S if was_empty else -math.inf
        self._is_running = False
        self._is_due = False
        self._seen: BackfillProgress | None = None  # the backfill of another node
        self._seen_s = 0.0  # since when that is unchanged
        self._logged_reasons: dict[str, str] = {}  # by index

    def start(self) -> None:
        """Look at the catalog in the background, now or after the present look."""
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
            if not is_stopping() and self._writer.may_log((INTERRUPTED, self._kind)):
                level = logging.INFO if isinstance(problem, OSError) else logging.WARNING  # commits report an outage
                log.log(level, INTERRUPTED, self._store, self._kind, problem)
        finally:
            self._is_running = False

    async def _advance(self) -> None:
        """Write the next catalog, and run its scan if it has one. Raises CatalogChanged."""
        text = await read_catalog(self._store, self._kind)
        stored = Catalog.of(text)
        declared = wanted_here(self._kind, stored)
        if stored.is_settled(declared) or self._is_run_by_another(stored.backfill):
            return
        catalog = await self._plan(stored.for_writer(declared, _lacking([str(node().name)])), declared)
        if catalog != stored:
            if await self._store.write_catalog(self._kind, text, catalog.text) is None:
                raise CatalogChanged
            text = catalog.text
            known_catalogs()[self._kind] = catalog
        if catalog.backfill is not None:
            if catalog.backfill.after is None and not await self._is_known_to_all(catalog):
                await asyncio.sleep(LEASE_S + MARGIN_S)
            await Scan(self._writer, self._store, self._kind, text).run()

    def _is_run_by_another(self, backfill: BackfillProgress | None) -> bool:
        """Whether another node runs this backfill, and has advanced it recently enough not to be taken over."""
        if backfill is None or backfill.node == str(node().name):
            return False
        if backfill != self._seen:
            self._seen = backfill
            self._seen_s = self._writer.now_s()
        is_waiting_for_leases = backfill.after is None
        # A node that is not connected may be cut off and still work. Taking over at once would make both take turns.
        grace_s = STALLED_S if is_waiting_for_leases or backfill.node in node().nodes() else MARGIN_S
        return self._writer.now_s() - self._seen_s < grace_s

    async def _plan(self, catalog: Catalog, declared: Declared) -> Catalog:
        """Return the next catalog. A backfill that gains an index begins again."""
        hosts = await ask_hosts(self._kind)
        is_migrated = await self._store.has_indexes()
        indexes = dict(catalog.indexes)
        trusted = catalog.names_with("building", "complete")
        for name in sorted(declared.keys() - trusted):
            indexes[name] = self._listing(name, declared[name], indexes.get(name), hosts, is_migrated)
        for name in catalog.names_with("waiting"):
            if not any(name in each for each in (declared, *hosts.declared.values())):
                indexes[name] = Listed("dropping", indexes[name].definition)
        planned = replace(catalog, indexes=indexes)
        scanned = planned.names_with("building", "dropping")
        if not scanned:
            return planned
        me = str(node().name)
        if catalog.backfill is not None and scanned == catalog.names_with("building", "dropping"):
            return replace(planned, backfill=replace(catalog.backfill, node=me))
        run = f"{current_pid().incarnation} {self._writer.clock.unix_ms()} {self._writer.now_s()}"
        return replace(planned, backfill=BackfillProgress(run, me))

    def _listing(self, name: str, own: Definition, listed: Listed | None, hosts: Hosts, is_migrated: bool) -> Listed:
        """Return how to list an index of this node: as building if nothing prevents that, and otherwise as waiting."""
        others = hosts.without(name, own)
        if is_migrated and not others:
            return Listed("building", own)
        reason = _lacking(others) if others else NOT_MIGRATED
        self._new_until_s = -math.inf  # states may be saved without the index while it waits
        if name != JOBS and self._logged_reasons.get(name) != reason:
            self._logged_reasons[name] = reason
            log.info("the backfill of the index %s of %r waits: %s", name, self._kind, reason)
        if listed is not None and any(hosts.declared[each].get(name) == listed.definition for each in others):
            return listed  # another host has listed its own definition, and the two would overwrite each other
        return Listed("waiting", own, reason)

    async def _is_known_to_all(self, catalog: Catalog) -> bool:
        """Whether each writer has these indexes. A node that begins to host the kind later reads the catalog first."""
        built = catalog.definitions_with("building")
        if catalog.has_outside_writer or not built:  # a removal is in no hurry, and a host may still object
            return False
        hosts = await ask_hosts(self._kind)
        is_whole = hosts.is_whole or self._writer.now_s() < self._new_until_s
        return is_whole and not any(hosts.without(name, definition) for name, definition in built.items())


class Scan:
    """Walks over the states of a kind, and repairs their entries in the indexes that are building or dropping.

        read states with their entries ──> compare ──> write those that differ, if the revision is still the same
                     ^────────── those that have changed meanwhile ──────────┘

    Each write also replaces the catalog, and is refused if somebody else has changed that. So a scan writes nothing
    after a withdrawal or a takeover.

    Args:
        text: the stored catalog, whose backfill is this node's.
    Raises:
        CatalogChanged: it lists an index as building that the latest class of this node does not have.
    """

    def __init__(self, writer: Committer, store: IndexStore, kind: str, text: str | None) -> None:
        catalog = Catalog.of(text)
        self._writer = writer
        self._store = store
        self._kind = kind
        self._text = text  # as this scan has last written it
        self._catalog = catalog
        self._logged_s = -math.inf
        assert catalog.backfill is not None
        self._progress = catalog.backfill
        self._fields = hosted_classes()[kind][-1]
        self._built = [each for each in self._fields.indexes if each.name in catalog.names_with("building")]
        self._dropped = catalog.names_with("dropping")
        self._definitions = {each.name: each.stored for each in self._built}
        if JOBS in catalog.names_with("building"):
            self._definitions[JOBS] = JOBS_DEFINITION
        if self._definitions != catalog.definitions_with("building"):
            raise CatalogChanged

    async def run(self) -> None:
        """Continue where the catalog says. Raises CatalogChanged, and the errors of the store."""
        if self._progress.after is None:
            self._progress = replace(self._progress, after="", total_count=await self._store.count_states(self._kind))
        try:
            await walk(self._read_page, self._visit, WalkPace(PAGE_STATES, PAUSE_S_MAX, PAGE_STATES_MIN, PAUSE_SHARE))
            await walk(pages_of(self._store.orphans(self._kind)), self._visit_orphans, WalkPace(TURN_STATES, 0))
        except ScanStuck:
            return
        await self._finish()

    async def _read_page(self, count: int) -> Page[IndexedState]:
        return await self._store.scan_states(self._kind, self._progress.after or "", count)

    async def _visit(self, page: Page[IndexedState]) -> None:
        await self._repair(page.items)
        done_count = self._progress.done_count + len(page.items)
        self._progress = replace(self._progress, after=page.items[-1].name, done_count=done_count)
        now_s = self._writer.now_s()
        if page.may_have_more and now_s - self._logged_s >= LOG_S:
            self._logged_s = now_s
            self._log_progress()

    async def _visit_orphans(self, page: Page[str]) -> None:
        """Delete the entries of servers that have no state."""
        await self._repair(await self._store.load_indexed(self._kind, page.items))

    async def _repair(self, states: list[IndexedState]) -> None:
        """Make the entries of these states right, also of those that change meanwhile. Raises ScanStuck."""
        pause_s = RETRY_S_MIN
        while True:
            try:
                repairs = await self._compare(states)
            except Exception as error:
                await self._report(error)
                raise ScanStuck from error
            self._progress = replace(self._progress, problem="")
            applied = await self._write(replace(self._catalog, backfill=self._progress), repairs)
            refused = [each.name for each, is_applied in zip(repairs, applied, strict=True) if not is_applied]
            if not refused:
                return
            await leave_to_instances(self._kind, refused, self._dropped)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_S_MAX)
            states = await self._store.load_indexed(self._kind, refused)

    async def _compare(self, states: list[IndexedState]) -> list[Repair]:
        """Return a repair for each state whose entries are not what they should be."""
        repairs = []
        for first in range(0, len(states), TURN_STATES):
            part = states[first : first + TURN_STATES]
            wanted = await self._entries_of(part)
            for name, saved, present in part:
                entries = wanted.get(name)
                gone = present if entries is None else present.keys() & self._dropped  # without a state, all go
                differing = {index: each for index, each in (entries or {}).items() if present.get(index, {}) != each}
                if gone:
                    differing.update((index, {}) for index in sorted(gone))
                if differing:
                    repairs.append(Repair(name, saved.revision, differing))
            await asyncio.sleep(0)
        return repairs

    async def _entries_of(self, states: list[IndexedState]) -> dict[str, dict[str, Any]]:
        """Return the entries in the indexes that are built, of each server that has a state."""
        stored = [each[:2] for each in states if each.saved.state is not None and not is_placeholder(each.saved.state)]
        entries: dict[str, dict[str, Any]] = {name: {} for name, _ in stored}
        if JOBS in self._definitions:
            for name, saved in stored:
                entries[name][JOBS] = job_entries_in(saved.state)
        if self._built:
            found = await read_attributes(self._fields, self._writer, stored)
            for name, attributes in zip(entries, found, strict=True):
                try:
                    for index in self._built:
                        entries[name][index.name] = index.entries_of(attributes)
                except StateNotEncodable as error:
                    error.add_note(f"in the saved state of {self._kind} {name!r}")
                    raise
        return entries

    async def _report(self, error: Exception) -> None:
        """Log why a state cannot be indexed, and write that into the catalog.

        Callers of ``find`` see the catalog, so only the log has the text of an error, which may show a value.
        """
        is_ours = isinstance(error, StateNotEncodable)
        cause = f"{error.path}: {error.problem}" if isinstance(error, StateNotEncodable) else type(error).__name__
        problem = ", ".join([cause, *getattr(error, "__notes__", ())[-1:]])
        if self._writer.may_log((STUCK, self._kind)):
            log.error(STUCK, self._kind, problem, exc_info=None if is_ours else error)
        await self._write(replace(self._catalog, backfill=replace(self._progress, problem=problem)))

    async def _finish(self) -> None:
        """List the built indexes as complete, and remove the dropped ones from the catalog."""
        kept = {name: each for name, each in self._catalog.indexes.items() if name not in self._dropped}
        catalog = Catalog(kept | {name: Listed("complete", each) for name, each in self._definitions.items()})
        is_waiting = bool(catalog.names_with("waiting"))
        await self._write(replace(catalog, has_outside_writer=is_waiting and self._catalog.has_outside_writer))
        done_count = self._progress.done_count
        if done_count:
            for each in self._built:
                log.info("the index %s of %r is complete, with %d states", each.name, self._kind, done_count)
        for name in self._dropped:
            log.info("the index %s of %r is removed", name, self._kind)

    async def _write(self, catalog: Catalog, repairs: Sequence[Repair] = ()) -> list[bool]:
        """Commit a catalog together with repairs. Return which repairs the store has accepted."""
        text = catalog.text
        applied = await self._store.write_catalog(self._kind, self._text, text, repairs)
        if applied is None:
            raise CatalogChanged
        self._text = text
        known_catalogs()[self._kind] = catalog
        return applied

    def _log_progress(self) -> None:
        catalog = replace(self._catalog, backfill=self._progress)
        for name in (*(each.name for each in self._built), *self._dropped):
            log.info("the index %s of %r: %s", name, self._kind, catalog.describe(name))
