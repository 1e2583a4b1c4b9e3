"""``topics``: list the scopes, topics, queues and services of a cluster, and what is wrong; see monitoring/traffic."""

import argparse
import sys
from collections.abc import Iterable, Sequence
from dataclasses import asdict, replace
from typing import Any

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.stores.queues.summary import UnmatchedMessages
from zmqcluster.tools.commands.chosen_cluster import required_nodes_of_this_host, security_to_watch
from zmqcluster.tools.commands.command import (
    Command,
    Options,
    add_security,
    non_negative,
    print_text,
    to_json,
)
from zmqcluster.tools.dashboard.watch import check_up
from zmqcluster.tools.monitoring.hidden_node import full_name_of, run_hidden_node
from zmqcluster.tools.monitoring.text_table import columns, count, listed, short_duration, size
from zmqcluster.tools.monitoring.traffic.collect import INTERVAL_S, TIMEOUT_S
from zmqcluster.tools.monitoring.traffic.findings import Finding, verdict
from zmqcluster.tools.monitoring.traffic.rows import Flow, LinkRow, ServiceRow, SubscriptionRow, Summary, TopicRow
from zmqcluster.tools.monitoring.traffic.stored_queues import QueueOverview

ROWS_MAX = 30  # of each table
NAMES_MAX = 4
RATES = ("MSG/S", "BYTES/S")
DURATIONS = ("MEAN", "P99")


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("scope", nargs="?", help="the scope of a Bus or PubSub; default: all")
    options.add_argument("--node", help="a node of the cluster; default: those of this host")
    options.add_argument(
        "--interval", type=non_negative, default=INTERVAL_S, metavar="SECONDS", help="how long it measures the rates"
    )
    options.add_argument(
        "--timeout", type=non_negative, default=TIMEOUT_S, metavar="SECONDS", help="how long it waits for each node"
    )
    add_security(options)


def _perform(options: Options) -> None:
    if options.interval == 0 or options.timeout == 0:
        raise ConfigError("--interval and --timeout take a number of seconds greater than 0")
    summary, found = _check_up(options)
    if not summary.peers:
        reasons = [f"{node}: {reason}" for node, reason in summary.silent.items()]
        raise UsageError("\n".join(["no node answers", *reasons]))
    if options.scope is not None:
        summary = _of_scope(summary, options.scope)
        found = [each for each in found if each.scope in (None, options.scope) or each.kind == "mistyped_scope"]
        found = [each for each in found if each.kind != "unmatched_messages" or summary.stored_queues.unmatched]
    if sys.stdout.isatty():
        print_text(*Tables(summary).lines(), *_sentences(found))
    else:
        print(to_json(_document(summary, found)))


def _check_up(options: Options) -> tuple[Summary, list[Finding]]:
    if options.node is None:
        peer = None
        seeds = required_nodes_of_this_host()
    else:
        peer = full_name_of(options.node)
        seeds = [str(peer)]
    security = security_to_watch(options, peer)
    return run_hidden_node(check_up, seeds, options.interval, options.timeout, peer=peer, purpose="topics", **security)


def _of_scope(summary: Summary, scope: str) -> Summary:
    if scope not in summary.scopes and not summary.silent:
        raise ConfigError(f"no program uses the scope {scope!r}; the scopes are {list(summary.scopes)}")
    nodes = summary.scopes.get(scope, [])
    return replace(
        summary,
        scopes={scope: nodes},
        partial_scopes=[each for each in summary.partial_scopes if each == scope],
        topics=[each for each in summary.topics if each.scope == scope],
        subscriptions=[each for each in summary.subscriptions if each.scope == scope],
        services=[each for each in summary.services if each.scope == scope],
        hangs=[each for each in summary.hangs if each.scope == scope],
        links=[each for each in summary.links if each.sender in nodes or each.receiver in nodes],
        stored_queues=_queues_of_scope(summary.stored_queues, scope),
    )


def _queues_of_scope(overview: QueueOverview, scope: str) -> QueueOverview:
    """Unmatched messages are counted for a whole store, so they stay unless all are known to be of other scopes."""
    rows = [each for each in overview.rows if each.queue.scope == scope]
    if not UnmatchedMessages(overview.unmatched, overview.unmatched_topics).may_include(scope):
        return replace(overview, rows=rows, unmatched=0, unmatched_topics=[])
    return replace(overview, rows=rows)


def _document(summary: Summary, found: list[Finding]) -> dict[str, Any]:
    document = asdict(summary)
    del document["peers"]
    for subscription in document["subscriptions"]:
        del subscription["before"]
        subscription.update(subscription.pop("now"))
    for row in document["hangs"]:
        row.update(row.pop("hang"))
    del document["crashes"], document["down_children"]  # the findings have them
    return {"findings": [asdict(each) for each in found], "verdict": verdict(found), **document}


