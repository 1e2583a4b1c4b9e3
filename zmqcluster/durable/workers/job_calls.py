"""Calls to the worker of a waiting job. They ask the store before they start it, because it may have been forgotten.

The wake-up of a job that waits for another job's result may be lost: see durable/jobs/waits.py.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any

from zmqcluster.core import at_end, current_scheduler
from zmqcluster.durable.jobs.host import WAKE
from zmqcluster.durable.jobs.record import JobRecord, records_in
from zmqcluster.durable.state.peer_requests import ask_any
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.call import WorkerCall
from zmqcluster.durable.workers.send_queue import MAYBE_DONE, NOT_DONE
from zmqcluster.durable.workers.via import WorkerVia
from zmqcluster.durable.workers.waker import WAKERS
from zmqcluster.errors import ClusterError, UsageError
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.otp import erpc
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import spawn
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.store import Key

__all__ = ["NotHosted", "call_job", "stored_jobs", "wake_job", "wakeups_in_flight"]

log = logging.getLogger("zmqcluster.cluster")

TIMEOUT_S = 30.0  # outlasts a failover
IN_FLIGHT_MAX = 100_000  # further ones are dropped
IN_FLIGHT: NodeKey[set[Pid]] = NodeKey("workers.job_wakeups")


class NotHosted(UsageError):
    """No member runs the ``Workers``."""


def wakeups_in_flight() -> set[Pid]:
    """Return the processes that are waking jobs. A graceful shutdown waits for them: jobs often end as they drain."""
    return current_scheduler().node_local.setdefault(IN_FLIGHT, set())


def wake_job(kind: str, key: str, job_id: str) -> None:
    """Resume a suspended job in the background, because the job whose result it awaits has ended."""
    if len(in_flight := wakeups_in_flight()) < IN_FLIGHT_MAX:
        pid = spawn(_wake, kind, key, job_id)
        if at_end(pid, IN_FLIGHT, in_flight.discard):
            in_flight.add(pid)


async def _wake(kind: str, key: str, job_id: str) -> None:
    try:
        await call_job(Key(kind, key), job_id, WAKE, job_id)
    except (ClusterError, OSError):
        log.info("%s %r is unreachable, so its job %s gets the result of another job late", kind, key, job_id)


async def stored_jobs(worker: Key) -> dict[str, JobRecord]:
    """Return the unfinished jobs that the store has. It waits out an outage."""
    writer = current_writer()
    return records_in((await writer.queries.ask(writer.store.load, worker)).state)


async def call_job(worker: Key, job_id: str, method: str, *arguments: Any) -> Any:
    """Call an idempotent method through a node that has the ``Workers``. Return None if the store has no such job."""
    replies = await call_if_hosted(*worker, job_id, method, arguments)
    if replies:
        return replies[0]
    if job_id not in await stored_jobs(worker):
        return None

    async def ask(peer: str) -> list[Any] | None:
        return await erpc.call(peer, call_if_hosted, *worker, job_id, method, arguments, timeout_s=TIMEOUT_S) or None

    answer = await ask_any(node().nodes_without_clients(), ask, skip_on=(ClusterError,))
    if answer.value is None:
        raise answer.last_error or NotHosted(f"no node runs the Workers of {worker.kind!r}")
    return answer.value[0]


@remote(name="zmqcluster.workers:call_job")
async def call_if_hosted(kind: str, key: str, job_id: str, method: str, arguments: tuple[Any, ...]) -> list[Any]:
    """Call a method for a job.

    Return the reply in a list, which is empty if this node does not have the ``Workers``.
    """
    waker = current_scheduler().node_local.get(WAKERS, {}).get(kind)
    if waker is None or (starter := waker.starter) is None or not hasattr(starter.server, method):
        return []
    pid = starter.layout.find(key)
    if pid is not None:
        with suppress(*NOT_DONE, *MAYBE_DONE):
            return [await current_scheduler().call(pid, arguments, TIMEOUT_S, method)]
    if job_id not in await stored_jobs(Key(kind, key)):
        return [None]
    call = WorkerCall(starter, getattr(starter.server, method).bind(WorkerVia(kind, key)))
    return [await call.within(TIMEOUT_S)(*arguments)]
