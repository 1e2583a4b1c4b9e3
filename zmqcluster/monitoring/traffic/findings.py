"""The likely mistakes in the traffic of a cluster, as sentences. No I/O and no clock.

Rule: a finding is a *problem* only if a healthy program is unlikely to cause it. A subscription to a rare topic also
matches nothing, so that is only a note, unless a similar name suggests a typing error.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from functools import lru_cache
from typing import Literal

from zmqcluster.constants import BUSY_BYTES
from zmqcluster.monitoring.text_table import duration, listed, size
from zmqcluster.monitoring.traffic.report import HAS_LEFT, NO_INSPECTOR
from zmqcluster.monitoring.traffic.summary import SubscriptionRow, Summary, TopicRow, label_of
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST

__all__ = ["Finding", "findings"]

FINDINGS_MAX = 20  # of each check
COMPARED_MAX = 200  # the busiest names, among which a similar one is sought
COMPARED_LENGTH_MAX = 80
NAMES_MAX = 4
SIMILAR = 0.6  # the ratio of difflib from which a name is suggested
MISTYPED = 0.75  # and from which, in each token, one slip is taken for a typing error
RECENT_S = 300.0  # an older event is only a note
REGULAR_COUNT = 3  # a publisher of fewer messages was probably meant to end
REGULAR_S = 0.5  # and so was one of a single burst
BACKLOG_MIN = 3
MAILBOX_MIN = 100
FULL_BYTES = BUSY_BYTES // 2

Kind = Literal[
    "not_answering",
    "full_link",
    "wrong_type",
    "slow_subscriber",
    "dead_publisher",
    "not_connected",
    "no_server",
    "failing_service",
    "mistyped_scope",
    "mistyped_topic",
    "late_subscriber",
    "no_publisher",
    "no_subscriber",
]


@dataclass(frozen=True, slots=True)
class Finding:
    """``name`` is a topic, a pattern or a service, and ``nodes`` are where to look. ``text`` contains users' text."""

    kind: Kind
    is_problem: bool
    scope: str | None
    name: str | None
    nodes: tuple[str, ...]
    text: str


def findings(summary: Summary) -> list[Finding]:
    """Return what is wrong or unusual, the problems first."""
    checks = (_full_links, _wrong_types, _slow, _dead, _unconnected, _unserved, _failing, _unmatched, _late, _unheard)
    found = list(_silent(summary))
    for check in checks:
        found += _problems_first(check(summary))[:FINDINGS_MAX]
    return _problems_first(found)


def _problems_first(found: Iterable[Finding]) -> list[Finding]:
    return sorted(found, key=lambda each: not each.is_problem)


def _names(summary: Summary, nodes: Iterable[str]) -> str:
    return listed([summary.programs[node] for node in nodes], NAMES_MAX)


def _is_complete(summary: Summary, scope: str) -> bool:
    return not summary.silent and scope not in summary.partial_scopes


def _caveat(summary: Summary, scope: str) -> str:
    if _is_complete(summary, scope):
        return ""
    return ", as far as is known"


# --- nodes and links


def _silent(summary: Summary) -> Iterator[Finding]:
    for node, reason in summary.silent.items():
        text = f"{summary.programs[node]} does not answer: {reason}"
        yield Finding("not_answering", reason not in (NO_INSPECTOR, HAS_LEFT), None, None, (node,), text)


def _full_links(summary: Summary) -> Iterator[Finding]:
    for link in summary.links:
        topic = link.heaviest
        if topic is not None and link.standing_bytes >= FULL_BYTES:
            text = (
                f"{topic.name!r} in {topic.scope!r} fills the link from {summary.programs[link.sender]} to "
                f"{summary.programs[link.receiver]} with {size(round(topic.bytes_per_s))}/s: "
                f"{size(link.backlog_bytes)} wait, and {link.dropped:,} messages were dropped"
            )
            yield Finding("full_link", True, topic.scope, topic.name, (link.sender, link.receiver), text)


