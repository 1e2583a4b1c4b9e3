"""Turns two snapshots into the rows of rows.py. No I/O and no clock.

A link is counted where its messages arrive, because a queue or ``latest=True`` gets only a part of a topic.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate

from zmqcluster.core import REQUEST_DURATIONS_S
from zmqcluster.runtime.broadcasts.addressing import Stall
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex, matches
from zmqcluster.tools.monitoring.server_faults import DownChild, ServerCrashes
from zmqcluster.tools.monitoring.traffic.report import (
    Count,
    Details,
    NodeTraffic,
    ScopeDetails,
    ScopeTraffic,
    ServerDetails,
    Subscribed,
    SubscriptionDetails,
)
from zmqcluster.tools.monitoring.traffic.rows import (
    FilterRow,
    Flow,
    HangRow,
    LinkRow,
    ServiceRow,
    SubscriptionRow,
    Summary,
    TopicRow,
)
from zmqcluster.tools.monitoring.traffic.stored_queues import (
    ConsumerReport,
    QueueReport,
    StoredQueueRow,
    queue_overview,
)

CLIENT_NAME = re.compile(r"(?:([^@]+)-)?client-(\d+)-[0-9a-f]{6}@")

type Share = tuple[Count, Flow]  # what a node has received of one topic from one publisher


@dataclass(frozen=True, slots=True)
class Snapshot:
    """What the nodes of a cluster have reported at one moment, all by node.

    ``silent`` says why each other node has not answered; for ``unreached`` see ``Summary``.
    """

    reports: dict[str, NodeTraffic]
    silent: dict[str, str]
    details: dict[str, Details] = field(default_factory=dict)
    unreached: dict[str, str] = field(default_factory=dict)
    queues: dict[str, QueueReport] = field(default_factory=dict)
    delayed: dict[str, list[tuple[str, str, int]]] = field(default_factory=dict)  # scope, queue and count
    unknown_stores: dict[str, str] = field(default_factory=dict)  # see ``QueueOverview``
    store_files: dict[str, str] = field(default_factory=dict)  # of the nodes that have a SQLite store
    consumers: dict[str, list[ConsumerReport]] = field(default_factory=dict)
    enqueued: dict[str, set[tuple[str, str]]] = field(default_factory=dict)  # all scopes with topics, where known
    crashes: dict[str, list[ServerCrashes]] = field(default_factory=dict)
    stalls: dict[str, list[Stall]] = field(default_factory=dict)
    droppable: dict[str, set[tuple[str, int]]] = field(default_factory=dict)  # see ``droppable_backlogs``
    down_children: dict[str, list[DownChild]] = field(default_factory=dict)


class Durations:
    """How long the requests of one service take: sums of its servers' histograms, now and in an earlier snapshot."""

    def __init__(self) -> None:
        self._now: list[ServerDetails] = []
        self._earlier: list[ServerDetails] = []

    def add(self, server: ServerDetails) -> None:
        self._now.append(server)

    def add_earlier(self, server: ServerDetails) -> None:
        self._earlier.append(server)

    def mean_and_p99_s(self) -> tuple[float | None, float | None]:
        """Of the requests that have ended between the snapshots. If there are none, or a server has stopped, of all."""
        buckets, total_s = _sum(self._now)
        earlier_buckets, earlier_s = _sum(self._earlier)
        new = [now - earlier for now, earlier in zip(buckets, earlier_buckets, strict=True)]
        if any(new) and min(new) >= 0:
            buckets = new
            total_s -= earlier_s
        count = sum(buckets)
        if count == 0:
            return None, None
        bucket = next(index for index, faster in enumerate(accumulate(buckets)) if faster >= 0.99 * count)
        is_bounded = bucket < len(REQUEST_DURATIONS_S)
        return total_s / count, REQUEST_DURATIONS_S[bucket] if is_bounded else None


def _sum(servers: list[ServerDetails]) -> tuple[list[int], float]:
    buckets = [sum(each.buckets[index] for each in servers) for index in range(len(REQUEST_DURATIONS_S) + 1)]
    return buckets, sum(each.total_s for each in servers)


