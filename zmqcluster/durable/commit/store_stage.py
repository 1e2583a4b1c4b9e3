"""StoreStage: the *stage* of a node's store, which says how far its schema is migrated. See stores/migrations.py."""

import asyncio
from collections.abc import Callable

from zmqcluster.durable.commit.store_queries import StoreQueries
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.stores.store import Store

POLL_S = 30.0  # between two reads of the stage of a store that lacks the tables of rows and mail


class StoreStage:
    """How far the node's store is migrated, as the node has last read it.

    Attributes:
        may_have_rows: the store is of a kind that has rows, even if its tables are missing.
    """

    def __init__(self, store: Store, queries: StoreQueries, now_s: Callable[[], float]) -> None:
        self.present = Stage.NO_ROWS
        self._store = store if isinstance(store, RowStore) else None
        self.may_have_rows = self._store is not None
        self._queries = queries
        self._now_s = now_s
        self._polled_s = now_s()

    async def update(self, requests: list[None]) -> list[Stage]:
        """Read the stage. This is a request to the store, for the state writer."""
        if self._store is not None:
            self.present = await self._store.stage()
        return [self.present] * len(requests)

    async def has_rows(self) -> bool:
        """Whether the store has the tables of rows and mail. If that is not known yet, wait until it has been read."""
        if self.present is Stage.NO_ROWS:
            await self._queries.ask(self._update_if_no_rows, None)
        return self.present is not Stage.NO_ROWS

    async def _update_if_no_rows(self, requests: list[None]) -> list[Stage]:
        return await self.update(requests) if self.present is Stage.NO_ROWS else [self.present] * len(requests)

    def refresh(self) -> asyncio.Future[Stage]:
        """Run ``update`` with the node's next requests."""
        self._polled_s = self._now_s()
        stage = self._queries.ask(self.update, None)
        stage.add_done_callback(lambda done: done.cancelled() or done.exception())  # it is logged; ``poll`` retries
        return stage

    def poll(self) -> None:
        """Read the stage again if that is due, to notice a migration by another node or by an administrator."""
        if self.may_have_rows and self.present is Stage.NO_ROWS and self._now_s() - self._polled_s >= POLL_S:
            self.refresh()
