"""History of a cluster for the last two minutes, made of the reports of its nodes.

    add(clock_ms, reports)  once a second  ──> ClusterHistory ──view──> View

It has no clock and no I/O. A node that was lost or has raised an exception is kept as ``down`` for ``GONE_MS``, one
that has left gracefully is forgotten, and one that only the others see is ``unreachable``. Times of events are
converted to the local clock.

A client, such as a web process, is no node of the view: it runs no workers, comes and goes with its web server, and
need not see other clients. Its calls, queues, events and traffic count. A client is a *program* if it has a Bus, or if
the cluster has no workers. A program that is known to be lost is kept as ``down`` too, until it has been restarted.

A worker counts once: on a node that does not answer while the others still see it, and on its new node when they have
lost the old one. A frozen process is ``down`` then too, though its connections are open.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field, fields, replace
from itertools import combinations
from typing import Any

from zmqcluster.ids import Pid
from zmqcluster.network.discovery.end_notes import KILLED, LEFT, ProgramEnd
from zmqcluster.network.node_identity import INCARNATION_RANDOM_BITS, is_client_name
from zmqcluster.tools.dashboard.bus_history import BusHistory, LastCounts
from zmqcluster.tools.dashboard.merged_events import IS_UP, SAME_MS, MergedEvents, has_raised, join_nodes, out_of_reach
from zmqcluster.tools.dashboard.sentences import sentences
from zmqcluster.tools.dashboard.view import GONE_MS, SAMPLES_MAX, EventRow, NodeRow, QueueRow, StoreRow, View, WorkRow
from zmqcluster.tools.dashboard.worker_history import CallHistory, KindHistory
from zmqcluster.tools.monitoring.inspect import NodeReport, ProcessInfo
from zmqcluster.tools.monitoring.recent_events import OVERLOAD_GAP_MS, RAISED, Event
from zmqcluster.tools.monitoring.server_faults import CRASHES_MIN, WINDOW_S
from zmqcluster.tools.monitoring.traffic.summary import Snapshot, label_of, program_names
from zmqcluster.tools.web.edge import Edge

OWN_NAME, HOST_NAME = "the dashboard", "the run directory"  # as reporters of an event
ENDS = {KILLED: "went down: its process ended", LEFT: "left"}
CRASHES_MS = 60_000
GROWTH_SAMPLES = 10
CLOCK_MS_MAX = 2_000  # a smaller difference may be the latency of the response
CRASHES = ("gen_server.terminated", "process.crashed", "supervisor.child_failed")


@dataclass(slots=True)
class _Node:
    report: NodeReport | None = None  # the node's last report
    reported_ms: int = 0  # when that report has arrived
    seen_ms: int | None = None  # when the node was last known to run
    missed_ms: int | None = None  # when ``GONE_MS`` began: at ``seen_ms``, or at the end of a later pause
    incarnation: int | None = None
    started_ms: int | None = None
    last_event: int = 0
    ahead_ms: int = 0  # how far the node's clock is ahead of the local one
    state: str = "up"
    is_client: bool = False
    has_bus: bool = False
    workers: deque[int] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))
    states: deque[str] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))

    def add_sample(self, state: str) -> None:
        """Record its state at the end of a poll. The report of a lost node is stale, and is dropped."""
        self.state = state
        self.report = None if state == "down" else self.report
        self.states.append(state)
        self.workers.append(self.report.overview.workers if self.report else 0)


class ClusterHistory:
    """What is known of the nodes of one cluster."""

    def __init__(self, cluster: str = "", last_counts: LastCounts | None = None) -> None:
        self._cluster = cluster
        self._last_counts = last_counts or LastCounts()
        self._first_ms: int | None = None  # the time of the first poll
        self._running_here: Set[str] = frozenset()
        self._ends: Sequence[ProgramEnd] = ()
        self._stores: dict[str, Mapping[str, Any]] = {}
        self._clock_ms = 0
        self._nodes: dict[str, _Node] = {}
        self._earlier_starts_ms: dict[str, int] = {}  # of the successors of lost programs, from before a pause
        self._queues: dict[Pid, deque[int]] = {}
        self._calls = CallHistory()
        self._work: list[WorkRow] = []  # the open work of the last poll
        self._kinds = KindHistory()
        self.bus = BusHistory(self._last_counts)
        self._had_workers = False  # stays true when the nodes of the workers are lost
        self._events = MergedEvents()
        self._unconnected: set[str] = set()  # nodes that only others see
        self._short: dict[str, str] = {}  # the name of each node on the page

    def resumed(self) -> ClusterHistory:
        """Return a history for polling after a pause, without any figures. It knows what no node may remember."""
        history = ClusterHistory(self._cluster, self._last_counts)
        lost = self._lost_programs()
        starts_ms = self._starts_ms()
        history._earlier_starts_ms = {each: starts_ms[each] for each in lost.values() if each is not None}
        for name, node in self._nodes.items():
            if node.is_client and (node.state != "down" or name in lost):
                history._nodes[name] = _Node(
                    seen_ms=node.seen_ms,
                    missed_ms=node.missed_ms,
                    state=node.state,
                    is_client=True,
                    has_bus=node.has_bus,
                )
        for loss in self._events.since(0, "node.down"):
            if loss.about in lost:
                history._events.add(OWN_NAME, Event(0, loss.clock_ms, loss.kind, loss.level, loss.about, loss.text))
        return history

    def clients(self) -> list[str]:
        return [name for name, node in self._nodes.items() if node.is_client]

    def add_own_event(self, event: Event) -> None:
        """Add an event of the dashboard's hidden node, which may be the only peer of a client, or of the last node."""
        if event.kind == "node.down" and (event.level == "good" or has_raised(event) or is_client_name(event.about)):
            self._events.add(OWN_NAME, event)

    def add_host(self, running: Set[str], ends: Sequence[ProgramEnd]) -> None:
        """Add what the run directory says of the cluster's programs on this host, before the results of a poll."""
        self._running_here = running
        known = {(each.node, each.started_ms) for each in self._ends}
        for end in ends:
            if (end.node, end.started_ms) not in known:
                text = ENDS.get(end.cause, f"{RAISED}{end.cause}")
                event = Event(0, end.ended_ms, "node.down", "good" if end.cause == LEFT else "bad", end.node, text)
                self._events.add(HOST_NAME, event)
        self._ends = ends

    def last_event(self, node: str) -> int:
        """Return the number of the last event that is known of ``node``."""
        return self._nodes[node].last_event if node in self._nodes else 0

    def add(
        self,
        clock_ms: int,
        reports: Mapping[str, NodeReport | None],
        states: Mapping[str, str],
        clients: Set[str] = frozenset(),
    ) -> None:
        """Add the results of one poll of the cluster.

        Args:
            reports: the report of each connected node; None if it did not respond in time.
            states: the state of each connected node; see ``zc.node_state``.
            clients: those of them that are clients.
        """
        self._clock_ms = clock_ms
        self._nodes |= {name: _Node() for name in reports if name not in self._nodes}
        if self._first_ms is None:
            self._first_ms = clock_ms
        events = {name: self._add_report(name, report, states[name]) for name, report in reports.items()}
        for name, reported in events.items():  # now that the start of each node is known
            self._add_events(name, reported)
        answers = [report for report in reports.values() if report is not None]
        seen = {peer for report in answers for peer in _peers(report)}
        self._add_lost(seen)
        self._add_unconnected({*seen, *self._running_here} - reports.keys())
        noted, losses = {each.node for each in self._ends}, self._losses()
        for name, node in list(self._nodes.items()):
            node.is_client = node.is_client or name in clients or is_client_name(name)
            node.has_bus = node.has_bus or label_of(name) is not None  # only a Bus gives its client a name
            node.has_bus = node.has_bus or (node.is_client and name in noted)
            if name in reports or name in self._running_here:
                node.missed_ms = None
            if name in self._running_here:  # such a program needs no peers, and is not lost if they give it up
                node.seen_ms = clock_ms
                node.has_bus = True
                node.add_sample(node.state if name in reports else "silent")
            elif name not in reports:
                node.add_sample("unreachable" if name in seen else "down")
                if node.seen_ms is None and name not in seen:
                    node.seen_ms = clock_ms
                missed_ms = node.missed_ms or max(node.seen_ms or 0, losses.get(name, self._first_ms))
                node.missed_ms = None if name in seen else missed_ms
                if self._has_left(name) or clock_ms - (node.missed_ms or clock_ms) > GONE_MS:
                    del self._nodes[name]
            elif reports[name] is None and self._has_left(name, since_ms=node.started_ms or 0):  # during this poll
                del self._nodes[name]
            else:
                is_lost = reports[name] is None and node.seen_ms is not None and answers and name not in seen
                node.add_sample("down" if is_lost else node.state)
        self._add_queues([process for report in answers for process in report.queues])
        self._calls.add(clock_ms, {(each.overview.node, each.overview.incarnation): each.calls for each in answers})
        self._kinds.add(clock_ms, self._stores)
        self._had_workers |= any(each.children or each.overview.workers for each in answers)

    def add_work(self, rows: list[WorkRow]) -> None:
        """Add the open work of the last poll, which replaces that of the poll before."""
        self._work = rows

    def add_traffic(self, snapshot: Snapshot) -> None:
        """Add the traffic of the last poll. A silent node that the others have lost counts as gone."""
        running = {name for name, node in self._nodes.items() if node.state != "down"}
        silent = {name: why for name, why in snapshot.silent.items() if name in running}
        for name in snapshot.reports.keys() & self._nodes.keys():
            self._nodes[name].has_bus |= bool(snapshot.reports[name].scopes)
        self.bus.add(self._clock_ms, replace(snapshot, silent=silent), running)

    def add_stores(self, answers: Mapping[str, Mapping[str, Any]]) -> None:
        """Add what the nodes have said of their stores in the last poll: see tools/monitoring/workers/answers.py."""
        self._stores = {name: answer for name, answer in sorted(answers.items()) if "kinds" in answer}

    def peers(self) -> set[str]:
        """Return the nodes that the others are connected to."""
        return {peer for node in self._nodes.values() for peer in _peers(node.report)}

    def view(self) -> View:
        newest = self._events.newest()
        missing = self._missing_programs()
        self._short = self._short_names(newest, missing)
        rows = self._node_rows()
        nodes = [row for row in rows if not self._nodes[row.full_name].is_client]
        clients = [row for row in rows if self._nodes[row.full_name].is_client]
        clients = [row for row in clients if row.state != "down" or row.full_name in missing]
        edges = self._edges()
        queues, calls = self._queue_rows(), self._calls.rows()
        crashes = self._events.since(self._clock_ms - CRASHES_MS, *CRASHES)
        overloads = [
            replace(each, about=self._shorten(each.about), by=[*map(self._shorten, each.by)])
            for each in self._events.overloads_since(self._clock_ms - OVERLOAD_GAP_MS)
        ]
        stores, kinds = self._store_rows(), self._kinds.rows(lambda name: self._short.get(name, name))
        bus = self.bus.view()
        has_workers = self._has_workers()
        said = sentences(
            nodes,
            edges,
            queues,
            calls,
            crashes,
            overloads,
            self._clock_ms,
            stores,
            kinds,
            self._work,
            clients,
            bus=bus,
            has_workers=has_workers,
            repeated=self._repeated_losses(),
        )
        reported = [out_of_reach(each) if self._has_survived(each) else each for each in newest]
        events = [replace(each, about=self._shorten(each.about), text=self._shorten(each.text)) for each in reported]
        return View(
            self._clock_ms,
            said,
            nodes,
            edges,
            queues,
            calls,
            join_nodes(events),
            self._cluster,
            stores,
            kinds,
            self._work,
            clients,
            bus,
            has_workers,
            self._short,
        )

    # --- reports

    def _add_report(self, name: str, report: NodeReport | None, state: str) -> Sequence[Event]:
        """Return the events that are to be added."""
        node = self._nodes[name]
        if report is None:
            node.state = "silent" if state == "up" else state
            return ()
        node.report, node.seen_ms, node.state = report, self._clock_ms, state
        node.reported_ms = self._clock_ms
        ahead_ms = report.overview.clock_ms - self._clock_ms
        node.ahead_ms = ahead_ms if abs(ahead_ms) > CLOCK_MS_MAX else 0
        if node.incarnation == report.overview.incarnation:
            return report.events
        has_restarted = node.incarnation is not None
        node.incarnation = report.overview.incarnation
        node.started_ms = (node.incarnation >> INCARNATION_RANDOM_BITS) - node.ahead_ms
        if node.started_ms > (self._first_ms or 0):  # the node may have no peer that reports its start
            self._events.add(OWN_NAME, Event(0, node.started_ms, "node.up", "good", name, IS_UP))
        if has_restarted:
            node.last_event = 0  # a new node numbers its events from 1, so the next report has them all
            return ()
        return report.events

    def _add_events(self, name: str, events: Sequence[Event]) -> None:
        node = self._nodes[name]
        for reported in events:
            event = replace(reported, clock_ms=reported.clock_ms - node.ahead_ms)
            is_of_command = event.kind == "node.stalled" and event.about not in self._nodes  # such as ``top``
            if not is_of_command and not self._is_first_meeting(name, event):
                self._events.add(name, event)
            node.last_event = event.number

    def _is_first_meeting(self, reporter: str, event: Event) -> bool:
        """Whether ``event`` says that a node is up which has neither just started, nor was lost by ``reporter``."""
        started_ms = self._nodes[event.about].started_ms if event.about in self._nodes else None
        if event.kind != "node.up" or started_ms is None or event.clock_ms - started_ms < SAME_MS:
            return False
        losses = self._events.since(max(started_ms, self._nodes[reporter].started_ms or 0), "node.down")
        return not any(loss.about == event.about and reporter in loss.by for loss in losses)

    def _add_lost(self, seen: Set[str]) -> None:
        """Add the nodes that went down before the first poll, and are not ``seen`` again."""
        for event in self._events.since(self._clock_ms - GONE_MS, "node.down"):
            if event.level == "bad" and event.about not in {*self._nodes, *seen}:
                self._nodes[event.about] = _Node(seen_ms=event.clock_ms, missed_ms=event.clock_ms)

    def _add_unconnected(self, names: set[str]) -> None:
        """Add the nodes that only others see, in this poll and the previous one: a new one is about to be connected."""
        self._nodes |= {name: _Node() for name in names & self._unconnected if name not in self._nodes}
        self._unconnected = names

    def _has_left(self, name: str, since_ms: int = 0) -> bool:
        ends = [event for event in self._events.since(since_ms, "node.down") if event.about == name]
        if is_client_name(name):  # a client never starts again under this name
            return any(event.level == "good" for event in ends) and not any(map(has_raised, ends))
        last = max(ends, key=lambda event: event.clock_ms + CLOCK_MS_MAX * has_raised(event), default=None)
        return last is not None and last.level == "good"

    def _repeated_losses(self) -> dict[str, list[EventRow]]:
        """A node that keeps its name may have been lost only to the network, so only its exceptions count."""
        lost = self._lost_programs()
        ends = self._events.since(self._clock_ms - 1000 * WINDOW_S, "node.down")
        recent = [each for each in ends if each.level == "bad"]
        of_clients = {each.about: each for each in recent if each.about in lost}
        of_nodes = [each for each in recent if has_raised(each) and not is_client_name(each.about)]
        return repeated_losses([*of_clients.values(), *of_nodes], self._starts_ms())

    def _losses(self) -> dict[str, int]:
        """Return when each node was last reported as lost."""
        return {event.about: event.clock_ms for event in self._events.since(0, "node.down") if event.level == "bad"}

    def _missing_programs(self) -> set[str]:
        """Return the programs that were lost, and have not been restarted."""
        return {name for name, successor in self._lost_programs().items() if successor is None}

    def _lost_programs(self) -> dict[str, str | None]:
        """Return the programs that were lost, each with its successor."""
        reported = self._losses()
        has_workers = self._has_workers()
        losses_ms = {
            name: min(node.seen_ms or 0, reported[name])
            for name, node in self._nodes.items()
            if node.is_client and node.state == "down" and name in reported and (node.has_bus or not has_workers)
        }
        # Without a name, a client may be any script or web process, so it is a successor only while it is a program.
        programs = {name for name, node in self._nodes.items() if node.has_bus or not has_workers}
        programs = {name for name in programs if self._nodes[name].state != "down" or name in losses_ms}
        starts_ms = {name: ms for name, ms in self._starts_ms().items() if label_of(name) or name in programs}
        return successors(losses_ms, starts_ms)

    def _starts_ms(self) -> dict[str, int]:
        """Return when each client has started, whether or not it still runs."""
        starts_ms = {each.about: each.clock_ms for each in self._events.since(0, "node.up")} | self._earlier_starts_ms
        starts_ms |= {each.node: each.started_ms for each in self._ends}
        starts_ms |= {name: node.started_ms for name, node in self._nodes.items() if node.started_ms is not None}
        return {name: ms for name, ms in starts_ms.items() if is_client_name(name)}

    def _has_workers(self) -> bool:
        return self._had_workers or bool(self._work or self._kinds.rows(str))

    def _has_survived(self, event: EventRow) -> bool:
        """Whether ``event`` is the loss of a node that has answered since, and was not restarted."""
        node = self._nodes.get(event.about)
        if event.kind != "node.down" or event.level != "bad" or node is None or node.report is None:
            return False
        return (node.started_ms or 0) + CLOCK_MS_MAX < event.clock_ms < (node.seen_ms or 0)

    def _add_queues(self, processes: Sequence[ProcessInfo]) -> None:
        """Add the queue lengths just reported. A node that is too busy to answer keeps its last ones."""
        last = [each for node in self._nodes.values() if node.report for each in node.report.queues]
        self._queues = {each.pid: self._queues.get(each.pid, deque(maxlen=SAMPLES_MAX)) for each in last}
        for each in processes:
            self._queues[each.pid].append(each.queued)

    # --- rows

    def _short_names(self, events: Sequence[EventRow], missing: Set[str]) -> dict[str, str]:
        """A client that has restarted keeps its short name, and its former run is shown with its pid."""
        shown = [name for name, node in self._nodes.items() if node.state != "down" or not node.is_client]
        shown += missing
        mentioned = [each.about for each in events if each.kind.startswith("node.")]
        mentioned += [node for each in events for node in each.by if node not in (OWN_NAME, HOST_NAME)]
        return program_names([*self._nodes, *self.peers(), *mentioned]) | program_names(shown)

    def _shorten(self, text: str) -> str:
        for name, short in self._short.items():
            text = text.replace(name, short)
        return text

    def _running_members(self) -> list[tuple[str, _Node]]:
        named = sorted(self._nodes.items())
        return [(name, node) for name, node in named if node.state != "down" and not node.is_client]

    def _node_rows(self) -> list[NodeRow]:
        rows = []
        peers = {name: _peers(node.report) for name, node in self._running_members()}
        losses = [each for each in self._events.since(0, "node.down") if each.level == "bad"]
        last = {each.about: each for each in sorted(losses, key=lambda each: each.clock_ms)}
        for name, node in sorted(self._nodes.items()):
            others = [seen for other, seen in peers.items() if other != name]
            seen_by = sum(name in seen for seen in others)
            overview = node.report.overview if node.report else None
            loss = last.get(name)
            # After a pause of the polling, a node may have run for long since it was last seen.
            gone_ms = max(node.seen_ms or self._clock_ms, loss.clock_ms if loss else 0)
            rows.append(
                NodeRow(
                    self._short[name],
                    name,
                    node.state,
                    overview.workers if overview else None,
                    overview.processes if overview else None,
                    seen_by,
                    len(others),
                    list(node.workers),
                    list(node.states),
                    max(0, self._clock_ms - gone_ms) / 1000 if node.state == "down" else None,
                    _as_sentence(loss.text) if loss and node.state == "down" else "",
                    node.ahead_ms / 1000,
                    (self._clock_ms - node.reported_ms) / 1000 if overview else 0.0,
                    node.has_bus,
                )
            )
        return rows

    def _store_rows(self) -> list[StoreRow]:
        return [
            StoreRow(self._short.get(name, name), *(answer[each.name] for each in fields(StoreRow)[1:]))
            for name, answer in self._stores.items()
            if answer["store"]
        ]

    def _edges(self) -> list[Edge]:
        running = [(name, _peers(node.report) if node.report else None) for name, node in self._running_members()]
        edges = []
        for (one, of_one), (other, of_other) in combinations(running, 2):
            # A node that has never answered reports no peers, so only the other one's report counts.
            reported = [peer in peers for peer, peers in ((other, of_one), (one, of_other)) if peers is not None]
            if any(reported):
                edges.append(Edge(self._short[one], self._short[other], "up" if all(reported) else "half"))
        return edges

    def _queue_rows(self) -> list[QueueRow]:
        reports = [node.report for node in self._nodes.values() if node.report]
        found = [(process, report.overview.node) for report in reports for process in report.queues]
        rows = [self._queue_row(process, node) for process, node in found if process.pid in self._queues]
        return sorted(rows, key=lambda row: -row.queued)

    def _queue_row(self, process: ProcessInfo, node: str) -> QueueRow:
        then = self._queues[process.pid]
        recent = list(then)[-GROWTH_SAMPLES:]
        growth = (recent[-1] - recent[0]) / max(1, len(recent) - 1)
        return QueueRow(
            ", ".join(process.names) or process.label, self._short[node], process.queued, list(then), growth
        )


