"""Crashes of servers in methods that ``on``, ``serve`` or ``consume`` has called.

Such a crash is the fault of one message, and any publisher can send any number of them. So the restart counts towards
no limit, and the log of these crashes is bounded.

There is one exception. If the restart runs an ``init`` again whose earlier registration is still running, such as a
lambda, each bad message would add subscriptions. That crash counts like any other. A task that ``init`` has started may
stop its handler itself, so such a handler matters only while it runs beside that of an earlier instance.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable
from typing import Any

from zmqcluster import core
from zmqcluster.core import current_scheduler
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.otp.server.handler_call_format import handler_call_of
from zmqcluster.otp.server.init_origin import record_origins
from zmqcluster.support.failure_limit import REPEATS_MAX, FailureLimit
from zmqcluster.support.node_local import NodeKey

__all__ = ["LASTING_REGISTRATIONS", "TASK_REGISTRATIONS", "USE_RAISES", "blamed_on_message", "may_log_crash"]

USE_RAISES = "To reject a message without a crash, declare the exception with @zc.call(raises=...)"

LOG_LIMITS: NodeKey[dict[str, FailureLimit]] = NodeKey("otp.crash_log_limits")  # by the name of the class
# The running servers whose ``init`` has registered a handler that would outlast their crash.
LASTING_REGISTRATIONS: NodeKey[set[Pid]] = NodeKey("otp.lasting_registrations")
# The running servers whose ``init`` has started a task that has registered such handlers. The function of each handler
# returns whether that of an earlier instance is still running.
TASK_REGISTRATIONS: NodeKey[dict[Pid, dict[object, Callable[[], bool]]]] = NodeKey("otp.task_registrations")


def blamed_on_message(server: Any, message: object, reason: Any) -> Any:
    """Return the exit reason of the running server, whose handler of ``message`` has raised an exception."""
    handled = handler_call_of(message)
    if handled is None or type(reason) is not Crashed or _restart_repeats_registration():
        return reason
    record_origins()
    return reason._in_bus_handler(f"{type(server).__qualname__}.{handled.method}")


def may_log_crash(server: Any, reason: Crashed) -> bool:
    """Return whether to log a crash by a message. If not, it is counted in a later line."""
    frames = traceback.walk_tb(None if reason.exception is None else reason.exception.__traceback__)
    places = [(frame.f_code.co_filename, line) for frame, line in frames]
    scheduler = current_scheduler()
    limits = scheduler.node_local.setdefault(LOG_LIMITS, {})
    name = type(server).__qualname__
    if name not in limits:
        limits[name] = FailureLimit(name, REPEATS_MAX, scheduler.loop, noun="crashes by messages")
    return limits[name].allows((reason.kind, *places[-1:]))


def _restart_repeats_registration() -> bool:
    """Check the processes that are restarted because the running server crashes, and their descendants."""
    scheduler = current_scheduler()
    lasting = scheduler.node_local.get(LASTING_REGISTRATIONS, ())
    of_tasks = scheduler.node_local.get(TASK_REGISTRATIONS) or {}
    registrants = [*lasting, *(pid for pid, checks in of_tasks.items() if any(check() for check in checks.values()))]
    if not registrants:
        return False
    restarted = _restarted_with(core.self())
    for registrant in registrants:
        ancestor: Pid | None = registrant
        while ancestor is not None and ancestor not in restarted:
            ancestor = (scheduler.describe(ancestor) or {}).get("parent")
        if ancestor is not None:
            return True
    return False


def _restarted_with(crashed: Pid) -> set[Pid]:
    """Follow the links, which pass the exit reason on, and the strategies of the supervisors."""
    scheduler = current_scheduler()
    exiting, unvisited, siblings = {crashed}, [crashed], set[Pid]()
    while unvisited:
        pid = unvisited.pop()
        described = scheduler.describe(pid) or {}
        for link in described.get("links", ()):
            if link in exiting or link.node != scheduler.node:
                continue
            server: Any = scheduler.server_of(link)
            if hasattr(server, "_restarted_with") and link == described.get("parent"):
                siblings.update(server._restarted_with(pid))
            elif not (scheduler.describe(link) or {}).get("trap_exits"):
                exiting.add(link)
                unvisited.append(link)
    return exiting | siblings
