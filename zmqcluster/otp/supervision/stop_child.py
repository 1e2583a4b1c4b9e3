"""Stopping children: the exit signal ``Shutdown``, then ``Kill`` for a child that has not exited in time.

    Shutdown ──within shutdown_s──> ended          shutdown_s = 0: Kill at once          None: no time limit
             └──not in time──> Kill ──> ended

In a graceful shutdown of the node, the child's own handlers on a Bus are drained before the first signal.

Source: supervisor:shutdown/1; for many children at once, Elixir DynamicSupervisor, terminate_children.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from zmqcluster.core import Down, Exit, MessageAbout, current_scheduler
from zmqcluster.exits import Kill, NoProcess, Shutdown
from zmqcluster.ids import Pid, Ref
from zmqcluster.runtime.lifecycle.graceful_stop import leave_time_to_terminate
from zmqcluster.runtime.lifecycle.server_drains import drain_children
from zmqcluster.runtime.process import exit, monitor, receive, unlink

STEP_CHILDREN_MAX = 300  # children signalled in one step, which takes about a millisecond
KILL, SHUTDOWN = Kill(), Shutdown()  # shared by all children


async def stop_child(pid: Pid, shutdown_s: Any, *, leaves_exit: bool = False) -> Any:
    """Stop a linked process and return its exit reason.

    It is monitored, so the supervisor does not hang if the child has unlinked itself or exits on its own.

    Args:
        leaves_exit: leave its Exit in the mailbox, which is slow to search if it holds thousands of requests.
    """
    if (drained := drain_children([pid])) is not None:
        await drained
    ref = monitor(pid)
    is_down = MessageAbout(Down, (ref,))
    exit(pid, KILL if shutdown_s == 0 else SHUTDOWN)
    leave_time_to_terminate(pid, shutdown_s)
    try:
        down: Down = await receive(is_down, timeout_s=shutdown_s or None)
    except TimeoutError:
        exit(pid, KILL)
        down = await receive(is_down)
    unlink(pid)
    if leaves_exit and not isinstance(down.reason, NoProcess):
        return down.reason
    return await _reason_from_exit(pid, down.reason)


async def _reason_from_exit(pid: Pid, reason: Any) -> Any:
    """Remove the Exit of ``pid`` from the mailbox and return its reason; without one, ``reason`` of the Down.

    The Down of a process that had ended before it was monitored says only NoProcess.
    """
    try:
        message: Exit = await receive(lambda message: isinstance(message, Exit) and message.pid == pid, timeout_s=0)
    except TimeoutError:
        return reason
    return message.reason


async def stop_children(shutdown_s: Mapping[Pid, float | None]) -> dict[Pid, Any]:
    """Stop linked processes at the same time, and return their exit reasons.

    The time limits run concurrently, so this takes as long as the slowest child.

    Args:
        shutdown_s: the time limit for each process; 0 kills at once, None means no limit.
    """
    if (drained := drain_children(shutdown_s)) is not None:
        await drained
    loop = current_scheduler().loop
    began_s = loop.time()
    monitored: dict[Ref, Pid] = {}
    by_limit: dict[float, list[Pid]] = {}
    reasons: dict[Pid, Any] = {}
    for number, (pid, time_s) in enumerate(shutdown_s.items(), 1):
        monitored[monitor(pid)] = pid
        exit(pid, KILL if time_s == 0 else SHUTDOWN)
        leave_time_to_terminate(pid, time_s)
        if time_s:
            by_limit.setdefault(time_s, []).append(pid)
        if number % STEP_CHILDREN_MAX == 0:
            await asyncio.sleep(0)
    limits_s = sorted(by_limit, reverse=True)

    def is_end(message: Any) -> bool:
        if type(message) is Down:
            return message.ref in monitored
        return type(message) is Exit and message.pid in shutdown_s

    handled = 0
    while monitored:
        handled += 1
        if handled % STEP_CHILDREN_MAX == 0:
            await asyncio.sleep(0)  # ``receive`` does not wait while there are messages
        try:
            left_s = max(0.0, began_s + limits_s[-1] - loop.time()) if limits_s else None
            ended = await receive(is_end, timeout_s=left_s)
        except TimeoutError:
            while limits_s and began_s + limits_s[-1] <= loop.time():
                for pid in by_limit[limits_s.pop()]:
                    exit(pid, KILL)
            continue
        if isinstance(ended, Exit):  # comes before the Down; the Down of a process that had ended says only NoProcess
            reasons[ended.pid] = ended.reason
        else:
            pid = monitored.pop(ended.ref)
            unlink(pid)
            reasons.setdefault(pid, ended.reason)
    return reasons
