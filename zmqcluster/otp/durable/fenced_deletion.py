"""FencedDeletion: writes the tombstone of a running instance, unless that instance is stale.

    load the revision ──> check that it is the instance's ──> write the tombstone, if the revision is still the same

A store accepts a deletion from anybody, unless its row is a *step* or more ahead of ``loaded``: see stores/sql_rows.py.
A ``loaded`` that is one less than a step behind the row therefore makes the deletion a compare-and-swap. A store that
does not declare its ``forget_step`` loses a change that another instance commits between the last two requests.
"""

from __future__ import annotations

from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.stores.store import Change, Key, Saved

__all__ = ["FencedDeletion"]


class FencedDeletion:
    """One deletion. As a query of the state writer, it follows the instance's commits and waits out an outage."""

    def __init__(self, instance: SavedState) -> None:
        self._instance = instance
        self._found = Saved(0, 0, None)
        self._tombstone: Change | None = None  # from its first try on

    async def run(self) -> Saved | None:
        """Return what was saved before; None if the instance is stale, and stops."""
        return self._result(await self._instance.writer.queries.ask(self._delete, self._instance.store_key))

    async def run_batched(self) -> Saved | None:
        """As ``run``, for an instance that handles no call and changes nothing meanwhile.

        Each step joins the node's next batch, so thousands of deletions at once do not hold up its commits.
        """
        instance = self._instance
        self._found = await instance.writer.read(instance.store_key)
        if not await instance.is_current():
            return None
        return self._result(self._found.state is None or await instance.writer.submit(await self._new_tombstone()))

    def _result(self, is_deleted: bool | None) -> Saved | None:
        instance = self._instance
        if is_deleted:
            return self._found
        if not instance.is_refused:
            instance.on_answer(False)
        return None

    async def _delete(self, keys: list[Key]) -> list[bool | None]:
        instance, store = self._instance, self._instance.writer.store
        if self._tombstone is None:
            own = instance.last_change(Change)
            (self._found,) = await store.load(keys)
            if instance.is_refused or not (await store.check([own]))[0]:
                return [False]
            if self._found.state is None:
                return [True]
            self._tombstone = await self._new_tombstone()
        answer: bool | None = None
        try:
            (answer,) = await store.save([self._tombstone])
        finally:
            if answer is not False:
                instance.on_deleting()
        return [answer]

    async def _new_tombstone(self) -> Change:
        own = self._instance.last_change(Change)
        loaded = self._found.revision - getattr(self._instance.writer.store, "forget_step", 1) + 1
        return await self._complete(Change(own.key, f"forget {own.writer}", loaded, self._found.version, None))

    async def _complete(self, tombstone: Change) -> Change:
        """Return the change to save. A subclass adds to it."""
        return tombstone
