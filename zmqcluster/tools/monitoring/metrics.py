"""Metrics of a node: the catalogue, and how each is read.

All counters exist anyway, so a metric costs nothing until it is read. Any thread may read, also while the event loop is
blocked: a reader copies each collection in one step, and calls no process. What is counted in the store is the result
of the last survey, and reading it asks for the next one: see workers/surveys.py.

Rule: labels have a low cardinality. Calls are counted for ``CALL_METHODS_MAX`` methods at most. Peers after the
first ``PEERS_MAX`` are summed as ``other``. Names that users choose are labels only where a program has few:
registries and scopes. Of topics and services, only the busiest are: see traffic/series.py.

Rule: a counter is exported at 0 as soon as its labels are known. A series that appears with its first events has no
increase in Prometheus, so these would raise no alert. The outcomes of calls are exempt: their alert is for lasting
failures.
The subjects of overload are not known before their first event, so its alerts use a second metric without them.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from zmqcluster.cluster.replica import running_replica
from zmqcluster.cluster.replica_keys import GROUPS, PRESENCES, REGISTRIES, SUPERVISORS
from zmqcluster.cluster.supervisor.server import SupervisorServer
from zmqcluster.core import CALL_DURATIONS_S, CALL_OUTCOMES, REQUEST_DURATIONS_S, THREAD_POOL, PeerConnection
from zmqcluster.durable.cleanup.retention import RETAINED
from zmqcluster.durable.indexes.catalog import CATALOGS, Catalog
from zmqcluster.durable.jobs.pool import NODE_JOBS
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.durable.workers.waker import WAKERS, Waker
from zmqcluster.network.node_identity import is_client_name, is_command_name
from zmqcluster.network.protocol.replication.replicated_map import ReplicatedMap
from zmqcluster.otp.registry_table import TABLES
from zmqcluster.otp.supervision.restart_intensity import RESTARTS
from zmqcluster.runtime.metrics import LAGS_S, OF_HANDLERS, OF_SERVERS, OF_SUBSCRIPTIONS
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.overload import REASONS, overload_counts
from zmqcluster.runtime.thread_pool import ThreadPool
from zmqcluster.support import constants
from zmqcluster.support.node_local import ScopedKeys
from zmqcluster.tools.monitoring.queue_readings import may_have_queues, members_of, queue_readings, surveys_any_kind
from zmqcluster.tools.monitoring.server_faults import down_children, recent_crashes
from zmqcluster.tools.monitoring.traffic import series
from zmqcluster.tools.monitoring.traffic.series import read_safely
from zmqcluster.tools.monitoring.traffic.stored_queues import CountedQueue, StoreCounts
from zmqcluster.tools.monitoring.worker_counts import KindCounts, kind_counts
from zmqcluster.tools.monitoring.workers.saved_limit import SavedLimit
from zmqcluster.tools.monitoring.workers.surveys import (
    COUNTED,
    Survey,
    Surveys,
    hosted_kinds,
    kind_lists_of,
    surveys_of,
)
from zmqcluster.tools.monitoring.workers.waiting_mail import DELAYED, HELD, OVERDUE, QUEUED

PEERS_MAX = 100
OTHER = "other"
SLOTS_AT_ONCE = 20_000  # slots of the process table that are read in one step: about a millisecond
REJECTIONS = (  # the keys of ``Node.counters``
    *("auth_failed", "control_malformed", "datagram_malformed", "gossip_foreign", "gossip_malformed"),
    *("offer_surplus", "refused"),
)
KINDS: dict[str, ScopedKeys[Any]] = {"cluster": REGISTRIES, "groups": GROUPS, "local": TABLES, "presence": PRESENCES}


class Histogram(NamedTuple):
    """``counts`` has a bucket for each upper bound in ``limits``, and one for +Inf; ``total`` is the sum."""

    limits: tuple[float, ...]
    counts: tuple[int, ...]
    total: float


class Sample(NamedTuple):
    """One value of a metric, and its labels."""

    labels: tuple[str, ...]
    value: float | Histogram


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric. The list in docs/reference/metrics.md is generated from these."""

    name: str
    kind: Literal["gauge", "counter", "histogram"]
    labels: tuple[str, ...]
    help: str
    read: Callable[[Node], Iterable[Sample]]