def summarize(before: Snapshot | None, after: Snapshot) -> Summary:
    """Return the traffic between two snapshots. Where ``before`` lacks a count, its rate is the mean of its life."""
    rows = Rows(after)
    for node, report in sorted(after.reports.items()):
        earlier = NodeTraffic(node, report.incarnation, report.clock_s, (), ())
        earlier_details: Details = {}
        if before is not None and node in before.reports and before.reports[node].incarnation == report.incarnation:
            earlier = before.reports[node]
            earlier_details = before.details.get(node, {})
        rows.add_node(earlier, report, earlier_details)
    return rows.summary()


@dataclass(frozen=True, slots=True)
class Interval:
    """One scope of one node, in both snapshots."""

    node: str
    before: ScopeTraffic
    now: ScopeTraffic
    length_s: float
    details_before: ScopeDetails
    details: ScopeDetails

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
        self._subscribed: dict[tuple[str, str], tuple[Subscribed, ...]] = {}  # by node and scope
        self._durations: dict[tuple[str, str], Durations] = defaultdict(Durations)  # by scope and service
        self._hangs: list[HangRow] = []
        self._published: dict[tuple[str, str, str], Flow] = {}  # by publisher, scope and topic
        self._received: dict[tuple[str, str, str], dict[str, Share]] = defaultdict(dict)  # the same, and by receiver

    def add_node(self, before: NodeTraffic, now: NodeTraffic, details_before: Details) -> None:
        details_now = self._snapshot.details.get(now.node, {})
        earlier = {each.scope: each for each in before.scopes}
        for scope in now.scopes:
            old = earlier.get(scope.scope, ScopeTraffic(scope.scope))
            details = [each.get(scope.scope, ScopeDetails(scope.scope)) for each in (details_before, details_now)]
            interval = Interval(now.node, old, scope, now.clock_s - before.clock_s, *details)
            self._scopes.setdefault(scope.scope, []).append(now.node)
            if scope.is_partial:
                self._partial_scopes.add(scope.scope)
            for count in (*scope.published, *scope.received, *scope.requested):
                self._ages_s[now.node] = max(count.age_s, self._ages_s.get(now.node, 0.0))
            self._add_topics(interval)
            self._add_subscriptions(interval)
            self._add_services(interval)
            self._add_service_details(interval)
            self._hangs += [HangRow(scope.scope, now.node, each) for each in interval.details.hangs]
        self._peers[now.node] = sorted({link.node for link in (*before.links, *now.links)})
        self._add_backlogs(before, now)

    def _add_topics(self, interval: Interval) -> None:
        silences = {each.name: each for each in interval.details.silences}
        for count, flow in interval.flows(interval.before.published, interval.now.published):
            self._published[interval.node, flow.scope, flow.name] = flow
            topic = self._add_publisher(count, flow)
            topic.is_retained |= flow.name in interval.now.retained
            if flow.name in silences:
                topic.silences[interval.node] = silences[flow.name]
        for count, flow in interval.flows(interval.before.received, interval.now.received):
            self._add_to_link(count.node, interval.node, flow)
            topic = self._topics.setdefault((flow.scope, flow.name), TopicRow(flow.scope, flow.name))
            _add_rate(topic.received_per_s, interval.node, flow)
            self._received[count.node, flow.scope, flow.name][interval.node] = (count, flow)

    def _add_publisher(self, count: Count, flow: Flow) -> TopicRow:
        topic = self._topics.setdefault((flow.scope, flow.name), TopicRow(flow.scope, flow.name))
        _add_flow(topic, flow)
        _add_rate(topic.sent_per_s, count.node, flow)
        topic.idle_s = min(topic.idle_s, count.idle_s)
        if count.node in self._running:
            topic.publishers.append(count.node)
        else:
            topic.gone.append(count.node)
            topic.gone_span_s = max(topic.gone_span_s, count.age_s - count.idle_s)
        return topic

    def _most_received(self, shares: dict[str, Share]) -> Share:
        """Return the messages of one publisher and topic at the node or the queue group that has got the most."""
        groups: dict[str, list[Share]] = defaultdict(list)
        for node, (count, flow) in shares.items():
            if (queue := _only_queue(self._subscribed[node, flow.scope], flow.name)) is not None:
                groups[queue].append((count, flow))
        return max([*shares.values(), *map(_sum_of_shares, groups.values())], key=lambda share: share[0].count)

    def _successor(self, topic: TopicRow) -> str | None:
        label = label_of(topic.gone[0])
        for node in self._scopes[topic.scope]:
            if label is not None and label_of(node) == label and self._ages_s.get(node, 0.0) < topic.idle_s:
                return node
        return None

    def _add_subscriptions(self, interval: Interval) -> None:
        self._subscribed[interval.node, interval.now.scope] = interval.now.subscribed
        earlier = {(each.number, each.topic, each.is_pattern): each for each in interval.before.subscribed}
        details = {each.number: each for each in interval.details.subscriptions}
        failed_before = {each.number: each.failed for each in interval.details_before.subscriptions}
        for each in interval.now.subscribed:
            old = earlier.get((each.number, each.topic, each.is_pattern))
            per_s = None
            if old is not None and old.received is not None and each.received is not None and interval.length_s > 0:
                per_s = max(0, each.received - old.received) / interval.length_s
            filters = [FilterRow(each.topic, each.is_pattern)]
            row = SubscriptionRow(interval.now.scope, interval.node, each, old, per_s, filters)
            if each.received is not None and each.number in details:
                _add_details(row, details[each.number], failed_before.get(each.number))
                if interval.node in self._snapshot.droppable:
                    row.may_drop = (row.scope, each.number) in self._snapshot.droppable[interval.node]
            self._subscriptions.append(row)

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
                _add_flow(service, flow)
                _add_rate(service.sent_per_s, interval.node, flow)
                _add_rate(service.received_per_s, count.node, flow)
                self._add_to_link(interval.node, count.node, flow)

    def _add_service_details(self, interval: Interval) -> None:
        scope = interval.now.scope
        for server in interval.details.servers:
            service = self._services.setdefault((scope, server.name), ServiceRow(scope, server.name))
            service.running = (service.running or 0) + server.running
            self._durations[scope, server.name].add(server)
        for server in interval.details_before.servers:
            self._durations[scope, server.name].add_earlier(server)
        for count in interval.details.timeouts:
            service = self._services.setdefault((scope, count.name), ServiceRow(scope, count.name))
            _include(service.callers, interval.node)
            service.timeouts[interval.node] = service.timeouts.get(interval.node, 0) + count.count
            if service.timeout_age_s is None or count.idle_s < service.timeout_age_s:
                service.timeout_age_s = count.idle_s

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
        # The publishers of these are gone or silent, or have busier topics.
        unreported = [shares for key, shares in self._received.items() if key not in self._published]
        for count, flow in sorted(map(self._most_received, unreported), key=lambda share: share[0].idle_s):
            self._add_publisher(count, flow)
        topics = sorted(self._topics.values(), key=_heaviest_first)
        for topic in topics:
            if topic.gone:
                topic.successor = self._successor(topic)
        _match(topics, self._subscriptions)
        snapshot = self._snapshot
        stored_queues = queue_overview(snapshot.queues, snapshot.consumers, snapshot.delayed, snapshot.store_files)
        stored_queues.unknown.update(snapshot.unknown_stores)
        _match_stored_queues(topics, stored_queues.rows)
        _find_bypassers(topics, self._snapshot.enqueued)
        for scope_and_name, service in self._services.items():
            service.mean_s, service.p99_s = self._durations[scope_and_name].mean_and_p99_s()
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
            sorted(self._hangs, key=lambda each: -each.hang.age_s),
            sorted(self._links.values(), key=lambda each: (-each.standing_bytes, -each.bytes_per_s)),
            self._peers,
            dict(sorted(self._snapshot.silent.items())),
            dict(sorted(self._snapshot.unreached.items())),
            stored_queues,
            {node: crashes for node, crashes in sorted(self._snapshot.crashes.items()) if crashes},
            _down_children(self._snapshot),
            {node: stalls for node, stalls in sorted(self._snapshot.stalls.items()) if stalls},
        )

    def _programs(self) -> dict[str, str]:
        """A program that has restarted keeps its short name."""
        former = [node for topic in self._topics.values() for node in topic.gone]
        former += [each.now.rejection.publisher for each in self._subscriptions if each.now.rejection is not None]
        former += [gaps.publisher for each in self._subscriptions for gaps in each.gaps or () if gaps.publisher]
        return program_names([*former, *self._running]) | program_names(self._running)


