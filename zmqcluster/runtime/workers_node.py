"""The node that has this program's ``Workers``, as their host or their client, and how a task changes to it.

A Bus that starts before that node, or has arguments for a node, runs a second node on the same event loop. A task
finds its node in a context variable, so ``Background.run`` has to set that for a call from a function of the Bus.
"""

from zmqcluster.core import Scheduler, at_end, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.support.forks import reset_in_child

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
    variable = next(variable for variable, value in scheduler.context.items() if value is scheduler)
    variable.set(scheduler)
