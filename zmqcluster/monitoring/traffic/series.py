"""The traffic of a node as labelled values, for monitoring/metrics.py.

Rule: a metric has at most ``SERIES_MAX`` series, those of the busiest names. Where that leaves some out, a name also
needs ``COUNT_MIN`` messages, or topics that are used once would give each scrape new series.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from zmqcluster.monitoring.traffic.node_counts import ScopeCounts, scopes_of
from zmqcluster.monitoring.traffic.report import Count
from zmqcluster.runtime.node import Node

__all__ = ["Reader", "of_names", "of_scope", "of_servers", "of_subscriptions", "series"]

SERIES_MAX = 100
COUNT_MIN = 100

Values = Iterator[tuple[tuple[str, ...], int]]  # the labels after the scope, and a value
Reader = Callable[[ScopeCounts], Values]


def series(node: Node, read: Reader) -> dict[tuple[str, ...], int]:
    """Return the values of all scopes by their labels. Those with equal labels are added up."""
    sums: Counter[tuple[str, ...]] = Counter()
    for scope in scopes_of(node, SERIES_MAX):
        for labels, value in read(scope):
            sums[scope.name, *labels] += value
    return sums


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
