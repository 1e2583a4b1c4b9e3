"""The likely mistakes in the traffic of a cluster, as sentences. No I/O and no clock.

A *check* yields the findings of one kind, or of a few, in a summary. ``findings``, at the end, runs all checks.

Rule: a finding is a *problem* only if a healthy program is unlikely to cause it. A subscription to a rare topic also
matches nothing, so that is only a note, unless a similar name suggests a typing error.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from difflib import SequenceMatcher
from functools import lru_cache
from typing import Literal

from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST
from zmqcluster.support.constants import BUSY_BYTES, QUEUE_COUNT_MAX
from zmqcluster.support.own_command import own_command
from zmqcluster.tools.monitoring.server_faults import CRASHES_MIN, WINDOW_S, ServerCrashes
from zmqcluster.tools.monitoring.text_table import capped_count, duration, listed, short_duration, size
from zmqcluster.tools.monitoring.traffic.hangs import LONG
from zmqcluster.tools.monitoring.traffic.report import HAS_LEFT, NO_INSPECTOR, Gaps, Hang
from zmqcluster.tools.monitoring.traffic.rows import SubscriptionRow, Summary, TopicRow
from zmqcluster.tools.monitoring.traffic.summary import label_of

FINDINGS_MAX = 20  # of each check
NAMES_MAX = 4
RECENT_S = 300.0  # an older event is only a note

Kind = Literal[
    "not_answering",
    "unreachable",
    "full_link",
    "wrong_type",
    "hung_service",
    "hung_handler",
    "long_call",
    "timeouts",
    "unread_subscriptions",
    "slow_subscriber",
    "gaps",
    "silent_publisher",
    "waiting_publisher",
    "dead_publisher",
    "not_connected",
    "no_server",
    "failing_service",
    "failing_handler",
    "mistyped_scope",
    "mistyped_topic",
    "late_subscriber",
    "no_publisher",
    "no_subscriber",
    "failed_messages",
    "failing_consumer",
    "no_member",
    "unmatched_messages",
    "bypassed_queue",
    "uncounted_queues",
    "server_down",
    "crashing_server",
    "unknown_queues",
    "went_down",
    "partition",
    "cluster",
]
# A healthy program can cause these findings too, so they may be notes.
DOUBTS: tuple[Kind, ...] = (
    "waiting_publisher", "slow_subscriber", "failing_handler", "uncounted_queues", "unknown_queues", "cluster",
)  # fmt: skip

FULL_BYTES = BUSY_BYTES // 2
HARMLESS = (NO_INSPECTOR, HAS_LEFT)  # the reasons for which a healthy node does not answer

WHY_DOWN = {"failed": "it has exceeded its restart limit", "waiting": "no node can start it"}

TIMEOUTS_MIN = 3  # a single timeout may be an accident
TIMEOUTS_RECENT_S = 60.0

REGULAR_COUNT = 3  # a publisher of fewer messages was probably meant to end
REGULAR_S = 0.5  # and so was one of a single burst
ORDINARY_SUBSCRIPTION = "room in the subscription of"  # as the nodes of all releases say it

BACKLOG_MIN = 3
MAILBOX_MIN = 100
UNREAD_S = 10.0  # a reader that has taken messages before may be busy with one for so long
GAPS_NOTED_S = 3600.0  # older gaps are only in the tables
CAUSES = {
    "slow": "it or its connection was too slow for {}",
    "invalid": "a value of {} could not be read",
    "lost": "it missed messages that {} could not send again",
    "unreachable": "{} was unreachable",
    "crashed": "{} crashed",
}
MEMBER_CAUSES = ("lost", "unreachable")  # the loss of a queue's member has these too, and names no publisher

COMPARED_MAX = 200  # the busiest names, among which a similar one is sought
COMPARED_LENGTH_MAX = 80
SIMILAR = 0.6  # the ratio of difflib from which a name is suggested
MISTYPED = 0.75  # and from which, in each token, one slip is taken for a typing error


@dataclass(frozen=True, slots=True)
class Finding:
    """``name`` is a topic, a pattern or a service, and ``nodes`` are where to look. ``text`` contains users' text.

    A ``command`` follows the text, and is quoted for a shell.
    """

    # ``topics --json`` prints the fields in this order.
    kind: Kind
    is_problem: bool = field(kw_only=True)
    scope: str | None = field(default=None, kw_only=True)
    name: str | None = field(default=None, kw_only=True)
    nodes: tuple[str, ...] = field(kw_only=True)
    text: str
    command: str = field(default="", kw_only=True)

    @property
    def needs_attention(self) -> bool:
        """Whether nobody can say beside it that all is well."""
        return self.is_problem or self.kind in DOUBTS

    def with_command(self) -> str:
        """Return the text for a terminal."""
        return f"{self.text}: {self.command}" if self.command else self.text


def _names_of(summary: Summary, nodes: Iterable[str]) -> str:
    return listed([summary.programs[node] for node in nodes], NAMES_MAX)


def _topics_of(subscriptions: Iterable[SubscriptionRow]) -> str:
    wanted = dict.fromkeys(repr(each.topic) for row in subscriptions for each in row.filters)
    return listed(list(wanted), NAMES_MAX)


def _caveat(summary: Summary, scope: str) -> str:
    if _is_complete(summary, scope):
        return ""
    return ", as far as is known"


def _is_complete(summary: Summary, scope: str) -> bool:
    return not summary.silent and scope not in summary.partial_scopes


# --- nodes that do not answer or are not connected, and links that are full


def silent_nodes(summary: Summary) -> Iterator[Finding]:
    for node, reason in summary.silent.items():
        text = f"{summary.programs[node]} does not answer: {reason}"
        yield Finding("not_answering", text, is_problem=reason not in HARMLESS, nodes=(node,))


def unreached_nodes(summary: Summary) -> Iterator[Finding]:
    for node, reason in summary.unreached.items():
        text = f"{node} is listed in a topology, but cannot be reached: {reason}"
        yield Finding("unreachable", text, is_problem=True, nodes=(node,))


def full_links(summary: Summary) -> Iterator[Finding]:
    for link in summary.links:
        topic = link.heaviest
        if topic is not None and link.standing_bytes >= FULL_BYTES:
            text = (
                f"{topic.name!r} in {topic.scope!r} fills the link from {summary.programs[link.sender]} to "
                f"{summary.programs[link.receiver]} with {size(round(topic.bytes_per_s))}/s: "
                f"{size(link.backlog_bytes)} wait, and {link.dropped:,} messages were dropped"
            )
            nodes = (link.sender, link.receiver)
            yield Finding("full_link", text, is_problem=True, scope=topic.scope, name=topic.name, nodes=nodes)


def unconnected(summary: Summary) -> Iterator[Finding]:
    strangers = {node: summary.peers.keys() - {node, *peers} for node, peers in summary.peers.items()}
    for topic in summary.topics:
        for node in topic.subscribers:
            publishers = sorted(strangers[node].intersection(topic.publishers))
            if publishers:
                strangers[node].difference_update(publishers)
                text = (
                    f"{summary.programs[node]} subscribes to {topic.name!r} in {topic.scope!r}, "
                    f"but is not connected to {_names_of(summary, publishers)}"
                )
                nodes = (node, *publishers)
                yield Finding("not_connected", text, is_problem=True, scope=topic.scope, name=topic.name, nodes=nodes)


# --- servers that are down, or keep crashing; tools/monitoring/server_faults.py has what the nodes report


def down_servers(summary: Summary) -> Iterator[Finding]:
    for down in summary.down_children:
        text = f"the server {down.child!r} of {down.supervisor!r} is down, because {WHY_DOWN[down.state]}"
        crashes = [each for classes in summary.crashes.values() for each in classes if each.child == down.child]
        if crashes:
            text += f". {_last_crash(min(crashes, key=lambda each: each.age_s))}"
        text += f". See the log of {summary.programs.get(down.node, down.node)}"
        yield Finding("server_down", text, is_problem=True, name=down.child, nodes=(down.node,))


def crashing_servers(summary: Summary) -> Iterator[Finding]:
    """One finding for each class. A few crashes are only a note, because supervisors exist for those."""
    by_server: dict[str, dict[str, ServerCrashes]] = {}
    for node, classes in summary.crashes.items():
        for crashes in classes:
            if crashes.recent_count:
                by_server.setdefault(crashes.server, {})[node] = crashes
    down = {each.child for each in summary.down_children}
    for server, by_node in by_server.items():
        if all(each.child in down for each in by_node.values()):  # ``down_servers`` has said it
            continue
        is_problem = any(each.recent_count >= CRASHES_MIN for each in by_node.values())
        count = sum(each.recent_count for each in by_node.values())
        last = min(by_node.values(), key=lambda each: each.age_s)
        text = (
            f"the server {server} {'keeps crashing' if is_problem else 'has crashed'} "
            f"on {_names_of(summary, by_node)}: "
            f"{'once' if count == 1 else f'{count:,} times'} in {WINDOW_S // 60} minutes. {_last_crash(last)}"
        )
        if last.is_by_message:
            text += ". To reject a message without a crash, declare the exception with @zc.call(raises=...)"
        yield Finding("crashing_server", text, is_problem=is_problem, name=last.topic, nodes=tuple(by_node))


def _last_crash(crashes: ServerCrashes) -> str:
    text = f"The last crash, {duration(crashes.age_s)} ago, was {crashes.cause}"
    if crashes.line is not None:
        text += f" at {crashes.line}"
    if crashes.topic is not None:
        text += f", on a message to {crashes.topic!r}"
    elif crashes.is_by_message:
        text += ", on a request"
    return text


# --- messages of stored queues that no program will handle unless somebody acts


def failed_messages(summary: Summary) -> Iterator[Finding]:
    for row in summary.stored_queues.rows:
        queue = row.queue
        if not queue.failed:
            continue
        text = f"the stored queue {queue.name!r} in {queue.scope!r} has given up on {_messages(queue.failed)}"
        if queue.error:
            text += f" ({queue.error})"
        if queue.is_ordered:
            text += ". It is ordered, so it has stopped"
        if row.store_file is None:
            text += ". To see, retry or drop failed messages, run this with the settings of your programs or --store"
            command = own_command("queues")
        else:
            text += ". To see, retry or drop failed messages, run"
            command = own_command("queues", "--store", row.store_file)
        nodes = tuple(row.members)
        yield Finding(
            "failed_messages", text, is_problem=True, scope=queue.scope, name=queue.name, nodes=nodes, command=command
        )


def failing_consumers(summary: Summary) -> Iterator[Finding]:
    for node, consumers in summary.stored_queues.consumers.items():
        for scope, queue in sorted({(each.scope, each.queue) for each in consumers if each.is_failing}):
            text = (
                f"{summary.programs.get(node, node)} fails every message of the stored queue {queue!r} in {scope!r}, "
                "so it leaves most retries to any other consumers. See its log, and restart it if the cause is in that "
                "program"
            )
            yield Finding("failing_consumer", text, is_problem=True, scope=scope, name=queue, nodes=(node,))


def backlogs_without_members(summary: Summary) -> Iterator[Finding]:
    """A node that has not answered with its count is missing from ``members``, but has named its consumers."""
    overview = summary.stored_queues
    consumed = {(each.scope, each.queue) for node in overview.uncounted for each in overview.consumers.get(node, ())}
    for row in overview.rows:
        queue = row.queue
        backlog = queue.waiting + queue.running  # a member that was killed leaves its messages running
        if (backlog or row.delayed or queue.failed) and not row.members and (queue.scope, queue.name) not in consumed:
            text = f"no program consumes the stored queue {queue.name!r} in {queue.scope!r}"
            text += _caveat(summary, queue.scope)
            if backlog:
                text += f". It has {_messages(backlog)}, and the oldest has waited for {duration(queue.oldest_s)}"
            elif row.delayed:
                text += f". It has {_messages(row.delayed)} with a delay"
            command = ""
            if row.store_file is not None and not queue.failed:  # the file may be of a program that has long ended
                text += ". To see or delete the queue, run"
                command = own_command("queues", "--store", row.store_file)
            yield Finding(
                "no_member", text, is_problem=True, scope=queue.scope, name=queue.name, nodes=(), command=command
            )


def unmatched_messages(summary: Summary) -> Iterator[Finding]:
    overview = summary.stored_queues
    examples = [f"{topic!r} in {scope!r}" for scope, topic in overview.unmatched_topics]
    if examples:
        text = (
            f"no stored queue has matched {_messages(overview.unmatched)}, such as {listed(examples[:NAMES_MAX])}. "
            "Is the topic mistyped, or has its consumer never run?"
        )
        yield Finding("unmatched_messages", text, is_problem=True, nodes=())


def bypassed_queues(summary: Summary) -> Iterator[Finding]:
    """If the topic has subscribers or is retained, ``publish`` may be what was meant."""
    for topic in summary.topics:
        if topic.bypassers:
            text = (
                f"the stored queue {min(topic.stored_queues)!r} does not get {topic.name!r} in {topic.scope!r} from "
                f"{_names_of(summary, topic.bypassers)}, because publish() stores nothing. Was enqueue() meant?"
            )
            is_lost = not (topic.subscribers or topic.is_retained)
            nodes = tuple(topic.bypassers)
            yield Finding("bypassed_queue", text, is_problem=is_lost, scope=topic.scope, name=topic.name, nodes=nodes)


def uncounted_queues(summary: Summary) -> Iterator[Finding]:
    for node, problem in summary.stored_queues.uncounted.items():
        state = f"cannot count the stored queues: {problem}" if problem else "is still counting the stored queues"
        text = f"{summary.programs.get(node, node)} {state}"
        yield Finding("uncounted_queues", text, is_problem=bool(problem), nodes=(node,))
    for text in summary.stored_queues.unknown.values():
        yield Finding("unknown_queues", text, is_problem=False, nodes=())


def _messages(count: int) -> str:
    return "1 message" if count == 1 else f"{capped_count(count, QUEUE_COUNT_MAX)} messages"


# --- served functions and the handlers of ``bus.on`` that are missing, hang, fail or time out


def unserved(summary: Summary) -> Iterator[Finding]:
    served = [each for each in summary.services if each.servers][:COMPARED_MAX]
    unserved = [each for each in summary.services if not each.servers]
    for service in sorted(unserved, key=lambda each: each.idle_s or 0.0)[:FINDINGS_MAX]:
        text = (
            f"nobody serves {service.name!r} in {service.scope!r}{_caveat(summary, service.scope)}; "
            f"requested by {_names_of(summary, service.callers)}"
        )
        scores = [similarity(service.name, each.name) for each in served]
        if max(scores, default=0.0) >= SIMILAR:
            similar = served[scores.index(max(scores))]
            text += f". The most similar service is {similar.name!r} in {similar.scope!r}"
        is_recent = (service.idle_s or 0.0) < RECENT_S
        nodes = tuple(service.callers)
        yield Finding("no_server", text, is_problem=is_recent, scope=service.scope, name=service.name, nodes=nodes)


def failing_services(summary: Summary) -> Iterator[Finding]:
    for service in summary.services:
        if service.newly_failed:
            text = (
                f"requests to {service.name!r} in {service.scope!r} raise, or have arguments of the wrong type "
                f"({service.failed:,} so far): see the log of {_names_of(summary, service.servers)}"
            )
            nodes = tuple(service.servers)
            yield Finding(
                "failing_service", text, is_problem=False, scope=service.scope, name=service.name, nodes=nodes
            )


def failing_handlers(summary: Summary) -> Iterator[Finding]:
    for each in summary.subscriptions:
        if each.newly_failed:
            text = (
                f"the handler of {_topics_of([each])} in {each.scope!r} raises ({each.failed:,} times so far): "
                f"see the log of {summary.programs[each.node]}"
            )
            nodes = (each.node,)
            yield Finding("failing_handler", text, is_problem=False, scope=each.scope, name=each.now.topic, nodes=nodes)


def hung_functions(summary: Summary) -> Iterator[Finding]:
    for row in summary.hangs:
        hang = row.hang
        is_certain = hang.evidence != LONG
        is_service = hang.subscription is None
        text = (
            f"{summary.programs[row.node]} {'hangs' if is_certain else 'may hang'} in "
            f"{'the service' if is_service else 'the handler of'} {hang.name!r} in {row.scope!r}: "
            f"a call has run for {duration(hang.age_s)}"
        )
        if hang.line is not None:
            text += f", and is at {hang.line}"
        text += f". {_evidence(hang)}"
        if hang.waiting:
            text += f". {'Requests' if is_service else 'Messages'} that wait behind it: {hang.waiting:,}"
        if stalls := summary.stalls.get(row.node):  # still a problem, because such waits may form a cycle
            text += f". Its program is waiting to publish {stalls[0].topic!r}, which may be the cause"
        kind: Kind = "hung_service" if is_service else "hung_handler"
        if not is_certain:
            kind = "long_call"
        yield Finding(kind, text, is_problem=is_certain, scope=row.scope, name=hang.name, nodes=(row.node,))


def _evidence(hang: Hang) -> str:
    if hang.evidence == "abandoned":
        return "Its caller has given up"
    if hang.longest_s is None:
        return "No call has ended yet"
    return f"The longest so far took {short_duration(hang.longest_s)}"


def timeouts(summary: Summary) -> Iterator[Finding]:
    """Report the services that neither hang nor lack a server, which have their own findings."""
    hung = {(each.scope, each.hang.name) for each in summary.hangs if each.hang.evidence == "abandoned"}
    for service in summary.services:
        age_s = service.timeout_age_s
        if age_s is None or age_s >= RECENT_S or not service.servers or (service.scope, service.name) in hung:
            continue
        count = sum(service.timeouts.values())
        text = (
            f"requests of {_names_of(summary, service.timeouts)} to {service.name!r} in {service.scope!r} have timed "
            f"out ({count:,} so far), the last {duration(age_s)} ago"
        )
        if service.mean_s is not None:
            text += f". A request takes {short_duration(service.mean_s)} at {_names_of(summary, service.servers)}"
        is_problem = count >= TIMEOUTS_MIN and age_s < TIMEOUTS_RECENT_S
        nodes = tuple(dict.fromkeys([*service.servers, *service.timeouts]))
        yield Finding("timeouts", text, is_problem=is_problem, scope=service.scope, name=service.name, nodes=nodes)


# --- publishers that are gone, wait for their subscribers, or have fallen silent


def dead_publishers(summary: Summary) -> Iterator[Finding]:
    for topic in summary.topics:
        if topic.gone and topic.subscribers and not topic.publishers:
            text = (
                f"{summary.programs[topic.gone[0]]}, the publisher of {topic.name!r} in {topic.scope!r}, is gone. "
                f"Its last message was {duration(topic.idle_s)} ago; "
                f"still subscribed: {_names_of(summary, topic.subscribers)}"
            )
            if topic.successor is not None:
                text += f". A new {summary.programs[topic.successor]} runs, but has not published it yet"
            is_early = _all_have_unread_messages(summary, topic)
            if is_early:
                text += ". Its subscribers still have messages to read"
            is_missed = _is_missed(topic) and not is_early
            nodes = (topic.gone[0],)
            yield Finding("dead_publisher", text, is_problem=is_missed, scope=topic.scope, name=topic.name, nodes=nodes)


def _all_have_unread_messages(summary: Summary, topic: TopicRow) -> bool:
    """That is usual in a job, whose first stage ends before the others. A queue group counts as one subscriber."""
    rows = [each for each in summary.subscriptions if each.scope == topic.scope and topic.name in each.topics]
    busy = [each for each in rows if each.now.backlog and not each.now.latest]
    busy_queues = {each.now.queue for each in busy} - {None}
    return all(each in busy or each.now.queue in busy_queues for each in rows)


def _is_missed(topic: TopicRow) -> bool:
    """Whether the topic's publisher was meant to keep running, unlike a short script or the command ``pub``."""
    if topic.successor is not None or all(label_of(node) == "pub" for node in topic.gone):
        return False
    return topic.count >= REGULAR_COUNT and topic.gone_span_s >= REGULAR_S


