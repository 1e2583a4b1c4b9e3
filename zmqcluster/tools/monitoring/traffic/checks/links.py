"""Nodes that do not answer or are not connected, and links that are full."""

from collections.abc import Iterator

from zmqcluster.support.constants import BUSY_BYTES
from zmqcluster.tools.monitoring.text_table import size
from zmqcluster.tools.monitoring.traffic.checks.finding import Finding, names_of
from zmqcluster.tools.monitoring.traffic.report import HAS_LEFT, NO_INSPECTOR
from zmqcluster.tools.monitoring.traffic.rows import Summary

FULL_BYTES = BUSY_BYTES // 2
HARMLESS = (NO_INSPECTOR, HAS_LEFT)  # the reasons for which a healthy node does not answer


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
                    f"but is not connected to {names_of(summary, publishers)}"
                )
                nodes = (node, *publishers)
                yield Finding("not_connected", text, is_problem=True, scope=topic.scope, name=topic.name, nodes=nodes)
