"""The node that has this program's ``Workers``, as their host or their client, and how a task changes to it.

A Bus that starts before that node, or has arguments for a node, runs a second node on the same event loop. A task
finds its node in a context variable, so the Bus's functions would look for the workers on a node that has none.
"""

from __future__ import annotations

import os
from contextvars import ContextVar, Token

from zmqcluster.core import Scheduler, at_end, current_scheduler
from zmqcluster.core import self as current_pid

__all__ = ["WORKERS_NODES", "enter_node", "enter_workers_node", "list_workers_node", "node_for_buses"]

WORKERS_NODES: dict[str, Scheduler] = {}  # by kind. It is empty in a program without workers, which hot paths test
os.register_at_fork(after_in_child=WORKERS_NODES.clear)

_LEFT_FOR: ContextVar[dict[Scheduler, Scheduler]] = ContextVar("left_for")  # the Bus's node, by the one entered instead


def list_workers_node(kind: str) -> None:
    """List the current node until the calling process ends. In virtual time, a Bus has no node of its own."""
    scheduler = current_scheduler()

    def remove(_: object) -> None:
        if WORKERS_NODES.get(kind) is scheduler:
            del WORKERS_NODES[kind]

    if not scheduler.virtual:
        WORKERS_NODES[kind] = scheduler
        at_end(current_pid(), list_workers_node, remove)


def enter_node(scheduler: Scheduler) -> Token[Scheduler]:
    """Make this the node of the current context, whose other variables stay as they are."""
    variable = next(variable for variable, value in scheduler.context.items() if value is scheduler)
    return variable.set(scheduler)


def enter_workers_node(own: Scheduler) -> Token[Scheduler] | None:
    """If a Bus has started the node ``own``, enter the node of its loop that has workers, if there is just one."""
    found = {each for each in list(WORKERS_NODES.values()) if each.loop is own.loop}
    if len(found) == 1 and own.owner.is_of_bus:
        entered = found.pop()
        if node_for_buses(entered) is not own:
            _LEFT_FOR.set({entered: own})
        return enter_node(entered)
    return None


def node_for_buses(current: Scheduler) -> Scheduler:
    """Return the node of the Bus whose function has entered ``current``, which may have other peers; else that one."""
    own = _LEFT_FOR.get({}).get(current)
    return current if own is None or own.has_left else own
