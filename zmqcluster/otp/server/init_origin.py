"""``InitOrigin``: tells a task which server's ``init`` has started it, directly or through other tasks.

A context variable carries the origin. Setting one slows down the start of every server, so a node does that only once
it has a Bus, which ends the registrations of such a task with its server: see bus/handlers/ownership.py.
"""

import asyncio
import inspect
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from zmqcluster.core import current_scheduler, is_in_init
from zmqcluster.core import self as current_pid
from zmqcluster.ids import Pid
from zmqcluster.support.node_local import NodeKey

CALL_INIT: NodeKey[Callable[..., Any]] = NodeKey("otp.call_init")  # the core's ``run_init`` reads it


class InitOrigin(NamedTuple):
    """A server, and the task that stands for its process."""

    pid: Pid
    process: asyncio.Task[Any]


_origin: ContextVar[InitOrigin | None] = ContextVar("zmqcluster.init_origin", default=None)


def record_origins() -> None:
    """From now on, give an origin to the tasks that an ``init`` on this node starts."""
    current_scheduler().node_local[CALL_INIT] = _call_init


def current_origin() -> InitOrigin | None:
    """Return the server whose ``init`` is the caller, or has started the calling task."""
    return _running_server() if is_in_init() else _origin.get()


def _running_server() -> InitOrigin | None:
    process = asyncio.current_task()
    return None if process is None else InitOrigin(current_pid(), process)


def is_init_running(process: asyncio.Task[Any]) -> bool:
    """Return whether a server is in an async ``init`` that has begun after ``record_origins``."""
    return process.get_context().get(_origin) is not None


def end_origin() -> None:
    """An async ``init`` has returned. The server's handlers inherit its context, but are no part of it."""
    if _origin.get() is not None:
        _origin.set(None)


def _call_init(server: Any, arguments: tuple[Any, ...], keywords: dict[str, Any] | None) -> Any:
    """The children of a supervisor are no part of its ``init``."""
    token = _origin.set(None if getattr(server, "is_supervisor", False) else _running_server())
    try:
        return server.init(*arguments, **(keywords or {}))
    finally:
        if not inspect.iscoroutinefunction(server.init):  # which has yet to run, in a context of its own
            _origin.reset(token)
