"""The traffic of a cluster between two snapshots, as rows with rates. No I/O and no clock.

Rows name nodes by their full names, and ``Summary.programs`` has the names for people.
A link is counted where its messages arrive, because a queue or ``latest=True`` gets only a part of a topic.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from math import inf

from zmqcluster.monitoring.traffic.report import Count, NodeTraffic, ScopeTraffic, Snapshot, Subscribed
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex

__all__ = [
    "Flow",
    "LinkRow",
    "ServiceRow",
    "SubscriptionRow",
    "Summary",
    "TopicRow",
    "label_of",
    "program_names",
    "summarize",
]

CLIENT_NAME = re.compile(r"(?:([^@]+)-)?client-(\d+)-[0-9a-f]{6}@")


@dataclass(slots=True)
class Flow:
    """The messages of one topic, or the requests to one service."""

    scope: str
    name: str
    count: int = 0
    size_bytes: int = 0
    per_s: float = 0.0
    bytes_per_s: float = 0.0

    def add(self, other: Flow) -> None:
        self.count += other.count
        self.size_bytes += other.size_bytes
        self.per_s += other.per_s
        self.bytes_per_s += other.bytes_per_s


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
    """

    publishers: list[str] = field(default_factory=list)
    subscribers: list[str] = field(default_factory=list)
    gone: list[str] = field(default_factory=list)
    is_retained: bool = False
    idle_s: float = inf
    gone_span_s: float = 0.0
    successor: str | None = None


@dataclass(slots=True)
class ServiceRow(SharedFlow):
    """``idle_s`` is None if no running program has made a request. ``newly_failed`` is of the interval."""

    servers: list[str] = field(default_factory=list)
    callers: list[str] = field(default_factory=list)
    backlog: int = 0
    failed: int = 0
    newly_failed: int = 0
    idle_s: float | None = None


