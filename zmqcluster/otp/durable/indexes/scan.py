"""Scan: the pass of a backfill over the states of a kind, a page at a time.

    read states with their entries ──> compare ──> write those that differ, if the revision is still the same
                 ^────────── those that have changed meanwhile ──────────┘

All hosts maintain the index by now, so an entry that is right once stays right. Each write also replaces the catalog,
and is refused if somebody else has changed that. So a scan writes nothing after a withdrawal or a takeover.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from zmqcluster.errors import StateNotEncodable
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.indexes.catalog import Catalog, Listed, known_catalogs
from zmqcluster.otp.durable.indexes.hosts import hosted_classes, leave_to_instances
from zmqcluster.otp.durable.indexes.saved_attributes import read_attributes
from zmqcluster.otp.durable.indexes.server_entries import JOBS_DEFINITION, job_entries_in
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.otp.durable.state_format import is_placeholder
from zmqcluster.stores.index_store import IndexedState, IndexStore, Repair

__all__ = ["CatalogChanged", "Scan"]

log = logging.getLogger("zmqcluster.durable")

PAGE_STATES, PAGE_STATES_MIN = 1_000, 10
PAGE_S = 2.0  # a slow code_change makes pages smaller, or another host would take over before each one ends
TURN_STATES = 250  # compared in one turn of the event loop: a few milliseconds
PAUSE_SHARE = 0.5  # of the time of a page, after it. Workers also commit while it waits for the store
PAUSE_S_MAX = 1.0
RETRY_S_MIN = 0.005
LOG_S = 10.0
STUCK = "the backfill of %r cannot continue, and is retried. Forget this state, or convert it in code_change: %s"


class CatalogChanged(Exception):
    """Somebody else has changed the catalog. Nothing was written."""


class Scan:
    """``text`` is the stored catalog, whose backfill is this node's."""

    def __init__(self, writer: Committer, store: IndexStore, kind: str, text: str | None) -> None:
        self._writer, self._store, self._kind, self._text = writer, store, kind, text
        catalog = self._catalog = Catalog.of(text)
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
        now_s, has_more, logged_s = self._writer.now_s, True, -LOG_S
        count = PAGE_STATES_MIN
        while has_more:
            began_s, count = now_s(), min(count, PAGE_STATES)
            states, has_more = await self._store.scan_states(self._kind, self._progress.after or "", count)
            if states:
                if not await self._repair(states):
                    return
                done_count = self._progress.done_count + len(states)
                self._progress = replace(self._progress, after=states[-1].name, done_count=done_count)
            if has_more:
                count = 4 * count if now_s() - began_s < PAGE_S else max(count // 4, PAGE_STATES_MIN)
                if began_s - logged_s >= LOG_S:
                    logged_s = began_s
                    self._log_progress()
                await asyncio.sleep(min(PAUSE_S_MAX, (now_s() - began_s) * PAUSE_SHARE))
        if await self._remove_orphans():
            await self._finish()

    async def _remove_orphans(self) -> bool:
        names: list[str] = []
        async for name in self._store.orphans(self._kind):
            names.append(name)
            if len(names) == TURN_STATES:
                if not await self._repair(await self._store.load_indexed(self._kind, names)):
                    return False
                names = []
        return not names or await self._repair(await self._store.load_indexed(self._kind, names))

    async def _repair(self, states: list[IndexedState]) -> bool:
        """Return False if one of them cannot be indexed. The catalog then says so."""
        pause_s = RETRY_S_MIN
        while True:
            try:
                repairs = await self._compare(states)
            except Exception as error:
                await self._report(error)
                return False
            self._progress = replace(self._progress, problem="")
            applied = await self._write(replace(self._catalog, backfill=self._progress), repairs)
            refused = [each.name for each, is_applied in zip(repairs, applied, strict=True) if not is_applied]
            if not refused:
                return True
            await leave_to_instances(self._kind, refused, self._dropped)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_S_MAX)
            states = await self._store.load_indexed(self._kind, refused)

    async def _compare(self, states: list[IndexedState]) -> list[Repair]:
        repairs = []
        for first in range(0, len(states), TURN_STATES):
            part = states[first : first + TURN_STATES]
            wanted = await self._entries_of(part)
            for name, saved, present in part:
                entries = wanted.get(name)
                gone = present if entries is None else present.keys() & self._dropped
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
        for name, saved in stored if JOBS in self._definitions else ():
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
        """Callers of ``find`` get the problem, so only the log has the text of an error, which may show a value."""
        is_ours = isinstance(error, StateNotEncodable)
        cause = f"{error.path}: {error.problem}" if isinstance(error, StateNotEncodable) else type(error).__name__
        problem = ", ".join([cause, *getattr(error, "__notes__", ())[-1:]])
        if self._writer.may_log((STUCK, self._kind)):
            log.error(STUCK, self._kind, problem, exc_info=None if is_ours else error)
        await self._write(replace(self._catalog, backfill=replace(self._progress, problem=problem)))

    async def _finish(self) -> None:
        kept = {name: each for name, each in self._catalog.indexes.items() if name not in self._dropped}
        catalog = Catalog(kept | {name: Listed("complete", each) for name, each in self._definitions.items()})
        is_waiting = bool(catalog.names_with("waiting"))
        await self._write(replace(catalog, has_outside_writer=is_waiting and self._catalog.has_outside_writer))
        for each in self._built if self._progress.done_count else ():
            log.info("the index %s of %r is complete, with %d states", each.name, self._kind, self._progress.done_count)
        for name in self._dropped:
            log.info("the index %s of %r is removed", name, self._kind)

    async def _write(self, catalog: Catalog, repairs: Sequence[Repair] = ()) -> list[bool]:
        text = catalog.text
        if (applied := await self._store.write_catalog(self._kind, self._text, text, repairs)) is None:
            raise CatalogChanged
        self._text = text
        known_catalogs()[self._kind] = catalog
        return applied

    def _log_progress(self) -> None:
        catalog = replace(self._catalog, backfill=self._progress)
        for name in (*(each.name for each in self._built), *self._dropped):
            log.info("the index %s of %r: %s", name, self._kind, catalog.describe(name))
