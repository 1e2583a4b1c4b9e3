"""The start that a call needs without shards. It waits in a queue of the caller's node: see start_queue.py.

    a call on a host ─────────────────────────────────> the queue for the worker's node ──> ``ensure``
    a call on a client ──> its one queue ──> a host ──┘

The call is sent after the start, so it has not run if the start is refused, or late.
"""

from __future__ import annotations

import math
from asyncio import CancelledError
from functools import partial
from typing import Any

from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.cluster.workers.remote_start import start_remotely
from zmqcluster.cluster.workers.start_queue import StartQueue, Ticket
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.cluster.workers.via import LayoutChanged, WorkerVia
from zmqcluster.core import SLOW_STARTS_CAUSE, STATE_WRITER, current_scheduler
from zmqcluster.errors import CallTimeout, ClusterError, Overloaded
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.overload import report_overload

__all__ = ["start_for_call"]

QUEUES: NodeKey[dict[tuple[str, str | None], StartQueue]] = NodeKey("workers.start_queues")  # by kind and host
WATCHED_QUEUE_MIN = 8  # in a shorter queue a start is late for a reason of its own
WATCHES_MAX = 3  # requests for a start whose call has timed out
TIMER_ERROR_S = 0.005  # a timeout may come so much earlier than the clock of the loop says


class CallTicket(Ticket):
    """Its call may wait for ``limit_s``."""

    __slots__ = ("_limit_s",)

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s

    def shed(self, wait_s: float, now_s: float, queue_length: int) -> int:
        """A request that was sent cannot be withdrawn, so its call may as well wait."""
        if self.turn is not None and self.came_s + self._limit_s - now_s < min(wait_s, self._limit_s / 2):
            self.is_abandoned = True
        return self.is_abandoned


async def start_for_call(starter: WorkerStarter, key: str, timeout_s: float | None) -> Pid | None:
    """As ``starter.start``, for a call with this timeout. Raises Overloaded if too many starts are ahead of it."""
    limit_s = starter.limit_of_wait(timeout_s)
    if not limit_s or limit_s == math.inf or starter.layout.shards:
        return await starter.start(key, timeout_s, lazily=True)
    scheduler, is_client = current_scheduler(), node().is_client()
    supervisor: Any = scheduler.node_local.get(SUPERVISORS[starter.supervisor.scope])
    host = None if supervisor is None else supervisor.selection.chosen(key)
    queues, name = scheduler.node_local.setdefault(QUEUES, {}), (starter.kind, host)
    if (queue := queues.get(name)) is None:
        queue = queues[name] = StartQueue(starter.kind, on_idle=partial(queues.pop, name))
    elif ahead_count := queue.refuses(limit_s):
        raise Overloaded(WorkerVia(starter.kind, key), timeout_s, ahead_count, SLOW_STARTS_CAUSE)
    ticket, left_s = CallTicket(limit_s), limit_s
    queue.add(ticket)
    try:
        if ticket.turn is not None:
            left_s = await _wait_for_turn(queue, ticket, WorkerVia(starter.kind, key), limit_s)
        pid = await (_ask_host(starter, key, left_s) if is_client else starter.start(key, left_s, lazily=True))
        now_s = scheduler.loop.time()
        if pid is None and now_s >= ticket.came_s + limit_s:  # this node does not know its name yet
            raise CallTimeout(WorkerVia(starter.kind, key), timeout_s)
    except BaseException as error:
        may_still_start = type(error) in (CallTimeout, CancelledError) and ticket.turn is None
        if may_still_start and len(queue) >= WATCHED_QUEUE_MIN and not is_stopping():
            ticket.is_abandoned = True
            scheduler.spawn(_watch(starter, key, queue, ticket))
        else:
            queue.discard(ticket)
        is_late = type(error) is CallTimeout and scheduler.loop.time() + TIMER_ERROR_S >= ticket.came_s + limit_s
        if is_late and queue.is_slow_for(limit_s):
            report_overload(scheduler, "call_refused", starter.kind)
            raise Overloaded(WorkerVia(starter.kind, key), timeout_s, len(queue), SLOW_STARTS_CAUSE) from None
        raise
    queue.complete(ticket, now_s)
    return pid


async def _wait_for_turn(queue: StartQueue, ticket: Ticket, via: WorkerVia, limit_s: float) -> float:
    """Return the time that is left."""
    scheduler, turn = current_scheduler(), ticket.turn
    assert turn is not None
    timer = scheduler.loop.call_later(limit_s, lambda: None if turn.done() else turn.set_result(None))
    try:
        await turn
    finally:
        timer.cancel()
    if ticket.is_abandoned:
        raise Overloaded(via, limit_s, len(queue), SLOW_STARTS_CAUSE)
    left_s: float = ticket.came_s + limit_s - scheduler.loop.time()
    if ticket.turn is not None or left_s <= 0:
        error, writer = CallTimeout(via, limit_s), scheduler.node_local.get(STATE_WRITER)
        error.store_problem = "" if writer is None else writer.problem()
        raise error
    return left_s


async def _watch(starter: WorkerStarter, key: str, queue: StartQueue, ticket: Ticket) -> None:
    """Keep a start in the queue until it has completed: its node still works on it, though the call has left."""
    for _ in range(WATCHES_MAX):
        try:
            await starter.start(key)
        except ClusterError as error:
            if type(error) is not CallTimeout:
                break
        else:
            return queue.complete(ticket, current_scheduler().loop.time())
    return queue.discard(ticket)


async def _ask_host(starter: WorkerStarter, key: str, left_s: float) -> Pid | None:
    try:
        await start_remotely(RegistryVia(starter.kind, key), key, left_s, is_for_call=True)
    except LayoutChanged:
        return await starter.start(key, left_s, lazily=True)
    return starter.named.find(key)