def _unconnected(summary: Summary) -> Iterator[Finding]:
    strangers = {node: summary.peers.keys() - {node, *peers} for node, peers in summary.peers.items()}
    for topic in summary.topics:
        for node in topic.subscribers:
            publishers = sorted(strangers[node].intersection(topic.publishers))
            if publishers:
                strangers[node].difference_update(publishers)
                text = (
                    f"{summary.programs[node]} subscribes to {topic.name!r} in {topic.scope!r}, "
                    f"but is not connected to {_names(summary, publishers)}"
                )
                yield Finding("not_connected", True, topic.scope, topic.name, (node, *publishers), text)


# --- subscribers


def _wrong_types(summary: Summary) -> Iterator[Finding]:
    for each in summary.subscriptions:
        last = each.now.rejection
        if last is not None:
            text = (
                f"{summary.programs[each.node]} skips messages of the wrong type ({each.now.rejected:,} so far). "
                f"The last came from {summary.programs[last.publisher]} to {last.topic!r} in {each.scope!r}, "
                f"{duration(last.age_s)} ago: {last.problem}"
            )
            nodes = (each.node, last.publisher)
            yield Finding("wrong_type", last.age_s < RECENT_S, each.scope, last.topic, nodes, text)


def _slow(summary: Summary) -> Iterator[Finding]:
    for each in filter(_is_slow, summary.subscriptions):
        text = (
            f"{summary.programs[each.node]} reads {each.now.topic!r} in {each.scope!r} too slowly: "
            f"{each.now.backlog:,} messages ({size(each.now.backlog_bytes)}) wait, "
            f"and {each.now.dropped:,} were dropped"
        )
        yield Finding("slow_subscriber", True, each.scope, each.now.topic, (each.node,), text)


def _late(summary: Summary) -> Iterator[Finding]:
    topics = {(each.scope, each.name): each for each in summary.topics}
    for each in summary.subscriptions:
        if each.now.received != 0 or each.now.missed or each.now.queue is not None:
            continue
        matched = [topics[each.scope, name] for name in each.topics]
        last = min(matched, key=lambda topic: topic.idle_s, default=None)
        if last is not None and last.publishers and last.per_s == 0:
            text = (
                f"the subscription of {summary.programs[each.node]} to {each.now.topic!r} in {each.scope!r} has got "
                f"nothing, because the last message was {duration(last.idle_s)} ago, probably before it began"
            )
            yield Finding("late_subscriber", False, each.scope, each.now.topic, (each.node,), text)


def _is_slow(row: SubscriptionRow) -> bool:
    """It loses messages, or some have waited for the whole interval."""
    now = row.now
    before = row.before
    if before is None:
        return False
    if now.received is None or before.received is None:
        return now.dropped > 0 or min(before.backlog, now.backlog) >= MAILBOX_MIN
    if now.dropped > before.dropped:
        return True
    return not now.latest and now.backlog >= BACKLOG_MIN and now.backlog > now.received - before.received


# --- publishers


def _dead(summary: Summary) -> Iterator[Finding]:
    for topic in summary.topics:
        if topic.gone and topic.subscribers and not topic.publishers:
            text = (
                f"{summary.programs[topic.gone[0]]}, the publisher of {topic.name!r} in {topic.scope!r}, is gone. "
                f"Its last message was {duration(topic.idle_s)} ago; "
                f"still subscribed: {_names(summary, topic.subscribers)}"
            )
            if topic.successor is not None:
                text += f". A new {summary.programs[topic.successor]} runs, but has not published it yet"
            yield Finding("dead_publisher", _is_missed(topic), topic.scope, topic.name, (topic.gone[0],), text)


def _is_missed(topic: TopicRow) -> bool:
    """Its publisher was meant to keep running, unlike a short script or the command ``pub``."""
    if topic.successor is not None or all(label_of(node) == "pub" for node in topic.gone):
        return False
    return topic.count >= REGULAR_COUNT and topic.gone_span_s >= REGULAR_S


