"""RetainedKind: what the servers of a class with ``forget_after_s`` share on one node."""

from __future__ import annotations

import asyncio
import logging

from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.forgetting import remove_rows
from zmqcluster.otp.durable.retention.age_clock import AgeClock
from zmqcluster.otp.durable.retention.deadline import Deadline
from zmqcluster.otp.durable.retention.letter_senders import LetterSenders
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.store import Key, Saved

__all__ = ["RETAINED", "RetainedKind", "retained_kind"]

log = logging.getLogger("zmqcluster.durable")

REQUESTS_MAX = 16  # that cannot be batched; a commit may wait behind them
RETAINED: NodeKey[dict[str, RetainedKind]] = NodeKey("durable.retained")


def retained_kind(kind: str) -> RetainedKind:
    kinds = current_scheduler().node_local.setdefault(RETAINED, {})
    return kinds.get(kind) or kinds.setdefault(kind, RetainedKind(kind))


class RetainedKind:
    """``has_workers`` is false for servers that were started by name."""

    def __init__(self, kind: str) -> None:
        self._writer = current_writer()
        self.clock = AgeClock(self._writer, kind)
        self.senders = LetterSenders(self._writer)
        self.has_workers = False
        self.forgotten_count = 0
        self._turn = asyncio.Semaphore(REQUESTS_MAX)  # for both, so that deletions cannot outrun their rows

    def new_deadline(self, writer_name: str, period_ms: int) -> Deadline:
        return Deadline(self._writer.clock.unix_ms() + period_ms, writer_name, period_ms, self.clock.mark())

    async def has_inbox(self, key: Key) -> bool:
        """Whether a letter to this server is stored, also a delayed or parked one."""
        async with self._turn:
            return await anext(self._writer.row_store.letters(*key), None) is not None

    def on_forgotten(self, key: Key, deleted: Saved) -> None:
        self.forgotten_count += deleted.state is not None
        spawn(self._remove_rows, key, deleted)

    async def _remove_rows(self, key: Key, deleted: Saved) -> None:
        try:
            async with self._turn:
                await remove_rows(self._writer.store, key, deleted, self._writer.clock.unix_ms())
        except (OSError, ClusterError) as problem:
            log.info("%s %r is forgotten, and its rows are left to the sweep: %s", *key, problem)
