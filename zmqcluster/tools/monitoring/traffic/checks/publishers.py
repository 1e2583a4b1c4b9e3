"""Publishers that are gone, wait for their subscribers, or have fallen silent."""

from collections.abc import Iterator

from zmqcluster.tools.monitoring.text_table import duration, listed
from zmqcluster.tools.monitoring.traffic.checks.finding import NAMES_MAX, Finding, names_of
from zmqcluster.tools.monitoring.traffic.program_names import label_of
from zmqcluster.tools.monitoring.traffic.rows import Summary, TopicRow

REGULAR_COUNT = 3  # a publisher of fewer messages was probably meant to end
REGULAR_S = 0.5  # and so was one of a single burst
ORDINARY_SUBSCRIPTION = "room in the subscription of"  # as the nodes of all releases say it


def dead_publishers(summary: Summary) -> Iterator[Finding]:
    for topic in summary.topics:
        if topic.gone and topic.subscribers and not topic.publishers:
            text = (
                f"{summary.programs[topic.gone[0]]}, the publisher of {topic.name!r} in {topic.scope!r}, is gone. "
                f"Its last message was {duration(topic.idle_s)} ago; "
                f"still subscribed: {names_of(summary, topic.subscribers)}"
            )
            if topic.successor is not None:
                text += f". A new {summary.programs[topic.successor]} runs, but has not published it yet"
            is_missed = _is_missed(topic)
            nodes = (topic.gone[0],)
            yield Finding("dead_publisher", text, is_problem=is_missed, scope=topic.scope, name=topic.name, nodes=nodes)


def _is_missed(topic: TopicRow) -> bool:
    """Its publisher was meant to keep running, unlike a short script or the command ``pub``."""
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
    """One for each program, because a loop that hangs silences all its topics. Its work may also be done."""
    groups: dict[tuple[str, str], list[TopicRow]] = {}
    for topic in summary.topics:
        for node in topic.silences if topic.subscribers else ():
            if node not in summary.stalls:  # which says why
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