def _kind(name: str) -> Literal["gauge", "counter"]:
    return "counter" if name.endswith("_total") else "gauge"  # the naming convention of Prometheus


def _of_node(name: str, help: str, read: Callable[[Node], float]) -> Metric:
    """Return a metric without labels."""
    return Metric(name, _kind(name), (), help, lambda node: [Sample((), read(node))])


# --- nodes and connections


def _info(node: Node) -> Iterable[Sample]:
    return [Sample((str(node.name), constants.VERSION), 1)]


def _nodes(node: Node) -> Iterable[Sample]:
    states: Counter[str] = Counter()
    for peer in node.nodes("known"):
        if peer == node.name or is_command_name(peer):
            continue
        state = node.state(peer)
        if state != "down" or not is_client_name(peer):  # a client restarts with a new name
            states[state] += 1
    return [Sample((state,), states[state]) for state in ("up", "stalled", "suspect", "down")]


def _per_peer(name: str, help: str, read: Callable[[PeerConnection], int]) -> Metric:
    """Return a metric of the connection to each peer."""

    def samples(node: Node) -> Iterator[Sample]:
        peers = node.connected_nodes("connected")
        found = [(peer, node.scheduler.connection_to(peer)) for peer in peers]
        values = [(peer, read(connection)) for peer, connection in found if connection is not None]
        yield from (Sample((peer,), value) for peer, value in values[:PEERS_MAX])
        if len(values) > PEERS_MAX:
            yield Sample((OTHER,), sum(value for _, value in values[PEERS_MAX:]))

    return Metric(name, _kind(name), ("peer",), help, samples)


def _rejected(node: Node) -> Iterable[Sample]:
    return [Sample((reason,), node.counters[reason]) for reason in REJECTIONS]


# --- the event loop, processes and calls


def _lag(node: Node) -> Iterable[Sample]:
    lag = node.loop_lag
    return [] if lag is None else [Sample((), Histogram(LAGS_S, tuple(lag.counts), lag.total_s))]


def _blocked_s(node: Node) -> Iterable[Sample]:
    return [] if node.loop_lag is None else [Sample((), node.loop_lag.blocked_s(time.monotonic()))]


def _of_threads(name: str, help: str, read: Callable[[ThreadPool], int]) -> Metric:
    """Return a metric of the threads for blocking code, which a node in virtual time does not have."""

    def samples(node: Node) -> Iterable[Sample]:
        threads = node.scheduler.node_local.get(THREAD_POOL)
        return [] if threads is None else [Sample((), read(threads))]

    return Metric(name, "gauge", (), help, samples)


def _queues(node: Node) -> tuple[int, int]:
    """Return the messages in all mailboxes, and in the longest. Read in parts, so the event loop keeps running."""
    total, longest, next_slot = node.scheduler.sum_queues(0, SLOTS_AT_ONCE)
    while next_slot:
        messages, most, next_slot = node.scheduler.sum_queues(next_slot, SLOTS_AT_ONCE)
        total, longest = total + messages, max(longest, most)
    return total, longest


def _calls(node: Node) -> Iterable[Sample]:
    return [
        Sample((method, outcome), count)
        for method, outcomes, _, _ in node.scheduler.call_counts()
        for outcome, count in zip(CALL_OUTCOMES, outcomes, strict=True)
        if count
    ]


def _call_durations(node: Node) -> Iterable[Sample]:
    return [
        Sample((method,), Histogram(CALL_DURATIONS_S, durations, total_ns / 1e9))
        for method, _, durations, total_ns in node.scheduler.call_counts()
        if any(durations)
    ]


