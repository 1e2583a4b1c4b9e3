"""The two processes that drive the waker of one kind, while its ``Workers`` run on this node.

``WakerServer`` takes the *hints* of other nodes, which tell a worker to read its letters, and reacts to nodes that come
and go. It also starts the scan, and the search for jobs that wait for a limit which no node runs any more.

``DueScan`` searches the store for the workers with due work, and has them started.
*Due work* is an alarm, a timeout or a job whose time has come. A *shard* is a group of workers that is placed as one.
The ``Waker`` starts the workers, and at each scan also looks for due letters.

The scan runs every 5 s, because any node may have written to the store. All kinds of a node scan at the same moments,
so that their queries can share a round trip. The store of tests reports its commits, so in virtual time the scans that
would find nothing are skipped, and a year passes quickly.

A shard starts without its workers. Its node therefore scans at once, one time for all shards that start together, and
also starts the workers that are due before the next scan: their timers have ended with them.

The scan also warns of a handler that does not return while its worker's alarms or jobs are due. Nothing else would show
that: no call times out, and the jobs keep their permits.
"""

import logging
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from zmqcluster.cluster.supervisor.server import JOINS
from zmqcluster.core import STATE_WRITER, LocalMessage, at_end, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.durable.cleanup.retention import DeadlineBackfill
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.state.state_writer import awake_servers, current_writer
from zmqcluster.durable.workers.directory import directory_of
from zmqcluster.durable.workers.other_clusters import OtherClusters
from zmqcluster.durable.workers.starter import WorkerStarter
from zmqcluster.durable.workers.waker import Waker, on_mail, waker_of
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.aligned_timers import until_multiple
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import monitor, receive, register, send_after, spawn_link

log = logging.getLogger("zmqcluster.cluster")

SCAN_S = 5.0  # the longest delay of a sleeping worker's alarm
EARLY_S_MAX = 0.002  # by which a timer may fire before its time
GATHER_S = 0.02  # from the start of a shard to the scan, which covers the shards that start meanwhile
AT_EXIT = f"{STATE_WRITER}.scan"  # key of an ``at_end``; one without this prefix counts as the program's

_durable_log = logging.getLogger("zmqcluster.durable")

STUCK_S = 60.0
STUCK = (
    "%s %r has been in one handler, or in init, for %d s, at %s. Its alarms, messages and jobs wait meanwhile: give "
    "what it awaits a timeout, or move that into a job. This is not logged again for a minute"
)

SETTLE_S = 10.0  # from the start of a node, or the loss of one, to the search for removed limits


class NewKeys(LocalMessage):
    """Workers that were running elsewhere are now this node's to start."""


class StoreChanged(LocalMessage):
    """The store of a test has committed a transaction, or a worker of ``start=`` has ended there."""


