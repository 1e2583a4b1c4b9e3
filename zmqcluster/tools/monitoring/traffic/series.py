"""The traffic of a node as labelled values, for tools/monitoring/metrics.py.

Rule: a metric has at most ``SERIES_MAX`` series, those of the busiest names. Where that leaves some out, a name also
needs ``COUNT_MIN`` messages, or topics that are used once would give each scrape new series.

Rule: a counter never falls. Those of subscriptions, handlers and servers come from runtime/metrics.py, with its bounds.
"""

import asyncio
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

from zmqcluster.core import Tallies
from zmqcluster.runtime.metrics import OF_SERVERS, OF_SUBSCRIPTIONS, MetricTotals
from zmqcluster.runtime.node import Node
from zmqcluster.support.node_local import NodeKey
from zmqcluster.tools.monitoring.traffic.hangs import LONG
from zmqcluster.tools.monitoring.traffic.node_counts import DetailCounts, ScopeCounts, brief, scopes_of

SERIES_MAX = 100
COUNT_MIN = 100
REMEMBERED_MAX = 1_000  # of one counter, the series that were exported last

Values = Iterator[tuple[tuple[str, ...], int]]  # the labels after the scope, and a value
Reader = Callable[[ScopeCounts], Values]
NodeReader = Callable[[Node], dict[tuple[str, ...], int]]

IS_FREE_THREADED = "t" in sys.abiflags
ANSWER_S_MAX = 1.0
OVERDUE_READ = NodeKey[Future[Any]]("traffic.overdue_read")


class ExportedCounter:
    """Hides the falls of a counter: a full table of tallies forgets names, and a scope that ends forgets all."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # or the older of two concurrent reads would look like a fall
        self._last: dict[tuple[str, ...], tuple[int, int]] = {}  # as it was read, and as it was exported

    def read(self, node: Node, read: NodeReader) -> dict[tuple[str, ...], int]:
        exported = {}
        with self._lock:
            for labels, value in read(node).items():
                last_value, last_exported = self._last.pop(labels, (0, 0))
                exported[labels] = last_exported + max(0, value - last_value)
                self._last[labels] = (value, exported[labels])
            for labels in list(self._last)[:-REMEMBERED_MAX]:
                del self._last[labels]
        return exported


COUNTERS: NodeKey[dict[NodeReader, ExportedCounter]] = NodeKey("traffic.counters")


def never_falling(read: NodeReader) -> NodeReader:
    def read_counter(node: Node) -> dict[tuple[str, ...], int]:
        counters = node.scheduler.node_local.setdefault(COUNTERS, {})
        return counters.setdefault(read, ExportedCounter()).read(node, read)

    return read_counter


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


def of_topics(way: str, field: str) -> Reader:
    def read(scope: ScopeCounts) -> Values:
        tallies = getattr(scope.topics, way)
        return _of_busiest(tallies, scope.rows_max, field)

    return read


def requests(scope: ScopeCounts) -> Values:
    if scope.bus is not None:
        yield from _of_busiest(scope.bus.tallies.requests, scope.rows_max, "count")


def timeouts(scope: ScopeCounts) -> Values:
    """Of the services whose requests are exported, from 0 on."""
    if scope.bus is not None:
        names = _busiest_names(scope.bus.tallies.requests, scope.rows_max)
        yield from (((brief(name),), 0) for name in names)
        yield from (((brief(each.name),), each.count) for each in _named(scope.bus.tallies.timeouts, names))


def _of_busiest(tallies: Tallies, rows_max: int, field: str) -> Values:
    for each in _named(tallies, _busiest_names(tallies, rows_max)):
        if each.node:
            yield (brief(each.name),), getattr(each, field)


def _busiest_names(tallies: Tallies, rows_max: int) -> set[str]:
    names = {each.name for each in tallies.busiest(rows_max) if each.node}
    if len(tallies) <= rows_max:
        return names
    counts: Counter[str] = Counter()
    for each in _named(tallies, names):
        counts[each.name] += each.count
    return {name for name in names if counts[name] >= COUNT_MIN}


def _named(tallies: Tallies, names: set[str]) -> list[Any]:
    """Return the tallies of all nodes. A sum over the busiest nodes would fall when their ranking changes."""
    return [each for each in tallies.busiest(len(tallies) + 1) if each.name in names]


def of_totals(key: NodeKey[MetricTotals], name: str) -> NodeReader:
    return lambda node: {labels: counts[name] for labels, counts in _totals(node, key).items()}


def gaps(node: Node) -> dict[tuple[str, ...], int]:
    totals = _totals(node, OF_SUBSCRIPTIONS)
    return {(*labels, size): totals[labels][f"{size}_gaps"] for labels in totals for size in ("known", "unknown")}


def durations(node: Node) -> dict[tuple[str, ...], tuple[tuple[int, ...], float]]:
    """Return the buckets of each service and the sum of their seconds, by the labels."""
    return {
        labels: (tuple(count for name, count in counts.items() if isinstance(name, int)), counts["total_s"])
        for labels, counts in _totals(node, OF_SERVERS).items()
    }


def _totals(node: Node, key: NodeKey[MetricTotals]) -> dict[tuple[str, ...], Counter[Any]]:
    shortened: dict[tuple[str, ...], Counter[Any]] = {}
    for (scope, *names), counts in node.scheduler.node_local.get(key, MetricTotals()).read().items():
        shortened.setdefault((scope, *map(brief, names)), Counter()).update(counts)
    return shortened


def unread_messages(scope: ScopeCounts) -> Values:
    for each in scope.subscribed():
        yield (each.topic, each.queue or ""), each.backlog


def waiting_requests(scope: ScopeCounts) -> Values:
    for each in scope.served():
        yield (each.name,), each.backlog


def running_requests(scope: ScopeCounts) -> Values:
    for each in DetailCounts(scope).servers():
        yield (each.name,), each.running


def hung_functions(scope: ScopeCounts) -> Values:
    for each in DetailCounts(scope).hangs():
        if each.evidence != LONG:
            yield ("service" if each.subscription is None else "handler", each.name), 1


# --- reads from another thread, such as that of a scrape
#
# With the GIL, any thread may read the counters. On a free-threaded Python only the node's loop may, so the read is
# handed to it. While that loop is blocked, a scrape has no series of traffic, and still has all other metrics.


def read_safely[T](node: Node, read: Callable[[], T]) -> T | None:
    """Return the result of ``read``, or None if it needs the node's loop and that does not answer in time."""
    loop, node_local = node.scheduler.loop, node.scheduler.node_local
    if not IS_FREE_THREADED or not loop.is_running() or _is_on(loop):
        return read()
    overdue = node_local.get(OVERDUE_READ)
    if overdue is not None and not overdue.done():  # so a scrape waits once, and not once for each metric
        return None
    answer: Future[T] = Future()
    try:
        loop.call_soon_threadsafe(_answer, answer, read)
    except RuntimeError:  # the loop has just been closed
        return None
    try:
        return answer.result(ANSWER_S_MAX)
    except TimeoutError:
        node_local[OVERDUE_READ] = answer
        return None


def _is_on(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def _answer[T](answer: Future[T], read: Callable[[], T]) -> None:
    try:
        answer.set_result(read())
    except Exception as error:
        answer.set_exception(error)
