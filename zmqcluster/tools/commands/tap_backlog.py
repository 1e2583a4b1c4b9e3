"""TapBacklog: the broadcasts that ``tap`` has yet to print. It is a sink, so it takes their bytes without decoding."""

from __future__ import annotations

import asyncio
import time
from collections import deque

from zmqcluster.core import Delivery, Gap, Sink, current_scheduler
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.overload import report_overload
from zmqcluster.tools.commands.tap_lines import TappedBroadcast, TappedGap

__all__ = ["BACKLOG_MAX", "TapBacklog"]

BACKLOG_MAX = 100_000
BACKLOG_BYTES_MAX = 128 * 1024 * 1024
BATCH_MAX = 128  # the event loop waits while a batch becomes lines
BATCH_BYTES_MAX = 64 * 1024


class TapBacklog(Sink):
    """While it is full, further broadcasts are counted in one TappedGap."""

    def __init__(self, scope: str, pattern: str) -> None:
        super().__init__((Filter(pattern, is_pattern=True),))
        self.scope = scope
        self.has_items = asyncio.Event()
        self._pattern = pattern
        self._items: deque[TappedBroadcast | TappedGap] = deque()
        self._size_bytes = 0

    def put(self, delivery: Delivery) -> None:
        if len(self._items) >= BACKLOG_MAX or self._size_bytes >= BACKLOG_BYTES_MAX:
            self.report_gap(Gap(1, "slow"))
            report_overload(current_scheduler(), "subscriber_lagged", self.scope, 1)
            return
        payload = bytes(delivery.encoded_value)
        self._items.append(TappedBroadcast(time.time(), delivery.topic, delivery.publisher, payload))
        self._size_bytes += len(payload)
        self.has_items.set()

    def report_gap(self, gap: Gap) -> None:
        if self._items and isinstance(self._items[-1], TappedGap):
            self._items[-1].count += gap.count
        else:
            self._items.append(TappedGap(time.time(), self._pattern, gap.count))
        self.has_items.set()

    def take_batch(self) -> list[TappedBroadcast | TappedGap]:
        """Remove and return the oldest items."""
        batch: list[TappedBroadcast | TappedGap] = []
        batch_bytes = 0
        while self._items and len(batch) < BATCH_MAX and batch_bytes < BATCH_BYTES_MAX:
            item = self._items.popleft()
            batch.append(item)
            if isinstance(item, TappedBroadcast):
                batch_bytes += len(item.payload)
        self._size_bytes -= batch_bytes
        if not self._items:
            self.has_items.clear()
        return batch
