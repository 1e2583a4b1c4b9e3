"""Supervisor of the parts of one ``Workers`` on one node, and their graceful shutdown.

The *parts* are the registry of the workers, their cluster supervisor, and the server that wakes sleeping workers.

At a shutdown the running steps of the workers' jobs finish first. If that takes a while, the node *vacates* meanwhile:
each worker moves to a node that keeps running as soon as it is idle, as in a voluntary move. After the steps:

1. If no node that keeps running can take the workers, they stay until all nodes that stop have finished their work.
2. The workers drain their mailboxes and move to other nodes. This node can still call and start workers elsewhere.
3. New casts are refused, and the others are confirmed.
4. The parts stop. When each peer has answered once more, none of its messages is in flight to a worker here.

If the node stops, the first of these supervisors takes the first two steps for all kinds: handlers of one kind call
workers of another. A wait times out when the remaining work has not shrunk for a worker's ``shutdown_s``.
Unless the program has set ``shutdown_s``, a slow handler and work that still shrinks get the time of the node.

A worker whose ``init`` registers handlers on a Bus is *revived* when it has ended: its handlers have ended with it, so
no call would come. A supervisor does not always restart it. A shard that has moved starts its workers only at their
first message, and a worker that has exceeded its restart limit waits for the next call.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Any

from zmqcluster.cluster.registry import server as registry_server
from zmqcluster.cluster.replica import running_replica
from zmqcluster.cluster.supervisor import server as supervisor_server
from zmqcluster.cluster.supervisor.protocol.child_reconciler import LEAVING
from zmqcluster.cluster.supervisor.server import SupervisorServer
from zmqcluster.core import STATE_WRITER, Stop, at_end, current_scheduler, is_draining_at, runs_handler
from zmqcluster.core import self as current_pid
from zmqcluster.durable.cleanup.sweeper import AwakeLimit
from zmqcluster.durable.jobs.pool import node_jobs
from zmqcluster.durable.mail.transactional.send import SCHEDULERS
from zmqcluster.durable.state.state_writer import (
    HANDLER_DEADLINES,
    NODE_WORKERS,
    STORE_ADVICE,
    awake_servers,
    current_writer,
    handlers_time_left_s,
)
from zmqcluster.durable.workers.call import start_for_call, wake_job, wakeups_in_flight
from zmqcluster.durable.workers.directory import Directory, directory_of
from zmqcluster.durable.workers.send_queue import current_send_queue
from zmqcluster.durable.workers.starter import START_FOR_CALL, START_FOR_CLIENT, WorkerStarter
from zmqcluster.durable.workers.store_news import listen_to_store_problems
from zmqcluster.durable.workers.waker import WAKERS, waker_of
from zmqcluster.errors import ClusterError, ConfigError, NoConnectionError, NoProcessError, Overloaded, UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.restart_policy import TEMPORARY
from zmqcluster.otp import erpc
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lazy_nodes import list_workers_node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.lifecycle.shutdown import drain_children, server_drains
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.cluster")

InUse = tuple[int, tuple[int, ...]]  # see ``Directory.in_use``
Refused = tuple[int, str]  # the ``queue_length`` and the ``cause`` of an Overloaded

# The supervisors that have not handed over their workers yet, by kind.
RUNNING: NodeKey[dict[str, WorkersSupervisor]] = NodeKey("workers.running")
# By kind: stops the workers that the test kit has started for a client, when the test starts them itself.
STAND_INS: NodeKey[dict[str, Callable[[], Awaitable[None]]]] = NodeKey("workers.stand_ins")
LIMITS_MAX = 4  # overall deadline of a wait, as a multiple of ``shutdown_s``, unless a stopping node offers more
VACATE_S = 1.0  # steps that take longer do not keep the other workers on a stopping node
PAUSE_S_MIN = 0.001
PAUSE_S_MAX = 0.05

PAUSE_S = 5.0  # before a revival after a crash, which the supervisor usually handles, and between two attempts
NOT_STARTED = "%s %r has handlers on a Bus, and cannot be started again yet: %r"

REVIVALS: NodeKey[dict[Key, Pid]] = NodeKey("workers.revivals")


class RunningWorkers:
    """What jobs and handlers ask of the ``Workers`` of the running node. It implements ``NodeWorkers``."""

    def wake_job(self, kind: str, key: str, job_id: str) -> None:
        wake_job(kind, key, job_id)

    def start_again(self, worker: Key, *, has_moved: bool) -> None:
        start_again(worker, has_moved=has_moved)

    def leave_stopped(self, worker: Key) -> None:
        leave_stopped(worker)

    def is_worker(self, worker: Key, pid: Pid) -> bool:
        try:
            # The program may also start a server of the class by itself. A worker that drains may have lost its name.
            return directory_of(worker.kind).layout.find(worker.name) == pid or is_draining_at(pid)
        except UsageError:
            return False


class WorkersSupervisor(Supervisor):
    """Its children are the registry, the cluster supervisor and the server of the waker."""

    async def init(  # type: ignore[override]
        self, children: list[Any], starter: WorkerStarter, shards: int
    ) -> Stop | None:
        kind = starter.kind
        if node().is_client():
            listen_to_store_problems()
        elif node().store is None and starter.supervisor._host.hosts:
            raise ConfigError(f"the Workers of {kind!r} need a store for their states: {STORE_ADVICE}")
        stop_stand_in = current_scheduler().node_local.get(STAND_INS, {}).pop(kind, None)
        if stop_stand_in:
            await stop_stand_in()
        self._kind = kind
        self._scope = starter.supervisor.scope
        self._limit_s = starter.shutdown_s
        self._own_limit_s = starter.options.get("shutdown_s")
        directory = self._directory = Directory(starter, shards)
        at_end(current_pid(), Directory, lambda _: directory.close())
        queue = current_send_queue()
        at_end(current_pid(), type(queue), lambda _: queue.abandon(kind))  # if ``terminate`` is cut short
        if starter.max_awake is not None:
            at_end(current_pid(), AwakeLimit, AwakeLimit(kind, starter.max_awake).close)
        self._has_given_up = False  # whether a wait for its casts has failed already
        waker_of(kind).on_workers_started()  # before the first worker starts
        SCHEDULERS[kind] = current_scheduler()
        list_workers_node(kind)
        node_jobs().drain.open(kind, self._own_limit_s)
        node_jobs().limit_lingering(kind, starter.max_awake)
        shutdown_plan().drains["workers"] = _begin_to_stop  # this drain comes after that of the jobs
        current_scheduler().node_local[NODE_WORKERS] = RunningWorkers()
        stop = await super().init(children)
        if stop is None:
            queue.closed.discard(kind)
            _running()[kind] = self
        return stop

    async def terminate(self, reason: Any) -> None:
        queue = current_send_queue()
        running = _running()
        await node_jobs().drain.begin(kind=None if is_stopping() else self._kind)
        if self._kind in running:
            await _hand_over([running.pop(kind) for kind in (list(running) if is_stopping() else [self._kind])])
        queue.closed.add(self._kind)
        await _wait_for_casts([self])
        clients = [peer for peer in node().nodes() if node().is_client(peer)]
        replica = self._replica()
        peers = () if replica is None else (*replica.peers, *clients)
        await super().terminate(reason)
        await _stop_leaving([self._directory])
        node_jobs().drain.open(self._kind, self._own_limit_s)  # for its servers that are started without Workers
        queue.abandon(self._kind)
        await self._wait_for_peers(peers)

    def _replica(self) -> SupervisorServer | None:
        replica = running_replica(current_scheduler(), supervisor_server.PREFIX + self._scope)
        return replica if isinstance(replica, SupervisorServer) else None

    async def _wait_for_peers(self, peers: tuple[str, ...]) -> None:
        """Wait for each peer's registry: by then it has dropped this node's names, and messages to them were refused.

        Otherwise such a message would fail with NoConnectionError, and its sender could not know that it did not run.
        """
        scheduler = current_scheduler()
        calls = []
        for peer in peers:
            if scheduler.connection_to(peer) is not None:
                with suppress(ClusterError):
                    registry = (registry_server.PREFIX + self._kind, peer)
                    calls.append(scheduler.call_internal(registry, (), self._limit_s, "$get_statistics"))
        try:
            for call in calls:
                with suppress(ClusterError):  # that node stops too, or is lost
                    await call
        finally:
            for call in calls:
                call.cancel()  # after a kill, the others would warn that they were never awaited


class DrainTimeout:
    """Timeout for draining work: it restarts at each new lowest amount, up to an overall deadline.

    It also restarts once after each lowest amount if handlers are running, because a slow handler shows no progress.
    """

    def __init__(self, stopping: list[WorkersSupervisor]) -> None:
        self._kinds = [each._kind for each in stopping]
        self._limit_s = max(each._limit_s for each in stopping)
        self._began_s = asyncio.get_running_loop().time()
        self._until_s = self._began_s + max(LIMITS_MAX * self._limit_s, *map(handlers_time_left_s, self._kinds))
        self._progress_s = self._began_s
        self._lowest = math.inf
        self._may_wait_for_handlers = True

    async def lasts(self, amount: int) -> bool:
        """Record the remaining work. Return False if the wait has timed out, else True after a short pause."""
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        if amount < self._lowest:
            self._lowest = amount
            self._progress_s = now_s
            self._may_wait_for_handlers = True
        if now_s >= self._until_s:
            return False
        if now_s - self._progress_s >= self._limit_s:
            if not (self._may_wait_for_handlers and await _wait_for_handlers(self._kinds)):
                return False
            self._may_wait_for_handlers = False
            self._progress_s = loop.time()
        await asyncio.sleep(min(max((now_s - self._began_s) / 4, PAUSE_S_MIN), PAUSE_S_MAX))
        return True


async def _wait_for_handlers(kinds: list[str]) -> bool:
    """Wait for the handlers that are running now, within the node's time. Return whether there were any."""
    scheduler = current_scheduler()
    patient = [kind for kind in kinds if handlers_time_left_s(kind)]
    pids = [state.pid for kind in patient for state in awake_servers(kind).states()]
    handlers = {pid: scheduler.coroutine_at(pid) for pid in pids if runs_handler(pid)}
    if not handlers:
        return False

    def have_returned() -> bool:
        return all(scheduler.coroutine_at(pid) is not handler for pid, handler in handlers.items())

    await wait_until(have_returned, handlers_time_left_s(patient[0]))
    return True