def _overload(node: Node) -> Iterable[Sample]:
    totals = dict.fromkeys(REASONS, 0)
    for reason, _, count in overload_counts(node.scheduler):
        totals[reason] += count
    return [Sample((reason,), count) for reason, count in totals.items()]


def _overload_by_subject(node: Node) -> Iterable[Sample]:
    return [Sample((reason, subject), count) for reason, subject, count in overload_counts(node.scheduler)]


# --- topics and services


def _of_traffic(name: str, labels: tuple[str, ...], help: str, read: series.Reader) -> Metric:
    """Return a metric of each scope of a Bus or PubSub."""
    return _of_series(name, labels, help, lambda node: series.sums(node, read))


def _of_series(name: str, labels: tuple[str, ...], help: str, read: series.NodeReader) -> Metric:
    if _kind(name) == "counter":
        read = series.never_falling(read)

    def samples(node: Node) -> Iterable[Sample]:
        sums = read_safely(node, lambda: read(node)) or {}
        return [Sample(*each) for each in sums.items()]

    return Metric(name, _kind(name), ("scope", *labels), help, samples)


def _request_durations(node: Node) -> Iterable[Sample]:
    durations = read_safely(node, lambda: series.durations(node)) or {}
    return [Sample(labels, Histogram(REQUEST_DURATIONS_S, *each)) for labels, each in durations.items()]


# --- stored queues


def _store_counts(node: Node) -> StoreCounts | None:
    if not may_have_queues(node):
        return None
    readings = queue_readings(node)
    readings.refresh_soon()
    return readings.last


def _stored_queues(node: Node) -> tuple[CountedQueue, ...]:
    counts = _store_counts(node)
    return () if counts is None else counts.queues


def _queue_messages(node: Node) -> Iterator[Sample]:
    for queue in _stored_queues(node):
        for status in ("waiting", "running", "failed"):
            yield Sample((queue.scope, queue.name, status), getattr(queue, status))


def _queue_ages(node: Node) -> Iterable[Sample]:
    return [Sample((each.scope, each.name), each.oldest_s or 0.0) for each in _stored_queues(node)]


def _queue_members(node: Node) -> Iterable[Sample]:
    members = read_safely(node, lambda: members_of(node)) or Counter()
    return [Sample(*each) for each in members.items()]


def _unmatched_messages(node: Node) -> Iterable[Sample]:
    counts = _store_counts(node)
    return [] if counts is None else [Sample((), counts.unmatched)]


# --- supervisors


def _replicas(node: Node) -> Iterator[tuple[str, SupervisorServer]]:
    """The cluster supervisors of this node, by their scopes."""
    for scope, _ in SUPERVISORS.items(node.scheduler.node_local):
        server = running_replica(node.scheduler, SUPERVISORS.prefix + scope)
        if isinstance(server, SupervisorServer):
            yield scope, server


def _restarts(node: Node) -> Iterator[Sample]:
    local = node.scheduler.node_local.get(RESTARTS, Counter())
    yield from (Sample((supervisor,), count) for supervisor, count in sorted(local.copy().items()))
    yield from (Sample((scope,), server.restarts_count) for scope, server in _replicas(node))


def _children(node: Node) -> Iterable[Sample]:
    return [Sample((scope,), server.children_count) for scope, server in _replicas(node)]


def _down_children(node: Node) -> Iterable[Sample]:
    counts = Counter(each.supervisor for each in down_children(node.scheduler))
    return [Sample((scope,), counts[scope]) for scope, _ in _replicas(node)]


def _recent_crashes(node: Node) -> Iterable[Sample]:
    return [Sample((each.server,), each.recent_count) for each in recent_crashes(node.scheduler)]


def _moved(node: Node) -> Iterable[Sample]:
    ways = ("taken", "given")
    return [Sample((scope, way), server.moved[way]) for scope, server in _replicas(node) for way in ways]


