"""Reads the details of a scope from its counters, and finds the calls that hang.

A *scope* is the name of a Bus or a PubSub. Its traffic report has totals, and its *details* tell what goes wrong:

    servers         how many requests each is running, and how long they take
    timeouts        the requests of this node that got no reply in time
    subscriptions   their lost messages, how long they have been unread, and the failures of their handlers
    hangs           the calls of services and handlers that seem stuck, each with its line in the user's code
    silences        the topics that this node published steadily, and no longer does

The *evidence* of a hang is a word that says why the call seems stuck, such as "abandoned" if its caller has gone.
``LONG`` is the weakest, because a healthy program causes it too. A call's *runner* is the coroutine, or the ident of
the thread, whose stack has its line.

Rule: with the GIL, any thread may use a ``DetailCounts``. Only ``report`` reads stacks, on the node's loop.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sized
from dataclasses import replace
from functools import partial
from typing import NamedTuple, Protocol

from zmqcluster.core import QueuedRequest, ServiceQueue
from zmqcluster.runtime.introspection import user_line
from zmqcluster.runtime.node import Node
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.traffic.details import (
    NO_SUBSCRIPTION,
    Gaps,
    Hang,
    ScopeDetails,
    ServerDetails,
    Silence,
    SubscriptionDetails,
)
from zmqcluster.tools.monitoring.traffic.hangs import (
    LONG,
    evidence_of_handler,
    evidence_of_hang,
    evidence_of_stream,
    has_fallen_silent,
)
from zmqcluster.tools.monitoring.traffic.node_counts import ROWS_MAX, ScopeCounts, brief, node_traffic, scopes_of
from zmqcluster.tools.monitoring.traffic.report import NodeTraffic

HANGS_MAX = 20  # of a scope; each costs a look at a stack
LINE_LENGTH_MAX = 256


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