def _unheard(summary: Summary) -> Iterator[Finding]:
    unheard = [each for each in summary.topics if _is_unheard(summary, each)]
    for rank, topic in enumerate(unheard):
        nodes = tuple(topic.publishers)
        text = (
            f"nobody hears {topic.name!r} in {topic.scope!r} from {_names(summary, topic.publishers)}"
            f"{_caveat(summary, topic.scope)}"
        )
        meant_scope = _meant_scope(summary, topic.scope)
        meant = _meant_subscription(summary, topic) if rank < FINDINGS_MAX else None
        if meant_scope is not None:
            text += f". Is the scope mistyped? More programs use {meant_scope!r}"
            yield Finding("mistyped_scope", True, topic.scope, topic.name, nodes, text)
        elif meant is not None:
            text += f". Is the topic mistyped? {summary.programs[meant.node]} subscribes to {meant.now.topic!r}"
            yield Finding("mistyped_topic", True, topic.scope, topic.name, nodes, text)
        else:
            yield Finding("no_subscriber", False, topic.scope, topic.name, nodes, text)


def _is_unheard(summary: Summary, topic: TopicRow) -> bool:
    if topic.scope in summary.partial_scopes and any(topic.received_per_s.values()):
        return False  # its subscription may be one of those that are not listed
    return bool(topic.publishers) and not topic.subscribers and not topic.is_retained


def _meant_subscription(summary: Summary, unheard: TopicRow) -> SubscriptionRow | None:
    """Return a subscription with almost that name, which only other programs publish to.

    One that nobody publishes to has its own finding. A program that publishes under both names means both.
    """
    publishers = {each.name: each.publishers for each in summary.topics if each.scope == unheard.scope}
    matched = [each for each in summary.subscriptions if each.scope == unheard.scope and each.topics]
    for each in matched[:COMPARED_MAX]:
        if _may_mean(each.now.topic, [unheard]):
            senders = {node for name in each.topics for node in publishers[name]}
            if senders and senders.isdisjoint(unheard.publishers):
                return each
    return None


# --- services


def _unserved(summary: Summary) -> Iterator[Finding]:
    served = [each for each in summary.services if each.servers][:COMPARED_MAX]
    unserved = [each for each in summary.services if not each.servers]
    for service in sorted(unserved, key=lambda each: each.idle_s or 0.0)[:FINDINGS_MAX]:
        text = (
            f"nobody serves {service.name!r} in {service.scope!r}{_caveat(summary, service.scope)}; "
            f"requested by {_names(summary, service.callers)}"
        )
        scores = [_similarity(service.name, each.name) for each in served]
        if max(scores, default=0.0) >= SIMILAR:
            similar = served[scores.index(max(scores))]
            text += f". The most similar service is {similar.name!r} in {similar.scope!r}"
        is_recent = (service.idle_s or 0.0) < RECENT_S
        yield Finding("no_server", is_recent, service.scope, service.name, tuple(service.callers), text)


def _failing(summary: Summary) -> Iterator[Finding]:
    for service in summary.services:
        if service.newly_failed:
            text = (
                f"requests to {service.name!r} in {service.scope!r} raise, or have arguments of the wrong type "
                f"({service.failed:,} so far): see the log of {_names(summary, service.servers)}"
            )
            yield Finding("failing_service", False, service.scope, service.name, tuple(service.servers), text)


# --- names


def _unmatched(summary: Summary) -> Iterator[Finding]:
    """The subscriptions that have got nothing, or only what a publisher sent before it ended."""
    published = {(each.scope, each.name) for each in summary.topics if each.publishers}
    groups: dict[tuple[str, str, bool], list[SubscriptionRow]] = {}
    for each in summary.subscriptions:
        if any((each.scope, topic) in published for topic in each.topics):
            continue
        if each.scope not in summary.partial_scopes or each.now.received == 0:
            groups.setdefault((each.scope, each.now.topic, each.now.is_pattern), []).append(each)
    unheard = [each for each in summary.topics if each.publishers and not each.subscribers][:FINDINGS_MAX]
    likeliest = sorted(groups.values(), key=lambda group: not _may_mean(group[0].now.topic, unheard))
    for group in likeliest[:FINDINGS_MAX]:
        finding = _explain_unmatched(summary, group)
        if finding.is_problem or not group[0].topics:  # else the dead publisher explains it
            yield finding


def _may_mean(wanted: str, topics: Iterable[TopicRow]) -> bool:
    return any(_is_mistyped(_filled(wanted, each.name), each.name) for each in topics)


