"""The ``Stage`` of a node's store, as the node has read it last.

A node may know an earlier stage than the store has. That is safe: it then writes the replies of ``once`` twice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from zmqcluster.otp.durable.store_queries import StoreQueries
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.stores.store import Store

__all__ = ["POLL_S", "StoreStage"]

POLL_S = 30.0


class StoreStage:
    """``may_have_rows``: the store is of a kind that has rows, even if its tables are missing."""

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

    def refresh(self) -> asyncio.Future[Stage]:
        """Run ``update`` with the node's next requests."""
        self._polled_s = self._now_s()
        stage = self._queries.ask(self.update, None)
        stage.add_done_callback(lambda done: done.cancelled() or done.exception())  # it is logged; ``poll`` retries
        return stage

    def poll(self) -> None:
        """Called periodically, to notice a migration by another node or by an administrator."""
        if self.may_have_rows and self.present is not Stage.UPGRADED and self._now_s() - self._polled_s >= POLL_S:
            self.refresh()
