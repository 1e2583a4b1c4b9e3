"""The traffic of Buses and PubSubs in the last two minutes, for the picture, the table of topics and the headline.

    add(snapshot) or skip()  at each poll  ──> BusHistory ──view──> BusView

It has no clock and no I/O. Rates and findings are those of tools/monitoring/traffic, over the last few snapshots.
A *flow* is a topic or a service, with the programs that send to it and those that receive from it.
"""

from collections import deque
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from typing import NamedTuple

from zmqcluster.support.constants import QUEUE_COUNT_MAX
from zmqcluster.support.own_command import own_command
from zmqcluster.support.shown_text import printable
from zmqcluster.tools.dashboard.view import (
    SAMPLES_MAX,
    BusView,
    FlowRow,
    Sentence,
    ServiceLine,
    StoredQueueLine,
    SubscriptionLine,
    TopicTrend,
)
from zmqcluster.tools.monitoring.recent_events import Level
from zmqcluster.tools.monitoring.text_table import capped_count, duration, listed, short_duration
from zmqcluster.tools.monitoring.traffic.findings import Finding, findings
from zmqcluster.tools.monitoring.traffic.hangs import LONG
from zmqcluster.tools.monitoring.traffic.rows import Flow, Summary
from zmqcluster.tools.monitoring.traffic.stored_queues import UNKNOWN_S, StoredQueueRow
from zmqcluster.tools.monitoring.traffic.summary import Snapshot, summarize

SNAPSHOTS_MAX = 5
ROWS_PER_POLL = 1_000  # a larger snapshot serves for several polls, so that looking stays cheap
SKIPS_MAX = 14
TRENDS_MAX = 200
TOPICS_SHOWN = 10
LINES_SHOWN = 10  # in each of the other tables
FLOWS_SHOWN = 16
MESSAGE_BYTES = 100  # what a message weighs beside its value, which has no size unless it is encoded

TOPICS_MAX = 3  # in the name of a subscription
OF_STORES = ("failed_messages", "no_member", "unmatched_messages", "unknown_queues")
FAILED_REQUESTS = ("hung_service", "timeouts", "no_server", "failing_service", "crashing_server", "server_down")

STORES_MAX = 100