def _running() -> dict[str, WorkersSupervisor]:
    return current_scheduler().node_local.setdefault(RUNNING, {})


def _begin_to_stop(limit_s: float) -> asyncio.Future[None]:
    """Note the node's deadline, and move the idle workers while steps drain.

    The future is done: the shutdown waits only for those steps.
    """
    scheduler = current_scheduler()
    kinds = [kind for kind, each in _running().items() if each._own_limit_s is None]
    scheduler.node_local.setdefault(HANDLER_DEADLINES, dict.fromkeys(kinds, scheduler.loop.time() + limit_s))
    if node_jobs().drain.attempts_count:
        scheduler.spawn(_vacate())
    done: asyncio.Future[None] = scheduler.loop.create_future()
    done.set_result(None)
    return done


async def _vacate() -> None:
    """Repeat the move while steps run: a successor may join or stop, and a worker may have been on its way here."""
    await asyncio.sleep(VACATE_S)
    while node_jobs().drain.attempts_count:
        replicas = _replicas_of(_running().values())
        stopping = await _work_of_stopping({peer for replica in replicas for peer in replica.peers}, [])
        for replica in replicas:
            replica.vacate_soon(has_successor=bool(set(replica.successors) - stopping.keys()))
        await asyncio.sleep(VACATE_S)


