"""The sweep: a slow background walk over each kind, which removes the rows of ended lives and the expired rows.

A *life* of a server lasts from its first commit until it is forgotten. Each row belongs to one life, and the state
names the present one. ``forget`` removes the rows itself. They are left if it is killed, or if release 0.1.0 has
forgotten the key, and then the sweep finds them.

Rows are committed with a state that names their life. A life that had rows, and that a later read of the state does not
name, has therefore ended. Only a restore brings it back, and ``remove_life`` refuses a step that a restore overtakes.

One node at a time sweeps a kind: the one that keeps writing its SweepRecord, which also has the cursor of the walk. The
sweep reads only states that have rows.
"""

import asyncio
import logging
from collections.abc import AsyncIterator

from zmqcluster.durable.cleanup.expiry import EDITED_MAX, STEP_PAUSE_S, Expirer, ExpiryHost, window_s_of_kind
from zmqcluster.durable.cleanup.sweep_clock import TICK_S, SweepRecord, SweepTime
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.state.state_format import IMPORTING, entry_of
from zmqcluster.durable.state.state_writer import StateWriter
from zmqcluster.durable.state.walker import WalkPace, pages_of, walk
from zmqcluster.errors import ClusterError, DecodeError
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.row_store import Page, RowStore, Stage
from zmqcluster.stores.store import Key, Saved

log = logging.getLogger("zmqcluster.durable")

IMPORT_MS_MAX = 86_400_000  # an import that began earlier was interrupted
REMOVED_MAX = 1_000  # rows in one transaction
REMOVE_PAUSE_S = 0.01  # between two such transactions, so that other processes get the write lock
VISITED_MAX = 100  # lives in one page of the sweep
VISIT_PAUSE_S = 0.5
FIRST_SWEEP_S = 600.0  # after the start of the node; also the shortest pause between two sweeps
SWEEP_S = 86_400.0
SWEEPS_COUNT = 4  # in SWEEP_S, or in a shorter ``once_window_s``

Life = tuple[Key, int]


def names_a_life(state: bytes) -> bool:
    """Whether a state may have rows: its own, or those of an unfinished import. The state is not decoded."""
    return LIFE.encode() in state or IMPORTING.encode() in state


async def remove_ended_lives(store: RowStore, key: Key, now_ms: int) -> None:
    """Remove all rows of ``key`` that are not of its present life, in steps that are as short as a commit."""
    for life in [life async for _, life in store.lives(*key)]:
        await _remove_if_ended(store, key, life, now_ms)


async def _remove_if_ended(store: RowStore, key: Key, life: int, now_ms: int) -> None:
    while True:
        (saved,) = await store.load([key])
        if not _has_ended(life, saved, now_ms):
            return
        if await store.remove_life(key, life, REMOVED_MAX, saved.revision) < REMOVED_MAX:
            return
        await asyncio.sleep(REMOVE_PAUSE_S)


def _has_ended(life: int, saved: Saved, now_ms: int) -> bool:
    """Whether a life is neither that of the state, nor the one that a running import is writing."""
    try:
        match entry_of(saved.state, IMPORTING):
            case [imported, int(began_ms)] if imported == life and now_ms - began_ms < IMPORT_MS_MAX:
                return False
        return bool(entry_of(saved.state, LIFE) != life)
    except DecodeError:
        return False  # the state may be repaired; starting its server reports the problem


class TakenOver(Exception):
    """Another node sweeps the kind."""


