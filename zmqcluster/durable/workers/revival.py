"""Starts a worker again whose ``init`` registers handlers on a Bus. Those have ended with it, so no call would come.

A supervisor does not always do that. A shard that has moved starts its workers only at their first message, and a
worker that has exceeded its restart limit waits for the next call.
"""

import asyncio
import logging

from zmqcluster.core import at_end, current_scheduler
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.call import wakeups_in_flight
from zmqcluster.durable.workers.starter import WorkerStarter
from zmqcluster.durable.workers.waker import WAKERS
from zmqcluster.errors import ClusterError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.restart_policy import TEMPORARY
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.cluster")

PAUSE_S = 5.0  # after a crash, which the supervisor usually handles meanwhile, and between two attempts
NOT_STARTED = "%s %r has handlers on a Bus, and cannot be started again yet: %r"

REVIVALS: NodeKey[dict[Key, Pid]] = NodeKey("workers.revivals")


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