def waiting_publishers(summary: Summary) -> Iterator[Finding]:
    """A wait for room is only a note, because a task may take long."""
    for node, stalls in summary.stalls.items():
        for scope, topic, awaited, has_subscribers, waited_s in stalls:
            text = (
                f"{summary.programs[node]} has waited {duration(waited_s)} to publish {topic!r} in {scope!r}: "
                f"it needs {awaited}"
            )
            if awaited.startswith(ORDINARY_SUBSCRIPTION):
                text += ". If that subscriber may skip messages, subscribe with latest=True"
            is_problem = not has_subscribers
            yield Finding("waiting_publisher", text, is_problem=is_problem, scope=scope, name=topic, nodes=(node,))


def silent_publishers(summary: Summary) -> Iterator[Finding]:
    """One finding for each program, because a loop that hangs silences all its topics. Its work may also be done."""
    groups: dict[tuple[str, str], list[TopicRow]] = {}
    for topic in summary.topics:
        for node in topic.silences if topic.subscribers else ():
            if node not in summary.stalls:  # ``waiting_publishers`` says why a waiting program is silent
                groups.setdefault((topic.scope, node), []).append(topic)
    for (scope, node), topics in groups.items():
        fastest = max((each.silences[node] for each in topics), key=lambda each: each.per_s)
        rate = f"{fastest.per_s:,.0f}" if fastest.per_s >= 10 else f"{fastest.per_s:.2g}"
        text = (
            f"{summary.programs[node]} has fallen silent: it published {fastest.name!r} in {scope!r} "
            f"{rate} times a second, but not in the last {duration(fastest.idle_s)}"
        )
        others = [repr(each.name) for each in topics if each.name != fastest.name]
        if others:
            text += f". It has also stopped publishing {listed(others, NAMES_MAX)}"
        yield Finding("silent_publisher", text, is_problem=False, scope=scope, name=fastest.name, nodes=(node,))