def _only_queue(subscriptions: tuple[Subscribed, ...], topic: str) -> str | None:
    """Return the queue group through which a node gets the topic, unless the node also gets it in another way."""
    if all(each.queue is None for each in subscriptions):
        return None
    queues = {
        each.queue for each in subscriptions if each.topic == topic or (each.is_pattern and matches(each.topic, topic))
    }
    return queues.pop() if len(queues) == 1 else None


def _sum_of_shares(shares: list[Share]) -> Share:
    latest = min((count for count, _ in shares), key=lambda count: count.idle_s)
    total = Flow(shares[0][1].scope, latest.name)
    for _, flow in shares:
        _add_flow(total, flow)
    age_s = max(count.age_s for count, _ in shares)
    return Count(latest.name, latest.node, total.count, total.size_bytes, age_s, latest.idle_s), total


def _down_children(snapshot: Snapshot) -> list[DownChild]:
    """All members of a cluster supervisor report the same children."""
    found = {(each.supervisor, each.child): each for down in snapshot.down_children.values() for each in down}
    return sorted(found.values())


def _add_details(row: SubscriptionRow, details: SubscriptionDetails, failed_before: int | None) -> None:
    row.filters += [FilterRow(*each) for each in details.further_filters]
    row.gaps = details.gaps
    row.unread_s = details.unread_s
    row.failed = details.failed
    if details.failed is not None and failed_before is not None:
        row.newly_failed = details.failed - failed_before


