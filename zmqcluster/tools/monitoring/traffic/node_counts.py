"""Reads the traffic of a node from its counters, and finds the calls that hang.

A *scope* is the name of a Bus or a PubSub. Its traffic report has totals, and its *details* tell what goes wrong:

    servers         how many requests each is running, and how long they take
    timeouts        the requests of this node that got no reply in time
    subscriptions   their lost messages, how long they have been unread, and the failures of their handlers
    hangs           the calls of services and handlers that seem stuck, each with its line in the user's code
    silences        the topics that this node published steadily, and no longer does

The *evidence* of a hang is a word that says why the call seems stuck, such as "abandoned" if its caller has gone.
``LONG`` is the weakest, because a healthy program causes it too. A call's *runner* is the coroutine, or the ident of
the thread, whose stack has its line.

Rule: with the GIL, any thread may use a ``ScopeCounts`` or a ``DetailCounts``, as Prometheus does. They copy each
collection in one step. Only their methods ``report`` need the node's loop.
"""

import asyncio
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, Protocol

from zmqcluster.cluster.pubsub.subscription import text_of
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import QueuedRequest, ServiceQueue, Tallies
from zmqcluster.ids import Pid
from zmqcluster.runtime.broadcasts.addressing import ADDRESSING, addressing_of
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.introspection import user_line
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.overload import overload_counts
from zmqcluster.runtime.subscribers import Pattern
from zmqcluster.support.secret_text import masked_text
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.traffic.hangs import (
    LONG,
    evidence_of_handler,
    evidence_of_hang,
    evidence_of_stream,
    has_fallen_silent,
)
from zmqcluster.tools.monitoring.traffic.report import (
    NO_SUBSCRIPTION,
    Count,
    Gaps,
    Hang,
    LinkState,
    NodeTraffic,
    Rejection,
    ScopeDetails,
    ScopeTraffic,
    Served,
    ServerDetails,
    Silence,
    Subscribed,
    SubscriptionDetails,
)

ROWS_MAX = 500  # of each kind in a report; the scopes share them
SCOPES_MAX = 100
TEXT_LENGTH_MAX = 256  # as in counts.pxi
VALIDATOR_TEXT = re.compile(r"( is refused by \w+: \w+): .*", re.DOTALL)  # may quote the value

HANGS_MAX = 20  # of a scope; each costs a look at a stack
LINE_LENGTH_MAX = 256


# --- the totals


def node_traffic(node: Node) -> NodeTraffic:
    """Return the report of a node, on its loop."""
    scheduler = node.scheduler
    reports = {each.topics.scope: each.report() for each in scopes_of(node, ROWS_MAX)}
    dropped = {peer: count for reason, peer, count in overload_counts(scheduler) if reason == "broadcast_dropped"}
    links = []
    for link in addressing_of(scheduler).links.values():
        if link.is_hidden:
            continue
        backlog_bytes = max(0, link.connection.broadcast_bytes - link.conflation.unmarked_bytes)
        wanted = tuple(_wanted_topics(node, link, reports))
        links.append(LinkState(link.node, backlog_bytes, dropped.get(link.node, 0), wanted))
    is_partial = len(_all_topics(node)) > SCOPES_MAX
    now_s = scheduler.loop.time()
    return NodeTraffic(scheduler.node, scheduler.incarnation, now_s, tuple(reports.values()), tuple(links), is_partial)


def _wanted_topics(node: Node, link: Link, reports: dict[str, ScopeTraffic]) -> Iterable[tuple[str, str]]:
    if not link.is_behind:
        return
    members = addressing_of(node.scheduler).table.members_on(link.node)
    for scope, report in reports.items():
        for topic in report.published:
            has_member = any(each.notice.scope == scope and each.matches(topic.name) for each in members)
            if has_member or link.interest.wants(scope, topic.name):
                yield report.scope, topic.name


