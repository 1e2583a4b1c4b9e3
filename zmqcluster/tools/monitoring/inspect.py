"""Inspection of a node: its processes, supervision trees, registries and connections, as plain data.

    zc.inspect.processes(order="queued", count=10)           # this node: a plain function, sends no message
    await zc.inspect.at("orders@10.0.0.7").tree()            # another node: a call to its inspector

Each node with a name that ``zc.run`` starts runs an inspector, the server ``zmqcluster.inspector``. A result is a
snapshot. No inspected process is called or suspended, so a server that hangs can be inspected too. All results can be
sent, and printed as JSON after ``dataclasses.asdict``. Source: observer_backend, LiveDashboard.
"""

import asyncio
import heapq
import math
import os
from collections.abc import Iterator
from operator import attrgetter
from typing import Any, Literal, get_args

from zmqcluster.cluster.replica_keys import GROUPS, PRESENCES, REGISTRIES
from zmqcluster.core import (
    CALL_DURATIONS_S,
    CALL_OUTCOMES,
    STATE_WRITER,
    Call,
    Down,
    NoReply,
    Scheduler,
    call,
    current_scheduler,
    message,
)
from zmqcluster.errors import ConfigError, Refusal
from zmqcluster.exits import is_expected
from zmqcluster.ids import Pid
from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.otp.gen_server import reply
from zmqcluster.otp.registry_table import TABLES
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.runtime.broadcasts.addressing import ADDRESSING
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.runtime.overload import lost_broadcasts, overload_counts
from zmqcluster.runtime.process import monitor, receive, send, spawn
from zmqcluster.support.constants import INSPECTOR_NAME
from zmqcluster.support.frozen import frozen
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.diagnosis import Diagnosis, diagnose, voter_problems
from zmqcluster.tools.monitoring.node_overview import Overview, PeerOverview, children_counts, overview, unreached_nodes
from zmqcluster.tools.monitoring.recent_events import RECENT_EVENTS, Event, record_events
from zmqcluster.tools.monitoring.server_faults import REPORTED_MAX, fault_fields
from zmqcluster.tools.monitoring.supervision_tree import (
    Branch,
    ChildPlace,
    find_children,
    label_text,
    tree,
    tree_with_pauses,
)
from zmqcluster.tools.monitoring.worker_counts import listed_pids
lazy from zmqcluster.tools.monitoring import queue_readings
lazy from zmqcluster.tools.monitoring.traffic.node_counts import detailed_traffic, droppable_backlogs
lazy from zmqcluster.tools.monitoring.typed_arguments import encoded_arguments
lazy from zmqcluster.tools.monitoring.workers.answers import answer

__all__ = [
    "Branch",
    "CallInfo",
    "ChildPlace",
    "Diagnosis",
    "Event",
    "Inspector",
    "NodeInfo",
    "NodeReport",
    "Order",
    "OverloadInfo",
    "Overview",
    "Peer",
    "PeerOverview",
    "ProcessInfo",
    "RegistryInfo",
    "ask_about_workers",
    "ask_for_arguments",
    "at",
    "calls",
    "diagnose_at",
    "diagnose_here",
    "find_children",
    "node",
    "overload",
    "overload_at",
    "overview",
    "process",
    "processes",
    "registries",
    "report",
    "serve",
    "tree",
]

NAME = INSPECTOR_NAME
LIMITS_S = (*CALL_DURATIONS_S, math.inf)
QUEUES_REPORTED, METHODS_REPORTED, EVENTS_REPORTED = 5, 50, 100
CHUNK = 500  # processes that the inspector reads in one turn of the event loop: a millisecond or two

Order = Literal["pid", "queued", "memory_bytes"]


@message(tag="inspect.process")
@frozen
class ProcessInfo:
    """A snapshot of one process, as returned by ``inspect.process`` and ``inspect.processes``.

    Attributes:
        pid: The process.
        names: The local names of the process.
        label: The label from ``set_label``, or else the name of the process's server class or function. For a child of
            a cluster supervisor, it includes the child's id.
        status: ``"running"``, ``"ready"``, ``"waiting"``, ``"suspended"`` or ``"hibernated"``.
        queued: The number of messages in the mailbox.
        bound: The maximum number of messages in the mailbox, or None.
        memory_bytes: An estimate of the process's memory, which includes its queued messages but not its state.
        links: The processes that are linked to this process.
        monitors: What this process monitors.
        watchers: The processes that monitor this process.
        trap_exits: Whether the process receives exit signals as messages.
        parent: The process that started this process, or None.
        current: The function and line at which the process is waiting. None for a server between two messages.
    """

    pid: Pid
    names: tuple[str, ...]
    label: str
    status: str
    queued: int
    bound: int | None
    memory_bytes: int
    links: tuple[Pid, ...]
    monitors: tuple[Any, ...]
    watchers: tuple[Pid, ...]
    trap_exits: bool
    parent: Pid | None
    current: str | None


