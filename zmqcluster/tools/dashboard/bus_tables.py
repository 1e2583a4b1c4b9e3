"""The tables of the services of a bus, and of its subscriptions that have had gaps."""

from __future__ import annotations

from zmqcluster.support.shown_text import printable
from zmqcluster.tools.dashboard.view import ServiceLine, SubscriptionLine
from zmqcluster.tools.monitoring.text_table import listed, short_duration
from zmqcluster.tools.monitoring.traffic.hangs import LONG
from zmqcluster.tools.monitoring.traffic.rows import Summary

__all__ = ["gap_lines", "service_lines"]

TOPICS_MAX = 3  # in the name of a subscription


def service_lines(summary: Summary) -> list[ServiceLine]:
    """Return the services: those that hang or have had timeouts first, then the busiest."""
    hung = {
        (each.scope, each.hang.name)
        for each in summary.hangs
        if each.hang.subscription is None and each.hang.evidence != LONG
    }
    # Only the magnitude of the rate counts, so that the lines keep their places.
    busiest = sorted(summary.services, key=lambda each: (-int(each.per_s).bit_length(), each.name))
    lines = [
        ServiceLine(
            printable(each.scope),
            printable(each.name),
            short_duration(each.mean_s),
            short_duration(each.p99_s),
            each.running,
            each.backlog,
            each.failed,
            timeouts=sum(each.timeouts.values()),
            is_hung=(each.scope, each.name) in hung,
        )
        for each in busiest
    ]
    return sorted(lines, key=lambda each: (not each.is_hung, not each.timeouts))


def gap_lines(summary: Summary) -> list[SubscriptionLine]:
    """Return the subscriptions that have had gaps, the latest first."""
    lines = [
        SubscriptionLine(
            printable(row.scope),
            printable(listed([each.topic for each in row.filters], TOPICS_MAX)),
            row.node,
            lost=row.now.dropped + row.now.missed,
            gaps_count=sum(each.count for each in row.gaps),
            unknown_count=sum(each.unknown_count for each in row.gaps),
            age_s=round(row.gaps[0].age_s),
            cause=printable(row.gaps[0].cause),
        )
        for row in summary.subscriptions
        if row.gaps
    ]
    return sorted(lines, key=lambda each: (each.age_s, each.scope, each.name))