# --- subscribers that are slow or late, do not read, have had gaps, or get values of the wrong type
#
# Rule: a backlog has one finding. A handler that hangs comes first, then that nobody reads, then that the reader is
# slow.


def wrong_types(summary: Summary) -> Iterator[Finding]:
    for each in summary.subscriptions:
        last = each.now.rejection
        if last is not None:
            text = (
                f"{summary.programs[each.node]} skips messages of the wrong type ({each.now.rejected:,} so far). "
                f"The last came from {summary.programs[last.publisher]} to {last.topic!r} in {each.scope!r}, "
                f"{duration(last.age_s)} ago: {last.problem}"
            )
            nodes = (each.node, last.publisher)
            is_recent = last.age_s < RECENT_S
            yield Finding("wrong_type", text, is_problem=is_recent, scope=each.scope, name=last.topic, nodes=nodes)


def late_subscribers(summary: Summary) -> Iterator[Finding]:
    topics = {(each.scope, each.name): each for each in summary.topics}
    for each in summary.subscriptions:
        if each.now.received != 0 or each.now.missed or each.now.queue is not None:
            continue
        matched = [topics[each.scope, name] for name in each.topics]
        last = min(matched, key=lambda topic: topic.idle_s, default=None)
        if last is not None and last.publishers and last.per_s == 0:
            text = (
                f"the subscription of {summary.programs[each.node]} to {_topics_of([each])} in {each.scope!r} has "
                f"got nothing, because the last message was {duration(last.idle_s)} ago, probably before it began"
            )
            nodes = (each.node,)
            yield Finding("late_subscriber", text, is_problem=False, scope=each.scope, name=each.now.topic, nodes=nodes)


