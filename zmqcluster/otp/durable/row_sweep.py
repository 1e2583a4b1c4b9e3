"""Garbage collection of rows: removes those of the lives that have ended. See stores/row_store.py for lives.

``forget`` removes the rows itself. They are left if it is killed, or if release 0.1.0 has forgotten the key. Each node
therefore sweeps the kinds that it runs, slowly. It reads only the states of servers that have rows.

Rows are committed with a state that names their life. A life that had rows, and that a later read of the state does not
name, has therefore ended. Only a restore brings it back, and ``remove_life`` refuses a step that a restore overtakes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from zmqcluster.errors import ClusterError, DecodeError
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.state_entries import IMPORTING, entry_of
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.stores.store import Key, Saved, Store

__all__ = ["IMPORT_MS_MAX", "RowSweep", "names_a_life", "remove_ended_lives", "row_store_of"]

log = logging.getLogger("zmqcluster.durable")

IMPORT_MS_MAX = 86_400_000  # an import that began earlier was interrupted
REMOVED_MAX, REMOVE_PAUSE_S = 1_000, 0.01  # rows per transaction; in the pause other processes get the write lock
VISITED_MAX, VISIT_PAUSE_S = 100, 0.5  # states per request of the sweep
FIRST_SWEEP_S, SWEEP_S = 600.0, 86_400.0  # after the start of the node, or a failure; after a sweep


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
    """The sweep of one node. It has a process only while it runs.

    Args:
        unix_ms: returns the present time.
        instance_of: returns the server with a key, if it runs on this node.
    """

    def __init__(self, store: Store, unix_ms: Callable[[], int], instance_of: Callable[[Key], object]) -> None:
        self.kinds: set[str] = set()
        self._store = store
        self._unix_ms = unix_ms
        self._instance_of = instance_of
        self._due_s: float | None = asyncio.get_running_loop().time() + FIRST_SWEEP_S  # None while it runs

    def start_if_due(self, now_s: float) -> None:
        """``now_s`` is the time of the event loop."""
        if self.kinds and self._due_s is not None and now_s >= self._due_s and isinstance(self._store, RowStore):
            self._due_s = None
            spawn(self._run)

    async def _run(self) -> None:
        pause_s = FIRST_SWEEP_S
        try:
            if (store := await row_store_of(self._store)) is not None:
                for kind in sorted(self.kinds):
                    await self._sweep(store, kind)
            pause_s = SWEEP_S
        except (OSError, ClusterError) as problem:
            log.info("%r: the removal of forgotten rows is retried in %g s: %s", self._store, pause_s, problem)
        finally:
            self._due_s = asyncio.get_running_loop().time() + pause_s

    async def _sweep(self, store: RowStore, kind: str) -> None:
        lives: list[tuple[Key, int]] = []
        async for name, life in store.lives(kind):
            lives.append((Key(kind, name), life))
            if len(lives) == VISITED_MAX:
                await self._visit(store, lives)
                lives = []
                await asyncio.sleep(VISIT_PAUSE_S)
        if lives:
            await self._visit(store, lives)

    async def _visit(self, store: RowStore, lives: list[tuple[Key, int]]) -> None:
        keys = list(dict.fromkeys(key for key, _ in lives))
        found = dict(zip(keys, await store.load(keys), strict=True))
        for key, life in lives:
            if found[key].revision == 0 and self._instance_of(key) is not None:
                continue  # its state was deleted with SQL, and its next change restores it
            if _has_ended(life, found[key], self._unix_ms()):
                await _remove_if_ended(store, key, life, self._unix_ms())
