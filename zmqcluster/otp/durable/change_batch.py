"""ChangeBatch: the changes of one request to the store, through all of its retries. It adds two rules to the store's.

- A refusal proves that a change is not saved only if it answers the first try. After any other, an earlier try
  may have been committed, and another instance may have built on it.
- A store accepts everybody for a key without a row, and it removes old tombstones. An instance that the store has not
  confirmed for UNCONFIRMED_S may have missed its tombstone, so it is refused if its row is gone.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from zmqcluster.core import CommitTracker, find_unconfirmed
from zmqcluster.stores.sql_store import RowLocked
from zmqcluster.stores.store import Change, RevisionsWentBack, Store

__all__ = ["UNCONFIRMED_S", "ChangeBatch", "Lease"]

UNCONFIRMED_S = 10.0  # two periodic checks. Tombstones last an hour, but by the clocks of other processes
NOBODY, NO_REVISION = "nobody", -1


class Lease(Protocol):
    """What a node must renew before it sends or acknowledges a commit after ``until_s``: indexes/node_indexes.py."""

    until_s: float

    async def renew(self) -> None: ...

    def expire(self) -> None: ...


class ChangeBatch:
    """``save`` and ``check`` are requests for ``StoreRequests``, which may pass them any part of ``changes``."""

    __slots__ = ("_lease", "_now_s", "_store", "changes", "has_failed", "has_lost_answer", "states")

    def __init__(
        self, store: Store, lease: Lease, now_s: Callable[[], float], states: list[CommitTracker], changes: list[Change]
    ) -> None:
        self._store = store
        self._lease = lease
        self._now_s = now_s
        self.states = states
        self.changes = changes
        self.has_failed = False  # a try to save has raised
        self.has_lost_answer = False  # one has timed out, lost its connection, or was interrupted

    def part(self, position: int, after: ChangeBatch | None) -> ChangeBatch:
        """Return a batch for further tries to save one change: ``after`` with that change added, or a new one."""
        part = after or ChangeBatch(self._store, self._lease, self._now_s, [], [])
        part.states.append(self.states[position])
        part.changes.append(self.changes[position])
        part.has_failed |= self.has_failed
        part.has_lost_answer |= self.has_lost_answer
        return part

    async def save(self, changes: list[Change]) -> list[bool | RowLocked | None]:
        """As ``Store.save``. None is the answer to a refused change that an earlier try may have saved.

        RowLocked is the answer to a single change, and is raised for several.
        """
        suspects = self._unconfirmed(changes)
        forgotten = _missing(suspects, await self._store.check(_probes(suspects)) if suspects else ())
        others = [change for change in changes if change.writer not in forgotten] if forgotten else changes
        answers = [*await self._save(others)] if others else []
        if forgotten:
            left = iter(answers)
            answers = [change.writer not in forgotten and next(left) for change in changes]
        return [answer or None for answer in answers] if self.has_failed else answers

    async def check(self, changes: list[Change]) -> list[bool | None]:
        """As ``Store.check``. A check saves nothing, so no answer is None."""
        suspects = self._unconfirmed(changes)
        answers = await self._store.check(changes + _probes(suspects))
        forgotten = _missing(suspects, answers[len(changes) :])
        asked = zip(changes, answers, strict=False)
        return [bool(answer) and change.writer not in forgotten for change, answer in asked]

    async def _save(self, changes: list[Change]) -> Sequence[bool | RowLocked | None]:
        if self._now_s() > self._lease.until_s:
            await self._lease.renew()
        answers = None
        try:
            answers = await self._store.save(changes)
            if self._now_s() > self._lease.until_s:
                await self._lease.renew()
            return answers
        except RevisionsWentBack:
            raise
        except BaseException as error:
            if answers is not None:
                self.has_lost_answer = True
            elif isinstance(error, RowLocked) and len(changes) == 1:
                return [error]
            self.has_failed = True
            self.has_lost_answer |= isinstance(error, OSError | TimeoutError) or not isinstance(error, Exception)
            raise

    def _unconfirmed(self, changes: list[Change]) -> list[Change]:
        """Return the changes of the instances that may have missed their tombstone."""
        age_s = getattr(self._store, "unconfirmed_s", UNCONFIRMED_S)
        writers = {self.changes[position].writer for position in find_unconfirmed(self.states, self._now_s() - age_s)}
        return [change for change in changes if change.writer in writers] if writers else []


def _probes(changes: list[Change]) -> list[Change]:
    """Return changes that a store would accept only if their row is missing."""
    return [Change(key, NOBODY, NO_REVISION, version, state) for key, _, _, version, state, _ in changes]


def _missing(changes: list[Change], answers_to_probes: Sequence[bool | None]) -> set[str]:
    return {change.writer for change, is_accepted in zip(changes, answers_to_probes, strict=True) if is_accepted}