def slow_subscribers(summary: Summary) -> Iterator[Finding]:
    """A subscription that only makes its publishers wait is working as intended, so that is a note."""
    for each in filter(_is_slow, _without_hangs(summary)):
        if _is_unread(each):
            continue
        now = each.now
        is_problem = each.may_drop or (each.before is not None and now.dropped > each.before.dropped)
        program = summary.programs[each.node]
        subject = f"{_topics_of([each])} in {each.scope!r}"
        backlog = f"{now.backlog:,} messages ({size(now.backlog_bytes)}) wait"
        if is_problem:
            text = f"{program} reads {subject} too slowly: {backlog}, and {now.dropped:,} were dropped"
        else:
            text = f"{program} is behind in {subject}: {backlog}. Their publishers wait for room, so none is dropped"
        nodes = (each.node,)
        yield Finding("slow_subscriber", text, is_problem=is_problem, scope=each.scope, name=now.topic, nodes=nodes)


def unread_subscriptions(summary: Summary) -> Iterator[Finding]:
    """One finding for each scope."""
    groups: dict[str, list[SubscriptionRow]] = {}
    for each in filter(_is_unread, _without_hangs(summary)):
        groups.setdefault(each.scope, []).append(each)
    for scope, rows in groups.items():
        nodes = tuple(sorted({each.node for each in rows}))
        which = "the subscription" if len(rows) == 1 else f"{len(rows):,} subscriptions"
        text = f"nobody reads {which} of {_names_of(summary, nodes)} to {_topics_of(rows)} in {scope!r}: "
        text += f"{sum(each.now.backlog for each in rows):,} messages wait"
        times_s = [each.unread_s for each in rows if each.unread_s is not None]
        if times_s:
            text += f", for up to {duration(max(times_s))}"
        text += f", and {sum(each.now.dropped for each in rows):,} were dropped"
        yield Finding("unread_subscriptions", text, is_problem=True, scope=scope, name=rows[0].now.topic, nodes=nodes)


