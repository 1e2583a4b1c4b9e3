"""The state of the web server that runs this process, as far as WSGI and ASGI do not report it.

Neither tells a response that the server shuts down, and WSGI reports a closed connection only at a write. This module
reads both from uvicorn and gunicorn, and changes nothing in them. Under another server, every answer is "no".
It installs no signal handler, because under ``gunicorn --preload --threads`` no code of ours runs in a main thread.
"""

from __future__ import annotations

import errno
import inspect
import select
import signal
import sys
import time
import traceback
from typing import Any

__all__ = ["CHECK_S", "GRACE_S", "ServerShutdown", "check_wsgi_response", "is_gunicorn", "is_preloading", "is_uvicorn"]

CHECK_S = 1.0  # between two heartbeats or checks of an idle response; a closed tab holds its thread for two of them
GRACE_S = 5.0  # for a response that cannot be resumed; Docker kills a container 10 s after SIGTERM


class ServerShutdown:
    """The shutdown of the web server, as one response sees it."""

    def __init__(self) -> None:
        self._uvicorn, self._gunicorn = _server("uvicorn"), _server("gunicorn")
        self._since_s: float | None = None

    def has_lasted(self, duration_s: float) -> bool:
        if self._since_s is None:
            if not getattr(self._uvicorn, "should_exit", False) and getattr(self._gunicorn, "alive", True):
                return False
            self._since_s = time.monotonic()
        return time.monotonic() - self._since_s >= duration_s


def is_uvicorn() -> bool:
    return _server("uvicorn") is not None


def is_gunicorn() -> bool:
    return "gunicorn.arbiter" in sys.modules


def is_preloading() -> bool:
    """Return whether gunicorn's master is importing the application, before it forks."""
    return bool(_locals_of("gunicorn.arbiter", "setup"))


def check_wsgi_response(shutdown: ServerShutdown) -> None:
    """If this thread produces the body of a response for gunicorn, fail like a write when that response must end.

    A view that has not returned is never interrupted. Raises BrokenPipeError.
    """
    request = _locals_of("gunicorn.workers.", "handle_request")
    if request.get("respiter") is None or (connection := request.get("environ", {}).get("gunicorn.socket")) is None:
        return
    closed = select.poll()
    closed.register(connection, getattr(select, "POLLRDHUP", select.POLLHUP))
    if closed.poll(0):
        raise BrokenPipeError(errno.EPIPE, "the reader of this response has closed its connection")
    if shutdown.has_lasted(GRACE_S):
        raise BrokenPipeError(errno.EPIPE, "the web server shuts down")


def _server(package: str) -> object:
    """Return the object of ``package`` whose method handles the stop signals, or None."""
    for number in (signal.SIGTERM, signal.SIGINT):
        owner = getattr(signal.getsignal(number), "__self__", None)
        if any(base.__module__.startswith(f"{package}.") for base in type(owner).__mro__):
            return owner
    return None


def _locals_of(module_prefix: str, function: str) -> dict[str, Any]:
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code.co_name == function and frame.f_globals.get("__name__", "").startswith(module_prefix):
            return dict(frame.f_locals)
    return {}