@message(tag="inspect.peer")
@frozen
class Peer:
    """The traffic on the connection to one other node.

    Attributes:
        node: The name of the other node.
        sent_bytes: The bytes sent to that node.
        received_bytes: The bytes received from that node.
        buffered_bytes: The bytes that are waiting to be sent.
        unacked_count: The number of sent envelopes that the other node has not acknowledged yet.
    """

    node: str
    sent_bytes: int
    received_bytes: int
    buffered_bytes: int
    unacked_count: int


@message(tag="inspect.registry")
@frozen
class RegistryInfo:
    """Summarises one registry, set of groups, presence or Bus on a node.

    Attributes:
        name: Its name or scope.
        kind: ``"unique"`` or ``"duplicate"`` for a local ``Registry``, otherwise ``"cluster"``, ``"groups"``,
            ``"presence"`` or ``"bus"``.
        count: The number of entries. For ``"cluster"``, ``"groups"`` and ``"presence"`` it covers all nodes. For
            ``"bus"`` it is the number of subscriptions on this node.
    """

    name: str
    kind: str
    count: int


@message(tag="inspect.node")
@frozen
class NodeInfo:
    """A snapshot of one node, as returned by ``inspect.node``.

    Attributes:
        name: The name of the node.
        incarnation: Identifies this start of the node.
        os_pid: The id of the node's operating system process.
        processes: The number of processes on the node.
        names: The local names that are registered on the node.
        peers: The connections to other nodes.
        registries: The registries that run on the node.
        dropped_messages: The number of dropped messages. It includes the broadcasts that the node's subscribers have
            lost, and those that were dropped for slow peers.
        counters: The number of protocol errors, by kind.
    """

    name: str
    incarnation: int
    os_pid: int
    processes: int
    names: tuple[str, ...]
    peers: tuple[Peer, ...]
    registries: tuple[RegistryInfo, ...]
    dropped_messages: int
    counters: dict[str, int]


@message(tag="inspect.calls")
@frozen
class CallInfo:
    """Statistics of the calls that the processes of a node have made to one method.

    Attributes:
        method: The method, as ``module:Class.method``.
        outcomes: The number of calls by outcome: ``ok``, ``error``, ``timeout``, ``exited``, ``noproc``,
            ``noconnection`` and ``cancelled``. ``timeout`` includes ``Overloaded``.
        durations: A histogram of the calls' durations, keyed by each bucket's upper bound in seconds. Only the first
            call in each iteration of the event loop is timed.
    """

    method: str
    outcomes: dict[str, int]
    durations: dict[float, int]


@message(tag="inspect.overload")
@frozen
class OverloadInfo:
    """Counts the calls or messages that were refused, expired, dropped or paused for one reason, since the node
    started.

    Attributes:
        reason: What happened, such as ``"send_refused"``.
        subject: What was affected, such as a server or a node.
        count: How often it happened.
    """

    reason: str
    subject: str
    count: int


@message(tag="inspect.report")
@frozen
class NodeReport:
    """Everything that the dashboard shows about one node, as returned by ``inspect.report``.

    Attributes:
        overview: The node's summary and its peers.
        children: The number of children that each cluster supervisor runs on this node, by scope.
        queues: The processes with the most queued messages.
        calls: The methods with the most calls.
        events: The most recent events that the reader has not seen yet, oldest first.
    """

    overview: Overview
    children: dict[str, int]
    queues: tuple[ProcessInfo, ...]
    calls: tuple[CallInfo, ...]
    events: tuple[Event, ...]


def node() -> NodeInfo:
    """Return a ``NodeInfo`` that describes the current node."""
    scheduler = current_scheduler()
    return NodeInfo(
        scheduler.node,
        scheduler.incarnation,
        os.getpid(),
        scheduler.process_count,
        tuple(map(encodable, scheduler.registered())),
        tuple(_peers(scheduler)),
        tuple(registries()),
        scheduler.dropped_messages + lost_broadcasts(scheduler),
        dict(own_node().counters),
    )


