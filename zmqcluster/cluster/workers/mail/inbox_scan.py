"""Scan of the inboxes of one kind: one query that makes up for lost hints, and finds the inboxes that are full.

It is part of each scan of due_scan.py. A node that sends letters also starts it, even without the workers, so an
inbox exceeds its bound by about INBOX_MAX / SCANS_PER_INBOX letters for each sending node. Only due letters count.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable

from zmqcluster.core import current_scheduler
from zmqcluster.errors import InboxFull
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import register
from zmqcluster.stores.row_store import RowStore, Stage

__all__ = ["InboxScan"]

log = logging.getLogger("zmqcluster.cluster")

INBOX_MAX = 100_000  # letters that are due
SCANS_PER_INBOX = 10  # while a node sends INBOX_MAX letters
STALE_S = 10.0  # a send starts a scan if the last one is older
REPEAT_S = 1.0  # interval of scans while an inbox is full, or the store is unreachable


class InboxScan:
    """``on_scanned`` gets the names that have due letters; ``waiting_count`` is the number of these letters."""

    def __init__(self, kind: str, on_scanned: Callable[[list[str]], None]) -> None:
        self.waiting_count = 0
        self._kind = kind
        self._on_scanned = on_scanned
        self._scheduler = current_scheduler()
        self._full: frozenset[str] = frozenset()
        self._started_s = -math.inf
        self._admitted_count = 0  # since then
        self._is_wanted = self._is_running = self._has_failed = False

    def admit(self, name: str) -> None:
        """Count a letter that is about to be sent. Raises InboxFull."""
        if name in self._full:
            report_overload(self._scheduler, "inbox_full", self._kind)
            raise InboxFull(self._kind, name, INBOX_MAX)
        self._admitted_count += 1
        is_stale = self._scheduler.loop.time() - self._started_s > STALE_S
        if is_stale or self._admitted_count * SCANS_PER_INBOX >= INBOX_MAX:
            self.start()

    def start(self) -> None:
        """Scan now, or after the scan that is running."""
        self._started_s, self._admitted_count = self._scheduler.loop.time(), 0
        self._is_wanted = True
        if not self._is_running and node().store is not None and current_writer().stages.may_have_rows:
            self._is_running = True
            self._scheduler.spawn(self._run(current_writer().row_store))

    async def _run(self, store: RowStore) -> None:
        register(f"zmqcluster.inbox_scan:{self._kind}")
        try:
            while self._is_wanted:
                self._is_wanted = False
                if not await self._scan(store) or self._full:
                    self._is_wanted = True
                    await asyncio.sleep(REPEAT_S)
        finally:
            self._is_running = False

    async def _scan(self, store: RowStore) -> bool:
        """Return False if the store is unreachable, which the state writer and the DueScan report."""
        writer = current_writer()
        try:
            if writer.stage is Stage.NO_ROWS and await store.stage() is Stage.NO_ROWS:
                return True
            counts = {name: count async for name, count in store.inboxes(self._kind, writer.clock.unix_ms())}
        except (OSError, TimeoutError):
            return False
        except Exception as problem:
            if not self._has_failed:
                log.warning("Workers of %r: letters may be handled late: %s", self._kind, problem)
            self._has_failed = True
            return True
        self._has_failed = False
        self.waiting_count = sum(counts.values())
        self._full = frozenset(name for name, count in counts.items() if count >= INBOX_MAX)
        self._on_scanned(list(counts))
        return True