def _without_hangs(summary: Summary) -> list[SubscriptionRow]:
    hung = {(each.node, each.hang.subscription) for each in summary.hangs}
    return [each for each in summary.subscriptions if (each.node, each.now.number) not in hung]


def _is_unread(row: SubscriptionRow) -> bool:
    """Whether nothing was ever taken from the backlog, or nothing for long. With ``latest``, that is a valid use."""
    now = row.now
    is_handler = row.failed is not None
    if now.received is None or now.latest or is_handler:
        return False
    if now.backlog + now.dropped >= now.received and _is_slow(row):
        return True
    return now.queue is None and row.unread_s is not None and row.unread_s >= UNREAD_S  # a queue has long jobs


def _is_slow(row: SubscriptionRow) -> bool:
    """Whether the subscription loses messages, or some have waited for the whole interval."""
    now = row.now
    before = row.before
    if before is None:
        return False
    if now.received is None or before.received is None:
        return now.dropped > 0 or min(before.backlog, now.backlog) >= MAILBOX_MIN
    if now.dropped > before.dropped:
        return True
    return not now.latest and now.backlog >= BACKLOG_MIN and now.backlog > now.received - before.received


def gaps(summary: Summary) -> Iterator[Finding]:
    """One finding for each program, because a cut hits all its subscriptions."""
    groups: dict[tuple[str, str], list[tuple[SubscriptionRow, Gaps]]] = {}
    for row in summary.subscriptions:
        for each in row.gaps or ():
            is_explained = each.cause == "slow" and (_is_slow(row) or _is_unread(row))
            if each.age_s < GAPS_NOTED_S and not is_explained:
                groups.setdefault((row.node, row.scope), []).append((row, each))
    for group in groups.values():
        yield _explain_gaps(summary, sorted(group, key=lambda each: each[1].age_s))


