"""The node that has this program's ``Workers``, as their host or their client, and how a task changes to it.

A Bus that starts before that node, or has arguments for a node, runs a second node on the same event loop. A task
finds its node in a context variable, so ``Background.run`` has to set that for a call from a function of the Bus.
"""

from __future__ import annotations

from typing import Protocol
from weakref import WeakSet

from zmqcluster.core import Scheduler, at_end, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.runtime.node_loop import nodes_on
from zmqcluster.support.forks import reset_in_child
from zmqcluster.support.node_local import NodeKey

__all__ = ["CALL_WATCHERS", "WORKERS_NODES", "enter_node", "list_workers_node"]


class CallWatcher(Protocol):
    def on_call_to_other_node(self) -> None: ...


CALL_WATCHERS: NodeKey[WeakSet[CallWatcher]] = NodeKey("runtime.call_watchers")  # told in the context of the caller
WORKERS_NODES: dict[str, Scheduler] = {}  # by kind
reset_in_child(WORKERS_NODES.clear)


def list_workers_node(kind: str) -> None:
    """List the current node until the calling process ends. In virtual time, a Bus has no node of its own."""
    scheduler = current_scheduler()

    def remove(_: object) -> None:
        if WORKERS_NODES.get(kind) is scheduler:
            del WORKERS_NODES[kind]

    if not scheduler.virtual:
        WORKERS_NODES[kind] = scheduler
        at_end(current_pid(), list_workers_node, remove)


def enter_node(scheduler: Scheduler) -> None:
    """Make this the node of the current context, whose other variables stay as they are."""
    for node in nodes_on(scheduler.loop):
        if node.scheduler is not scheduler:
            for watcher in node.scheduler.node_local.get(CALL_WATCHERS, ()):
                watcher.on_call_to_other_node()
    variable = next(variable for variable, value in scheduler.context.items() if value is scheduler)
    variable.set(scheduler)
