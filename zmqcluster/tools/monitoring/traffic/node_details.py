"""Reads the details of a scope from its counters, and finds the calls that hang.

Rule: with the GIL, any thread may use a ``DetailCounts``. Only ``report`` reads stacks, on the node's loop.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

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
from zmqcluster.tools.monitoring.traffic.user_line import user_line

__all__ = ["DetailCounts", "detailed_traffic"]

HANGS_MAX = 20  # of a scope; each costs a look at a stack
LINE_LENGTH_MAX = 256

FindRunner = Callable[[], object]  # returns the argument of ``user_line``


def detailed_traffic(node: Node) -> tuple[NodeTraffic, tuple[ScopeDetails, ...]]:
    """Return the report of a node and its details, on its loop."""
    return node_traffic(node), tuple(DetailCounts(each).report() for each in scopes_of(node, ROWS_MAX))


class DetailCounts:
    """The details of the servers and subscriptions that ``counts`` lists."""

    def __init__(self, counts: ScopeCounts) -> None:
        self._counts = counts
        self._now_s = counts.topics.published.now_s()

    def report(self) -> ScopeDetails:
        counts = self._counts
        hangs = [_with_line(hang, find_runner()) for hang, find_runner in self._worst_hangs()]
        lists = (self.servers(), counts.timeouts(), self.subscriptions(), tuple(hangs), tuple(self._silences()))
        return ScopeDetails(counts.name, *lists)

    def servers(self) -> tuple[ServerDetails, ...]:
        found = []
        for name, member in self._counts.members():
            running = member.queue.running_requests()
            oldest_s = max((self._now_s - each.began_s for each in running), default=0.0)
            found.append(ServerDetails(name, len(running), oldest_s, *member.queue.durations()))
        return tuple(found)

    def subscriptions(self) -> tuple[SubscriptionDetails, ...]:
        found = []
        for number, backlog, further_filters in self._counts.backlogs():
            since_s = backlog.unread_since_s
            unread_s = None if since_s is None else self._now_s - since_s
            failed = None if backlog.callback is None else backlog.callback.failed_count
            found.append(SubscriptionDetails(number, further_filters, self._gaps(backlog), unread_s, failed))
        return tuple(found)

    def _gaps(self, backlog: Any) -> tuple[Gaps, ...]:
        gaps = [
            Gaps(cause, each.count, each.unknown_count, each.lost_count, each.publisher, self._now_s - each.last_s)
            for cause, each in backlog.gaps.by_cause.copy().items()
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
        """Return them without their lines."""
        return [hang for hang, _ in self._worst_hangs()]

    def _worst_hangs(self) -> list[tuple[Hang, FindRunner]]:
        found = [*self._hung_servers(), *self._hung_handlers()]
        found.sort(key=lambda each: (each[0].evidence == LONG, -each[0].age_s))
        return found[:HANGS_MAX]

    def _hung_servers(self) -> Iterator[tuple[Hang, FindRunner]]:
        for name, member in self._counts.members():
            found = list(self._hung_requests(name, member))
            if found:
                yield min(found, key=lambda each: each[0].evidence == LONG)

    def _hung_requests(self, name: str, member: Any) -> Iterator[tuple[Hang, FindRunner]]:
        queue = member.queue
        longest_s = queue.longest_s if any(queue.durations()[0]) else None
        for request in queue.running_requests():
            age_s = self._now_s - request.busy_since_s
            left_s = request.deadline_s - self._now_s
            if request.is_stream:
                evidence = evidence_of_stream(age_s, left_s)
            else:
                left_s = left_s if request.has_caller() else 0.0
                evidence = evidence_of_hang(
                    age_s, longest_s=longest_s, waiting_count=len(queue), left_s=left_s, mean_s=queue.mean_s
                )
            if evidence is not None:
                yield Hang(name, None, age_s, evidence, longest_s, len(queue), None), partial(member.runner_of, request)

    def _hung_handlers(self) -> Iterator[tuple[Hang, FindRunner]]:
        numbers = {backlog.callback: number for number, backlog, _ in self._counts.backlogs()}
        for calls in self._counts.background_calls():
            callback = calls.callback
            running = callback.running
            if running is None:
                continue
            work = calls.waiting_work()
            age_s = callback.clock() - running.began_s
            evidence = evidence_of_handler(age_s, callback.longest_s, len(work.items))
            if evidence is not None:
                number = numbers.get(callback, NO_SUBSCRIPTION)
                hang = Hang(brief(work.subject), number, age_s, evidence, callback.longest_s, len(work.items), None)
                yield hang, partial(_runner_of_handler, running.runner)


def _runner_of_handler(thread_or_task: Any) -> object:
    return thread_or_task if isinstance(thread_or_task, int) else thread_or_task.get_coro()


def _with_line(hang: Hang, runner: object) -> Hang:
    line = user_line(runner)
    return replace(hang, line=line and encodable(line[-LINE_LENGTH_MAX:]))
