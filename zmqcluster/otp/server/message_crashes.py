"""Crashes of servers in methods that ``on``, ``serve`` or ``consume`` has called.

Such a crash is the fault of one message, and any publisher can send any number of them. So the restart counts towards
no limit, and the log of these crashes is bounded.
"""

import traceback
from typing import Any

from zmqcluster.core import current_scheduler
from zmqcluster.exits import Crashed
from zmqcluster.otp.server.handler_call_format import handler_call_of
from zmqcluster.otp.server.init_origin import record_origins
from zmqcluster.support.failure_limit import REPEATS_MAX, FailureLimit
from zmqcluster.support.node_local import NodeKey

USE_RAISES = "To reject a message without a crash, declare the exception with @zc.call(raises=...)"

LOG_LIMITS: NodeKey[dict[str, FailureLimit]] = NodeKey("otp.crash_log_limits")  # by the name of the class


def blamed_on_message(server: Any, message: object, reason: Any) -> Any:
    """Return the exit reason of the running server, whose handler of ``message`` has raised an exception."""
    handled = handler_call_of(message)
    if handled is None or type(reason) is not Crashed:
        return reason
    record_origins()  # the Bus may have a node of its own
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
