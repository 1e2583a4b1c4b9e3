"""Topics that nobody hears and subscriptions that match nothing, and the typing errors that may explain them."""

from collections.abc import Iterable, Iterator, Sequence

from zmqcluster.runtime.broadcasts.protocol.patterns import REST
from zmqcluster.tools.monitoring.traffic.checks.finding import FINDINGS_MAX, Finding, caveat, names_of
from zmqcluster.tools.monitoring.traffic.checks.similarity import COMPARED_MAX, SIMILAR, filled, is_mistyped, similarity
from zmqcluster.tools.monitoring.traffic.rows import SubscriptionRow, Summary, TopicRow


def unheard_topics(summary: Summary) -> Iterator[Finding]:
    unheard = [each for each in summary.topics if _is_unheard(summary, each)]
    for rank, topic in enumerate(unheard):
        nodes = tuple(topic.publishers)
        text = (
            f"nobody hears {topic.name!r} in {topic.scope!r} from {names_of(summary, topic.publishers)}"
            f"{caveat(summary, topic.scope)}"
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
        f"the subscription of {names_of(summary, nodes)} to {wanted!r} in {scope!r} matches nothing that a running "
        f"program has published{caveat(summary, scope)}"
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
        text += f", from {names_of(summary, topic.publishers)}"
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
