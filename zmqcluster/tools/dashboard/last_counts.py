"""The last count of each store's queues. A store that the dashboard cannot read would vanish with its last program.

It has no clock and no I/O.
"""

from collections.abc import Set
from dataclasses import replace
from typing import NamedTuple

from zmqcluster.tools.monitoring.traffic.snapshot import Snapshot
from zmqcluster.tools.monitoring.traffic.stored_queues import UNKNOWN_S, StoredQueueRow

STORES_MAX = 100


class UncountedQueue(NamedTuple):
    """A queue as it was counted at ``clock_ms``, with the members that it has now."""

    row: StoredQueueRow
    clock_ms: int


class LastCounts:
    """A store is forgotten after ``UNKNOWN_S``, or once another has its queues. Failed messages wait for a person."""

    def __init__(self) -> None:
        self._stores: dict[str, list[UncountedQueue]] = {}  # by identity, the one that was counted last at the end

    def add(self, clock_ms: int, snapshot: Snapshot, rows: list[StoredQueueRow]) -> None:
        """Take the ``rows`` that were counted in ``snapshot``."""
        counted = _counted_stores(snapshot)
        for store in counted:
            self._stores.pop(store, None)
            self._stores[store] = [
                UncountedQueue(row, clock_ms - round(1000 * row.age_s)) for row in rows if row.store == store
            ]
        names = {(row.queue.scope, row.queue.name) for row in rows}

        def is_kept(queue: UncountedQueue) -> bool:
            is_replaced = queue.row.store not in counted and (queue.row.queue.scope, queue.row.queue.name) in names
            return bool(queue.row.queue.failed) or (clock_ms - queue.clock_ms < 1000 * UNKNOWN_S and not is_replaced)

        latest = list(self._stores.items())[-STORES_MAX:]
        self._stores = {store: queues for store, queues in latest if any(map(is_kept, queues))}

    def missing_from(self, snapshot: Snapshot, running: Set[str]) -> list[UncountedQueue]:
        """Return the queues of the stores that no node has counted. A member that still runs may be frozen."""
        counted = _counted_stores(snapshot)
        consumers: dict[tuple[str, str], set[str]] = {}
        for node, reports in snapshot.consumers.items():
            for each in reports:
                consumers.setdefault((each.scope, each.queue), set()).add(node)
        missing = []
        for row, clock_ms in (each for store in sorted(self._stores.keys() - counted) for each in self._stores[store]):
            members = consumers.get((row.queue.scope, row.queue.name), set()) | (set(row.members) & running)
            missing.append(UncountedQueue(replace(row, members=sorted(members)), clock_ms))
        return missing


def _counted_stores(snapshot: Snapshot) -> set[str]:
    return {report.counts.store for report in snapshot.queues.values() if report.counts is not None}