def _explain_unmatched(summary: Summary, group: Sequence[SubscriptionRow]) -> Finding:
    scope = group[0].scope
    wanted = group[0].now.topic
    nodes = tuple(sorted({each.node for each in group}))
    text = (
        f"the subscription of {_names(summary, nodes)} to {wanted!r} in {scope!r} matches nothing that a running "
        f"program has published{_caveat(summary, scope)}"
    )
    prefix = wanted.rstrip(".*") + "."
    for each in summary.topics[:COMPARED_MAX]:
        if each.scope == scope and each.publishers and not each.subscribers and each.name.startswith(prefix):
            text += f". The pattern {prefix + REST!r} would match {each.name!r}. Is the topic mistyped?"
            return Finding("mistyped_topic", wanted.startswith(prefix), scope, wanted, nodes, text)
    topic = _most_similar(summary, group[0])
    meant = _meant_scope(summary, scope)
    if topic is not None:
        text += f". The most similar topic is {topic.name!r} in {topic.scope!r}"
        text += f", from {_names(summary, topic.publishers)}"
        if topic.scope == scope and _is_mistyped(_filled(wanted, topic.name), topic.name):
            return Finding("mistyped_topic", True, scope, wanted, nodes, f"{text}. Is the topic mistyped?")
        if topic.scope != scope and _is_mistyped(scope, topic.scope):
            return Finding("mistyped_scope", True, scope, wanted, nodes, f"{text}. Is the scope mistyped?")
    if meant is not None:
        text += f". Is the scope mistyped? More programs use {meant!r}"
        return Finding("mistyped_scope", True, scope, wanted, nodes, text)
    return Finding("no_publisher", False, scope, wanted, nodes, text)


def _most_similar(summary: Summary, row: SubscriptionRow) -> TopicRow | None:
    def score(topic: TopicRow) -> tuple[float, float]:
        return _similarity(_filled(row.now.topic, topic.name), topic.name), _similarity(row.scope, topic.scope)

    published = [each for each in summary.topics if each.publishers]
    best = max(published[:COMPARED_MAX], key=score, default=None)
    if best is None or score(best)[0] < SIMILAR:
        return None
    return best


def _meant_scope(summary: Summary, scope: str) -> str | None:
    """Return a scope with almost the same name, which more programs use, and none of this one's."""
    nodes = set(summary.scopes[scope])
    for other, others in summary.scopes.items():
        if len(others) > len(nodes) and nodes.isdisjoint(others) and _is_mistyped(scope, other):
            return other
    return None


def _filled(pattern: str, topic: str) -> str:
    """Return ``pattern`` with the tokens of ``topic`` in place of its wildcards."""
    tokens = topic.split(".")
    filled = pattern.split(".")
    for index, token in enumerate(filled[: len(tokens)]):
        if token == ONE:
            filled[index] = tokens[index]
        elif token == REST:
            filled[index] = ".".join(tokens[index:])
    return ".".join(filled)


def _is_mistyped(first: str, second: str) -> bool:
    """Names with different numbers, such as those of two rooms, are meant to differ."""
    if re.findall(r"\d+", first) != re.findall(r"\d+", second):
        return False
    first_words = re.split(r"[\W_]+", first)
    second_words = re.split(r"[\W_]+", second)
    if len(first_words) != len(second_words):
        return "".join(first_words).lower() == "".join(second_words).lower()
    pairs = zip(first_words, second_words, strict=True)
    return all(_is_one_slip(one.lower(), other.lower()) and _similarity(one, other) >= MISTYPED for one, other in pairs)


def _is_one_slip(first: str, second: str) -> bool:
    """At most one letter is wrong, missing, added or swapped. So ``unlocked`` is no slip for ``locked``."""
    while first and first[0] == second[:1]:
        first = first[1:]
        second = second[1:]
    is_swapped = first[:2] == second[1::-1] and first[2:] == second[2:]
    return is_swapped or first[1:] in (second, second[1:]) or first == second[1:]


@lru_cache(maxsize=4 * FINDINGS_MAX * COMPARED_MAX)  # the dashboard compares the same names at each poll
def _similarity(first: str, second: str) -> float:
    if first == second:
        return 1.0
    return SequenceMatcher(None, first[-COMPARED_LENGTH_MAX:].lower(), second[-COMPARED_LENGTH_MAX:].lower()).ratio()
