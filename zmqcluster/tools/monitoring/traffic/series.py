"""The traffic of a node as labelled values, for tools/monitoring/metrics.py.

Rule: a metric has at most ``SERIES_MAX`` series, those of the busiest names. Where that leaves some out, a name also
needs ``COUNT_MIN`` messages, or topics that are used once would give each scrape new series.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from operator import add
from typing import Any

from zmqcluster.runtime.node import Node
from zmqcluster.tools.monitoring.traffic.hangs import LONG
from zmqcluster.tools.monitoring.traffic.node_counts import ScopeCounts, brief, scopes_of
from zmqcluster.tools.monitoring.traffic.node_details import DetailCounts
from zmqcluster.tools.monitoring.traffic.report import Count

__all__ = [
    "Reader", "durations", "failures_of_handlers", "gaps", "hung_functions", "of_names", "of_scope", "of_servers",
    "of_subscriptions", "running_requests", "sums", "timeouts",
]

SERIES_MAX = 100
COUNT_MIN = 100

Values = Iterator[tuple[tuple[str, ...], int]]  # the labels after the scope, and a value
Reader = Callable[[ScopeCounts], Values]


def sums(node: Node, read: Reader) -> dict[tuple[str, ...], int]:
    """Return the values of all scopes by their labels. Those with equal labels are added up."""
    totals: Counter[tuple[str, ...]] = Counter()
    for scope in scopes_of(node, SERIES_MAX):
        for labels, value in read(scope):
            totals[scope.name, *labels] += value
    return totals


def of_scope(field: str) -> Reader:
    def read(scope: ScopeCounts) -> Values:
        for way, tallies in (("published", scope.topics.published), ("received", scope.topics.received)):
            count, size_bytes = tallies.totals()
            yield (way,), {"count": count, "size_bytes": size_bytes}[field]

    return read


def of_names(counts_of: Callable[[ScopeCounts], Iterable[Count]], field: str) -> Reader:
    def read(scope: ScopeCounts) -> Values:
        for each in counts_of(scope):
            if each.node and (each.count >= COUNT_MIN or not scope.is_partial):
                yield (each.name,), getattr(each, field)

    return read


def of_subscriptions(*fields: str, has_processes: bool = False) -> Reader:
    def read(scope: ScopeCounts) -> Values:
        for each in scope.subscribed():
            if has_processes or each.received is not None:
                yield (each.topic, each.queue or ""), sum(getattr(each, field) for field in fields)

    return read


def of_servers(field: str) -> Reader:
    def read(scope: ScopeCounts) -> Values:
        for each in scope.served():
            yield (each.name,), getattr(each, field)

    return read


def running_requests(scope: ScopeCounts) -> Values:
    for each in DetailCounts(scope).servers():
        yield (each.name,), each.running


def durations(node: Node) -> dict[tuple[str, ...], tuple[tuple[int, ...], float]]:
    """Return the buckets of each service and the sum of their seconds, by the labels."""
    totals: dict[tuple[str, ...], tuple[tuple[int, ...], float]] = {}
    for scope in scopes_of(node, SERIES_MAX):
        for each in DetailCounts(scope).servers():
            buckets, total_s = totals.get((scope.name, each.name), ((0,) * len(each.buckets), 0.0))
            totals[scope.name, each.name] = (tuple(map(add, buckets, each.buckets)), total_s + each.total_s)
    return totals


def timeouts(scope: ScopeCounts) -> Values:
    """Of the services whose requests are exported, from 0 on."""
    counts = {labels: 0 for labels, _ in of_names(ScopeCounts.requested, "count")(scope)}
    for each in scope.timeouts():
        if (each.name,) in counts:
            counts[each.name,] += each.count
    yield from counts.items()


def gaps(scope: ScopeCounts) -> Values:
    for _, backlog, _ in scope.backlogs():
        of_causes = backlog.gaps.by_cause.copy().values()
        unknown_count = sum(each.unknown_count for each in of_causes)
        yield (*_labels_of(backlog), "known"), sum(each.count for each in of_causes) - unknown_count
        yield (*_labels_of(backlog), "unknown"), unknown_count


def failures_of_handlers(scope: ScopeCounts) -> Values:
    for _, backlog, _ in scope.backlogs():
        if backlog.callback is not None:
            yield _labels_of(backlog), backlog.callback.failed_count


def _labels_of(backlog: Any) -> tuple[str, str]:
    return brief(backlog.topic), brief(backlog.queue or "")


def hung_functions(scope: ScopeCounts) -> Values:
    for each in DetailCounts(scope).hangs():
        if each.evidence != LONG:
            yield ("service" if each.subscription is None else "handler", each.name), 1
