"""Drains that wait for the turn of their server in a graceful shutdown.

Some subscriptions of servers keep working after step 1 of phase.py, because their publications would be lost: see
bus/handlers/handler.py. They are drained just before their server gets its exit signal:

    a child of a supervisor, or a server that such a child has started    when that supervisor stops the child
    any other server                                                      at the end of step 1
    a server whose supervisor is not stopped gracefully                   at the end of step 3

All of these drains share the deadline of step 1, so the processes keep their share of the time for the shutdown. A
supervisor stops one child at a time, so the drains of many busy children would add up. After ``IN_TURN_S_MAX``, the
remaining ones therefore run together, except for those of a cluster supervisor's own children.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from zmqcluster.core import Scheduler, current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.support.node_local import NodeKey

LATE_SHARE = 0.04  # of the time of step 1. It is added to the deadline, in case that step takes all of its time
IN_TURN_S_MAX = 2.0

Drain = Callable[[float], asyncio.Future[None]]  # takes a time limit, and may be called several times

SERVER_DRAINS: NodeKey[ServerDrains] = NodeKey("runtime.server_drains")


class ServerDrains:
    """The drains of one node, by the supervised child whose stop ends their server, or by None if there is none."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._by_child: dict[Pid | None, dict[Drain, None]] = {}
        self._deadline_s: float | None = None
        self._waited_s = 0.0

    def add(self, server: Pid | None, drain: Drain) -> Callable[[], None]:
        """Return a function that removes the drain, and is idempotent. Call it when the work has stopped.

        Without a ``server``, the drain begins at the end of step 1.
        """
        child = None if server is None else self._supervised_ancestor(server)
        drains = self._by_child.setdefault(child, {})
        drains[drain] = None

        def remove() -> None:
            drains.pop(drain, None)
            if not drains and self._by_child.get(child) is drains:
                del self._by_child[child]

        return remove

    def may_move(self, pid: Pid) -> bool:
        """Return whether a process is a child of a cluster supervisor, or runs below such a child."""
        while (parent := (self._scheduler.describe(pid) or {}).get("parent")) is not None:
            if _is_cluster_supervisor(self._scheduler.server_of(parent)):
                return True
            pid = parent
        return False

    def _supervised_ancestor(self, pid: Pid) -> Pid | None:
        while (parent := (self._scheduler.describe(pid) or {}).get("parent")) is not None:
            server = self._scheduler.server_of(parent)
            if getattr(server, "is_supervisor", False) or _is_cluster_supervisor(server):
                return pid
            pid = parent
        return None

    def on_shutdown(self, limit_s: float) -> None:
        """Step 1 begins, and has this time limit. Only the first call counts."""
        if self._deadline_s is None:
            self._deadline_s = self._scheduler.loop.time() + (1 + LATE_SHARE) * limit_s

    def is_needed(self, child: Pid | None) -> bool:
        return self._deadline_s is not None and child in self._by_child

    def children(self) -> list[Pid | None]:
        return list(self._by_child)

    def begin(self, children: Iterable[Pid | None]) -> asyncio.Future[Any] | None:
        """Return a future of the end of these drains, or None if there are none, or the node is not shutting down."""
        if self._deadline_s is None:
            return None
        due = [child for child in children if child in self._by_child]
        if not due:
            return None
        if self._waited_s > IN_TURN_S_MAX:
            self._start([child for child in self._by_child if not self._is_cluster_child(child)])
        return self._scheduler.loop.create_task(self._wait(self._start(due)), context=self._scheduler.context.copy())

    def _start(self, children: list[Pid | None]) -> list[asyncio.Future[None]]:
        assert self._deadline_s is not None
        limit_s = max(0.0, self._deadline_s - self._scheduler.loop.time())
        return [drain(limit_s) for child in children for drain in self._by_child[child]]

    async def _wait(self, ends: list[asyncio.Future[None]]) -> None:
        """A supervisor that is killed cancels what it awaits. ``asyncio.wait`` does not pass that on to the drains."""
        began_s = self._scheduler.loop.time()
        await asyncio.wait(ends)
        self._waited_s += self._scheduler.loop.time() - began_s

    def _is_cluster_child(self, child: Pid | None) -> bool:
        parent = None if child is None else (self._scheduler.describe(child) or {}).get("parent")
        return parent is not None and _is_cluster_supervisor(self._scheduler.server_of(parent))


def _is_cluster_supervisor(server: object) -> bool:
    """A shard counts as one."""
    return hasattr(server, "child_id_of")


def server_drains(scheduler: Scheduler | None = None) -> ServerDrains:
    scheduler = scheduler or current_scheduler()
    if SERVER_DRAINS not in scheduler.node_local:
        scheduler.node_local[SERVER_DRAINS] = ServerDrains(scheduler)
    return scheduler.node_local[SERVER_DRAINS]


def drain_children(children: Iterable[Pid]) -> asyncio.Future[Any] | None:
    """A supervisor is about to stop these children. Return what it has to wait for first, if anything."""
    return server_drains().begin(children)


def needs_drain(child: Pid) -> bool:
    """Return whether ``drain_children`` has something to wait for."""
    return server_drains().is_needed(child)