def _explain_gaps(summary: Summary, group: list[tuple[SubscriptionRow, Gaps]]) -> Finding:
    """``group`` has the latest first."""
    row, last = group[0]
    rows = [each for each, _ in group]
    count = sum(each.count for _, each in group)
    unknown_count = sum(each.unknown_count for _, each in group)
    lost = sum(each.lost for _, each in group)
    text = f"{summary.programs[row.node]} has had {'a gap' if count == 1 else f'{count:,} gaps'}"
    if unknown_count == count:
        text += " of unknown size"
    elif unknown_count:
        text += f", {unknown_count:,} of unknown size,"
    text += f" in {_topics_of(rows)} in {row.scope!r}"
    if lost:
        text += f", and has lost at least {lost:,} {'message' if lost == 1 else 'messages'}"
    reasons = list(dict.fromkeys(_reason(summary, *each) for each in group))
    text += f". {'That' if count == 1 else 'The last'} was {duration(last.age_s)} ago, because {reasons[0]}"
    if len(reasons) > 1:
        text += f". Before that, {listed(reasons[1:], NAMES_MAX)}"
    is_problem = any(_is_recent_loss(*each) for each in group)
    return Finding("gaps", text, is_problem=is_problem, scope=row.scope, name=row.now.topic, nodes=(row.node,))