def _of_workers(name: str, help: str, read: Callable[[KindCounts], int | None]) -> Metric:
    """Return a metric of each kind of worker that this node hosts; ``read`` returns None if it does not apply."""

    def samples(node: Node) -> Iterable[Sample]:
        values = [(each.kind, read(each)) for each in kind_counts(node.scheduler)]
        return [Sample((kind,), value) for kind, value in values if value is not None]

    return Metric(name, _kind(name), ("kind",), help, samples)


# --- letters


def _per_kind(name: str, help: str, read: Callable[[Waker], int | None]) -> Metric:
    """Return a metric of the letters to each kind of worker; ``read`` returns None if this node does not know it."""

    def samples(node: Node) -> Iterable[Sample]:
        wakers = node.scheduler.node_local.get(WAKERS, {}).copy()
        values = [(kind, read(wakers[kind])) for kind in sorted(wakers)]
        return [Sample((kind,), value) for kind, value in values if value is not None]

    return Metric(name, _kind(name), ("kind",), help, samples)


def _expired_workers(node: Node) -> Iterable[Sample]:
    kinds = node.scheduler.node_local.get(RETAINED, {}).copy()
    return [Sample((kind,), kinds[kind].forgotten_count) for kind in sorted(kinds)]


# --- jobs


def _catalogs(node: Node) -> list[tuple[str, Catalog]]:
    return sorted(dict(node.scheduler.node_local.get(CATALOGS, {})).items())


def _complete_indexes(node: Node) -> Iterable[Sample]:
    for kind, catalog in _catalogs(node):
        for name in catalog.names_with("waiting", "building", "complete"):
            if name != JOBS:  # no query fails without it
                yield Sample((kind, name), int(catalog.indexes[name].status == "complete"))


def _backfill_shares(node: Node) -> Iterable[Sample]:
    for kind, catalog in _catalogs(node):
        if (backfill := catalog.backfill) is not None:
            yield Sample((kind,), backfill.done_count / max(backfill.total_count, backfill.done_count, 1))


def _running_jobs(node: Node) -> Iterable[Sample]:
    jobs = node.scheduler.node_local.get(NODE_JOBS)
    return [] if jobs is None else [Sample((kind,), count) for kind, count in sorted(dict(jobs.running).items())]


def _queued_jobs(node: Node) -> Iterable[Sample]:
    jobs = node.scheduler.node_local.get(NODE_JOBS)
    return [] if jobs is None else [Sample((), len(jobs.queued))]


def _surveys_by_kind(node: Node) -> list[Surveys]:
    """Those of the kinds that this node hosts, and of all others in the store: they may have no host at all."""
    kinds = set(hosted_kinds(node.scheduler))
    if surveys_any_kind(node):
        lists = kind_lists_of(node.scheduler)
        lists.refresh_soon()
        if (found := lists.last) is not None:
            kinds.update(found.kinds)
    return [surveys_of(node.scheduler, kind) for kind in sorted(kinds)]


def _surveys(node: Node) -> Iterator[Survey]:
    for surveys in _surveys_by_kind(node):
        surveys.refresh_soon()
        if (survey := surveys.last) is not None:
            yield survey


def _stored_jobs(node: Node) -> Iterable[Sample]:
    surveys = [each for each in _surveys(node) if each.limit is None]
    return [Sample((each.kind, status), each.counts[status]) for each in surveys for status in COUNTED]


def _parked_letters(node: Node) -> Iterable[Sample]:
    return [Sample((each.kind,), each.counts["parked"]) for each in _surveys(node)]


def _stored_letters(node: Node) -> Iterable[Sample]:
    statuses = {"held": HELD, "overdue": OVERDUE, "queued": QUEUED, "delayed": DELAYED}
    return [Sample((each.kind, label), each.counts[key]) for each in _surveys(node) for label, key in statuses.items()]


def _overdue_work(node: Node) -> Iterable[Sample]:
    return [Sample((each.kind,), each.counts["overdue"]) for each in _surveys(node) if each.limit is None]


