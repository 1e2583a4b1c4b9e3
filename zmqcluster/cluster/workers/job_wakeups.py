"""Wake-ups of jobs that wait for another job's result. One may be lost: see otp/durable/jobs/result_waits.py."""

from __future__ import annotations

import logging
from contextlib import suppress

from zmqcluster.cluster.workers.call import WorkerCall
from zmqcluster.cluster.workers.via import WorkerVia
from zmqcluster.cluster.workers.waker import WAKERS
from zmqcluster.core import at_end, current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.otp import erpc
from zmqcluster.otp.durable.jobs.listing import records_in
from zmqcluster.otp.durable.jobs.waiters import WAKE
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import spawn
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.store import Key

__all__ = ["wake_job", "wakeups_in_flight"]

log = logging.getLogger("zmqcluster.cluster")

TIMEOUT_S = 30.0  # outlasts a failover
IN_FLIGHT_MAX = 100_000  # further ones are dropped
IN_FLIGHT: NodeKey[set[Pid]] = NodeKey("workers.job_wakeups")


def wakeups_in_flight() -> set[Pid]:
    """Return their processes. A graceful shutdown waits for them, because jobs often end as they are drained."""
    return current_scheduler().node_local.setdefault(IN_FLIGHT, set())


def wake_job(kind: str, key: str, job_id: str) -> None:
    if len(in_flight := wakeups_in_flight()) < IN_FLIGHT_MAX:
        pid = spawn(_wake, kind, key, job_id)
        if at_end(pid, IN_FLIGHT, in_flight.discard):
            in_flight.add(pid)


async def _wake(kind: str, key: str, job_id: str) -> None:
    with suppress(ClusterError, OSError):
        if await wake_if_hosted(kind, key, job_id):
            return
    for peer in node().nodes_without_clients():
        with suppress(ClusterError, OSError):
            if await erpc.call(peer, wake_if_hosted, kind, key, job_id, timeout_s=TIMEOUT_S):
                return
    log.info("%s %r is unreachable, so its job %s gets the result of another job late", kind, key, job_id)


@remote(name="zmqcluster.workers:wake_job")
async def wake_if_hosted(kind: str, key: str, job_id: str) -> bool:
    """Return whether this node has the ``Workers``. It asks the store first, so as not to start a forgotten worker."""
    waker = current_scheduler().node_local.get(WAKERS, {}).get(kind)
    if waker is None or (starter := waker.starter) is None or not hasattr(starter.server, WAKE):
        return False
    writer = current_writer()
    saved = await writer.queries.ask(writer.store.load, Key(kind, key))
    if job_id in records_in(saved.state):
        await WorkerCall(starter, getattr(starter.server, WAKE).bind(WorkerVia(kind, key))).within(TIMEOUT_S)(job_id)
    return True
