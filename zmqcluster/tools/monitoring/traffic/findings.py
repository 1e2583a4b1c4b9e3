"""The likely mistakes in the traffic of a cluster, as sentences. No I/O and no clock.

Rule: a finding is a *problem* only if a healthy program is unlikely to cause it. A subscription to a rare topic also
matches nothing, so that is only a note, unless a similar name suggests a typing error.
"""

from collections.abc import Iterable, Sequence
from typing import Literal

from zmqcluster.tools.monitoring.traffic.checks import functions, links, names, publishers, queues, servers, subscribers
from zmqcluster.tools.monitoring.traffic.checks.finding import FINDINGS_MAX, Finding
from zmqcluster.tools.monitoring.traffic.rows import Summary

CHECKS = (
    links.unreached_nodes,
    servers.down_servers,
    servers.crashing_servers,
    queues.uncounted_queues,
    queues.failed_messages,
    queues.failing_consumers,
    queues.backlogs_without_members,
    queues.unmatched_messages,
    queues.bypassed_queues,
    functions.hung_functions,
    publishers.waiting_publishers,
    links.full_links,
    subscribers.wrong_types,
    subscribers.unread_subscriptions,
    subscribers.slow_subscribers,
    publishers.dead_publishers,
    publishers.silent_publishers,
    subscribers.gaps,
    links.unconnected,
    functions.unserved,
    functions.timeouts,
    functions.failing_services,
    functions.failing_handlers,
    names.unmatched_subscriptions,
    subscribers.late_subscribers,
    names.unheard_topics,
)


def findings(summary: Summary) -> list[Finding]:
    """Return what is wrong or unusual, the problems first."""
    found = list(links.silent_nodes(summary))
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