def _reason(summary: Summary, row: SubscriptionRow, gaps: Gaps) -> str:
    if row.now.queue is not None and gaps.publisher is None and gaps.cause in MEMBER_CAUSES:
        return f"another member of the queue {row.now.queue!r}, or a publisher, was lost and may have held messages"
    publisher = "a publisher" if gaps.publisher is None else summary.programs[gaps.publisher]
    if row.now.queue is not None and gaps.cause == "lost":  # messages for a queue group are never sent again
        return f"a consumer of {row.now.queue!r} was lost with messages from {publisher}, or none could take them"
    return CAUSES.get(gaps.cause, "messages of {} were lost").format(publisher)  # a later release may have more causes


def _is_recent_loss(row: SubscriptionRow, gaps: Gaps) -> bool:
    """A crash may have lost nothing, and has a finding of its own until the publisher is back."""
    has_lost = gaps.cause != "crashed" or gaps.lost > 0
    return has_lost and gaps.age_s < RECENT_S and not row.now.latest


# --- topics that nobody hears and subscriptions that match nothing, and the typing errors that may explain them


def unheard_topics(summary: Summary) -> Iterator[Finding]:
    unheard = [each for each in summary.topics if _is_unheard(summary, each)]
    for rank, topic in enumerate(unheard):
        nodes = tuple(topic.publishers)
        text = (
            f"nobody hears {topic.name!r} in {topic.scope!r} from {_names_of(summary, topic.publishers)}"
            f"{_caveat(summary, topic.scope)}"
        )
        meant_scope = _meant_scope(summary, topic.scope)
        meant = _meant_subscription(summary, topic) if rank < FINDINGS_MAX else None
        if meant_scope is not None:
            text += f". Is the scope mistyped? More programs use {meant_scope!r}"
            yield Finding("mistyped_scope", text, is_problem=True, scope=topic.scope, name=topic.name, nodes=nodes)
        elif meant is not None:
            text += f". Is the topic mistyped? {summary.programs[meant.node]} subscribes to {meant.now.topic!r}"
            yield Finding("mistyped_topic", text, is_problem=True, scope=topic.scope, name=topic.name, nodes=nodes)
        else:
            yield Finding("no_subscriber", text, is_problem=False, scope=topic.scope, name=topic.name, nodes=nodes)


def _is_unheard(summary: Summary, topic: TopicRow) -> bool:
    if topic.scope in summary.partial_scopes and any(topic.received_per_s.values()):
        return False  # its subscription may be one of those that are not listed
    if all(node in summary.stored_queues.uncounted for node in topic.publishers):
        return False  # a stored queue may match it
    return bool(topic.publishers) and not (topic.subscribers or topic.stored_queues or topic.is_retained)


def _meant_subscription(summary: Summary, unheard: TopicRow) -> SubscriptionRow | None:
    """Return a subscription with almost that name, which only other programs publish to.

    One that nobody publishes to has its own finding. A program that publishes under both names means both.
    """
    publishers = {each.name: each.publishers for each in summary.topics if each.scope == unheard.scope}
    matched = [each for each in _filters(summary) if each.scope == unheard.scope and each.topics]
    for each in matched[:COMPARED_MAX]:
        if _may_mean(each.now.topic, [unheard]):
            senders = {node for name in each.topics for node in publishers[name]}
            if senders and senders.isdisjoint(unheard.publishers):
                return each
    return None


def unmatched_subscriptions(summary: Summary) -> Iterator[Finding]:
    """The subscriptions that have got nothing, or only what a publisher sent before it ended."""
    published = {(each.scope, each.name) for each in summary.topics if each.publishers}
    groups: dict[tuple[str, str, bool], list[SubscriptionRow]] = {}
    for each in _filters(summary):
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
    return any(is_mistyped(filled(wanted, each.name), each.name) for each in topics)


def _explain_unmatched(summary: Summary, group: Sequence[SubscriptionRow]) -> Finding:
    scope = group[0].scope
    wanted = group[0].now.topic
    nodes = tuple(sorted({each.node for each in group}))
    text = (
        f"the subscription of {_names_of(summary, nodes)} to {wanted!r} in {scope!r} matches nothing that a running "
        f"program has published{_caveat(summary, scope)}"
    )
    prefix = wanted.rstrip(".*") + "."
    for each in summary.topics[:COMPARED_MAX]:
        if each.scope == scope and each.publishers and not each.subscribers and each.name.startswith(prefix):
            text += f". The pattern {prefix + REST!r} would match {each.name!r}. Is the topic mistyped?"
            is_problem = wanted.startswith(prefix)
            return Finding("mistyped_topic", text, is_problem=is_problem, scope=scope, name=wanted, nodes=nodes)
    topic = _most_similar(summary, group[0])
    meant = _meant_scope(summary, scope)
    if topic is not None:
        text += f". The most similar topic is {topic.name!r} in {topic.scope!r}"
        text += f", from {_names_of(summary, topic.publishers)}"
        if topic.scope == scope and is_mistyped(filled(wanted, topic.name), topic.name):
            text += ". Is the topic mistyped?"
            return Finding("mistyped_topic", text, is_problem=True, scope=scope, name=wanted, nodes=nodes)
        if topic.scope != scope and is_mistyped(scope, topic.scope):
            text += ". Is the scope mistyped?"
            return Finding("mistyped_scope", text, is_problem=True, scope=scope, name=wanted, nodes=nodes)
    if meant is not None:
        text += f". Is the scope mistyped? More programs use {meant!r}"
        return Finding("mistyped_scope", text, is_problem=True, scope=scope, name=wanted, nodes=nodes)
    return Finding("no_publisher", text, is_problem=False, scope=scope, name=wanted, nodes=nodes)