def _peers(scheduler: Scheduler) -> Iterator[Peer]:
    for name in own_node().connected_nodes():
        connection = scheduler.connection_to(name)
        if connection is not None:
            yield Peer(
                name,
                connection.sent_bytes,
                connection.received_bytes,
                connection.buffered_bytes,
                connection.unacked_count,
            )


def registries() -> list[RegistryInfo]:
    """Return the registries that run on this node, sorted by name."""
    node_local = current_scheduler().node_local
    found = [
        *(
            RegistryInfo(encodable(table.name), "unique" if table.unique else "duplicate", table.entries_count())
            for _, table in TABLES.items(node_local)
        ),
        *(RegistryInfo(scope, "cluster", names.count()) for scope, names in REGISTRIES.items(node_local)),
        *(RegistryInfo(scope, "groups", len(groups.view)) for scope, groups in GROUPS.items(node_local)),
        *(RegistryInfo(scope, "presence", len(presences.view)) for scope, presences in PRESENCES.items(node_local)),
    ]
    if ADDRESSING in node_local:
        for scope, bus in node_local[ADDRESSING].addressees.items():
            found.append(RegistryInfo(scope, "bus", bus.subscriptions_count))
    return sorted(found, key=attrgetter("name"))


def calls() -> list[CallInfo]:
    """Return the methods that processes of this node have called, those with the most calls first."""
    found = [
        CallInfo(method, dict(zip(CALL_OUTCOMES, outcomes, strict=True)), dict(zip(LIMITS_S, durations, strict=True)))
        for method, outcomes, durations, _ in current_scheduler().call_counts()
    ]
    return sorted(found, key=lambda info: -sum(info.outcomes.values()))


def overload() -> list[OverloadInfo]:
    """Return counts of the calls and messages that this node has refused, dropped or paused, with the largest count
    first.
    """
    found = [OverloadInfo(*each) for each in overload_counts(current_scheduler())]
    return sorted(found, key=lambda info: -info.count)


def report(since: int = 0) -> NodeReport:
    """Return a ``NodeReport`` with everything that the dashboard shows about this node.

    Args:
        since: Only include events whose ``number`` is greater than this. Defaults to 0.
    """
    scheduler = current_scheduler()
    events = scheduler.node_local.get(RECENT_EVENTS)
    return NodeReport(
        overview(),
        children_counts(),
        tuple(each for each in processes("queued", QUEUES_REPORTED) if each.queued),
        tuple(calls()[:METHODS_REPORTED]),
        () if events is None else tuple(events.since(since)[-EVENTS_REPORTED:]),
    )


# --- processes


def process(pid: Pid) -> ProcessInfo | None:
    """Return a ``ProcessInfo`` that describes a process of this node, or None if the process has exited.

    Args:
        pid: The process.
    """
    scheduler = current_scheduler()
    info = scheduler.describe(pid)
    if info is None:
        return None
    supervisor: Any = None if info["parent"] is None else scheduler.server_of(info["parent"])
    child_id = supervisor.child_id_of(pid) if hasattr(supervisor, "child_id_of") else None
    label = label_text(info["label"])
    return ProcessInfo(
        pid,
        tuple(map(encodable, info["names"])),
        encodable(f"{label} {child_id}") if child_id else label,
        info["status"],
        info["queued"],
        info["bound"],
        info["memory"] + scheduler.mailbox_bytes(pid),
        tuple(info["links"]),
        tuple(info["monitors"]),
        tuple(info["watchers"]),
        info["trap_exits"],
        info["parent"],
        info["current"],
    )


def processes(order: Order = "pid", count: int | None = None) -> list[ProcessInfo]:
    """Return a ``ProcessInfo`` for each process of this node.

    The call takes a few microseconds for each process on the node. With ``order="queued"`` and a ``count``, it only
    reads the processes that it returns, and only then does it include workers in shards.

    Args:
        order: ``"pid"``, the default, sorts by slot in the process table. ``"queued"`` and ``"memory_bytes"`` put the
            largest value first.
        count: Maximum length of the result. By default there is no limit.
    Raises:
        ConfigError: There is no such order.
    """
    if order not in get_args(Order):
        raise _unknown(order)
    scheduler = current_scheduler()
    if order == "queued" and count is not None:
        return list(filter(None, (process(pid) for _, pid in scheduler.longest_queues(count))))
    found = (process(pid) for pid in listed_pids(scheduler))
    return _ordered(list(filter(None, found)), order, count)