def _peers(report: NodeReport | None) -> set[str]:
    peers = report.overview.peers if report else ()
    return {peer.node for peer in peers if peer.node_type == "visible"}


def _as_sentence(went_down: str) -> str:
    """Return the cause in the text of an event: ``went down: its process ended``."""
    why = went_down.removeprefix("went down: ")
    return f"{why[:1].upper()}{why[1:]}." if why else ""


# --- successors of lost programs: a client has a new node name at each start, but keeps its ``name=``


def successors(losses_ms: Mapping[str, int], starts_ms: Mapping[str, int]) -> dict[str, str | None]:
    """Return for each lost client the later client with the same ``name=`` that has taken its place, if any.

    Each client takes one place.

    Args:
        losses_ms: When each lost client was last known to run.
        starts_ms: When each client that may be a successor has started.
    """
    unused = sorted(starts_ms, key=starts_ms.__getitem__)
    found = {}
    for lost in sorted(losses_ms, key=losses_ms.__getitem__):
        later = (each for each in unused if each != lost and starts_ms[each] >= losses_ms[lost])
        found[lost] = successor = next((each for each in later if label_of(each) == label_of(lost)), None)
        if successor is not None:
            unused.remove(successor)
    return found


def repeated_losses(losses: Iterable[EventRow], starts_ms: Mapping[str, int]) -> dict[str, list[EventRow]]:
    """Return the losses of each program that goes down again after its restarts, the oldest first.

    Programs that had started before the first of them was lost count as one: their host may have failed once.
    """
    by_program: dict[str, list[EventRow]] = {}
    for loss in sorted(losses, key=lambda each: each.clock_ms):
        if name := label_of(loss.about) if is_client_name(loss.about) else loss.about:
            earlier = by_program.setdefault(name, [])
            if not earlier or starts_ms.get(loss.about, loss.clock_ms) >= earlier[0].clock_ms:
                earlier.append(loss)
    return {name: each for name, each in by_program.items() if len(each) >= CRASHES_MIN}
