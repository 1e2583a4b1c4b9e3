"""The rows of a ``Summary``: the traffic of a cluster between two snapshots, with rates.

Rows name nodes by their full names, and ``Summary.programs`` has the names for people. The names of fields are keys in
the JSON of ``topics``.
"""

from dataclasses import dataclass, field, replace
from math import inf

from zmqcluster.runtime.broadcasts.addressing import Stall
from zmqcluster.tools.monitoring.server_faults import DownChild, ServerCrashes
from zmqcluster.tools.monitoring.traffic.report import Gaps, Hang, Silence, Subscribed
from zmqcluster.tools.monitoring.traffic.stored_queues import QueueOverview


@dataclass(slots=True)
class Flow:
    """The messages of one topic, or the requests to one service."""

    scope: str
    name: str
    count: int = 0
    size_bytes: int = 0
    per_s: float = 0.0
    bytes_per_s: float = 0.0


@dataclass(slots=True)
class SharedFlow(Flow):
    """A flow with the rate of each node. A node counts a topic as received only if it comes from another node."""

    sent_per_s: dict[str, float] = field(default_factory=dict)
    received_per_s: dict[str, float] = field(default_factory=dict)


@dataclass(slots=True)
class TopicRow(SharedFlow):
    """``gone`` are the former publishers that its subscribers remember, the latest first.

    Attributes:
        gone_span_s: the longest time from the first to the last message of one of these.
        successor: a running program with the name of the latest, whose traffic has all begun after that one's end.
        silences: by publisher, those that have published it steadily, and have stopped.
        stored_queues: those that match it, each with the nodes of its members.
        bypassers: the publishers that have never enqueued it, though a stored queue matches it.
    """

    publishers: list[str] = field(default_factory=list)
    subscribers: list[str] = field(default_factory=list)
    gone: list[str] = field(default_factory=list)
    is_retained: bool = False
    idle_s: float = inf
    gone_span_s: float = 0.0
    successor: str | None = None
    silences: dict[str, Silence] = field(default_factory=dict)
    stored_queues: dict[str, list[str]] = field(default_factory=dict)
    bypassers: list[str] = field(default_factory=list)


@dataclass(slots=True)
class ServiceRow(SharedFlow):
    """``idle_s`` is None if no running program has made a request. ``newly_failed`` is of the interval.

    Attributes:
        mean_s, p99_s: from the arrival of a request at its server to its end, of the requests that have ended in the
            interval, or else of all. ``p99_s`` is the upper limit of a bucket, and None beyond the last limit.
        timeouts: those of each caller that has had any. The last was ``timeout_age_s`` ago.
    """

    servers: list[str] = field(default_factory=list)
    callers: list[str] = field(default_factory=list)
    backlog: int = 0
    failed: int = 0
    newly_failed: int = 0
    idle_s: float | None = None
    running: int | None = None
    mean_s: float | None = None
    p99_s: float | None = None
    timeouts: dict[str, int] = field(default_factory=dict)
    timeout_age_s: float | None = None


@dataclass(slots=True)
class FilterRow:
    """One topic or pattern of a subscription, with the known ``topics`` that it matches."""

    topic: str
    is_pattern: bool
    topics: list[str] = field(default_factory=list)


@dataclass(slots=True)
class SubscriptionRow:
    """A subscription, as it is ``now`` and as it was ``before``. ``topics`` are the known ones that it matches.

    ``gaps``, ``unread_s`` and ``failed`` are those of its SubscriptionDetails; ``newly_failed`` is of the interval.
    ``may_drop`` is False if its backlog has only messages whose publishers wait for room.
    """

    scope: str
    node: str
    now: Subscribed
    before: Subscribed | None
    per_s: float | None
    filters: list[FilterRow]
    topics: list[str] = field(default_factory=list)
    gaps: tuple[Gaps, ...] | None = None
    unread_s: float | None = None
    failed: int | None = None
    newly_failed: int = 0
    may_drop: bool = True

    def by_filter(self) -> list[SubscriptionRow]:
        """Return a copy for each filter, as if it had only that one. For comparing names: the counts are repeated."""
        if len(self.filters) == 1:
            return [self]
        return [
            replace(self, now=replace(self.now, topic=each.topic, is_pattern=each.is_pattern), topics=each.topics)
            for each in self.filters
        ]


@dataclass(frozen=True, slots=True)
class HangRow:
    """A call that hangs in ``node``."""

    scope: str
    node: str
    hang: Hang


@dataclass(slots=True)
class LinkRow:
    """What one node sends to another. ``flows`` has the most bytes first.

    Attributes:
        standing_bytes: the smaller backlog of the two snapshots.
        heaviest: while there is a backlog, the topic of which the sender offers it the most bytes.
    """

    sender: str
    receiver: str
    per_s: float = 0.0
    bytes_per_s: float = 0.0
    backlog_bytes: int = 0
    standing_bytes: int = 0
    dropped: int = 0
    flows: list[Flow] = field(default_factory=list)
    heaviest: Flow | None = None


@dataclass(frozen=True, slots=True)
class Summary:
    """Topics and links have the most bytes first.

    Attributes:
        scopes: the nodes that have each scope.
        partial_scopes: those of which a node has reported only the busiest parts.
        peers: of each node that has answered, in either snapshot.
        silent: why each other node has not answered.
        unreached: the nodes that a topology lists and that nobody reaches, each with the reason.
        crashes: by node, for those at which a server has crashed.
        stalls: by node, for those at which a publisher has long been waiting.
    """

    programs: dict[str, str]
    scopes: dict[str, list[str]]
    partial_scopes: list[str]
    topics: list[TopicRow]
    subscriptions: list[SubscriptionRow]
    services: list[ServiceRow]
    hangs: list[HangRow]
    links: list[LinkRow]
    peers: dict[str, list[str]]
    silent: dict[str, str]
    unreached: dict[str, str] = field(default_factory=dict)
    stored_queues: QueueOverview = field(default_factory=QueueOverview)
    crashes: dict[str, list[ServerCrashes]] = field(default_factory=dict)
    down_children: list[DownChild] = field(default_factory=list)
    stalls: dict[str, list[Stall]] = field(default_factory=dict)