def _unknown(order: str) -> ConfigError:
    return ConfigError(f"processes are ordered by one of {get_args(Order)}, not {order!r}")


def _ordered(found: list[ProcessInfo], order: Order, count: int | None) -> list[ProcessInfo]:
    if order == "pid":
        return found[:count]
    return heapq.nlargest(len(found) if count is None else count, found, key=attrgetter(order))


# --- other nodes


class Inspector(SystemServer):
    """The server through which other nodes inspect a node. ``inspect.at(name)`` returns a handle to it.

    Await its methods ``report``, ``node``, ``calls``, ``overload``, ``processes``, ``process``, ``find_children``,
    ``tree``, ``registries`` and ``overview``. They have the same arguments and results as the functions of
    ``zc.inspect`` with these names.
    """

    def init(self) -> None:
        self._events = record_events()

    def terminate(self, reason: Any) -> None:
        if is_expected(reason):  # after a crash, the next inspector takes them over
            self._events.detach()

    @call
    def report(self, since: int = 0) -> NodeReport:
        """See ``report``."""
        return report(since)

    @call
    def node(self) -> NodeInfo:
        """See ``node``."""
        return node()

    @call
    def calls(self) -> list[CallInfo]:
        """See ``calls``."""
        return calls()

    @call
    def overload(self) -> list[OverloadInfo]:
        """See ``overload``."""
        return overload()

    @call
    async def processes(self, order: Order = "pid", count: int | None = None) -> list[ProcessInfo]:
        """See ``processes``. Other processes run after each ``CHUNK`` of processes."""
        if order not in get_args(Order):
            raise Refusal(_unknown(order))
        if order == "queued" and count is not None:
            return processes(order, count)
        found: list[ProcessInfo] = []
        pids = listed_pids(current_scheduler())[: count if order == "pid" else None]
        for first in range(0, len(pids), CHUNK):
            found += filter(None, map(process, pids[first : first + CHUNK]))
            if count is not None:
                found = _ordered(found, order, count)
            await asyncio.sleep(0)
        return _ordered(found, order, count)

    @call
    def process(self, pid: Pid) -> ProcessInfo | None:
        """See ``process``."""
        return process(pid)

    @call
    async def find_children(self, text: str, count: int) -> list[ChildPlace]:
        """See ``find_children``."""
        return await find_children(text, count)

    @call
    async def tree(self, children_max: int | None = None) -> list[Branch]:
        """See ``tree``. Other processes run meanwhile."""
        return await tree_with_pauses(children_max)

    @call
    def registries(self) -> list[RegistryInfo]:
        """See ``registries``."""
        return registries()

    @call
    def overview(self) -> Overview:
        """See ``overview``."""
        return overview()

    @call
    def unreached(self) -> dict[str, str]:
        """See ``unreached_nodes``."""
        return unreached_nodes()

    @call
    def port_of(self, peer: str) -> int | None:
        """Return the TCP port at which a connected node listens. Most clients have none."""
        links = own_node().links
        record = links.peers.get(peer) if links and peer in links.up else None
        endpoints = record.session.offer.node.endpoints if record and record.session.offer else ()
        return next((port for _, port in filter(None, map(tcp_address, endpoints))), None)

    @call
    def voter_problems(self) -> list[str]:
        """See ``voter_problems`` in diagnosis.py."""
        return voter_problems()

    def handle_call(self, request: Any, caller: Call) -> Any:
        """See ``diagnose_at`` and the functions ``ask_*``. They may take seconds, so each has a process of its own."""
        match request:
            case ("diagnose", str(target)):
                spawn(_reply_with_diagnosis, target, caller)
                return NoReply()
            case ("workers", tuple(about)):
                spawn(_reply_about_workers, about, caller)
                return NoReply()
            case ("arguments", tuple(about)):
                spawn(_reply_with_arguments, about, caller)
                return NoReply()
            case ("stored queues and delays", float(wait_s)):
                spawn(_reply_about_queues, wait_s, caller)
                return NoReply()
            case ("detailed traffic",):
                return detailed_traffic(own_node())
        return super().handle_call(request, caller)