class DueScan:
    """The periodic scan for due work of one kind. ``run`` is its process.

    Each node has one, because any of them may be lost.
    """

    def __init__(self, waker: Waker, clusters: OtherClusters | None) -> None:
        self._waker = waker
        self._scheduler, self._writer = current_scheduler(), current_writer()
        self._directory = directory_of(waker.kind)
        self._clusters = clusters
        self._is_store_lost = False
        self._is_watching = False  # whether a StoreChanged will come
        self._draining: set[Pid] = set()  # due workers of this node's shards that still run on their former node
        self._awake: list[str] = []  # the workers in this node's shards that were awake and due at the last scan
        self._stuck = StuckHandlers(self._waker.kind, self._writer)
        self._start_keys = () if waker.starter is None else waker.starter.start_keys
        self._deadlines: DeadlineBackfill | None = None
        fields = None if waker.starter is None else waker.starter.server._durable
        if fields is not None and fields.forget_after_s is not None:
            self._deadlines = DeadlineBackfill(fields, self._own_sleepers)

    async def run(self) -> None:
        register(f"zmqcluster.due_scan:{self._waker.kind}")
        scheduler = self._scheduler
        me = current_pid()
        now_s = self._writer.now_s

        def on_new_keys() -> None:
            if scheduler.is_alive(me):
                scheduler.deliver(me, NewKeys())

        self._directory.subscribe_to_new_keys(on_new_keys)
        scanned_s = now_s()
        next_s = self._next_shared_s(scanned_s)
        soon_s = scanned_s + GATHER_S if self._directory.shards_count else math.inf
        while True:
            left_s = max(0.0, min(next_s, soon_s) - now_s())
            with suppress(TimeoutError):
                message = await receive(timeout_s=None if left_s == math.inf else left_s)
                next_s = min(next_s, _on_schedule(scanned_s, now_s()))
                if isinstance(message, StoreChanged):
                    self._is_watching = False
                else:  # NewKeys, or the Down of a worker that was draining
                    self._draining.discard(getattr(message, "object", me))
                    soon_s = min(soon_s, now_s() + GATHER_S)
                continue
            if soon_s < next_s:
                soon_s = math.inf
                await self._scan(is_periodic=False)
            else:
                self._watch_store(me)
                await self._scan(is_periodic=True)
                scanned_s = now_s()
                next_s = self._next_s(scanned_s)

    def _watch_store(self, me: Pid) -> None:
        next_commit = getattr(self._writer.store, "next_commit", None)
        if next_commit is not None and self._scheduler.virtual and not self._is_watching:
            self._is_watching = True
            next_commit().add_done_callback(lambda _: self._scheduler.deliver(me, StoreChanged()))

    def _watch_listed(self) -> bool:
        """Return whether all workers of ``start=`` run on this node. The end of one then causes a scan."""
        scheduler = self._scheduler
        me = current_pid()

        def on_end(_: Pid) -> None:
            if scheduler.is_alive(me):
                scheduler.deliver(me, StoreChanged())

        states = map(awake_servers(self._waker.kind).find, self._start_keys)
        return all(state is not None and at_end(state.pid, AT_EXIT, on_end) for state in states)

    def _next_s(self, now_s: float) -> float:
        """Return the time of the next periodic scan. In a test, that skips the scans that would find nothing."""
        first_due_ms = getattr(self._writer.store, "first_due_ms", None)
        if self._is_store_lost or not self._is_watching or first_due_ms is None or not self._watch_listed():
            return self._next_shared_s(now_s)
        due_ms = first_due_ms(self._waker.kind)
        if due_ms is None:
            return math.inf
        if node().links is not None:  # a simulation may set the clock
            return self._next_shared_s(now_s)
        return _on_schedule(now_s, now_s + (due_ms - self._writer.clock.unix_ms()) / 1000)

    def _next_shared_s(self, now_s: float) -> float:
        """Return when all kinds of this node scan next. If that is more than SCAN_S away, scan halfway there too."""
        left_s = until_multiple(now_s - self._writer.started_s, SCAN_S)
        return now_s + (left_s if left_s <= SCAN_S + EARLY_S_MAX else left_s / 2)

    async def _scan(self, *, is_periodic: bool) -> None:
        self._waker.begin_scan(is_periodic=is_periodic)
        try:
            await self._wake_due(self._writer.clock.unix_ms_after(0.0 if is_periodic else SCAN_S))
            if is_periodic and self._deadlines is not None:
                await self._deadlines.on_scan()
            if is_periodic and self._clusters is not None:
                await self._clusters.look(is_periodic=True)
            self._is_store_lost = False
        except Exception as problem:
            if not self._is_store_lost:
                log.warning("Workers of %r: alarms may ring late: %s", self._waker.kind, problem)
            self._is_store_lost = True

    def _own_sleepers(self) -> Callable[[str], bool]:
        is_own = self._waker.ownership()
        return lambda key: is_own(key) and self._directory.layout.find(key) is None

    async def _wake_due(self, until_ms: int) -> None:
        """Start this node's sleeping workers that are due by ``until_ms``, and check the awake ones that should be
        busy.
        """
        waker = self._waker
        servers = awake_servers(self._waker.kind)
        me = self._scheduler.node
        is_own = waker.ownership()
        awake = [] if servers.is_checked_periodically else list(self._start_keys)
        running: list[tuple[str, Pid]] = []
        async for key in self._writer.store.due(waker.kind, until_ms):
            pid = self._directory.layout.find(key)
            if pid is None and is_own(key):
                if not await waker.start(key):
                    break  # the work stays in the store, and the next scan finds it
            elif pid is not None and pid.node == me:
                running.append((key, pid))
                if not servers.is_checked_periodically:
                    awake.append(key)
            elif pid is not None and pid not in self._draining and self._directory.layout.node_of(key) in (None, me):
                self._draining.add(pid)
                monitor(pid)
        self._stuck.on_scan(running)
        # A stale instance knows neither the work of a later one, nor that its job has ended. The check stops it.
        checked = dict.fromkeys([*self._awake, *awake])
        self._awake = awake
        for state in filter(None, map(servers.find, checked)):
            if self._writer.now_s() - state.used_s >= SCAN_S:
                state.check_now()


def _on_schedule(scanned_s: float, at_s: float) -> float:
    """Return the time of the first periodic scan from ``at_s`` on."""
    return scanned_s + max(1, math.ceil((at_s - scanned_s) / SCAN_S)) * SCAN_S


