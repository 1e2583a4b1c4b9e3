"""Reports of nodes on stored queues, and the sum of these reports. No I/O and no clock.

Each node counts all queues of its store, so the newest count of a store is taken. Members are not stored: each node
names its own.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from zmqcluster.core import message
from zmqcluster.support.frozen import frozen

UNKNOWN_S = 86_400  # after this long, a store that nobody can count is taken to be retired


@message(tag="traffic.counted_queue")
@frozen
class CountedQueue:
    """``oldest_s`` is the age of the oldest message that waits or runs. ``error`` is of the first failed one."""

    scope: str
    name: str
    topics: tuple[str, ...]
    is_ordered: bool
    waiting: int
    running: int
    failed: int
    oldest_s: float | None
    error: str


@message(tag="traffic.store_counts")
@frozen
class StoreCounts:
    """``store`` is its identity. ``unmatched_topics`` are examples, each after its scope."""

    store: str
    queues: tuple[CountedQueue, ...]
    unmatched: int
    unmatched_topics: tuple[tuple[str, str], ...]


@message(tag="traffic.queue_report")
@frozen
class QueueReport:
    """One node. ``counts`` are ``age_s`` old, or missing. ``members`` has scopes and queues of ``store``."""

    counts: StoreCounts | None
    age_s: float
    problem: str
    store: str
    members: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class ConsumerReport:
    """One consumer.

    Attributes:
        is_failing: Whether its last attempts have all failed, so that it takes few retries.
        topics: Each topic with the attempts that it starts per second, and the number of its running attempts.
    """

    scope: str
    queue: str
    is_failing: bool
    topics: list[tuple[str, float, int]]


@dataclass(frozen=True, slots=True)
class StoredQueueRow:
    """One queue.

    Attributes:
        members: The nodes that have any.
        store: The identity of its store.
        store_file: The path of that store, if it is known to be a SQLite file.
        age_s: The age of its counts.
    """

    queue: CountedQueue
    members: list[str]
    delayed: int = 0
    store: str = ""
    store_file: str | None = None
    age_s: float = 0.0


@dataclass(frozen=True, slots=True)
class QueueOverview:
    """The stored queues of a cluster.

    Attributes:
        uncounted: The problem of each node without a count, or "" while it is counting.
        unknown: A sentence for each store that neither a node nor the tool can count, by its identity or name.
    """

    rows: list[StoredQueueRow] = field(default_factory=list)
    unmatched: int = 0
    unmatched_topics: list[tuple[str, str]] = field(default_factory=list)
    uncounted: dict[str, str] = field(default_factory=dict)
    consumers: dict[str, list[ConsumerReport]] = field(default_factory=dict)  # by node
    unknown: dict[str, str] = field(default_factory=dict)


def queue_overview(
    reports: Mapping[str, QueueReport],
    consumers: dict[str, list[ConsumerReport]],
    delayed: Mapping[str, list[tuple[str, str, int]]],
    store_files: Mapping[str, str],
) -> QueueOverview:
    """All arguments are by node. Queues with failed messages come first, and then those without a member."""
    members: dict[tuple[str, str, str], list[str]] = {}
    for node, report in sorted(reports.items()):
        for scope, name in report.members:
            members.setdefault((report.store, scope, name), []).append(node)
    stores: dict[str, StoreCounts] = {}
    ages_s: dict[str, float] = {}
    files: dict[str, str] = {}
    delayed_counts: dict[tuple[str, str, str], int] = {}
    for node, report in sorted(reports.items(), key=lambda each: -each[1].age_s):  # the newest count comes last
        if (counts := report.counts) is not None:
            stores[counts.store] = counts
            ages_s[counts.store] = report.age_s
            if node in store_files:
                files[counts.store] = store_files[node]
            delayed_counts |= {(counts.store, scope, name): count for scope, name, count in delayed.get(node, ())}
    rows = [
        StoredQueueRow(queue, members.get(key, []), delayed_counts.get(key, 0), store, files.get(store), ages_s[store])
        for store, counts in sorted(stores.items())
        for queue in counts.queues
        for key in [(store, queue.scope, queue.name)]
    ]
    return QueueOverview(
        sorted(rows, key=lambda each: (not each.queue.failed, bool(each.members))),
        sum(each.unmatched for each in stores.values()),
        sorted(topic for each in stores.values() for topic in each.unmatched_topics),
        {node: each.problem for node, each in sorted(reports.items()) if each.counts is None},
        consumers,
    )