async def _reply_with_diagnosis(target: str, caller: Call) -> None:
    reply(caller, await diagnose_here(target))


async def _reply_about_workers(request: tuple[Any, ...], caller: Call) -> None:
    if request == ("store",) and STATE_WRITER not in current_scheduler().node_local and not children_counts():
        fields: dict[str, Any] = {"kinds": [], "store": None}  # each poll asks this, also of programs without workers
    else:
        fields = await answer(request)
    if request == ("store",):
        fields["counts_queues"] = queue_readings.may_have_queues(own_node())
        fields["store_use"] = queue_readings.store_use(own_node())
        fields["store_file"] = queue_readings.store_file(own_node())
        fields["enqueued"] = queue_readings.enqueued_topics(own_node())
        fields["consumers"] = queue_readings.consumer_reports(own_node())
        fields["surveys_any"] = queue_readings.surveys_any_kind(own_node())
        fields.update(fault_fields(current_scheduler()))
        addressing = current_scheduler().node_local.get(ADDRESSING)
        stalls = [] if addressing is None or addressing.waiting_calls is None else addressing.waiting_calls.stalls()
        fields["stalls"] = [tuple(each) for each in stalls[:REPORTED_MAX]]
        fields["droppable"] = droppable_backlogs(own_node())
    reply(caller, fields)


async def _reply_about_queues(wait_s: float, caller: Call) -> None:
    readings = queue_readings.queue_readings(own_node())
    report = await readings.report(wait_s)
    reply(caller, (report, readings.delayed))


async def _reply_with_arguments(request: tuple[Any, ...], caller: Call) -> None:
    reply(caller, encoded_arguments(*request))


async def serve() -> None:
    """Start this node's ``Inspector``. ``zc.run`` does that by default; otherwise list this function in the node's
    ``services``.
    """
    await Inspector.start(name=NAME)
    spawn(keep_inspector)


async def keep_inspector() -> None:
    """Restart the inspector after each crash, so that one bad request does not hide the node from all readers.

    The process may have had the inspector's name before, so it forwards all other messages: see inspector_start.py.
    """
    while True:
        monitor(NAME)
        while not isinstance(received := await receive(), Down):
            send(NAME, received)
        if is_expected(received.reason):
            return
        await Inspector.start(name=NAME)


async def diagnose_here(target: str) -> Diagnosis:
    """Try to connect this node to another node, and return a ``Diagnosis`` that says why that fails, if it does.

    Args:
        target: The name of the node to connect to.
    """
    return await diagnose(target, _clock_ms, _voter_problems)


async def diagnose_at(name: str, target: str, timeout_s: float) -> Diagnosis:
    """Ask one node to connect to another, and return a ``Diagnosis`` that says why that fails, if it does.

    Args:
        name: The name of the node that makes the attempt.
        target: The name of the node to connect to.
        timeout_s: Maximum time to wait for the diagnosis, in seconds.
    """
    found: Diagnosis = await call((NAME, name), ("diagnose", target), timeout_s=timeout_s)
    return found


async def ask_about_workers(name: str, request: tuple[Any, ...], timeout_s: float) -> dict[str, Any]:
    """Return the answer of the node ``name`` to a request of tools/monitoring/workers/answers.py."""
    found: dict[str, Any] = await call((NAME, name), ("workers", request), timeout_s=timeout_s)
    return found


async def ask_for_arguments(name: str, request: tuple[Any, ...], timeout_s: float) -> dict[str, Any]:
    """Return the answer of ``encoded_arguments`` of tools/monitoring/typed_arguments.py on the node ``name``."""
    found: dict[str, Any] = await call((NAME, name), ("arguments", request), timeout_s=timeout_s)
    return found


async def overload_at(name: str) -> list[OverloadInfo]:
    """Return the result of ``inspect.overload`` on another node.

    Args:
        name: The name of the node.
    """
    return await at(name).overload()


async def _voter_problems(name: str) -> list[str]:
    return await at(name).voter_problems()


async def _clock_ms(name: str) -> int:
    return (await at(name).overview()).clock_ms


def at(name: str) -> Inspector:
    """Return a handle to the ``Inspector`` of a node, as in ``await zc.inspect.at("orders@10.0.0.7").tree()``.

    Args:
        name: The name of the node, which may be this node.
    """
    return Inspector.at((NAME, name))
