"""``InitOrigin``: tells a task which server's ``init`` has started it, directly or through other tasks.

A context variable carries the origin. Setting one slows down the start of every server, so a node does that only after
a message has crashed one of its servers. Only the restarts after such crashes need origins: see message_crashes.py.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.ids import Pid
from zmqcluster.support.node_local import NodeKey

__all__ = ["InitOrigin", "current_origin", "end_origin", "record_origins"]

CALL_INIT: NodeKey[Callable[..., Any]] = NodeKey("otp.call_init")  # the core's ``run_init`` reads it


class InitOrigin(NamedTuple):
    """``identity`` is the same for the restarted server."""

    pid: Pid
    server_name: str
    identity: tuple[Any, ...]


_origin: ContextVar[InitOrigin | None] = ContextVar("zmqcluster.init_origin", default=None)


def record_origins() -> None:
    """From now on, give an origin to the tasks that an ``init`` on this node starts."""
    current_scheduler().node_local[CALL_INIT] = _call_init


def current_origin() -> InitOrigin | None:
    return _origin.get()


def end_origin() -> None:
    """An async ``init`` has returned. The server's handlers inherit its context, but are no part of it."""
    if _origin.get() is not None:
        _origin.set(None)


def _call_init(server: Any, arguments: tuple[Any, ...], keywords: dict[str, Any] | None) -> Any:
    pid = current_pid()
    store_key = None if server._durable is None else server._saved.store_key
    names = tuple((current_scheduler().describe(pid) or {}).get("names", ()))
    token = _origin.set(InitOrigin(pid, type(server).__qualname__, (type(server), store_key, names)))
    try:
        return server.init(*arguments, **(keywords or {}))
    finally:
        if not inspect.iscoroutinefunction(server.init):  # which has yet to run, in a context of its own
            _origin.reset(token)