def scopes_of(node: Node, rows_max: int) -> list[ScopeCounts]:
    """Return the scopes of a node, which together give at most ``rows_max`` rows of each kind."""
    found = _all_topics(node)[:SCOPES_MAX]
    return [ScopeCounts(node, topics, max(1, rows_max // len(found))) for topics in found]


def _all_topics(node: Node) -> list[Topics]:
    return [each for each in list(node.scheduler.routes.values()) if isinstance(each, Topics)]


class ScopeCounts:
    """The counters of one scope. ``is_partial`` is set once a method has left something out."""

    def __init__(self, node: Node, topics: Topics, rows_max: int) -> None:
        self.name = topics.scope.partition(":")[2]
        self.topics = topics
        self.is_partial = False
        self._node = node
        self.rows_max = rows_max
        # The BusScope of bus/scope.py, which lies in a higher layer; None without a Bus.
        self.bus: Any = node.scheduler.node_local[ADDRESSING].addressees.get(topics.scope)

    def report(self) -> ScopeTraffic:
        """Unlike the other methods, this is only for the node's loop."""
        for services in self._services():
            services.caller.count_searches()
        published = self.published()
        retained = tuple(each.name for each in published if self.bus is not None and each.name in self.bus.retainer)
        lists = (published, self.received(), self.requested(), self.subscribed(), self.served())
        return ScopeTraffic(self.name, *lists, retained, self.is_partial)

    def published(self) -> tuple[Count, ...]:
        return self._busiest(self.topics.published)

    def received(self) -> tuple[Count, ...]:
        return self._busiest(self.topics.received)

    def requested(self) -> tuple[Count, ...]:
        return () if self.bus is None else self._busiest(self.bus.tallies.requests)

    def timeouts(self) -> tuple[Count, ...]:
        return () if self.bus is None else self._busiest(self.bus.tallies.timeouts)

    def served(self) -> tuple[Served, ...]:
        return tuple(Served(name, each.waiting_count(), each.failed_count) for name, each in self.instances())

    def instances(self) -> list[tuple[str, Any]]:
        """Return the service and the ServiceInstance of each server."""
        servers = [each for services in self._services() for each in services.servers()]
        self._note_length(len(servers))
        instances = [(brief(each.name), each.instance()) for each in servers[: self.rows_max]]
        return [(name, instance) for name, instance in instances if instance is not None]

    def background_calls(self) -> list[Any]:
        """Return the BackgroundCalls of each function of ``on`` and ``watch_programs``, also while it is stopping."""
        return [calls for each in self._endpoints() if each.handlers is not None for calls in each.handlers.running()]

    def _services(self) -> list[Any]:
        return [each.services for each in self._endpoints() if each.services is not None]

    def _endpoints(self) -> list[Any]:
        return [] if self.bus is None else list(self.bus.endpoints)

    def backlogs(self) -> list[tuple[int, Any, tuple[tuple[str, bool], ...]]]:
        """Return the number, the Backlog and the filters after the first of each subscription of a Bus."""
        backlogs = [(number, receiver.backlog) for number, receiver in self.topics.addressed.copy().items()]
        self._note_length(sum(len(backlog.filters) for _, backlog in backlogs))
        backlogs.sort(key=lambda item: -item[1].put_count)
        backlogs.sort(key=lambda item: -(len(item[1]) + item[1].dropped_count + item[1].rejected_count))
        found = []
        room = self.rows_max  # for the further filters of all
        for number, backlog in backlogs[: self.rows_max]:
            further = tuple((brief(each.text), each.is_pattern) for each in backlog.filters[1 : 1 + room])
            room -= len(further)
            found.append((number, backlog, further))
        return found

    def subscribed(self) -> tuple[Subscribed, ...]:
        """Return the subscriptions. Of too many, it prefers those with losses or a backlog, then the busiest."""
        found = [*self._of_buses(), *self._of_processes()]
        self._note_length(len(found))
        found.sort(key=lambda each: -(each.backlog + each.dropped + each.rejected))
        return tuple(found[: self.rows_max])

    def _note_length(self, length: int) -> None:
        if length > self.rows_max:
            self.is_partial = True

    def _busiest(self, tallies: Tallies) -> tuple[Count, ...]:
        self._note_length(len(tallies))
        busiest = tallies.busiest(self.rows_max)
        now_s = tallies.now_s()
        return tuple(
            Count(brief(each.name), each.node, each.count, each.size_bytes, now_s - each.first_s, now_s - each.last_s)
            for each in busiest
        )

    def _of_buses(self) -> Iterable[Subscribed]:
        for number, backlog, _ in self.backlogs():
            yield Subscribed(
                brief(backlog.topic),
                backlog.is_pattern,
                backlog=len(backlog),
                backlog_bytes=backlog.size_bytes,
                dropped=backlog.dropped_count,
                number=number,
                queue=backlog.queue and brief(backlog.queue),
                latest=backlog.latest,
                received=backlog.put_count,
                missed=backlog.missed_count,
                rejected=backlog.rejected_count,
                rejection=self._rejection(backlog.last_rejection),
            )

    def _rejection(self, rejected: Any) -> Rejection | None:
        """``rejected`` is the RejectedMessage of a Backlog, or None."""
        if rejected is None:
            return None
        problem = rejected.problem
        if not self._node.inspect_values:
            problem = VALIDATOR_TEXT.sub(r"\1", problem)
        age_s = time.monotonic() - rejected.time_s
        return Rejection(brief(rejected.topic), rejected.publisher, brief(masked_text(problem)), age_s)

    def _of_processes(self) -> Iterable[Subscribed]:
        index = self.topics.subscribers
        if index is None:
            return
        scheduler = self._node.scheduler
        self._note_length(index.topics_count())
        pids: dict[tuple[str, bool], list[Pid]] = {}
        for subscription, subscribers in index.oldest(self.rows_max):
            pids.setdefault((text_of(subscription.topic), subscription.is_pattern), []).extend(subscribers)
        dropped: Counter[tuple[str, bool]] = Counter()
        for pid, gap in scheduler.lagging.copy().items():
            for (kind, scope, topic), count in dict(gap.counts).items():
                if kind == "pubsub" and scope == self.name:
                    dropped[_filter_of(topic)] += count
                    pids.setdefault(_filter_of(topic), []).append(pid)
        for (text, is_pattern), subscribers in pids.items():
            slowest = max(subscribers, key=scheduler.mailbox_length)
            backlog = (scheduler.mailbox_length(slowest), scheduler.mailbox_bytes(slowest))
            yield Subscribed(brief(text), is_pattern, *backlog, dropped[text, is_pattern])


def _filter_of(topic: str | Pattern) -> tuple[str, bool]:
    if isinstance(topic, Pattern):
        return topic.text, True
    return text_of(topic), False


def brief(text: str) -> str:
    """Return a text of users as a report has it."""
    if len(text) > TEXT_LENGTH_MAX:
        text = text[:TEXT_LENGTH_MAX] + "..."
    return encodable(text)


# --- what is read of the objects of bus/, which lies in a higher layer and cannot be imported


class ServerView(Protocol):
    @property
    def queue(self) -> ServiceQueue: ...
    def waiting_count(self) -> int: ...
    def runner_of(self, request: QueuedRequest) -> object: ...


class CallbackView(Protocol):
    longest_s: float | None

    def clock(self) -> float: ...


class HandlerView(Protocol):
    @property
    def callback(self) -> CallbackView: ...
    def oldest_call(self) -> tuple[float, int | asyncio.Task[object] | None] | None: ...
    def waiting_work(self) -> tuple[str, Sized]: ...


class GapsView(Protocol):
    count: int
    unknown_count: int
    lost_count: int
    publisher: str | None
    last_s: float


# --- the details


class HungCall(NamedTuple):
    hang: Hang  # without its line
    find_runner: Callable[[], object]  # only for the node's loop


def detailed_traffic(node: Node) -> tuple[NodeTraffic, tuple[ScopeDetails, ...]]:
    """Return the report of a node and its details, on its loop."""
    return node_traffic(node), tuple(DetailCounts(each).report() for each in scopes_of(node, ROWS_MAX))


def droppable_backlogs(node: Node) -> list[tuple[str, int]]:
    """Return the scope and the number of each subscription that holds a message which it may drop."""
    return [
        (counts.name, number)
        for counts in scopes_of(node, ROWS_MAX)
        for number, backlog, _ in counts.backlogs()
        if backlog.bytes_without(0)
    ]


class DetailCounts:
    """The details of the servers and subscriptions that ``counts`` lists."""

    def __init__(self, counts: ScopeCounts) -> None:
        self._counts = counts
        self._now_s = counts.topics.published.now_s()

    def report(self) -> ScopeDetails:
        counts = self._counts
        hangs = [_with_line(hang, find_runner()) for hang, find_runner in self._worst_hangs()]
        return ScopeDetails(
            counts.name,
            servers=self.servers(),
            timeouts=counts.timeouts(),
            subscriptions=self.subscriptions(),
            hangs=tuple(hangs),
            silences=tuple(self._silences()),
        )

    def servers(self) -> tuple[ServerDetails, ...]:
        return tuple(self._server(name, instance.queue) for name, instance in self._counts.instances())

    def _server(self, name: str, queue: ServiceQueue) -> ServerDetails:
        running = queue.running_requests()
        oldest_s = max((self._now_s - each.began_s for each in running), default=0.0)
        return ServerDetails(name, len(running), oldest_s, *queue.durations())

    def subscriptions(self) -> tuple[SubscriptionDetails, ...]:
        found = []
        for number, backlog, further_filters in self._counts.backlogs():
            since_s = backlog.unread_since_s
            unread_s = None if since_s is None else self._now_s - since_s
            failed = None if backlog.callback is None else backlog.callback.failed_count
            gaps = self._gaps(backlog.gaps.by_cause.copy())
            found.append(SubscriptionDetails(number, further_filters, gaps, unread_s, failed))
        return tuple(found)

    def _gaps(self, by_cause: Mapping[str, GapsView]) -> tuple[Gaps, ...]:
        gaps = [
            Gaps(cause, each.count, each.unknown_count, each.lost_count, each.publisher, self._now_s - each.last_s)
            for cause, each in by_cause.items()
        ]
        return tuple(sorted(gaps, key=lambda each: each.age_s))

    def _silences(self) -> Iterator[Silence]:
        """A topic does not say which Bus has published it, so any that has closed since explains its silence."""
        bus = self._counts.bus
        if bus is None:
            return
        for each in self._counts.topics.published.busiest(self._counts.rows_max):
            span_s = each.last_s - each.first_s - each.longest_pause_s  # a single pause says nothing about its habits
            idle_s = self._now_s - each.last_s
            if each.last_s > bus.changed_s and has_fallen_silent(each.count, span_s, each.second_pause_s, idle_s):
                yield Silence(brief(each.name), (each.count - 2) / span_s, idle_s)

    # --- hangs

    def hangs(self) -> list[Hang]:
        """Return the hangs without their lines: the oldest first, but those with weak evidence last."""
        return [hang for hang, _ in self._worst_hangs()]

    def _worst_hangs(self) -> list[HungCall]:
        found = [*self._hung_servers(), *self._hung_handlers()]
        found.sort(key=lambda each: (each.hang.evidence == LONG, -each.hang.age_s))
        return found[:HANGS_MAX]

    def _hung_servers(self) -> Iterator[HungCall]:
        for name, instance in self._counts.instances():
            found = list(self._hung_requests(name, instance))
            if found:
                yield min(found, key=lambda each: each.hang.evidence == LONG)

    def _hung_requests(self, name: str, instance: ServerView) -> Iterator[HungCall]:
        queue = instance.queue
        waiting_count = instance.waiting_count()
        finished_counts, _ = queue.durations()
        longest_s = queue.longest_s if any(finished_counts) else None
        for request in queue.running_requests():
            if (writer := request.writer) is not None:
                age_s = self._now_s - writer.busy_since_s
                evidence = evidence_of_stream(age_s, writer.closed_s - self._now_s)
            else:
                age_s = self._now_s - request.began_s
                left_s = request.deadline_s - self._now_s if request.has_caller() else 0.0
                evidence = evidence_of_hang(
                    age_s, longest_s=longest_s, waiting_count=waiting_count, left_s=left_s, mean_s=queue.mean_s
                )
            if evidence is not None:
                hang = Hang(name, None, age_s, evidence, longest_s, waiting=waiting_count, line=None)
                yield HungCall(hang, partial(instance.runner_of, request))

    def _hung_handlers(self) -> Iterator[HungCall]:
        numbers = {backlog.callback: number for number, backlog, _ in self._counts.backlogs()}
        handlers: list[HandlerView] = self._counts.background_calls()
        for handler in handlers:
            callback = handler.callback
            running = handler.oldest_call()
            if running is None:
                continue
            began_s, thread_or_task = running
            subject, items = handler.waiting_work()
            age_s = callback.clock() - began_s
            evidence = evidence_of_handler(age_s, callback.longest_s, len(items))
            if evidence is not None:
                number = numbers.get(callback, NO_SUBSCRIPTION)
                hang = Hang(brief(subject), number, age_s, evidence, callback.longest_s, waiting=len(items), line=None)
                yield HungCall(hang, partial(_runner_of_handler, thread_or_task))


def _runner_of_handler(thread_or_task: int | asyncio.Task[object] | None) -> object:
    if thread_or_task is None or isinstance(thread_or_task, int):
        return thread_or_task
    return thread_or_task.get_coro()


def _with_line(hang: Hang, runner: object) -> Hang:
    line = user_line(runner)
    return replace(hang, line=line and encodable(line[-LINE_LENGTH_MAX:]))
