"""LockedChanges: the changes whose row another transaction has locked. Their servers wait, and all others commit.

    a change meets a lock ──> it is kept ──one every RETRY_S──> sent again, unchanged ──> committed, or kept again

What must follow such a change is deferred with it: the later changes, checks, loads and queries of its key.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Iterator

from zmqcluster.core import CommitTracker
from zmqcluster.otp.durable.change_batch import ChangeBatch

__all__ = ["LockedChanges"]

RETRY_S = 0.25  # all servers wait while a try fails, which takes PostgreSQL 20 ms


class LockedChanges:
    """Of one node; false if it has none. ``wake`` tells the state writer that a retry is due."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self.is_due = False
        self._wake = wake
        self._batches: dict[Hashable, ChangeBatch] = {}  # by key; the next to be retried is the first
        self._deferred: dict[Hashable, list[Callable[[], object]]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def __bool__(self) -> bool:
        return bool(self._batches)

    def __contains__(self, key: Hashable) -> bool:
        return key in self._batches

    def states(self) -> list[CommitTracker]:
        return [state for batch in self._batches.values() for state in batch.states]

    def keep(self, batch: ChangeBatch, position: int) -> None:
        """Keep one change of ``batch``. Two servers of a node may have the same key."""
        key = batch.changes[position].key
        self._batches[key], self.is_due = batch.part(position, self._batches.get(key)), False
        self._timer = self._timer or asyncio.get_running_loop().call_later(RETRY_S, self._on_timer)

    def defers(self, key: Hashable, ask_again: Callable[[], object]) -> bool:
        """Return whether a change of ``key`` is kept. If so, ``ask_again`` is called before its next try."""
        if key in self._batches:
            self._deferred.setdefault(key, []).append(ask_again)
        return key in self._batches

    def take_due(self) -> Iterator[ChangeBatch]:
        """Remove one after another, until ``keep`` shows that a row is still locked."""
        while self.is_due and self._batches:
            yield self._take(next(iter(self._batches)))
        self.is_due = False

    def take_all(self) -> list[CommitTracker]:
        """Give up all changes, and return their servers."""
        return [state for key in list(self._batches) for state in self._take(key).states]

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _take(self, key: Hashable) -> ChangeBatch:
        for ask_again in self._deferred.pop(key, ()):
            ask_again()
        return self._batches.pop(key)

    def _on_timer(self) -> None:
        self._timer, self.is_due = None, True
        self._wake()