def _count_late_s(node: Node) -> float:
    queues_s = queue_readings(node).late_s if may_have_queues(node) else 0.0
    return max([queues_s, kind_lists_of(node.scheduler).late_s, *(each.late_s for each in _surveys_by_kind(node))])


def _job_events(node: Node) -> Iterable[Sample]:
    jobs = node.scheduler.node_local.get(NODE_JOBS)
    return [] if jobs is None else [Sample(labels, count) for labels, count in sorted(dict(jobs.events).items())]


def _per_limit(name: str, help: str, read: Callable[[SavedLimit], float | None]) -> Metric:
    """Return a metric of each limit that this node declares; ``read`` returns None if it does not apply."""

    def samples(node: Node) -> Iterable[Sample]:
        values = [(each.limit.name, read(each.limit)) for each in _surveys(node) if each.limit is not None]
        return [Sample((limit,), value) for limit, value in values if value is not None]

    return Metric(name, _kind(name), ("limit",), f"{help} All nodes report the same: take the max.", samples)


# --- registries


def _registries(node: Node) -> list[tuple[str, str, Any]]:
    """Kind, name and table of each registry of this node."""
    node_local = node.scheduler.node_local
    return [(kind, name, table) for kind, keys in KINDS.items() for name, table in keys.items(node_local)]


def _entries(node: Node) -> Iterable[Sample]:
    return [Sample((kind, name), table.entries_count()) for kind, name, table in _registries(node)]


def _missing_changes(node: Node) -> Iterable[Sample]:
    return [
        Sample((kind, name), table.missing_changes())
        for kind, name, table in _registries(node)
        if isinstance(table, ReplicatedMap)
    ]


