"""Upgrade stage of a node's store (``Stage`` in stores/row_store.py): reads it, and takes a NEW store to the next one.

    NO_ROWS ──the tables are created──> SHARED ──``python -m zmqcluster upgrade``──> UPGRADED
                                          ^                                             ^
                a node of 0.1.0 is seen ──┴───────────────── NEW ───────────────────────┘ it costs to stay compatible

A node may know an earlier stage than the store has. That is safe: it then writes what 0.1.0 reads for a little longer.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from zmqcluster.otp.durable.store_queries import StoreQueries
from zmqcluster.protocol.session.handshake import RECEIPTS
from zmqcluster.runtime.node import Node
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.stores.store import Store

__all__ = ["POLL_S", "StoreStage", "is_first_release"]

log = logging.getLogger("zmqcluster.durable")

POLL_S = 30.0
TOO_OLD = (
    "%s runs zmqcluster 0.1.0, and %r is upgraded. If that node has it open, it does not see the stored replies, so "
    "a call with once() can run twice there: stop or upgrade it"
)


def is_first_release(node: Node, peer: str) -> bool:
    """Whether ``peer`` is connected and runs 0.1.0."""
    terms = node.terms(peer)
    return terms is not None and RECEIPTS not in terms.capabilities


class StoreStage:
    """``present`` is the stage as it was read last."""

    def __init__(self, store: Store, queries: StoreQueries, node: Node, now_s: Callable[[], float]) -> None:
        self.present = Stage.NO_ROWS
        self._store = store if isinstance(store, RowStore) else None
        self._queries = queries
        self._node = node
        self._now_s = now_s
        self._polled_s = now_s()
        self._wanted = Stage.NEW  # what a NEW store becomes

    @property
    def may_have_rows(self) -> bool:
        """Whether the store is of a kind that has rows, even if its tables are missing."""
        return self._store is not None

    async def update(self, requests: list[None]) -> list[Stage]:
        """Read the stage, and change it if that is due. This is a request to the store, for the state writer."""
        if self._store is not None:
            stage = await self._store.stage()
            if any(is_first_release(self._node, peer) for peer in self._node.nodes("connected")):
                self._wanted = Stage.SHARED
            if stage is Stage.NEW and self._wanted is not Stage.NEW:
                stage = await self._store.change_stage(Stage.NEW, self._wanted)
            self.present = stage
        return [self.present] * len(requests)

    def refresh(self) -> asyncio.Future[Stage]:
        """Run ``update`` with the node's next requests."""
        self._polled_s = self._now_s()
        stage = self._queries.ask(self.update, None)
        stage.add_done_callback(lambda done: done.cancelled() or done.exception())  # it is logged; ``poll`` retries
        return stage

    def poll(self) -> None:
        """Called periodically, to notice what another node or the command has changed."""
        if self._store is not None and self.present is not Stage.UPGRADED and self._now_s() - self._polled_s >= POLL_S:
            self.refresh()

    def on_node_up(self, peer: str) -> None:
        if is_first_release(self._node, peer):
            self.share()
            if self.present is Stage.UPGRADED and peer in self._node.nodes():
                log.error(TOO_OLD, peer, self._store)

    def share(self) -> None:
        """A node of 0.1.0 may use the store, so only the command upgrades it."""
        is_news, self._wanted = self._wanted is not Stage.SHARED, Stage.SHARED
        if is_news and self.present is Stage.NEW:
            self.refresh()

    def upgrade_if_new(self) -> None:
        """Upgrade the store, unless a node of 0.1.0 is known to have used it."""
        if self.present is Stage.NEW and self._wanted is Stage.NEW:
            self._wanted = Stage.UPGRADED
            self.refresh()
