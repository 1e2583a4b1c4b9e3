"""``MetricTotals``: the counters of subscriptions, handlers and servers, which outlast them. They are for metrics.

    labels ──> the sum of the sources that have ended + the counts of those that run

Prometheus takes each fall of a counter for a restart, and counts all that remains once more.
Invariant: a source keeps its labels, and its counts stay when it ends. Labels that have counted nothing are given up.
"""

import threading
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from zmqcluster.core import Scheduler
from zmqcluster.support.node_local import NodeKey

LABELS_MAX = 100  # further sources are summed as OTHER, for each of as many scopes
OTHER = "other"

Labels = tuple[str, ...]  # the first is the scope
Source = Callable[[], Mapping[Any, Any]]  # returns its counts by their names, in any thread


class MetricTotals:
    """The node's loop writes it, and any thread may read it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running: dict[Source, Labels] = {}
        self._running_counts: Counter[Labels] = Counter()
        self._ended: dict[Labels, Counter[Any]] = {}

    def add(self, source: Source, *labels: str) -> None:
        with self._lock:
            if labels not in self._ended and len(self._ended) >= LABELS_MAX:
                labels = (labels[0], *[OTHER] * (len(labels) - 1))
            if labels not in self._ended and len(self._ended) >= 2 * LABELS_MAX:
                labels = (OTHER,) * len(labels)
            self._running[source] = labels
            self._running_counts[labels] += 1
            if labels not in self._ended:
                self._ended[labels] = Counter()

    def end(self, source: Source) -> None:
        counts = source()
        with self._lock:
            labels = self._running.pop(source)
            self._running_counts[labels] -= 1
            self._ended[labels].update(counts)
            if not self._running_counts[labels] and not any(self._ended[labels].values()):
                del self._running_counts[labels]
                del self._ended[labels]

    def read(self) -> dict[Labels, Counter[Any]]:
        with self._lock:
            totals = {labels: counts.copy() for labels, counts in self._ended.items()}
            running = self._running.copy()
        for source, labels in running.items():
            totals[labels].update(source())
        return totals


OF_SUBSCRIPTIONS: NodeKey[MetricTotals] = NodeKey("totals.subscriptions")
OF_HANDLERS: NodeKey[MetricTotals] = NodeKey("totals.handlers")
OF_SERVERS: NodeKey[MetricTotals] = NodeKey("totals.servers")


def totals_of(scheduler: Scheduler, key: NodeKey[MetricTotals]) -> MetricTotals:
    node_local = scheduler.node_local
    if key not in node_local:
        node_local[key] = MetricTotals()
    return node_local[key]