def _replicas_of(supervisors: Collection[WorkersSupervisor]) -> list[SupervisorServer]:
    found = [each._replica() for each in supervisors]
    return [replica for replica in found if replica is not None]


async def _hand_over(stopping: list[WorkersSupervisor]) -> None:
    """Move the workers to the nodes that keep running.

    If there are none, first let all stopping nodes finish their work.
    """
    kinds = [each._kind for each in stopping]
    timeout = DrainTimeout(stopping)
    while True:
        replicas = _replicas_of(stopping)
        work = await _work_of_stopping({peer for replica in replicas for peer in replica.peers}, kinds)
        leaving = [replica for replica in replicas if set(replica.successors) - work.keys()]
        if replicas and len(leaving) == len(replicas):
            break
        if (drained := drain_children(_workers_with_handlers(kinds))) is not None:  # or their work might never end
            await drained
            timeout = DrainTimeout(stopping)
        amount = _work_here(kinds) + sum(work.values())
        if not amount:
            break
        if not await timeout.lasts(amount):
            leaving = replicas  # all at once, because each may take its whole shutdown time
            for each in stopping:
                each._has_given_up = True
            break
    for replica in leaving:
        replica.leave_soon()
    await wait_until(lambda: all(replica.has_left for replica in leaving), None)  # each kills what takes too long
    await _stop_leaving([each._directory for each in stopping])
    await _wait_for_casts(stopping)
    await wait_until(lambda: not wakeups_in_flight(), max(each._limit_s for each in stopping))


def _workers_with_handlers(kinds: list[str]) -> list[Pid]:
    """Return the workers of these kinds whose own handlers on a Bus have yet to be drained."""
    scheduler = current_scheduler()
    states = {pid: getattr(scheduler.server_of(pid), "_saved", None) for pid in server_drains().children() if pid}
    return [pid for pid, state in states.items() if state is not None and state.store_key.kind in kinds]


async def _stop_leaving(directories: list[Directory]) -> None:
    """Wait for the workers whose shards have stopped. Those of a voluntary move get only ``shutdown_s`` from now."""

    def have_ended() -> bool:
        for directory in directories:  # each time, because a shard that moves may still be closing
            directory.stop_finishing(LEAVING)
        return not any(directory.has_leaving for directory in directories)

    await wait_until(have_ended, None)


