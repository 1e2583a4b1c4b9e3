"""Garbage collection of rows: removes those of ended lives (stores/row_store.py), and expired ones (expiry/).

``forget`` removes the rows itself. They are left if it is killed, or if release 0.1.0 has forgotten the key. One node
at a time therefore sweeps each kind, slowly: see expiry/sweep_record.py. It reads only states that have rows.

Rows are committed with a state that names their life. A life that had rows, and that a later read of the state does not
name, has therefore ended. Only a restore brings it back, and ``remove_life`` refuses a step that a restore overtakes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable

from zmqcluster.errors import ClusterError, DecodeError
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.expiry.expirer import EDITED_MAX, Expirer, window_s_of_kind
from zmqcluster.otp.durable.expiry.host import STEP_PAUSE_S, ExpiryHost
from zmqcluster.otp.durable.expiry.start_gate import start_gate
from zmqcluster.otp.durable.expiry.sweep_record import TICK_S, SweepRecord
from zmqcluster.otp.durable.expiry.sweep_time import SweepTime
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_format import IMPORTING, entry_of
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.stores.store import Key, Saved, Store

__all__ = ["IMPORT_MS_MAX", "RowSweep", "names_a_life", "remove_ended_lives", "row_store_of"]

log = logging.getLogger("zmqcluster.durable")

IMPORT_MS_MAX = 86_400_000  # an import that began earlier was interrupted
REMOVED_MAX, REMOVE_PAUSE_S = 1_000, 0.01  # rows per transaction; in the pause other processes get the write lock
VISITED_MAX, VISIT_PAUSE_S = 100, 0.5  # states per request of the sweep
FIRST_SWEEP_S = 600.0  # after the start of the node; also the shortest pause between two sweeps
SWEEPS_COUNT, SWEEP_S = 4, 86_400.0  # so many sweeps in this time, or in a shorter ``once_window_s``

Lives = list[tuple[Key, int]]


async def row_store_of(store: Store) -> RowStore | None:
    """Return ``store`` if it has rows and mail."""
    return store if isinstance(store, RowStore) and await store.stage() is not Stage.NO_ROWS else None


def names_a_life(state: bytes) -> bool:
    """Whether a state may have rows: its own, or those of an unfinished import. It does not decode the state."""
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
    try:
        match entry_of(saved.state, IMPORTING):
            case [imported, int(began_ms)] if imported == life and now_ms - began_ms < IMPORT_MS_MAX:
                return False
        return bool(entry_of(saved.state, LIFE) != life)
    except DecodeError:
        return False  # the state may be repaired; starting its server reports the problem


class RowSweep:
    """The sweeps of one node. Each kind has a process only while it is looked at.

    Args:
        unix_ms: returns the present time.
        instance_of: returns the server with a key, if it runs on this node.
    """

    def __init__(
        self, store: Store, unix_ms: Callable[[], int], instance_of: Callable[[Key], SavedState | None]
    ) -> None:
        self.kinds: set[str] = set()
        self._store = store
        self._unix_ms = unix_ms
        self._instance_of = instance_of
        self._records: dict[str, SweepRecord] = {}
        self._running: set[str] = set()
        self._due_s: dict[str, float] = {}  # of the next sweep of each kind
        self._began_s = self._ticked_s = asyncio.get_running_loop().time()

    def attach(self, writer: Committer) -> None:
        """Commit through ``writer``, and answer the sweeps of other nodes."""
        host = ExpiryHost(writer, self._instance_of)
        self._writer, self._expirer = writer, Expirer(writer, host)
        if node().links is not None and isinstance(self._store, RowStore):
            spawn(host.listen)

    def start_if_due(self, now_s: float) -> None:
        """``now_s`` is the time of the event loop."""
        if now_s - self._ticked_s < TICK_S:
            return
        self._ticked_s = now_s
        start_gate(self._writer).drop_failed_starts()
        if self._writer.stage is Stage.NO_ROWS or node().is_client():  # a client may not know all nodes
            return
        for kind in sorted(self.kinds - self._running):
            self._running.add(kind)
            spawn(self._run, self._writer.row_store, kind)

    async def _run(self, store: RowStore, kind: str) -> None:
        now_s = self._writer.now_s
        record = self._records.get(kind) or self._records.setdefault(kind, SweepRecord(self._writer, kind))
        try:
            if now_s() < self._began_s + FIRST_SWEEP_S:
                await record.read()
            elif (not record.exists or await record.tick()) and now_s() >= self._due_s.get(kind, 0):
                await self._sweep(store, kind, record)
                self._due_s[kind] = now_s() + max(FIRST_SWEEP_S, min(SWEEP_S, window_s_of_kind(kind)) / SWEEPS_COUNT)
        except TakenOver:
            log.debug("another node continues the sweep of %r", kind)
        except (OSError, ClusterError) as problem:
            log.info("%r: the sweep of %r continues in %g s: %s", store, kind, TICK_S, problem)
        finally:
            self._running.discard(kind)

    async def _sweep(self, store: RowStore, kind: str, record: SweepRecord) -> None:
        async for lives in _pages_after(store, kind, record.cursor):
            await self._visit(store, lives, record)
            await _tick(record, lives[-1][0].name)
            await asyncio.sleep(VISIT_PAUSE_S)
        if record.cursor:
            await _tick(record, "")

    async def _visit(self, store: RowStore, lives: Lives, record: SweepRecord) -> None:
        time, found = await _tick(record), await _load(store, [key for key, _ in lives])
        for key, life in lives:
            if found[key].revision == 0 and self._instance_of(key) is not None:
                continue  # its state was deleted with SQL, and its next change restores it
            if _has_ended(life, found[key], self._unix_ms()):
                await _remove_if_ended(store, key, life, self._unix_ms())
        while found:
            part = {key: found.pop(key) for key in list(found)[:EDITED_MAX]}
            if edited := await self._expirer.step(part, time):
                await asyncio.sleep(STEP_PAUSE_S)
                found |= await _load(store, edited)
            if self._writer.now_s() - time.read_s > TICK_S:
                time = await _tick(record)


class TakenOver(Exception):
    """Another node sweeps the kind."""


async def _tick(record: SweepRecord, cursor: str | None = None) -> SweepTime:
    if (time := await record.tick(cursor)) is None:
        raise TakenOver
    return time


async def _load(store: RowStore, keys: list[Key]) -> dict[Key, Saved]:
    keys = list(dict.fromkeys(keys))
    return dict(zip(keys, await store.load(keys), strict=True))


async def _pages_after(store: RowStore, kind: str, cursor: str) -> AsyncIterator[Lives]:
    """``lives`` cannot begin at a name. Those before the cursor are listed, but without a load or a pause."""
    lives: Lives = []
    async for name, life in store.lives(kind):
        if name >= cursor:
            cursor = ""  # a store may list them in another order
            lives.append((Key(kind, name), life))
        if len(lives) == VISITED_MAX:
            yield lives
            lives = []
    if lives:
        yield lives