class RowSweep:
    """The sweeps of one node, and its answers to those of others. A kind has a process only while it is looked at."""

    def __init__(self, writer: StateWriter) -> None:
        host = ExpiryHost(writer)
        self._writer = writer
        self._expirer = Expirer(writer, host)
        self._records: dict[str, SweepRecord] = {}
        self._running: set[str] = set()
        self._due_s: dict[str, float] = {}  # of the next sweep of each kind
        self._began_s = writer.now_s()
        self._ticked_s = self._began_s
        if node().links is not None and isinstance(writer.store, RowStore):
            spawn(host.listen)

    def start_if_due(self, now_s: float) -> None:
        """Look at each kind, at most once in TICK_S. ``now_s`` is the time of the event loop."""
        writer = self._writer
        if now_s - self._ticked_s < TICK_S:
            return
        self._ticked_s = now_s
        writer.gate.drop_failed_starts()
        if writer.stage is Stage.NO_ROWS or node().is_client():  # a client may not know all nodes
            return
        for kind in sorted(writer.kinds_with_rows - self._running):
            self._running.add(kind)
            spawn(self._run, writer.row_store, kind)

    async def _run(self, store: RowStore, kind: str) -> None:
        """Advance the clock of a kind, and sweep the kind if that is due and no other node does it."""
        now_s = self._writer.now_s
        if kind not in self._records:
            self._records[kind] = SweepRecord(self._writer, kind)
        record = self._records[kind]
        try:
            if now_s() < self._began_s + FIRST_SWEEP_S:
                await record.read()  # a takeover needs to know for how long the record is unchanged
                return
            if record.exists and await record.tick() is None:
                return
            if now_s() >= self._due_s.get(kind, 0):
                await self._sweep(store, kind, record)
                interval_s = min(SWEEP_S, window_s_of_kind(kind)) / SWEEPS_COUNT
                self._due_s[kind] = now_s() + max(FIRST_SWEEP_S, interval_s)
        except TakenOver:
            log.debug("another node continues the sweep of %r", kind)
        except (OSError, ClusterError) as problem:
            log.info("%r: the sweep of %r continues in %g s: %s", store, kind, TICK_S, problem)
        finally:
            self._running.discard(kind)

    async def _sweep(self, store: RowStore, kind: str, record: SweepRecord) -> None:
        async def visit(page: Page[Life]) -> None:
            time = await _tick(record)
            found = await _load(store, [key for key, _ in page.items])
            await self._remove_ended(store, page.items, found)
            await self._expire(store, found, record, time)
            last_key, _ = page.items[-1]
            await _tick(record, cursor=last_key.name)

        await walk(pages_of(_lives_from(store, kind, record.cursor)), visit, WalkPace(VISITED_MAX, VISIT_PAUSE_S))
        if record.cursor:
            await _tick(record, cursor="")

    async def _remove_ended(self, store: RowStore, lives: list[Life], found: dict[Key, Saved]) -> None:
        unix_ms = self._writer.clock.unix_ms
        for key, life in lives:
            if found[key].revision == 0 and self._writer.instance_of(key) is not None:
                continue  # its state was deleted with SQL, and its next change restores it
            if _has_ended(life, found[key], unix_ms()):
                await _remove_if_ended(store, key, life, unix_ms())

    async def _expire(self, store: RowStore, due: dict[Key, Saved], record: SweepRecord, time: SweepTime) -> None:
        """Edit the states until no rule of expiry has anything to do. A state returns to ``due`` after each edit."""
        while due:
            part = {key: due.pop(key) for key in list(due)[:EDITED_MAX]}
            edited = await self._expirer.step(part, time)
            if edited:
                await asyncio.sleep(STEP_PAUSE_S)
                due |= await _load(store, edited)
            if self._writer.now_s() - time.read_s > TICK_S:
                time = await _tick(record)  # else another node would take over during a long page


async def _tick(record: SweepRecord, cursor: str | None = None) -> SweepTime:
    """Write the record, and return its time. Raises TakenOver."""
    time = await record.tick(cursor)
    if time is None:
        raise TakenOver
    return time


async def _load(store: RowStore, keys: list[Key]) -> dict[Key, Saved]:
    keys = list(dict.fromkeys(keys))
    return dict(zip(keys, await store.load(keys), strict=True))


async def _lives_from(store: RowStore, kind: str, cursor: str) -> AsyncIterator[Life]:
    """Iterate over the lives that have rows. A store cannot begin at a name, so those before the cursor are skipped."""
    async for name, life in store.lives(kind):
        if name >= cursor:
            cursor = ""  # skip no later ones: a store may list names in another order than Python's
            yield Key(kind, name), life