METRICS: tuple[Metric, ...] = (
    Metric("zmqcluster_node_info", "gauge", ("node", "version"), "Always 1; names the node and its version.", _info),
    Metric("zmqcluster_nodes", "gauge", ("state",), "Other nodes by state, except commands and ended clients.", _nodes),
    _of_node(
        "zmqcluster_alone_seconds",
        "Time spent waiting for the first peer; 0 once one has connected, or without a topology.",
        lambda node: node.alone_s,
    ),
    _per_peer(
        "zmqcluster_link_sent_bytes_total", "Bytes sent to a peer in this session.", lambda peer: peer.sent_bytes
    ),
    _per_peer(
        "zmqcluster_link_received_bytes_total",
        "Bytes received from a peer in this session.",
        lambda peer: peer.received_bytes,
    ),
    _per_peer(
        "zmqcluster_link_sent_messages_total",
        "Messages, calls, replies and signals sent to a peer in this session.",
        lambda peer: peer.sent_count,
    ),
    _per_peer(
        "zmqcluster_link_received_messages_total",
        "Messages, calls, replies and signals received from a peer in this session.",
        lambda peer: peer.received_count,
    ),
    _per_peer(
        "zmqcluster_link_unacknowledged_messages",
        "Messages sent to a peer that it has not acknowledged.",
        lambda peer: peer.unacked_count,
    ),
    _per_peer("zmqcluster_link_buffered_bytes", "Bytes queued for a peer.", lambda peer: peer.buffered_bytes),
    _per_peer(
        "zmqcluster_link_held_senders", "Processes paused by back pressure from a peer.", lambda peer: peer.paused_count
    ),
    Metric("zmqcluster_rejected_total", "counter", ("reason",), "Rejected or malformed input from peers.", _rejected),
    Metric("zmqcluster_loop_lag_seconds", "histogram", (), "Lag of the event loop at the node's ticks.", _lag),
    Metric("zmqcluster_loop_blocked_seconds", "gauge", (), "Current lag of the event loop.", _blocked_s),
    _of_threads("zmqcluster_threads_max", "Threads for blocking code.", lambda pool: pool.threads_max),
    _of_threads("zmqcluster_threads_busy", "Threads that run blocking code.", lambda pool: pool.busy_count),
    _of_threads("zmqcluster_threads_queued", "Functions that wait for a thread.", lambda pool: pool.waiting_count),
    _of_node("zmqcluster_processes", "Live processes.", lambda node: node.scheduler.process_count),
    _of_node("zmqcluster_mailbox_messages", "Messages in all mailboxes.", lambda node: _queues(node)[0]),
    _of_node("zmqcluster_mailbox_longest_messages", "Messages in the longest mailbox.", lambda node: _queues(node)[1]),
    _of_node(
        "zmqcluster_mailbox_bytes",
        "Estimated memory of the messages in all mailboxes.",
        lambda node: node.scheduler.mailboxes_bytes,
    ),
    _of_node(
        "zmqcluster_mailbox_budget_bytes",
        "The setting mailbox_bytes_max.",
        lambda node: node.scheduler.mailbox_bytes_max,
    ),
    _of_node(
        "zmqcluster_dropped_messages_total",
        "Messages dropped: no such process, a full mailbox or connection, an unreachable node, a lost cast.",
        lambda node: node.scheduler.dropped_messages,
    ),
    Metric(
        "zmqcluster_overload_total",
        "counter",
        ("reason",),
        "Calls and messages that were refused, expired, dropped or paused.",
        _overload,
    ),
    Metric(
        "zmqcluster_overload_by_subject_total",
        "counter",
        ("reason", "subject"),
        "Overload events by server class, worker kind, scope or peer.",
        _overload_by_subject,
    ),
    _of_traffic(
        "zmqcluster_scope_messages_total",
        ("way",),
        "Messages of all topics that were published here, or received from other nodes.",
        series.of_scope("count"),
    ),
    _of_traffic(
        "zmqcluster_scope_bytes_total",
        ("way",),
        "Bytes of the messages of all topics.",
        series.of_scope("size_bytes"),
    ),
    _of_traffic(
        "zmqcluster_topic_published_messages_total",
        ("topic",),
        "Messages that this node has published.",
        series.of_topics("published", "count"),
    ),
    _of_traffic(
        "zmqcluster_topic_published_bytes_total",
        ("topic",),
        "Bytes that this node has published.",
        series.of_topics("published", "size_bytes"),
    ),
    _of_traffic(
        "zmqcluster_topic_received_messages_total",
        ("topic",),
        "Messages of other nodes for the subscribers on this one.",
        series.of_topics("received", "count"),
    ),
    _of_traffic(
        "zmqcluster_topic_received_bytes_total",
        ("topic",),
        "Bytes of other nodes for the subscribers on this one.",
        series.of_topics("received", "size_bytes"),
    ),
    _of_traffic(
        "zmqcluster_subscription_backlog_messages",
        ("topic", "queue"),
        "Unread messages; for a PubSub, the longest mailbox of a subscriber.",
        series.unread_messages,
    ),
    _of_series(
        "zmqcluster_subscription_lost_messages_total",
        ("topic", "queue"),
        "Messages that subscriptions of a Bus are known to have lost.",
        series.of_totals(OF_SUBSCRIPTIONS, "lost"),
    ),
    _of_series(
        "zmqcluster_subscription_gaps_total",
        ("topic", "queue", "size"),
        "Gaps in subscriptions of a Bus. One of unknown size adds nothing to the lost messages.",
        series.gaps,
    ),
    _of_series(
        "zmqcluster_subscription_failed_messages_total",
        ("topic", "queue"),
        "Messages for which a handler has raised.",
        series.of_totals(OF_HANDLERS, "failed"),
    ),
    _of_series(
        "zmqcluster_subscription_rejected_messages_total",
        ("topic", "queue"),
        "Messages of the wrong type, which subscriptions of a Bus have skipped.",
        series.of_totals(OF_SUBSCRIPTIONS, "rejected"),
    ),
    _of_traffic(
        "zmqcluster_service_requests_total",
        ("service",),
        "Requests that this node has sent to a server.",
        series.requests,
    ),
    _of_traffic(
        "zmqcluster_service_timeouts_total",
        ("service",),
        "Requests of this node that have timed out, although the service had a server.",
        series.timeouts,
    ),
    Metric(
        "zmqcluster_service_request_duration_seconds",
        "histogram",
        ("scope", "service"),
        "Time from the arrival of a request at a server of this node to the end of its function.",
        _request_durations,
    ),
    _of_traffic(
        "zmqcluster_service_running_requests",
        ("service",),
        "Requests that the servers of this node are running.",
        series.running_requests,
    ),
    _of_traffic(
        "zmqcluster_service_backlog_requests",
        ("service",),
        "Requests that wait for the servers of this node.",
        series.waiting_requests,
    ),
    _of_series(
        "zmqcluster_service_failed_requests_total",
        ("service",),
        "Requests that have raised here, or had arguments of the wrong type.",
        series.of_totals(OF_SERVERS, "failed"),
    ),
    _of_traffic(
        "zmqcluster_hung_functions",
        ("function", "name"),
        "Servers and handlers of a Bus in which a call hangs.",
        series.hung_functions,
    ),
    Metric(
        "zmqcluster_queue_messages",
        "gauge",
        ("scope", "queue", "status"),
        "Waiting, running and failed messages of a stored queue. All nodes report the same: take the max.",
        _queue_messages,
    ),
    Metric(
        "zmqcluster_queue_oldest_seconds",
        "gauge",
        ("scope", "queue"),
        "Age of the oldest message that waits or runs. All nodes report the same: take the max.",
        _queue_ages,
    ),
    Metric(
        "zmqcluster_queue_members",
        "gauge",
        ("scope", "queue"),
        "Members of a stored queue on this node.",
        _queue_members,
    ),
    Metric(
        "zmqcluster_queue_unmatched_messages",
        "gauge",
        (),
        "Enqueued messages that no stored queue has matched. All nodes report the same: take the max.",
        _unmatched_messages,
    ),
    Metric("zmqcluster_calls_total", "counter", ("method", "outcome"), "Calls made by processes of this node.", _calls),
    Metric(
        "zmqcluster_call_duration_seconds",
        "histogram",
        ("method",),
        "Call latency, sampled: the first call of a method in each turn of the event loop.",
        _call_durations,
    ),
    Metric("zmqcluster_child_restarts_total", "counter", ("supervisor",), "Children restarted.", _restarts),
    Metric("zmqcluster_children", "gauge", ("scope",), "Children of a cluster supervisor that run here.", _children),
    Metric(
        "zmqcluster_children_down",
        "gauge",
        ("scope",),
        "Children of a cluster supervisor that have failed or cannot start. All nodes report the same: take the max.",
        _down_children,
    ),
    Metric(
        "zmqcluster_server_recent_crashes",
        "gauge",
        ("server",),
        "Crashes of the servers of one class on this node in the last five minutes.",
        _recent_crashes,
    ),
    Metric(
        "zmqcluster_children_moved_total",
        "counter",
        ("scope", "way"),
        "Children of a cluster supervisor taken over in a failover, or handed off to other nodes.",
        _moved,
    ),
    _of_workers("zmqcluster_workers_awake", "Workers that are awake on this node.", lambda each: each.awake),
    _of_workers("zmqcluster_workers_max_awake", "The setting max_awake, if there is one.", lambda each: each.max_awake),
    _of_workers(
        "zmqcluster_workers_evicted_total", "Workers that max_awake has put to sleep.", lambda each: each.evicted
    ),
    _of_workers("zmqcluster_shards", "Shards that run on this node.", lambda each: each.shards),
    _of_workers(
        "zmqcluster_shards_configured", "The setting shards of this node; 0 for none.", lambda each: each.configured
    ),
    _of_workers(
        "zmqcluster_shards_in_use",
        "The number of shards that this node uses for a kind of worker; 0 for none.",
        lambda each: each.in_use,
    ),
    _of_workers(
        "zmqcluster_shards_differing_nodes",
        "Nodes that have another setting of shards than this one. The number in use changes only when there are none.",
        lambda each: len(each.differing),
    ),
    _per_kind(
        "zmqcluster_letters_sent_total",
        "Messages of on_commit and enqueue that this node has committed, by the kind of their receiver.",
        lambda waker: waker.sent_count,
    ),
    _per_kind(
        "zmqcluster_letters_waiting",
        "Messages in the store that were due and unhandled at the last scan. All nodes report the same: take the max.",
        lambda waker: None if waker.starter is None else waker.inboxes.waiting_count,
    ),
    _per_kind(
        "zmqcluster_letters_parked_total",
        "Messages that workers of this node have parked: they wait for an operator.",
        lambda waker: waker.parked_count,
    ),
    Metric(
        "zmqcluster_index_complete",
        "gauge",
        ("kind", "index"),
        "1 if an index can be used, 0 until its backfill has ended.",
        _complete_indexes,
    ),
    Metric(
        "zmqcluster_index_backfill_ratio",
        "gauge",
        ("kind",),
        "Share of the saved states that the running backfill has read.",
        _backfill_shares,
    ),
    Metric(
        "zmqcluster_workers_expired_total",
        "counter",
        ("kind",),
        "States that this node has deleted because of forget_after_s.",
        _expired_workers,
    ),
    Metric(
        "zmqcluster_parked_letters",
        "gauge",
        ("kind",),
        "Parked messages in the store. All nodes report the same: take the max.",
        _parked_letters,
    ),
    Metric(
        "zmqcluster_stored_letters",
        "gauge",
        ("kind", "status"),
        "Messages and job starts that are held, overdue, queued or delayed. All nodes report the same: take the max.",
        _stored_letters,
    ),
    Metric(
        "zmqcluster_overdue_work",
        "gauge",
        ("kind",),
        "Jobs and alarms that should have run a minute ago. All nodes report the same: take the max.",
        _overdue_work,
    ),
    _of_node(
        "zmqcluster_work_count_late_seconds",
        "For how long the counting of jobs and messages in the store has been running or failing.",
        _count_late_s,
    ),
    Metric(
        "zmqcluster_jobs",
        "gauge",
        ("kind", "status"),
        "Jobs in the store that are failed, held, retrying or suspended. All nodes report the same: take the max.",
        _stored_jobs,
    ),
    Metric("zmqcluster_jobs_running", "gauge", ("kind",), "Jobs that run on this node.", _running_jobs),
    Metric("zmqcluster_jobs_queued", "gauge", (), "Jobs that wait for a place on this node.", _queued_jobs),
    Metric(
        "zmqcluster_job_events_total",
        "counter",
        ("kind", "event"),
        "Jobs that were started, lost, resumed, done, failed or cancelled, or found waiting for another release.",
        _job_events,
    ),
    _per_limit("zmqcluster_limit_holders", "Permits that are given out.", lambda each: each.holders),
    _per_limit("zmqcluster_limit_backlog", "Requests that wait for a permit.", lambda each: each.backlog),
    _per_limit(
        "zmqcluster_limit_oldest_wait_seconds", "Age of the oldest waiting request.", lambda each: each.oldest_wait_s
    ),
    _per_limit("zmqcluster_limit_grants_total", "Tries that a limit has allowed.", lambda each: each.grants),
    _per_limit(
        "zmqcluster_limit_holders_max",
        "The setting running, if there is one.",
        lambda each: each.settings.get("running"),
    ),
    Metric("zmqcluster_registry_entries", "gauge", ("kind", "registry"), "Entries of a registry.", _entries),
    Metric(
        "zmqcluster_registry_missing_changes",
        "gauge",
        ("kind", "registry"),
        "Replication lag: changes of other nodes that are known to exist and have not arrived.",
        _missing_changes,
    ),
)