def _most_similar(summary: Summary, row: SubscriptionRow) -> TopicRow | None:
    def score(topic: TopicRow) -> tuple[float, float]:
        return similarity(filled(row.now.topic, topic.name), topic.name), similarity(row.scope, topic.scope)

    published = [each for each in summary.topics if each.publishers]
    best = max(published[:COMPARED_MAX], key=score, default=None)
    if best is None or score(best)[0] < SIMILAR:
        return None
    return best


def _meant_scope(summary: Summary, scope: str) -> str | None:
    """Return a scope with almost the same name, which more programs use, and none of this one's."""
    nodes = set(summary.scopes[scope])
    for other, others in summary.scopes.items():
        if len(others) > len(nodes) and nodes.isdisjoint(others) and is_mistyped(scope, other):
            return other
    return None


def _filters(summary: Summary) -> list[SubscriptionRow]:
    return [each for row in summary.subscriptions for each in row.by_filter()]


# --- similarity of names, by which a finding suggests the one that a typing error has missed


def filled(pattern: str, topic: str) -> str:
    """Return ``pattern`` with the tokens of ``topic`` in place of its wildcards."""
    tokens = topic.split(".")
    filled = pattern.split(".")
    for index, token in enumerate(filled[: len(tokens)]):
        if token == ONE:
            filled[index] = tokens[index]
        elif token == REST:
            filled[index] = ".".join(tokens[index:])
    return ".".join(filled)


def is_mistyped(first: str, second: str) -> bool:
    """Names with different numbers, such as those of two rooms, are meant to differ."""
    if re.findall(r"\d+", first) != re.findall(r"\d+", second):
        return False
    first_words = re.split(r"[\W_]+", first)
    second_words = re.split(r"[\W_]+", second)
    if len(first_words) != len(second_words):
        return "".join(first_words).lower() == "".join(second_words).lower()
    pairs = zip(first_words, second_words, strict=True)
    return all(_is_one_slip(one.lower(), other.lower()) and similarity(one, other) >= MISTYPED for one, other in pairs)


def _is_one_slip(first: str, second: str) -> bool:
    """At most one letter is wrong, missing, added or swapped. So ``unlocked`` is no slip for ``locked``."""
    while first and first[0] == second[:1]:
        first = first[1:]
        second = second[1:]
    is_swapped = first[:2] == second[1::-1] and first[2:] == second[2:]
    return is_swapped or first[1:] in (second, second[1:]) or first == second[1:]


@lru_cache(maxsize=4 * FINDINGS_MAX * COMPARED_MAX)  # the dashboard compares the same names at each poll
def similarity(first: str, second: str) -> float:
    if first == second:
        return 1.0
    return SequenceMatcher(None, first[-COMPARED_LENGTH_MAX:].lower(), second[-COMPARED_LENGTH_MAX:].lower()).ratio()


# --- all checks


CHECKS = (
    unreached_nodes,
    down_servers,
    crashing_servers,
    uncounted_queues,
    failed_messages,
    failing_consumers,
    backlogs_without_members,
    unmatched_messages,
    bypassed_queues,
    hung_functions,
    waiting_publishers,
    full_links,
    wrong_types,
    unread_subscriptions,
    slow_subscribers,
    dead_publishers,
    silent_publishers,
    gaps,
    unconnected,
    unserved,
    timeouts,
    failing_services,
    failing_handlers,
    unmatched_subscriptions,
    late_subscribers,
    unheard_topics,
)


def findings(summary: Summary) -> list[Finding]:
    """Return what is wrong or unusual, the problems first."""
    found = list(silent_nodes(summary))
    for check in CHECKS:
        found += _problems_first(check(summary))[:FINDINGS_MAX]
    return _problems_first(found)


def verdict(found: Sequence[Finding]) -> Literal["problem", "attention", "well"]:
    """Return "well" if no finding would be in the dashboard's headline."""
    if any(each.is_problem for each in found):
        return "problem"
    return "attention" if any(each.needs_attention for each in found) else "well"


def _problems_first(found: Iterable[Finding]) -> list[Finding]:
    return sorted(found, key=lambda each: not each.is_problem)