class Sighting(NamedTuple):
    handler: object  # the handler's coroutine
    since_s: float


class StuckHandlers:
    """The handlers that one kind's workers on this node were running at the last scan."""

    def __init__(self, kind: str, writer: Committer) -> None:
        self._kind = kind
        self._writer = writer
        self._seen: dict[str, Sighting] = {}

    def on_scan(self, due: Iterable[tuple[str, Pid]]) -> None:
        """Take the names and processes of the awake workers that have due work."""
        scheduler = current_scheduler()
        now_s = self._writer.now_s()
        earlier = self._seen
        self._seen = {}
        for name, pid in due:
            handler = scheduler.coroutine_at(pid)
            if handler is None:
                continue
            seen = earlier.get(name)
            if seen is None or seen.handler is not handler:
                seen = Sighting(handler, now_s)
            self._seen[name] = seen
            if now_s - seen.since_s >= STUCK_S and self._writer.may_log((self._kind, STUCK)):
                place = (scheduler.describe(pid) or {}).get("current")
                _durable_log.warning(STUCK, self._kind, name, now_s - seen.since_s, place)


# --- the waker's server


class FirstScanDue(LocalMessage):
    """Time for the first scan."""


class LimitSearchDue(LocalMessage):
    """Time for the search for removed limits."""


class WakerServer(GenServer):
    """Has the waker scan at its start and after each NodeDown, because a node takes its hints with it.

    The first scan waits until the node has heard from its peers: until then, every worker seems to belong here.
    """

    async def init(self, starter: WorkerStarter, starts_max: int) -> None:
        waker = self._waker = waker_of(starter.kind)
        awake_servers(starter.kind).keep_awake(frozenset(starter.start_keys))
        node().monitor_sessions(current_pid(), "all")
        self._clusters: OtherClusters | None = None
        if node().store is not None:
            writer = current_writer()  # which compares the stores of the nodes, before any worker saves something
            writer.kinds_with_rows.add(starter.kind)
            awake_servers(starter.kind).add_class(starter.server._durable)  # the sweep needs it while all sleep
            writer.indexes.host(starter.server._durable)
            writer.subscribe_to_mail(on_mail)
            if not getattr(writer.store, "is_in_cluster", False):
                clusters = self._clusters = OtherClusters(starter.kind)
                at_end(current_pid(), OtherClusters, lambda _: clusters.close())
                await clusters.enter()
        waker.attach(starter, starts_max)
        at_end(current_pid(), WakerServer, lambda _: waker.detach())
        if node().store is not None:
            spawn_link(DueScan(waker, self._clusters).run)
        me, scheduler = current_pid(), current_scheduler()
        if (join := scheduler.node_local.get(JOINS[starter.supervisor.scope])) is None:
            waker.begin_scan(is_periodic=False)
        else:
            join.add_done_callback(lambda _: scheduler.deliver(me, FirstScanDue()))
        self._starter = starter
        self._is_settling = False
        self._search: Pid | None = None
        self._plan_search()

    async def terminate(self, reason: Any) -> None:
        self._waker.detach()
        if self._clusters is not None:
            await self._clusters.leave()

    def _plan_search(self) -> None:
        if self._starter.server._durable.has_jobs and node().store is not None and not self._is_settling:
            self._is_settling = True
            send_after(SETTLE_S, current_pid(), LimitSearchDue())

    def _begin_search(self) -> None:
        self._is_settling = False
        if self._search is not None and current_scheduler().is_alive(self._search):
            self._plan_search()
        elif not is_stopping():
            search = current_writer().limits.wake_stranded_jobs
            self._search = spawn_link(search, self._starter.kind, self._starter.supervisor.members)

    def handle_call(self, request: dict[str, int], caller: Any) -> bool:
        """Return whether this node accepts the hints of a relay."""
        if is_stopping():
            return False
        for name, due_ms in request.items():
            self._waker.hint(name, due_ms)
        return True

    def handle_info(self, message: Any) -> None:
        if isinstance(message, NodeUp | NodeDown) and self._clusters is not None:
            self._clusters.on_node()
        match message:
            case dict():
                self._waker.on_forwarded(message)
            case (str() as name, list() as fields):
                self._waker.on_carried(name, fields)
            case NodeDown() | FirstScanDue():
                self._waker.begin_scan(is_periodic=False)
                self._plan_search()
            case LimitSearchDue():
                self._begin_search()
            case NodeUp():
                pass
            case _:
                super().handle_info(message)
