"""Identifies the code that calls a Bus: the node that it runs on, and whether it is part of a server."""

import asyncio
from contextvars import Context, copy_context
from typing import Any, cast

from zmqcluster.core import Process, Scheduler
from zmqcluster.errors import SeveralNodes
from zmqcluster.ids import Pid
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.lifecycle.first_process import STARTED_BY_MAIN
from zmqcluster.runtime.lifecycle.phase import phase_of
from zmqcluster.runtime.node_loop import loop_of_nodes, nodes_on


def _schedulers_in(context: Context) -> list[Scheduler]:
    return [each for each in context.values() if type(each) is Scheduler]


def scheduler_in_context() -> Scheduler | None:
    """Return the running node of a process, or of a task or a thread that a process has started."""
    for each in _schedulers_in(copy_context()):
        if not each.has_left and each.owner in nodes_on(each.loop):
            return each
    return None


def scheduler_of_caller() -> Scheduler | None:
    """A web request or a plain thread has no node in its context, and gets the node that the program has started."""
    scheduler = scheduler_in_context()
    loop = loop_of_nodes()
    if scheduler is not None or loop is None:
        return scheduler
    nodes = [each for each in nodes_on(loop) if not each.is_of_bus]
    if len(nodes) > 1:
        raise SeveralNodes("a Bus", ", ".join(each.name for each in nodes))
    return next((each.scheduler for each in nodes), None)


def simulated_node() -> Scheduler | None:
    """Return the caller's node, even one that has stopped, if that node is part of a simulated cluster."""
    schedulers = _schedulers_in(copy_context())
    return next((each for each in schedulers if each.virtual and BROADCAST_DRIVER in each.node_local), None)


def is_program_stopping(scheduler: Scheduler) -> bool:
    """Return whether the program has started this node itself, and is shutting it down."""
    return not scheduler.owner.is_of_bus and phase_of(scheduler) == "stopping"


def is_server(task: object) -> bool:
    """Return whether a result of ``asyncio.current_task`` is the process of a server."""
    if not isinstance(task, Process):
        return False
    schedulers = _schedulers_in(cast(Any, task).get_context())
    return any(each.server_of(Pid(each.node, each.incarnation, task.id)) is not None for each in schedulers)


def is_server_calling() -> bool:
    """Return whether the caller is a server, which may still send through a closed Bus.

    Tasks and threads do not record the process that has started them, and a server starts tasks even for
    ``asyncio.wait_for``. Jobs and the callbacks of ``after_commit`` run in processes of their own. So during a
    shutdown, everything on the node counts, except for ``main`` and its tasks and threads.
    """
    scheduler = scheduler_in_context()
    if scheduler is None or scheduler.owner.is_of_bus:  # a server on the node of a Bus stops with that Bus
        return False
    task: object = None if asyncio._get_running_loop() is None else asyncio.current_task()
    return is_server(task) or (is_program_stopping(scheduler) and not STARTED_BY_MAIN.get())
