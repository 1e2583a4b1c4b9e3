"""Metrics that a node counts while it runs. tools/monitoring exports the figures."""

import threading
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from zmqcluster.core import Scheduler
from zmqcluster.support.node_local import NodeKey

LABELS_MAX = 100  # further sources are summed as OTHER, for each of as many scopes
OTHER = "other"

Labels = tuple[str, ...]  # the first is the scope
Source = Callable[[], Mapping[Any, Any]]  # returns its counts by their names, in any thread

LAGS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)  # limits of the buckets; the last has none
LATE_S = 0.1  # the lag from which a tick is remembered as late


class MetricTotals:
    """The counters of subscriptions, handlers or servers. The node's loop writes them, and any thread may read them.

        labels ──> the sum of the sources that have ended + the counts of those that run

    The totals outlast their sources: Prometheus takes each fall of a counter for a restart, and counts all that remains
    once more.
    Invariant: a source keeps its labels, and its counts stay when it ends. Labels that have counted nothing are freed.
    """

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


class LoopLag:
    """Histogram of the event loop's lag: how late it has run the ticks of the node, since the start.

    Args:
        tick_s: the time between two ticks of a loop that is never late.
        now_s: the time of the first tick.
    """

    __slots__ = ("_due_s", "_late_s", "_late_until_s", "_tick_s", "counts", "total_s")

    def __init__(self, tick_s: float, now_s: float) -> None:
        self.counts = [0] * (len(LAGS_S) + 1)
        self.total_s = 0.0
        self._tick_s = tick_s
        self._due_s = now_s + tick_s
        self._late_s = self._late_until_s = 0.0  # the last tick that was late by more than LATE_S

    def ticked(self, now_s: float, delay_s: float | None = None) -> None:
        """Record a tick. The next one is due after ``delay_s``, by default a whole interval."""
        lag_s = now_s - self._due_s
        self._due_s = now_s + (delay_s or self._tick_s)
        self.counts[bisect_left(LAGS_S, lag_s)] += 1
        if lag_s > 0:
            self.total_s += lag_s
        if lag_s > LATE_S:
            self._late_s, self._late_until_s = lag_s, now_s

    def rest(self, rest_s: float) -> None:
        """Record that the next tick is postponed by ``rest_s``."""
        self._due_s += rest_s

    def wake(self, now_s: float) -> None:
        """Record that a rest has ended early."""
        self._due_s = now_s + self._tick_s

    def was_blocked(self, now_s: float, limit_s: float) -> bool:
        """Whether the event loop was blocked for longer than ``limit_s``, and resumed less than ``limit_s`` ago."""
        if now_s - self._due_s > limit_s:
            return True
        return self._late_s > limit_s and now_s - self._late_until_s < limit_s

    def blocked_s(self, now_s: float) -> float:
        """Return how late the next tick is; 0 while it is not due."""
        return max(0.0, now_s - self._due_s)