@dataclass(slots=True)
class SubscriptionRow:
    """A subscription, as it is ``now`` and as it was ``before``. ``topics`` are the known ones that it matches."""

    scope: str
    node: str
    now: Subscribed
    before: Subscribed | None
    per_s: float | None
    topics: list[str] = field(default_factory=list)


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
    """

    programs: dict[str, str]
    scopes: dict[str, list[str]]
    partial_scopes: list[str]
    topics: list[TopicRow]
    subscriptions: list[SubscriptionRow]
    services: list[ServiceRow]
    links: list[LinkRow]
    peers: dict[str, list[str]]
    silent: dict[str, str]


def label_of(node: str) -> str | None:
    """Return the name that a client has given to its Bus."""
    client = CLIENT_NAME.match(node)
    if client is None:
        return None
    return client[1]


def program_names(nodes: Iterable[str]) -> dict[str, str]:
    """Return the shortest unique name of each node: ``camera``, ``grader[4711]`` with its pid, or the full name."""
    choices = {}
    for node in sorted(set(nodes)):
        client = CLIENT_NAME.match(node)
        if client is None:
            choices[node] = [node.partition("@")[0]]
        elif client[1] is None:
            choices[node] = [f"client[{client[2]}]"]
        else:
            choices[node] = [client[1], f"{client[1]}[{client[2]}]"]
    uses = Counter(name for names in choices.values() for name in names)
    return {node: next((name for name in names if uses[name] == 1), node) for node, names in choices.items()}


def summarize(before: Snapshot | None, after: Snapshot) -> Summary:
    """Return the traffic between two snapshots. Where ``before`` lacks a count, its rate is the mean of its life."""
    rows = Rows(after)
    for node, report in sorted(after.reports.items()):
        earlier = NodeTraffic(node, report.incarnation, report.clock_s, (), ())
        if before is not None and node in before.reports and before.reports[node].incarnation == report.incarnation:
            earlier = before.reports[node]
        rows.add_node(earlier, report)
    return rows.summary()


@dataclass(frozen=True, slots=True)
class Interval:
    """One scope of one node, in both snapshots."""

    node: str
    before: ScopeTraffic
    now: ScopeTraffic
    length_s: float

    def flows(self, before: Iterable[Count], now: Iterable[Count]) -> Iterator[tuple[Count, Flow]]:
        earlier = {(each.name, each.node): each for each in before}
        for each in now:
            flow = Flow(self.now.scope, each.name, each.count, each.size_bytes)
            old = earlier.get((each.name, each.node))
            if old is not None and old.count <= each.count and 0 < self.length_s <= each.age_s:
                flow.per_s = (each.count - old.count) / self.length_s
                flow.bytes_per_s = max(0, each.size_bytes - old.size_bytes) / self.length_s
            elif each.idle_s <= (self.length_s or 1.0):
                life_s = max(each.age_s, self.length_s or 1.0)
                flow.per_s = each.count / life_s
                flow.bytes_per_s = each.size_bytes / life_s
            yield each, flow


class Rows:
    """Builds a summary, node by node."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._running = {*snapshot.reports, *snapshot.silent}
        self._running.update(link.node for report in snapshot.reports.values() for link in report.links)
        self._scopes: dict[str, list[str]] = {}
        self._partial_scopes: set[str] = set()
        self._peers: dict[str, list[str]] = {}
        self._ages_s: dict[str, float] = {}  # of the oldest count of each node
        self._topics: dict[tuple[str, str], TopicRow] = {}
        self._services: dict[tuple[str, str], ServiceRow] = {}
        self._links: dict[tuple[str, str], LinkRow] = {}
        self._subscriptions: list[SubscriptionRow] = []
        self._published: dict[tuple[str, str, str], Flow] = {}  # by publisher, scope and topic
        self._received: dict[tuple[str, str, str], tuple[Count, Flow]] = {}  # the same, at the node that got the most

    def add_node(self, before: NodeTraffic, now: NodeTraffic) -> None:
        earlier = {each.scope: each for each in before.scopes}
        for scope in now.scopes:
            old = earlier.get(scope.scope, ScopeTraffic(scope.scope))
            interval = Interval(now.node, old, scope, now.clock_s - before.clock_s)
            self._scopes.setdefault(scope.scope, []).append(now.node)
            if scope.is_partial:
                self._partial_scopes.add(scope.scope)
            for count in (*scope.published, *scope.received, *scope.requested):
                self._ages_s[now.node] = max(count.age_s, self._ages_s.get(now.node, 0.0))
            self._add_topics(interval)
            self._add_subscriptions(interval)
            self._add_services(interval)
        self._peers[now.node] = sorted({link.node for link in (*before.links, *now.links)})
        self._add_backlogs(before, now)

    def _add_topics(self, interval: Interval) -> None:
        for count, flow in interval.flows(interval.before.published, interval.now.published):
            self._published[interval.node, flow.scope, flow.name] = flow
            topic = self._add_publisher(count, flow)
            topic.is_retained |= flow.name in interval.now.retained
        for count, flow in interval.flows(interval.before.received, interval.now.received):
            self._add_to_link(count.node, interval.node, flow)
            topic = self._topics.setdefault((flow.scope, flow.name), TopicRow(flow.scope, flow.name))
            _add_rate(topic.received_per_s, interval.node, flow)
            key = (count.node, flow.scope, flow.name)
            if key not in self._received or self._received[key][0].count < count.count:
                self._received[key] = (count, flow)

    def _add_publisher(self, count: Count, flow: Flow) -> TopicRow:
        topic = self._topics.setdefault((flow.scope, flow.name), TopicRow(flow.scope, flow.name))
        topic.add(flow)
        _add_rate(topic.sent_per_s, count.node, flow)
        topic.idle_s = min(topic.idle_s, count.idle_s)
        if count.node in self._running:
            topic.publishers.append(count.node)
        else:
            topic.gone.append(count.node)
            topic.gone_span_s = max(topic.gone_span_s, count.age_s - count.idle_s)
        return topic

    def _successor(self, topic: TopicRow) -> str | None:
        label = label_of(topic.gone[0])
        for node in self._scopes[topic.scope]:
            if label is not None and label_of(node) == label and self._ages_s.get(node, 0.0) < topic.idle_s:
                return node
        return None

    def _add_subscriptions(self, interval: Interval) -> None:
        earlier = {(each.number, each.topic, each.is_pattern): each for each in interval.before.subscribed}
        for each in interval.now.subscribed:
            old = earlier.get((each.number, each.topic, each.is_pattern))
            per_s = None
            if old is not None and old.received is not None and each.received is not None and interval.length_s > 0:
                per_s = max(0, each.received - old.received) / interval.length_s
            self._subscriptions.append(SubscriptionRow(interval.now.scope, interval.node, each, old, per_s))

    def _add_services(self, interval: Interval) -> None:
        scope = interval.now.scope
        for server in interval.now.served:
            service = self._services.setdefault((scope, server.name), ServiceRow(scope, server.name))
            _include(service.servers, interval.node)
            service.backlog += server.backlog
            service.failed += server.failed
        failed_before = _failures(interval.before)
        for name, failed in _failures(interval.now).items():
            self._services[scope, name].newly_failed += max(0, failed - failed_before.get(name, failed))
        for count, flow in interval.flows(interval.before.requested, interval.now.requested):
            service = self._services.setdefault((scope, flow.name), ServiceRow(scope, flow.name))
            _include(service.callers, interval.node)
            if service.idle_s is None or count.idle_s < service.idle_s:
                service.idle_s = count.idle_s
            if count.node in self._snapshot.silent:
                _include(service.servers, count.node)
            if count.node:
                service.add(flow)
                _add_rate(service.sent_per_s, interval.node, flow)
                _add_rate(service.received_per_s, count.node, flow)
                self._add_to_link(interval.node, count.node, flow)

    def _add_to_link(self, sender: str, receiver: str, flow: Flow) -> None:
        if sender != receiver and sender in self._running and receiver in self._running:
            link = self._links.setdefault((sender, receiver), LinkRow(sender, receiver))
            link.per_s += flow.per_s
            link.bytes_per_s += flow.bytes_per_s
            link.flows.append(flow)

    def _add_backlogs(self, before: NodeTraffic, now: NodeTraffic) -> None:
        earlier_bytes = {each.node: each.backlog_bytes for each in before.links}
        for state in now.links:
            if state.backlog_bytes or state.dropped:
                link = self._links.setdefault((now.node, state.node), LinkRow(now.node, state.node))
                link.backlog_bytes = state.backlog_bytes
                link.standing_bytes = min(state.backlog_bytes, earlier_bytes.get(state.node, 0))
                link.dropped = state.dropped
                offered = [self._published[now.node, scope, topic] for scope, topic in state.topics]
                link.heaviest = min(offered, key=_heaviest_first, default=None)

    def summary(self) -> Summary:
        for key, (count, flow) in sorted(self._received.items(), key=lambda item: item[1][0].idle_s):
            if key not in self._published:  # its publisher is gone or silent, or has busier topics
                self._add_publisher(count, flow)
        topics = sorted(self._topics.values(), key=_heaviest_first)
        for topic in topics:
            if topic.gone:
                topic.successor = self._successor(topic)
        _match(topics, self._subscriptions)
        for link in self._links.values():
            link.flows.sort(key=_heaviest_first)
        if any(report.is_partial for report in self._snapshot.reports.values()):
            self._partial_scopes.update(self._scopes)
        return Summary(
            self._programs(),
            dict(sorted(self._scopes.items())),
            sorted(self._partial_scopes),
            topics,
            sorted(self._subscriptions, key=lambda each: (-each.now.backlog, each.scope, each.now.topic)),
            sorted(self._services.values(), key=_heaviest_first),
            sorted(self._links.values(), key=lambda each: (-each.standing_bytes, -each.bytes_per_s)),
            self._peers,
            dict(sorted(self._snapshot.silent.items())),
        )

    def _programs(self) -> dict[str, str]:
        """A program that has restarted keeps its short name."""
        former = [node for topic in self._topics.values() for node in topic.gone]
        former += [each.now.rejection.publisher for each in self._subscriptions if each.now.rejection is not None]
        return program_names([*former, *self._running]) | program_names(self._running)


