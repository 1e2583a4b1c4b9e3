"""InboxScan: finds the inboxes of one kind that have due letters, and refuses letters to those that are full.

A *letter* is a stored message, and the *inbox* of a worker is its letters. A *hint* tells a worker to read them, and
may be lost: see waker.py.
"""

import asyncio
import logging
import math
from collections.abc import Callable

from zmqcluster.core import current_scheduler
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import InboxFull
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import register
from zmqcluster.stores.row_store import RowStore

log = logging.getLogger("zmqcluster.cluster")

INBOX_MAX = 100_000  # letters that are due
SCANS_PER_INBOX = 10  # while a node sends INBOX_MAX letters
STALE_S = 10.0  # a send starts a scan if the last one is older
REPEAT_S = 1.0  # interval of scans while an inbox is full, or the store is unreachable


class InboxScan:
    """Scan of the inboxes of one kind: one query that makes up for lost hints, and finds the inboxes that are full.

    It is part of each periodic scan. A node that sends letters also starts it, even without the workers, so an inbox
    exceeds its bound by about INBOX_MAX / SCANS_PER_INBOX letters for each sending node. Only due letters count.

    ``on_scanned`` gets the names that have due letters; ``waiting_count`` is the number of these letters.
    """

    def __init__(self, kind: str, on_scanned: Callable[[list[str]], None]) -> None:
        self.waiting_count = 0
        self._kind = kind
        self._on_scanned = on_scanned
        self._scheduler = current_scheduler()
        self._full: frozenset[str] = frozenset()
        self._started_s = -math.inf
        self._admitted_count = 0  # since then
        self._is_wanted = False
        self._is_running = False
        self._has_failed = False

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
        self._started_s = self._scheduler.loop.time()
        self._admitted_count = 0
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
        """Run the query once. Return False if the store is unreachable, which others report."""
        writer = current_writer()
        try:
            if not await writer.stages.has_rows():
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
