"""Drains that wait for the turn of their server in a graceful shutdown.

A server's own subscriptions and services keep working after step 1 of phase.py, because nobody can take over a
Singleton's before it has moved. They are drained just before their server gets its exit signal:

    a child of a supervisor, or a server that such a child has started    when that supervisor stops the child
    any other server                                                      at the end of step 1
    a server whose supervisor is not stopped gracefully                   at the end of step 3

All of these drains share the deadline of step 1, so the processes keep their share of the time for the shutdown.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from zmqcluster.core import Scheduler, current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.support.node_local import NodeKey

__all__ = ["ServerDrains", "drain_children", "needs_drain", "server_drains"]

LATE_SHARE = 0.04  # of the time of step 1, for a drain that begins at the deadline

Drain = Callable[[float], asyncio.Future[None]]  # takes a time limit, and may be called several times

SERVER_DRAINS: NodeKey[ServerDrains] = NodeKey("runtime.server_drains")


class ServerDrains:
    """The drains of one node, by the supervised child whose stop ends their server, or by None if there is none."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._by_child: dict[Pid | None, dict[Drain, None]] = {}
        self._deadline_s: float | None = None
        self._late_s = 0.0

    def add(self, server: Pid, drain: Drain) -> Callable[[], None]:
        """Return a function that removes the drain, and is idempotent. Call it when the work has stopped."""
        child = self._supervised_ancestor(server)
        drains = self._by_child.setdefault(child, {})
        drains[drain] = None

        def remove() -> None:
            drains.pop(drain, None)
            if not drains and self._by_child.get(child) is drains:
                del self._by_child[child]

        return remove

    def _supervised_ancestor(self, pid: Pid) -> Pid | None:
        while (parent := (self._scheduler.describe(pid) or {}).get("parent")) is not None:
            server = self._scheduler.server_of(parent)
            if getattr(server, "is_supervisor", False) or hasattr(server, "child_id_of"):  # or a cluster supervisor
                return pid
            pid = parent
        return None

    def on_shutdown(self, limit_s: float) -> None:
        """Step 1 begins, and has this time limit. Only the first call counts."""
        if self._deadline_s is None:
            self._deadline_s = self._scheduler.loop.time() + limit_s
            self._late_s = LATE_SHARE * limit_s

    def is_needed(self, child: Pid | None) -> bool:
        return self._deadline_s is not None and child in self._by_child

    def children(self) -> list[Pid | None]:
        return list(self._by_child)

    def begin(self, children: Iterable[Pid | None]) -> asyncio.Future[Any] | None:
        """Return a future of the end of these drains, or None if there are none, or the node is not shutting down."""
        if self._deadline_s is None:
            return None
        limit_s = max(self._deadline_s - self._scheduler.loop.time(), self._late_s)
        drains = [drain for child in children for drain in self._by_child.get(child, ())]
        if not drains:
            return None
        # A supervisor that is killed cancels what it awaits. ``wait`` does not pass that on to the drains.
        ends = [drain(limit_s) for drain in drains]
        return self._scheduler.loop.create_task(asyncio.wait(ends), context=self._scheduler.context.copy())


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