def _match(topics: list[TopicRow], subscriptions: list[SubscriptionRow]) -> None:
    patterns: dict[str, PatternIndex] = defaultdict(PatternIndex)
    by_filter: dict[tuple[str, str, bool], list[SubscriptionRow]] = defaultdict(list)
    for each in subscriptions:
        by_filter[each.scope, each.now.topic, each.now.is_pattern].append(each)
        if each.now.is_pattern:
            patterns[each.scope].add(each.now.topic)
    for topic in topics:
        matching = list(by_filter[topic.scope, topic.name, False])
        for pattern in patterns[topic.scope].matching(topic.name):
            matching += by_filter[topic.scope, pattern, True]
        topic.subscribers = sorted({each.node for each in matching})
        for each in matching:
            each.topics.append(topic.name)


def _failures(scope: ScopeTraffic) -> Counter[str]:
    failures: Counter[str] = Counter()
    for server in scope.served:
        failures[server.name] += server.failed
    return failures


def _add_rate(rates: dict[str, float], node: str, flow: Flow) -> None:
    rates[node] = rates.get(node, 0.0) + flow.per_s


def _include(nodes: list[str], node: str) -> None:
    if node not in nodes:
        nodes.append(node)


def _heaviest_first(flow: Flow) -> tuple[float, float, int, str, str]:
    return -flow.bytes_per_s, -flow.per_s, -flow.size_bytes, flow.scope, flow.name
