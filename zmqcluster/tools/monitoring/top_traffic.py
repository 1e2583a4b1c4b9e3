"""The lines of ``top`` about what a node subscribes to, publishes, serves and requests."""

from collections import Counter
from collections.abc import Iterator

from zmqcluster.tools.monitoring.text_table import duration, listed, size
from zmqcluster.tools.monitoring.traffic.details import Details, Hang, ScopeDetails, SubscriptionDetails
from zmqcluster.tools.monitoring.traffic.hangs import LONG
from zmqcluster.tools.monitoring.traffic.report import NodeTraffic, ScopeTraffic, Subscribed

SCOPES_SHOWN = 5
LINES_SHOWN = 5  # of each kind, in each scope


def traffic_lines(traffic: NodeTraffic, all_details: Details) -> Iterator[str]:
    """Yield the lines, not yet escaped. Scopes with hangs, losses or a backlog come first."""
    scopes = [(each, all_details[each.scope]) for each in traffic.scopes]
    scopes.sort(key=lambda each: (len(each[1].hangs), _unread_count(each[0])), reverse=True)
    for scope, details in scopes[:SCOPES_SHOWN]:
        yield f"  scope {scope.scope!r}"
        for kind in (
            map(_hang, details.hangs),
            _subscriptions(scope, details),
            _published(scope),
            _served(scope, details),
            _requested(scope, details),
        ):
            lines = list(kind)
            for line in lines[:LINES_SHOWN]:
                yield f"    {line}"
            if len(lines) > LINES_SHOWN:
                yield "    ... and more: see the command topics"
    if len(scopes) > SCOPES_SHOWN:
        yield "  ... and more scopes: see the command topics"


def _unread_count(scope: ScopeTraffic) -> int:
    return sum(each.backlog + each.dropped + each.missed + each.rejected for each in scope.subscribed)


def _hang(hang: Hang) -> str:
    function = "the service" if hang.subscription is None else "the handler of"
    text = f"{'may hang' if hang.evidence == LONG else 'hangs'} in {function} {hang.name!r} for {duration(hang.age_s)}"
    return text if hang.line is None else f"{text}, at {hang.line}"


def _subscriptions(scope: ScopeTraffic, details: ScopeDetails) -> Iterator[str]:
    by_number = {each.number: each for each in details.subscriptions}
    for each in scope.subscribed:
        yield _subscription(each, by_number.get(each.number, SubscriptionDetails(each.number)))


def _subscription(subscribed: Subscribed, details: SubscriptionDetails) -> str:
    topics = [subscribed.topic, *(topic for topic, _ in details.further_filters)]
    title = f"subscribes to {listed([*map(repr, topics)], LINES_SHOWN)}"
    if subscribed.queue is not None:
        title += f" in the queue {subscribed.queue!r}"
    if subscribed.latest:
        title += " (latest only)"
    parts = []
    if subscribed.received is not None:
        parts.append(f"{subscribed.received:,} received")
    parts.append(f"{subscribed.backlog:,} waiting ({size(subscribed.backlog_bytes)})")
    losses = {
        "dropped": subscribed.dropped,
        "lost on the way": subscribed.missed,
        "of the wrong type": subscribed.rejected,
    }
    parts += [f"{count:,} {label}" for label, count in losses.items() if count]
    unknown_count = sum(each.unknown_count for each in details.gaps)
    if unknown_count:
        parts.append(f"{unknown_count:,} {'gap' if unknown_count == 1 else 'gaps'} of unknown size")
    return f"{title}: {', '.join(parts)}"


def _published(scope: ScopeTraffic) -> Iterator[str]:
    for each in scope.published:
        total = f"{each.count:,} so far ({size(each.size_bytes)})"
        yield f"publishes {each.name!r}: {total}, the last {duration(each.idle_s)} ago"


def _served(scope: ScopeTraffic, details: ScopeDetails) -> Iterator[str]:
    """The details list the servers in the same order."""
    for each, server in zip(scope.served, details.servers, strict=False):
        parts = []
        if server.running:
            parts.append(f"{server.running:,} running (the oldest for {duration(server.oldest_s)})")
        if each.backlog or not parts:
            parts.append(f"{each.backlog:,} waiting")
        yield f"serves {each.name!r}: {', '.join(parts)}, {each.failed:,} failed"


def _requested(scope: ScopeTraffic, details: ScopeDetails) -> Iterator[str]:
    sent: Counter[str] = Counter()
    for each in scope.requested:
        if each.node:
            sent[each.name] += each.count
        else:
            yield f"requests {each.name!r}: found no server {duration(each.idle_s)} ago"
    for name, count in sent.most_common():
        timeouts = sum(each.count for each in details.timeouts if each.name == name)
        yield f"requests {name!r}: {count:,} so far" + (f", {timeouts:,} timed out" if timeouts else "")