class BusHistory:
    """The last snapshots, and the rates of the busiest topics."""

    def __init__(self, last_counts: LastCounts) -> None:
        self._last_counts = last_counts
        self._snapshots: deque[Snapshot] = deque(maxlen=SNAPSHOTS_MAX)
        self._summary = summarize(None, Snapshot({}, {}))
        self._findings: list[Finding] = []
        self._trends: dict[tuple[str, str], deque[float]] = {}  # by scope and topic
        self._skips_left = 0
        self._view = BusView()

    def is_due(self) -> bool:
        """Whether the next poll should ask for a snapshot."""
        return self._skips_left == 0

    def skip(self) -> None:
        """Count a poll without a snapshot. The trends keep one value for each poll."""
        self._skips_left -= 1
        for trend in self._trends.values():
            trend.append(trend[-1])

    def add(self, clock_ms: int, snapshot: Snapshot, running: Set[str]) -> None:
        """``running`` are all nodes that are not down, whether or not they have answered."""
        scopes = [scope for report in snapshot.reports.values() for scope in report.scopes]
        rows = sum(len(each.published) + len(each.received) + len(each.subscribed) for each in scopes)
        rows += sum(len(each.counts.queues) for each in snapshot.queues.values() if each.counts is not None)
        self._skips_left = min(rows // ROWS_PER_POLL, SKIPS_MAX)
        self._summary = summarize(next(iter(self._snapshots), None), snapshot)
        self._snapshots.append(snapshot)
        self._findings = findings(self._summary)
        trends = {}
        for topic in sorted(self._summary.topics, key=_weight, reverse=True)[:TRENDS_MAX]:
            trend = self._trends.get((topic.scope, topic.name), deque(maxlen=SAMPLES_MAX))
            trend.append(round(topic.per_s, 2))
            trends[topic.scope, topic.name] = trend
        self._trends = trends
        self._last_counts.add(clock_ms, snapshot, self._summary.stored_queues.rows)
        self._view = self._new_view(clock_ms, self._last_counts.missing_from(snapshot, running))

    def view(self) -> BusView:
        return self._view

    def _new_view(self, clock_ms: int, uncounted: list[UncountedQueue]) -> BusView:
        troubled = self._troubled_nodes()
        flows = [
            replace(flow, troubled=tuple(sorted(troubled.get((flow.scope, flow.name), ()))))
            for flow in _flows(self._summary)
        ]
        drawn = _drawn(flows)
        services = service_lines(self._summary)
        gaps = gap_lines(self._summary)
        queues = [_queue_line(*each) for each in uncounted]
        queues += [_queue_line(each) for each in self._summary.stored_queues.rows[:LINES_SHOWN]]
        queue_problems = list(_of_uncounted(uncounted, self._summary.stored_queues.unknown, clock_ms))[:LINES_SHOWN]
        return BusView(
            flows=[replace(each, scope=printable(each.scope), name=printable(each.name)) for each in drawn],
            flows_left_out=len(flows) - sum(1 + each.others for each in drawn),
            topics=list(self._busiest_topics()),
            topics_count=len(self._summary.topics),
            services=services[:LINES_SHOWN],
            services_count=len(services),
            gaps=gaps[:LINES_SHOWN],
            gaps_count=len(gaps),
            stored_queues=queues[:LINES_SHOWN],
            stored_queues_count=len(uncounted) + len(self._summary.stored_queues.rows),
            is_partial=bool(self._summary.partial_scopes),
            clock_ms=clock_ms,
            explains_failures=any(each.is_problem and each.kind in FAILED_REQUESTS for each in self._findings),
            queue_problems=[*queue_problems, *(_sentence(each) for each in self._findings if each.kind in OF_STORES)],
            problems=[*queue_problems, *(_sentence(each) for each in self._findings if _is_problem(each))],
            notes=[_sentence(each) for each in self._findings if not _is_problem(each)],
        )

    def _troubled_nodes(self) -> dict[tuple[str | None, str | None], set[str]]:
        """By scope and name. The problem of a pattern is also one of the topics that it matches."""
        troubled: dict[tuple[str | None, str | None], set[str]] = {}
        for problem in filter(_is_problem, self._findings):
            # A server does not know the scope of the message that has crashed it.
            for scope in self._summary.scopes if problem.kind == "crashing_server" else [problem.scope]:
                troubled.setdefault((scope, problem.name), set()).update(problem.nodes)
        for each in self._summary.subscriptions:
            if each.node in troubled.get((each.scope, each.now.topic), ()):
                for topic in each.topics:
                    troubled.setdefault((each.scope, topic), set()).add(each.node)
        return troubled

    def _busiest_topics(self) -> Iterator[TopicTrend]:
        for topic in sorted(self._summary.topics, key=_weight, reverse=True)[:TOPICS_SHOWN]:
            trend = list(self._trends[topic.scope, topic.name])
            yield TopicTrend(printable(topic.scope), printable(topic.name), topic.per_s, topic.bytes_per_s, trend)


def _is_problem(finding: Finding) -> bool:
    """The headline has its own sentences for silent nodes."""
    return finding.needs_attention and finding.kind != "not_answering"


def _sentence(finding: Finding) -> Sentence:
    text = printable(finding.text)
    if not text.endswith((".", "?")):
        text += ":" if finding.command else "."
    title = finding.kind.replace("_", " ").replace("member", "consumer").capitalize()
    level: Level = "bad" if finding.kind == "server_down" else "look"
    return Sentence(level, f"{title}:", text, command=printable(finding.command))


def _of_uncounted(queues: Iterable[UncountedQueue], unknown: Container[str], clock_ms: int) -> Iterator[Sentence]:
    """The ``unknown`` stores have a finding already."""
    for row, counted_ms in queues:
        queue = row.queue
        backlog = queue.waiting + queue.running + row.delayed
        if not queue.failed and (row.members or (not backlog and row.store in unknown)):
            continue
        name = f"the stored queue {queue.name!r} in {queue.scope!r}"
        counts = (
            f"When it was last counted, {duration((clock_ms - counted_ms) / 1000)} ago, it had "
            f"{capped_count(backlog, QUEUE_COUNT_MAX)} unfinished and {capped_count(queue.failed, QUEUE_COUNT_MAX)} "
            "failed messages."
        )
        command = ""
        if queue.failed:
            counts += " To see, retry or drop them, run this where the store is, with the settings of its programs:"
            command = printable(own_command("queues", *(("--store", row.store_file) if row.store_file else ())))
        if row.members:
            what, more = "Failed messages:", f"{name} cannot be counted now."
        elif backlog or queue.failed:
            what, more = "No consumer:", f"no program consumes {name}."
        else:
            what, more = "Unknown queues:", f"{name} has no consumer, and the dashboard cannot read its store."
        yield Sentence("look", what, printable(f"{more} {counts}"), command=command)


def _weight(flow: Flow | FlowRow) -> float:
    return flow.bytes_per_s + MESSAGE_BYTES * flow.per_s


def _flows(summary: Summary) -> Iterator[FlowRow]:
    """Yield the topics, the services, and a flow without senders for each subscription that matches nothing."""
    outside_queues = [each for each in summary.subscriptions if each.now.queue is None]
    heard = {(each.node, each.scope, topic) for each in outside_queues for topic in each.topics}
    consumed = _consumed(summary)
    for topic in summary.topics:
        senders = _rates(topic.publishers, topic.sent_per_s)
        members = [node for nodes in topic.stored_queues.values() for node in nodes]
        receivers = _rates([*topic.subscribers, *members], topic.received_per_s)
        for node, per_s in senders.items():
            if (node, topic.scope, topic.name) in heard:  # its own messages, which it does not count as received
                receivers[node] += per_s
        flow = FlowRow("topic", topic.scope, topic.name, topic.per_s, topic.bytes_per_s, senders, receivers)
        if (work := consumed.pop((topic.scope, topic.name), None)) is not None:
            receivers.update({node: receivers.get(node, 0.0) + per_s for node, per_s in work.receivers.items()})
            flow = replace(flow, per_s=topic.per_s or work.per_s, running=work.running)
        yield flow
    yield from consumed.values()  # backlogs whose producers have ended
    for service in summary.services:
        senders = _rates(service.callers, service.sent_per_s)
        receivers = _rates(service.servers, service.received_per_s)
        rates = service.per_s, service.bytes_per_s
        yield FlowRow("service", service.scope, service.name, *rates, senders, receivers, running=service.running or 0)
    unmatched: dict[tuple[str, str], list[str]] = {}
    for each in summary.subscriptions:
        for wanted in each.filters:
            if not wanted.topics:
                unmatched.setdefault((each.scope, wanted.topic), []).append(each.node)
    for (scope, name), nodes in unmatched.items():
        yield FlowRow("topic", scope, name, 0.0, 0.0, {}, _rates(nodes, {}))


def _consumed(summary: Summary) -> dict[tuple[str, str], FlowRow]:
    """Return the work of the consumers of stored queues, by scope and topic. It does not arrive over the Bus."""
    flows: dict[tuple[str, str], FlowRow] = {}
    for node, consumers in summary.stored_queues.consumers.items():
        for consumer in consumers:
            for topic, per_s, running_count in consumer.topics:
                key = (consumer.scope, topic)
                flow = flows.get(key) or FlowRow("topic", *key, 0.0, 0.0, {}, {})
                flow.receivers[node] = flow.receivers.get(node, 0.0) + per_s
                flows[key] = replace(flow, per_s=flow.per_s + per_s, running=flow.running + running_count)
    return flows


def _rates(nodes: Iterable[str], per_s: Mapping[str, float]) -> dict[str, float]:
    return {node: per_s.get(node, 0.0) for node in nodes}


def _drawn(flows: Sequence[FlowRow]) -> list[FlowRow]:
    """Return the flows that fit into the picture, by name, so that they keep their places."""
    flows = sorted(flows, key=_place)
    if len(flows) > FLOWS_SHOWN:
        flows = _joined(flows)
    # Only the magnitude counts, or else flows that are about equally busy would take turns.
    busiest = sorted(flows, key=lambda each: -int(_weight(each)).bit_length())
    chosen = [each for each in busiest if each.troubled][: FLOWS_SHOWN // 2]
    chosen += [each for each in busiest[:FLOWS_SHOWN] if each not in chosen]
    return sorted(chosen[:FLOWS_SHOWN], key=_place)


def _place(flow: FlowRow) -> tuple[str, bool, str]:
    return flow.scope, flow.kind == "service", flow.name


def _joined(flows: Iterable[FlowRow]) -> list[FlowRow]:
    """Add each flow to the first one between the same programs, and return those."""
    firsts: dict[object, FlowRow] = {}
    for flow in flows:
        key = (flow.kind, flow.scope, flow.troubled, frozenset(flow.senders), frozenset(flow.receivers))
        first = firsts.setdefault(key, flow)
        if first is not flow:
            first.add(flow)
    return list(firsts.values())


def _queue_line(row: StoredQueueRow, counted_ms: int | None = None) -> StoredQueueLine:
    queue = row.queue
    return StoredQueueLine(
        printable(queue.scope),
        printable(queue.name),
        programs=len(row.members),
        waiting=capped_count(queue.waiting, QUEUE_COUNT_MAX),
        delayed=capped_count(row.delayed, QUEUE_COUNT_MAX),
        running=capped_count(queue.running, QUEUE_COUNT_MAX),
        failed=capped_count(queue.failed, QUEUE_COUNT_MAX),
        oldest=duration(queue.oldest_s),
        counted_ms=counted_ms,
    )


def service_lines(summary: Summary) -> list[ServiceLine]:
    """Return the services: those that hang or have had timeouts first, then the busiest."""
    hung = {
        (each.scope, each.hang.name)
        for each in summary.hangs
        if each.hang.subscription is None and each.hang.evidence != LONG
    }
    # Only the magnitude of the rate counts, so that the lines keep their places.
    busiest = sorted(summary.services, key=lambda each: (-int(each.per_s).bit_length(), each.name))
    lines = [
        ServiceLine(
            printable(each.scope),
            printable(each.name),
            short_duration(each.mean_s),
            short_duration(each.p99_s),
            each.running,
            each.backlog,
            each.failed,
            timeouts=sum(each.timeouts.values()),
            is_hung=(each.scope, each.name) in hung,
        )
        for each in busiest
    ]
    return sorted(lines, key=lambda each: (not each.is_hung, not each.timeouts))


def gap_lines(summary: Summary) -> list[SubscriptionLine]:
    """Return the subscriptions that have had gaps, the latest first."""
    lines = [
        SubscriptionLine(
            printable(row.scope),
            printable(listed([each.topic for each in row.filters], TOPICS_MAX)),
            row.node,
            lost=row.now.dropped + row.now.missed,
            gaps_count=sum(each.count for each in row.gaps),
            unknown_count=sum(each.unknown_count for each in row.gaps),
            age_s=round(row.gaps[0].age_s),
            cause=printable(row.gaps[0].cause),
        )
        for row in summary.subscriptions
        if row.gaps
    ]
    return sorted(lines, key=lambda each: (each.age_s, each.scope, each.name))


# --- the last count of each store's queues


class UncountedQueue(NamedTuple):
    """A queue as it was counted at ``clock_ms``, with the members that it has now."""

    row: StoredQueueRow
    clock_ms: int


class LastCounts:
    """Keeps the last counts, or a store that the dashboard cannot read would vanish with its last program.

    A store is forgotten after ``UNKNOWN_S``, or once another store has its queues, unless it has failed messages.
    """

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
