"""The lines of ``top`` about what a node subscribes to, publishes, serves and requests."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from zmqcluster.monitoring.text_table import duration, size
from zmqcluster.monitoring.traffic.report import NodeTraffic, ScopeTraffic, Subscribed

__all__ = ["traffic_lines"]

SCOPES_SHOWN = 5
LINES_SHOWN = 5  # of each kind, in each scope


def traffic_lines(traffic: NodeTraffic) -> Iterator[str]:
    """Yield the lines, not yet escaped. Scopes with losses or a backlog come first."""
    scopes = sorted(traffic.scopes, key=_unread_count, reverse=True)
    for scope in scopes[:SCOPES_SHOWN]:
        yield f"  scope {scope.scope!r}"
        for kind in (map(_subscription, scope.subscribed), _published(scope), _served(scope), _requested(scope)):
            lines = list(kind)
            for line in lines[:LINES_SHOWN]:
                yield f"    {line}"
            if len(lines) > LINES_SHOWN:
                yield "    ... and more: see the command topics"
    if len(scopes) > SCOPES_SHOWN:
        yield "  ... and more scopes: see the command topics"


def _unread_count(scope: ScopeTraffic) -> int:
    return sum(each.backlog + each.dropped + each.missed + each.rejected for each in scope.subscribed)


def _subscription(subscribed: Subscribed) -> str:
    title = f"subscribes to {subscribed.topic!r}"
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
    return f"{title}: {', '.join(parts)}"


def _published(scope: ScopeTraffic) -> Iterator[str]:
    for each in scope.published:
        total = f"{each.count:,} so far ({size(each.size_bytes)})"
        yield f"publishes {each.name!r}: {total}, the last {duration(each.idle_s)} ago"


def _served(scope: ScopeTraffic) -> Iterator[str]:
    for each in scope.served:
        yield f"serves {each.name!r}: {each.backlog:,} waiting, {each.failed:,} failed"


def _requested(scope: ScopeTraffic) -> Iterator[str]:
    sent: Counter[str] = Counter()
    for each in scope.requested:
        if each.node:
            sent[each.name] += each.count
        else:
            yield f"requests {each.name!r}: found no server {duration(each.idle_s)} ago"
    for name, count in sent.most_common():
        yield f"requests {name!r}: {count:,} so far"
