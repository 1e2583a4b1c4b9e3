"""SendQueue of a node: its routes to workers, for all kinds. It is in memory, so a node that is killed loses it."""

from __future__ import annotations

import contextvars
import itertools
import time
from collections import Counter, defaultdict
from functools import partial
from typing import Any

from zmqcluster.cluster.workers.route import Outgoing, StartSlots, WorkerRoute
from zmqcluster.cluster.workers.send_budget import CAST_BYTES, SendBudget, bytes_of
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.cluster.workers.via import Place, WorkerVia
from zmqcluster.core import (
    cast_with_receipt,
    copy_arguments,
    copy_keywords,
    current_scheduler,
    is_in_durable,
    with_this_sender,
)
from zmqcluster.errors import UsageError
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.cleanup.forgetting import BEFORE_FORGET
from zmqcluster.otp.durable.state_writer import END_S_MAX
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import finish_before_stop

__all__ = ["SendQueue", "current_send_queue"]

SEND_QUEUE: NodeKey[SendQueue] = NodeKey("workers.send_queue")


def current_send_queue() -> SendQueue:
    node_local = current_scheduler().node_local
    if (queue := node_local.get(SEND_QUEUE)) is None:
        queue = node_local[SEND_QUEUE] = SendQueue()
        node_local[BEFORE_FORGET] = queue.wait_for_casts
    return queue


class SendQueue:
    """Finds and removes the routes, and counts their casts.

    Attributes:
        numbers: sequence numbers of messages, in the order of their first tries.
        closed: the kinds whose ``Workers`` have stopped on this node.
    """

    def __init__(self) -> None:
        self.routes: dict[WorkerVia, WorkerRoute] = {}
        self.numbers = itertools.count()
        self.casts_counts: Counter[str] = Counter()  # by kind
        self.closed: set[str] = set()
        self.budget = SendBudget()
        self._slots: defaultdict[str, StartSlots] = defaultdict(StartSlots)  # by kind
        self._stamp = 0
        finish_before_stop(lambda: not any(self.casts_counts.values()))

    def next_stamp(self) -> int:
        """Return the stamp of a ``once`` call: the time in microseconds, strictly increasing."""
        scheduler = current_scheduler()
        self._stamp = max(self._stamp + 1, int((scheduler.loop.time() if scheduler.virtual else time.time()) * 1e6))
        return self._stamp

    def route(self, via: WorkerVia, starter: WorkerStarter) -> WorkerRoute:
        """Return the route to a worker; the caller must give it a message at once."""
        route = self.routes.get(via)
        if route is None:
            route = self.routes[via] = WorkerRoute(via, starter, self._on_change, self.budget, self._slots[via.scope])
        return route

    def cast(
        self, via: WorkerVia, starter: WorkerStarter, method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> None:
        """Cast to a worker. The arguments are copied, because the cast may be sent later, or again.

        Raises:
            UsageError: the ``Workers`` do not run on this node. MailboxFull: too many casts are not confirmed.
            LinkBusy, EncodeError, FrameTooLarge: as any cast.
        """
        if via.scope in self.closed and not is_in_durable():  # a draining handler must not crash on this
            raise UsageError(f"the Workers of {via.scope!r} have stopped on this node; this cast was not sent")
        budget = self.budget
        if budget.casts_bytes > budget.free_bytes:
            budget.admit_cast(via, self.routes.get(via))
        pid, size_bytes = via.whereis(), CAST_BYTES + bytes_of(arguments, keywords)
        send = partial(_send_cast, method, copy_arguments(arguments), copy_keywords(keywords))
        outgoing = Outgoing(next(self.numbers), with_this_sender(send), contextvars.copy_context(), None, size_bytes)
        route = self.route(via, starter)
        route.cast(outgoing, pid)
        if budget.casts_bytes > budget.free_bytes:
            budget.throttle(route, pid if isinstance(pid, Pid) else None)

    async def wait_for_casts(self, kind: str, name: str) -> None:
        """Wait until a worker has confirmed the casts of this node, for at most END_S_MAX."""
        route = self.routes.get(WorkerVia(kind, name))
        await wait_until(lambda: route is None or not route.casts_count, END_S_MAX)

    def abandon(self, kind: str) -> None:
        """Fail the pending messages to all workers of a kind."""
        for route in [route for via, route in self.routes.items() if via.scope == kind]:
            route.abandon(UsageError(f"the Workers of {kind!r} have stopped on this node"))

    def _on_change(self, route: WorkerRoute, change: int) -> None:
        self.casts_counts[route.via.scope] += change
        if change <= 0 and route.is_empty and self.routes.get(route.via) is route:
            del self.routes[route.via]


def _send_cast(method: str, arguments: tuple[Any, ...], keywords: dict[str, Any] | None, pid: Place) -> Any:
    return cast_with_receipt(pid, method, arguments, keywords)
