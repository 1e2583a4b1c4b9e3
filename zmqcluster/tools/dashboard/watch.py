"""Watch of a cluster: polls all nodes for their reports once a second, while a page is open.

    first page ──> poll, poll, poll ... ──View──> all pages          last page closes ──> polling stops

All pages share the polling. It continues for ``PAUSE_S`` without a page, because pages reconnect regularly.

``check_up`` polls once, so that ``topics`` and ``doctor`` find what the dashboard's headline would say:

    checks of the traffic    monitoring/traffic/findings.py  ──┬──> the headline, once a second
    checks of the rest       sentences.py                    ──┴──> ``check_up``, once
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncGenerator, Awaitable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from zmqcluster.errors import ClusterError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.end_notes import read_ends
from zmqcluster.network.discovery.store_notes import read_stores
from zmqcluster.network.node_identity import is_client_name, is_command_name
from zmqcluster.network.transport.node_entry import NodeEntry, list_entries
from zmqcluster.network.transport.run_directory import is_of_this_host
from zmqcluster.program.real_store import check_store_of_subprocess
from zmqcluster.program.settings import find_settings
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.node import Node
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.store import Store
from zmqcluster.tools.dashboard.cluster_history import ClusterHistory
from zmqcluster.tools.dashboard.sentences import connected_groups
from zmqcluster.tools.dashboard.view import Sentence, View, WorkRow
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import endpoints_of, runs_on_this_host, with_unconnected_programs
from zmqcluster.tools.monitoring.inspect import NodeReport
from zmqcluster.tools.monitoring.queue_readings import QueueReadings
from zmqcluster.tools.monitoring.recent_events import RecentEvents, record_events
from zmqcluster.tools.monitoring.traffic.collect import (
    INTERVAL_S,
    TIMEOUT_S,
    add_queues,
    add_server_faults,
    explain_silence,
    measure,
    store_at,
    traffic_at,
)
from zmqcluster.tools.monitoring.traffic.findings import Finding, findings
from zmqcluster.tools.monitoring.traffic.rows import Summary
from zmqcluster.tools.monitoring.traffic.stored_queues import UNKNOWN_S, QueueReport, StoreCounts
from zmqcluster.tools.monitoring.traffic.summary import Snapshot, program_names
from zmqcluster.tools.web.edge import Edge

log = logging.getLogger("zmqcluster.dashboard")

POLL_S = 1.0
ANSWER_S_MAX = 1.0
PAUSE_S = 3.0
FIRST_TRIES = 7  # a connection to a distant region takes seconds

type Fields = dict[str, Any]
AGE_S_MAX = 60.0  # an older count does not show that all is well


class ClusterWatch:
    """Polls the cluster through ``node``.

    Args:
        targets: nodes to connect to at first, for the hidden node of a command. None: ``node`` is a member, and shown.
        history: that of an earlier watch of the same cluster.

    Attributes:
        targets: the nodes of the last poll. The watch reconnects to them when it has lost all connections.
    """

    def __init__(self, node: Node, targets: Sequence[str] | None = None, history: ClusterHistory | None = None) -> None:
        self.node = node
        self.targets = targets
        self.open_work = OpenWork()
        self.unattended_stores = UnattendedStores(node)
        self._own = [str(node.name)] if targets is None else []
        self._history = history or ClusterHistory(node.cluster)
        self._own_events: RecentEvents | None = None  # a member reports its events as the others do
        self._last_own_event = 0
        self._view: View | None = None
        self._readers_count = 0
        self._last_reader_s = 0.0
        self._is_polling = False
        self._has_polled = asyncio.Condition()

    def through(self, node: Node) -> ClusterWatch:
        """Return a watch of the same cluster for a node that replaces this one's."""
        return ClusterWatch(node, self.targets, self._history)

    async def views(self, seconds: float | None = None) -> AsyncGenerator[View]:
        """Yield the last view at once, if there is one, and then each new one, for ``seconds``."""
        loop = asyncio.get_running_loop()
        end_s = None if seconds is None else loop.time() + seconds
        self._readers_count += 1
        if not self._is_polling:
            self._is_polling = True
            self.node.scheduler.spawn(self._poll_while_read())  # a process, so its calls leave from this node
        try:
            with contextlib.suppress(TimeoutError):
                while True:
                    if self._view is not None:
                        yield self._view
                    async with asyncio.timeout_at(end_s), self._has_polled:
                        await self._has_polled.wait()
        finally:
            self._readers_count -= 1
            self._last_reader_s = loop.time()

    def members(self) -> list[str]:
        """Return the nodes that can be asked."""
        return [*self._own, *self.node.nodes()]

    async def reachable_members(self) -> list[str]:
        """As ``members``, after the first poll: a page may ask before a hidden node has connected."""
        async with contextlib.aclosing(self.views(FIRST_TRIES * ANSWER_S_MAX)) as views:
            await anext(views, None)
        return self.members()

    async def look_without_traffic(self, names: Sequence[str], timeout_s: float) -> View:
        """Poll these connected nodes once, for a command that measures the traffic itself."""
        await self._add_work(await self._poll_nodes(names, timeout_s), timeout_s)
        return self._history.view()

    async def _poll_while_read(self) -> None:
        loop = asyncio.get_running_loop()
        if not self._own and self._own_events is None:
            self._own_events = record_events()
        try:
            await self._find_nodes()
            while self._readers_count or loop.time() - self._last_reader_s < PAUSE_S:
                began_s = loop.time()
                try:
                    await self._poll()
                    self._view = self._history.view()
                except Exception:
                    log.exception("the dashboard could not poll the cluster, and will retry")
                    self._view = None
                async with self._has_polled:
                    self._has_polled.notify_all()
                await asyncio.sleep(max(POLL_S / 10, POLL_S - (loop.time() - began_s)))
        finally:
            self._is_polling, self._view = False, None

    async def _find_nodes(self) -> None:
        """Connect to all nodes before anything is shown, and begin a new history: the last one may be hours old."""
        self._history = self._history.resumed()
        for _ in range(FIRST_TRIES):
            await self._connect_to_others()
            if self.members():
                break
        await self._poll()
        await self._connect_to_others()
        self._history = self._history.resumed()

    async def _poll(self) -> None:
        names = self.members()
        traffic = Snapshot({}, {})
        is_traffic_due = self._history.bus.is_due()
        # In this order a report does not count the other requests as queued at the inspector.
        _, stores = await asyncio.gather(
            asyncio.gather(*(self._add_traffic(name, traffic) for name in names if is_traffic_due)),
            self._poll_nodes(names, ANSWER_S_MAX, self._connect_to_others()),
        )
        if is_traffic_due:
            add_server_faults(traffic, stores)
            await add_queues(traffic, stores, ANSWER_S_MAX)
            await self.unattended_stores.add_to(traffic, ANSWER_S_MAX)
            self._add_blocked_loops(traffic)
            self._history.add_traffic(traffic)
        else:
            self._history.bus.skip()
        await self._add_work(stores, ANSWER_S_MAX)

    async def _poll_nodes(
        self, names: Sequence[str], timeout_s: float, *meanwhile: Awaitable[None]
    ) -> dict[str, dict[str, Any]]:
        """Add the reports of these nodes to the history, and return what the nodes say of their stores."""
        clients = {name for name in names if self.node.is_client(None if name in self._own else name)}
        answers, reports, _ = await asyncio.gather(
            asyncio.gather(*(store_at(name, timeout_s) for name in names)),
            asyncio.gather(*(self._report(name, timeout_s) for name in names)),
            asyncio.gather(*meanwhile),
        )
        stores = dict(zip(names, answers, strict=True))
        self._history.add_stores(stores)
        self._add_own_observations(names)
        states = {name: self.node.state(name) for name in names}
        self._history.add(time.time_ns() // 1_000_000, dict(zip(names, reports, strict=True)), states, clients)
        return stores

    async def _add_work(self, stores: dict[str, dict[str, Any]], timeout_s: float) -> None:
        self.open_work.add(stores)
        self._history.add_work(await self.open_work.rows(timeout_s))

    def _add_own_observations(self, members: Sequence[str]) -> None:
        """Add what no node may report: a Bus connects only to the programs that it needs."""
        entries = self._entries()
        for event in self._own_events.since(self._last_own_event) if self._own_events else ():
            self._history.add_own_event(event)
            self._last_own_event = event.number
        ours = set(with_unconnected_programs([*members, *self._history.clients()]))
        programs = [each for each in entries if each.name in ours and is_client_name(each.name) and each.bus_cluster]
        run_dirs = self.node.run_directories()
        is_here = run_dirs and runs_on_this_host([*members, *(self.targets or ())])
        ends = read_ends(run_dirs, self.node.cluster) if is_here else []
        elsewhere = {each.name for each in entries if each.is_alive} - set(members)  # restarted, and not connected
        ends = [each for each in ends if each.node not in elsewhere]
        self._history.add_host({each.name for each in programs if each.is_alive}, ends)

    async def _connect_to_others(self) -> None:
        """Connect to the nodes that the others see and this one does not, as a hidden node has to.

        If it has lost all, it tries those it knew, and the new ones of this host: the network may be back, or the
        cluster has restarted.
        """
        members = sorted(self.members(), key=self.node.is_client)  # the name of a client does not say its port
        if members:
            if not self._own:
                self.targets = members
            wanted = list({*self._history.peers(), *with_unconnected_programs(members)} - set(members))
        else:
            wanted = list(dict.fromkeys([*self._nodes_of_this_host(), *(self.targets or ())]))
            first = wanted.pop(0) if wanted else None
            if first is not None and await self.node.connect(first, timeout_s=ANSWER_S_MAX):
                members = [first]  # this node knows the ports of the others
        await asyncio.gather(*(self._connect(name, members[0] if members else None) for name in wanted))

    def _nodes_of_this_host(self) -> list[str]:
        """Return the nodes with the cluster's name, if the cluster has run here. Otherwise they are another system."""
        if not any(is_of_this_host(NodeName.parse(each), self.node.name.host) for each in self.targets or ()):
            return []
        running = [each for each in self._entries() if each.is_alive and not is_command_name(each.name)]
        return [each.name for each in running if each.cluster in (None, self.node.cluster)]

    def _entries(self) -> list[NodeEntry]:
        return list_entries() if self.node.run_directories() else []

    async def _connect(self, name: str, known_to: str | None) -> None:
        endpoints = await endpoints_of(name, known_to, ANSWER_S_MAX)
        await self.node.connect(name, timeout_s=ANSWER_S_MAX, endpoints=endpoints)

    async def _add_traffic(self, name: str, traffic: Snapshot) -> None:
        try:
            traffic.reports[name], traffic.details[name] = await traffic_at(name, ANSWER_S_MAX)
        except ClusterError:
            traffic.silent[name] = "it is frozen, busy, or without an inspector"

    def _add_blocked_loops(self, traffic: Snapshot) -> None:
        """A program of this host tells where its loop is blocked, also if it is not connected."""
        if self.node.run_directories():
            for name in {*self._history.peers(), *self._history.clients(), *traffic.silent} - traffic.reports.keys():
                if reason := explain_silence(name, without_file=None):
                    traffic.silent[name] = reason

    async def _report(self, name: str, timeout_s: float) -> NodeReport | None:
        try:
            return await inspect.at(name).report.within(timeout_s)(self._history.last_event(name))
        except ClusterError:
            return None


async def check_up(
    seeds: Sequence[str], interval_s: float = INTERVAL_S, timeout_s: float = TIMEOUT_S
) -> tuple[Summary, list[Finding]]:
    """Return the traffic of the cluster of ``seeds``, and all findings, the problems first."""
    watch = ClusterWatch(node(), seeds)
    summary = await measure(seeds, interval_s, timeout_s, watch.unattended_stores.add_to)
    found = findings(summary)
    if summary.peers:
        view = await watch.look_without_traffic(list(summary.peers), timeout_s)
        omitted = {"unreachable"}  # the traffic says why a node does not answer
        if not _is_one_cluster(view, summary.peers):  # unconnected seeds may be separate systems
            omitted.add("partition")
        found += [_finding(each) for each in view.sentences if each.level != "good" and each.kind not in omitted]
    return summary, sorted(found, key=lambda each: not each.is_problem)


def _is_one_cluster(view: View, peers: Mapping[str, Sequence[str]]) -> bool:
    """Whether the running nodes are connected, if only through a client that reaches both sides of a partition."""
    running = {each.full_name for each in view.nodes if each.state == "up"}
    edges = [Edge(name, peer, "up") for name, its_peers in peers.items() for peer in its_peers]
    return any(running.issubset(group) for group in connected_groups([*peers], edges))


def _finding(sentence: Sentence) -> Finding:
    text = f"{sentence.what} {sentence.more}".rstrip(". ")
    return Finding(sentence.kind, text, is_problem=sentence.level == "bad", nodes=())


# --- the jobs and the mail of each kind of workers


class OpenWork:
    """Asks for the open work. That is in the store, so one node answers for a kind: a host of the kind, or else any.

    The kinds of a member that has stopped answering are remembered: their work is unknown, and not absent.
    """

    def __init__(self) -> None:
        self._nodes: dict[str, Fields] = {}

    def add(self, answers: Mapping[str, Fields]) -> None:
        """Take the answer of each member to the request "store"; an empty one if it is silent."""
        self._nodes = {name: each or {**self._nodes.get(name, {}), "trouble": True} for name, each in answers.items()}

    async def rows(self, timeout_s: float) -> list[WorkRow]:
        return [_row(each) for each in await self.ask("work counts", timeout_s)]

    async def ask(self, request: str, timeout_s: float) -> list[Fields]:
        """Return the answer for each kind: see tools/monitoring/workers/answers.py."""
        hosted = {each["kind"] for node in self._nodes.values() for each in node.get("kinds", ())}
        hosted.update(kind for node in self._nodes.values() for kind in node.get("surveyed", ()))
        readers = [name for name, each in self._nodes.items() if each.get("surveys_any")]
        listing = await self._ask_one(readers, ("work kinds",), timeout_s) if readers else {}
        kinds = sorted({*hosted, *listing.get("stored", ())})
        answers = await asyncio.gather(*(self._ask(request, kind, readers, timeout_s) for kind in kinds))
        found = [{"kind": kind, "is_hosted": kind in hosted, **each} for kind, each in zip(kinds, answers, strict=True)]
        if problem := _problem_of(listing):
            found.append({"kind": "", "is_hosted": False, "problem": problem})
        return found

    async def _ask(self, request: str, kind: str, readers: list[str], timeout_s: float) -> Fields:
        hosts = [name for name, each in self._nodes.items() if kind in each.get("surveyed", ())]
        incidents = sum(self._nodes[name]["surveyed"][kind] for name in hosts)
        # A host is no reader if its store cannot list letters.
        able = [name for name in hosts if name in readers] or readers or hosts
        if not able:
            return {"problem": "its nodes have no store"}
        return await self._ask_one(able, (request, kind, incidents), timeout_s)

    async def _ask_one(self, names: list[str], request: tuple[Any, ...], timeout_s: float) -> Fields:
        def rank(name: str) -> tuple[bool, ...]:
            node = self._nodes[name]
            return bool(node.get("trouble")), not node.get("surveyed"), not node.get("allows_values")

        name = min(sorted(names), key=rank)
        try:
            return await inspect.ask_about_workers(name, request, timeout_s)
        except ClusterError:
            return {"problem": f"{name} does not answer"}


def _problem_of(answer: Fields) -> str:
    age_s = answer.get("age_s", 0.0)
    return str(answer.get("problem", f"they were last counted {age_s / 60:.0f} min ago" if age_s > AGE_S_MAX else ""))


def _row(answer: Fields) -> WorkRow:
    return WorkRow(
        answer["kind"],
        answer.get("counts", {}),
        answer.get("tries", 0),
        _problem_of(answer),
        answer.get("limit"),
        answer.get("lower_bounds", []),
        answer["is_hosted"],
        answer.get("killers", {}),
    )


# --- the stores whose queues no running program counts


class UnattendedStores:
    """Reads such stores through ``node``, or reports that a store cannot be read.

    A tool knows of the store in its own settings, and of those in the notes of its host: see discovery/store_notes.py.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._of_settings = _store_of_settings() if node.run_directories() else None  # not in a simulation
        self._readings: dict[str, QueueReadings] = {}  # by the name of the store

    async def add_to(self, snapshot: Snapshot, timeout_s: float) -> None:
        """Call this when ``snapshot`` has the counts of the nodes. Further counts are under the name of their store."""
        node = self._node
        is_here = node.run_directories() and runs_on_this_host([*snapshot.reports, *snapshot.silent])
        notes = read_stores(node.run_directories(), node.cluster) if is_here else []
        notes = [each for each in notes if each.identity not in _attended(snapshot)]
        stores = [open_store(Path(each.file)) for each in notes if each.file and Path(each.file).exists()]
        named = {repr(each): each for each in (*stores, self._of_settings) if each is not None}
        self._readings = {name: self._readings.get(name) or QueueReadings(node, each) for name, each in named.items()}
        await asyncio.gather(*(self._count(name, each, snapshot, timeout_s) for name, each in named.items()))
        for note in notes:
            if note.file and not Path(note.file).exists():  # its queues are gone, whatever was counted earlier
                snapshot.queues[note.file] = QueueReport(StoreCounts(note.identity, (), 0, ()), 0.0, "", "", ())
            elif not note.file and note.identity not in _attended(snapshot) and time.time() - note.used_s < UNKNOWN_S:
                snapshot.unknown_stores[note.identity] = (
                    f"no program that answers has the PostgreSQL store that {program_names([note.node])[note.node]} "
                    "has used, so its queues cannot be counted. Run this tool with the ZMQCLUSTER_STORE of that program"
                )

    async def _count(self, name: str, store: Store, snapshot: Snapshot, timeout_s: float) -> None:
        readings = self._readings[name]
        if readings.last is not None and readings.last.store in _attended(snapshot):
            readings.expire()  # the next count must be newer than those of the nodes
            return
        report = await readings.report(timeout_s / 2)
        if report.counts is None:
            problem = report.problem or "the store has not answered yet"
            snapshot.unknown_stores[name] = f"the queues of {name} cannot be counted: {problem}"
        elif report.counts.store not in _attended(snapshot):
            snapshot.queues[name] = report
            snapshot.delayed[name] = readings.delayed
            if isinstance(path := getattr(store, "path", None), Path):
                snapshot.store_files[name] = str(path)


def _attended(snapshot: Snapshot) -> set[str]:
    """Return the identities of the stores that are counted, or that a node has tried to count."""
    reports = snapshot.queues.values()
    return {each.counts.store if each.counts else each.store for each in reports} - {""}


def _store_of_settings() -> Store | None:
    """Return None unless the settings name a store that can have queues."""
    with suppress(ClusterError):
        if (setting := find_settings().get("store")) is not None:
            check_store_of_subprocess(setting.value)
            store = open_store(setting.value)
            return store if hasattr(store, "queue_database") else None
    return None
