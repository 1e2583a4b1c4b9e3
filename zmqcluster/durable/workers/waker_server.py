"""WakerServer: the process of a waker, while the ``Workers`` of its kind run on this node.

It takes the *hints* of other nodes, which tell a worker to read its letters, and reacts to nodes that come and go. It
also starts the periodic scan of the store, and the search for jobs that wait for a limit which no node runs any more.
"""

from typing import Any

from zmqcluster.cluster.supervisor.server import JOINS
from zmqcluster.core import LocalMessage, at_end, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.durable.state.state_writer import awake_servers, current_writer
from zmqcluster.durable.workers.due_scan import DueScan
from zmqcluster.durable.workers.other_clusters import OtherClusters
from zmqcluster.durable.workers.starter import WorkerStarter
from zmqcluster.durable.workers.waker import on_mail, waker_of
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import send_after, spawn_link

SETTLE_S = 10.0  # from the start of a node, or the loss of one, to the search for removed limits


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