def _match_stored_queues(topics: list[TopicRow], rows: list[StoredQueueRow]) -> None:
    patterns = PatternIndex()
    queues: dict[tuple[str, str], dict[str, list[str]]] = defaultdict(dict)  # by scope and pattern
    for row in rows:
        for pattern in row.queue.topics:
            patterns.add(pattern)
            queues[row.queue.scope, pattern][row.queue.name] = row.members
    for topic in topics:
        for pattern in patterns.matching(topic.name):
            topic.stored_queues.update(queues[topic.scope, pattern])


def _find_bypassers(topics: list[TopicRow], enqueued: dict[str, set[tuple[str, str]]]) -> None:
    for topic in topics:
        if topic.stored_queues:
            key = (topic.scope, topic.name)
            topic.bypassers = [node for node in topic.publishers if node in enqueued and key not in enqueued[node]]


def _match(topics: list[TopicRow], subscriptions: list[SubscriptionRow]) -> None:
    patterns: dict[str, PatternIndex] = defaultdict(PatternIndex)
    by_filter: dict[tuple[str, str, bool], list[tuple[SubscriptionRow, FilterRow]]] = defaultdict(list)
    for row in subscriptions:
        for wanted in row.filters:
            by_filter[row.scope, wanted.topic, wanted.is_pattern].append((row, wanted))
            if wanted.is_pattern:
                patterns[row.scope].add(wanted.topic)
    for topic in topics:
        matching = list(by_filter[topic.scope, topic.name, False])
        for pattern in patterns[topic.scope].matching(topic.name):
            matching += by_filter[topic.scope, pattern, True]
        topic.subscribers = sorted({row.node for row, _ in matching})
        for row, wanted in matching:
            wanted.topics.append(topic.name)
            if row.topics[-1:] != [topic.name]:  # two of its filters may match
                row.topics.append(topic.name)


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


def _add_flow(total: Flow, flow: Flow) -> None:
    total.count += flow.count
    total.size_bytes += flow.size_bytes
    total.per_s += flow.per_s
    total.bytes_per_s += flow.bytes_per_s


# --- the names of nodes for people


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