async def _wait_for_casts(stopping: list[WorkersSupervisor]) -> None:
    """Wait for the casts that are not confirmed yet."""
    counts = current_send_queue().casts_counts
    timeout = DrainTimeout(stopping)
    while waiting := [each for each in stopping if counts[each._kind] and not each._has_given_up]:
        if not await timeout.lasts(sum(counts[each._kind] for each in waiting)):
            for each in waiting:
                each._has_given_up = True


def _work_here(kinds: Collection[str]) -> int:
    """Return the number of unconfirmed casts, of messages that the workers have to handle, and of draining jobs."""
    counts = current_send_queue().casts_counts
    writer = current_scheduler().node_local.get(STATE_WRITER)
    messages_count = 0 if writer is None else int(writer.count_work(kinds))
    jobs_count = node_jobs().drain.attempts_count + len(wakeups_in_flight())
    return sum(counts[kind] for kind in kinds) + messages_count + jobs_count


@remote(name=START_FOR_CLIENT)
async def start_for_client(kind: str, key: str, timeout_s: float | None = None) -> tuple[InUse | None, Pid | None]:
    """Start a worker unless it runs. Return the layouts in use, or None if this node cannot start it, and the pid."""
    waker = current_scheduler().node_local.get(WAKERS, {}).get(kind)
    starter = None if waker is None else waker.starter
    if starter is None:
        return None, None
    try:
        is_shed = timeout_s is not None and not starter.layout.shards
        pid = await (start_for_call(starter, key, timeout_s) if is_shed else starter.start(key))
        return directory_of(kind).in_use, pid
    except UsageError:  # the supervisor has stopped meanwhile
        return None, None


@remote(name=START_FOR_CALL)
async def start_for_client_call(kind: str, key: str, timeout_s: float) -> tuple[InUse | None, Pid | Refused | None]:
    """As ``start_for_client``, for a call with this timeout. A refusal is returned, because an error costs too much."""
    try:
        return await start_for_client(kind, key, timeout_s)
    except Overloaded as error:
        return None, (error.queue_length, error.cause)


@remote(name="zmqcluster.workers:work_if_stopping")
def work_if_stopping(kinds: list[str]) -> int | None:
    """Return what this node has left to do for these kinds; None if it keeps running."""
    return _work_here(kinds) if is_stopping() else None


async def _work_of_stopping(peers: set[str], kinds: list[str]) -> dict[str, int]:
    """Return the peers that stop too, with what each has left to do."""

    async def ask(peer: str) -> int | None:
        if node().terms(peer) is None:
            return 0
        try:
            return await erpc.call(peer, work_if_stopping, kinds, timeout_s=node().timing.goodbye_ms / 1000)
        except (NoConnectionError, NoProcessError):
            return 0
        except ClusterError:
            return None

    names = sorted(peers)
    answers = await asyncio.gather(*map(ask, names))
    return {peer: amount for peer, amount in zip(names, answers, strict=True) if amount is not None}


# --- revival


def start_again(worker: Key, *, has_moved: bool) -> None:
    scheduler = current_scheduler()
    starter = _starter_of(worker)
    if starter is None or starter.restart == TEMPORARY or (starter.restart_limit[0] == 0 and not has_moved):
        return
    revivals = scheduler.node_local.setdefault(REVIVALS, {})
    if worker in revivals and not has_moved:
        return
    leave_stopped(worker)
    pid = revivals[worker] = scheduler.spawn(_start(worker, 0.0 if has_moved else PAUSE_S))

    def forget(_: Pid) -> None:
        wakeups_in_flight().discard(pid)
        if revivals.get(worker) == pid:
            del revivals[worker]

    if has_moved:
        wakeups_in_flight().add(pid)  # a graceful shutdown waits for these
    if not at_end(pid, REVIVALS, forget):
        forget(pid)


def leave_stopped(worker: Key) -> None:
    scheduler = current_scheduler()
    if (pid := scheduler.node_local.get(REVIVALS, {}).pop(worker, None)) is not None:
        scheduler.exit(pid, pid, Shutdown("no longer needed"))


def _starter_of(worker: Key) -> WorkerStarter | None:
    """Return None unless the ``Workers`` of this kind are running on this node."""
    waker = current_scheduler().node_local.get(WAKERS, {}).get(worker.kind)
    return None if waker is None else waker.starter


async def _start(worker: Key, pause_s: float) -> None:
    await asyncio.sleep(pause_s)
    while (starter := _starter_of(worker)) is not None:
        try:
            await starter.start(worker.name)
            return
        except ClusterError as error:
            if is_stopping():  # usually because no other node is left
                log.info(NOT_STARTED, *worker, error)
                return
            if current_writer().may_log((worker.kind, NOT_STARTED)):
                log.warning(NOT_STARTED, *worker, error)
        await asyncio.sleep(PAUSE_S)
