"""Reads the traffic of a node from its counters.

Rule: with the GIL, any thread may use a ``ScopeCounts``, as Prometheus does. It copies each collection in one step.
"""

import re
import time
from collections import Counter
from collections.abc import Iterable
from typing import Any

from zmqcluster.cluster.pubsub.subscription import text_of
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Tallies
from zmqcluster.ids import Pid
from zmqcluster.runtime.broadcasts.addressing import ADDRESSING, addressing_of
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.overload import overload_counts
from zmqcluster.runtime.subscribers import Pattern
from zmqcluster.support.secret_text import masked_text
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.traffic.report import (
    Count,
    LinkState,
    NodeTraffic,
    Rejection,
    ScopeTraffic,
    Served,
    Subscribed,
)

ROWS_MAX = 500  # of each kind in a report; the scopes share them
SCOPES_MAX = 100
TEXT_LENGTH_MAX = 256  # as in tallies.pxi
VALIDATOR_TEXT = re.compile(r"( is refused by \w+: \w+): .*", re.DOTALL)  # may quote the value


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