def _sentences(found: list[Finding]) -> list[str]:
    """The problems come last, where a terminal still shows them."""
    notes = [f"Note: {each.with_command()}" for each in found if not each.is_problem]
    problems = [f"Problem: {each.with_command()}" for each in found if each.is_problem]
    last_line = "No problems found." if verdict(found) == "well" else "Check whether the notes above are expected."
    return notes + (problems or [last_line])


class Tables:
    """A summary, for a terminal."""

    def __init__(self, summary: Summary) -> None:
        self._summary = summary

    def lines(self) -> list[str]:
        summary = self._summary
        if not summary.scopes:
            return ["No program that answers has a Bus or a PubSub."]
        scopes = [(scope, self._names(nodes, 3 * NAMES_MAX)) for scope, nodes in summary.scopes.items()]
        lines = _table(("SCOPE", "PROGRAMS"), scopes)
        lines += _table(
            ("SCOPE", "TOPIC", *RATES, "TOTAL", "PUBLISHERS", "SUBSCRIBERS"), map(self._topic, summary.topics)
        )
        lines += _table(
            ("SCOPE", "SUBSCRIPTION", "PROGRAM", "QUEUE", "MSG/S", "BACKLOG", "LOST", "GAPS", "WRONG TYPE", "FAILED"),
            map(self._subscription, sorted(summary.subscriptions, key=_has_missed, reverse=True)),
        )
        lines += _table(
            ("SCOPE", "SERVICE", *RATES, *DURATIONS, "RUNNING", "BACKLOG", "FAILED", "TIMEOUTS", "SERVERS", "CALLERS"),
            map(self._service, summary.services),
        )
        lines += _table(("FROM", "TO", *RATES, "BACKLOG", "LOST", "MOSTLY"), map(self._link, summary.links))
        return lines + [f"Note: only the busiest parts of {scope!r} are listed" for scope in summary.partial_scopes]

    def _names(self, nodes: Sequence[str], names_max: int = NAMES_MAX) -> str:
        if not nodes:
            return "-"
        return listed([self._summary.programs[node] for node in nodes], names_max)

    def _topic(self, row: TopicRow) -> Sequence[str]:
        publishers = self._names(row.publishers)
        if not row.publishers:
            publishers = f"{self._names(row.gone[:1])} (gone)"
        elif row.is_retained:
            publishers += " (retained)"
        receivers = [self._summary.programs[node] for node in row.subscribers]
        receivers += [f"{name} (stored queue)" for name in row.stored_queues]
        return row.scope, row.name, *_rates(row), count(row.count), publishers, listed(receivers or ["-"], NAMES_MAX)

    def _subscription(self, row: SubscriptionRow) -> Sequence[str]:
        now = row.now
        program = self._names([row.node])
        if now.latest:
            program += " (latest)"
        rate = "-"
        if row.per_s is not None:
            rate = f"{row.per_s:,.1f}"
        wanted = listed([each.topic for each in row.filters], NAMES_MAX)
        counts = (count(now.backlog), count(now.dropped + now.missed), _gaps(row), count(now.rejected))
        return row.scope, wanted, program, now.queue or "-", rate, *counts, count(row.failed) or "-"

    def _service(self, row: ServiceRow) -> Sequence[str]:
        programs = (self._names(row.servers), self._names(row.callers))
        durations = (short_duration(row.mean_s) or "-", short_duration(row.p99_s) or "-")
        counts = (count(each) or "-" for each in (row.running, row.backlog, row.failed, sum(row.timeouts.values())))
        return row.scope, row.name, *_rates(row), *durations, *counts, *programs

    def _link(self, row: LinkRow) -> Sequence[str]:
        mostly = next((each.name for each in (row.heaviest, *row.flows) if each is not None), "-")
        programs = (self._names([row.sender]), self._names([row.receiver]))
        return *programs, *_rates(row), size(row.backlog_bytes), count(row.dropped), mostly


def _has_missed(row: SubscriptionRow) -> bool:
    """Such a row comes first, or those with a backlog might hide it."""
    return any(each.cause != "slow" for each in row.gaps or ())


def _gaps(row: SubscriptionRow) -> str:
    if row.gaps is None:
        return "-"
    text = count(sum(each.count for each in row.gaps))
    unknown_count = sum(each.unknown_count for each in row.gaps)
    return f"{text} ({unknown_count:,} of unknown size)" if unknown_count else text


def _rates(row: Flow | LinkRow) -> tuple[str, str]:
    return f"{row.per_s:,.1f}", size(round(row.bytes_per_s))


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    all_rows = list(rows)
    if not all_rows:
        return []
    lines = columns(header, all_rows[:ROWS_MAX])
    if len(all_rows) > ROWS_MAX:
        lines.append(f"and {len(all_rows) - ROWS_MAX:,} more, which the JSON in a pipe includes")
    return [*lines, ""]


TOPICS = Command("list topics, queues and services, and what is wrong with them", _configure, _perform)
