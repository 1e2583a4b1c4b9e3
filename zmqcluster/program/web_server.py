"""The state of the web server that runs this process, as far as WSGI and ASGI do not report it.

Neither tells a response that the server shuts down. WSGI reports a closed connection only at a write, and Starlette
only once the response has begun. This module reads both from uvicorn and gunicorn, and changes nothing in them. It is
the one place for their private names:

    uvicorn     ``should_exit``, ``servers``, ``config`` and ``server_state.tasks`` of the object that handles SIGTERM;
                ``scope`` and ``disconnected`` of the object that such a task runs
    gunicorn    ``alive`` and ``cfg`` of the object that handles SIGTERM; the frames of ``Arbiter.setup`` and of a
                worker's ``handle_request``, with its variables ``respiter`` and ``environ``

It installs no signal handler, because under ``gunicorn --preload --threads`` no code of ours runs in a main thread.
"""

import errno
import inspect
import logging
import select
import signal
import sys
import time
import traceback
from functools import cache, cached_property
from types import FrameType
from typing import Any

from zmqcluster.core import Scheduler
from zmqcluster.runtime.introspection import is_pool_thread_wanted
from zmqcluster.runtime.lifecycle.first_process import FINISH_S_MAX
from zmqcluster.support.lazy_imports import uses_durable
from zmqcluster.support.private_names import changed_in, private_attribute
from zmqcluster.support.system.descriptors import PEER_HAS_CLOSED
lazy from zmqcluster.durable.workers.send_queue import SEND_QUEUE

log = logging.getLogger("zmqcluster.node")

CHECK_S = 1.0  # between two heartbeats or checks of an idle response; a closed tab holds its thread for two of them
GRACE_S_MIN = 5.0  # for a response that cannot be resumed; Docker kills a container 10 s after SIGTERM

POLL_S = 0.01  # between two counts of the unconfirmed casts


class ServerShutdown:
    """The shutdown of the web server, as one response sees it."""

    def __init__(self) -> None:
        self._uvicorn = _signal_owner("uvicorn.")
        self._gunicorn = _signal_owner("gunicorn.workers.")
        self._since_s: float | None = None

    def is_visible(self) -> bool:
        """Return whether ``has_lasted`` will notice the shutdown."""
        return hasattr(self._uvicorn, "should_exit") or hasattr(self._gunicorn, "alive")

    def check(self) -> None:
        """Report a uvicorn or gunicorn whose shutdown is not visible. Call it in the view.

        Raises:
            ConfigError: the server's flag has changed. A signal handler that is not the server's is only logged,
                because the program may have replaced it.
        """
        self._has_begun()
        if self.is_visible():
            return
        if _frames_of("uvicorn."):
            _warn_of_handler("uvicorn")
        elif _wsgi_frames_of("gunicorn.workers."):
            _warn_of_handler("gunicorn")

    def has_lasted(self, duration_s: float) -> bool:
        """Return whether the shutdown began at least ``duration_s`` ago. Raises ConfigError as ``check`` does."""
        if self._since_s is None:
            if not self._has_begun():
                return False
            self._since_s = time.monotonic()
        return time.monotonic() - self._since_s >= duration_s

    def has_used_grace(self) -> bool:
        """Return whether a response that cannot be resumed must end now, so that the server need not cut it off.

        An idle response notices both the start of the shutdown and the end of its grace period up to one check late.
        """
        return self.has_lasted(GRACE_S_MIN) and self.has_lasted((self._timeout_s() or 0) - 3 * CHECK_S)

    def _timeout_s(self) -> float | None:
        """Return how long the server waits for its responses, or None if it would wait for ever."""
        if self._uvicorn is not None:
            timeout_s: float | None = private_attribute("uvicorn", self._uvicorn, "config").timeout_graceful_shutdown
        else:
            timeout_s = private_attribute("gunicorn", self._gunicorn, "cfg").graceful_timeout
        return timeout_s

    def _has_begun(self) -> bool:
        if self._uvicorn is not None:
            # After --limit-max-requests, uvicorn closes its listeners without setting the flag.
            has_closed = any(not each.is_serving() for each in getattr(self._uvicorn, "servers", ()))
            return bool(private_attribute("uvicorn", self._uvicorn, "should_exit")) or has_closed
        if self._gunicorn is not None:
            return not private_attribute("gunicorn", self._gunicorn, "alive")
        return False


class WaitingClient:
    """The client of the ASGI request whose route is running. Use it in that route."""

    def has_left(self) -> bool:
        """Return whether uvicorn has seen the client close its connection. Raises ConfigError if uvicorn changed."""
        return self._request is not None and bool(private_attribute("uvicorn", self._request, "disconnected"))

    @cached_property
    def _request(self) -> object:
        """A middleware may run the route in a task of its own, so the request is found by its ``scope``."""
        if (server := _signal_owner("uvicorn.")) is None:
            return None
        scopes = {id(frame.f_locals["scope"]) for frame in _frames_of("") if "scope" in frame.f_locals}
        for task in private_attribute("uvicorn", private_attribute("uvicorn", server, "server_state"), "tasks"):
            request: Any = inspect.getcoroutinelocals(task.get_coro()).get("self")
            if hasattr(request, "scope") and id(request.scope) in scopes:
                return request
        return None


def is_uvicorn() -> bool:
    return _signal_owner("uvicorn.") is not None


def is_gunicorn() -> bool:
    return "gunicorn.arbiter" in sys.modules


def is_asgi_view() -> bool:
    """Return whether this thread runs a plain ``def`` for asgiref outside of a WSGI request, as Django does under ASGI.

    A WSGI request has asgiref on its stack too, with an async middleware or under ``WsgiToAsgi``.
    """
    return bool(_frames_of("asgiref.")) and not _wsgi_frames_of("")


def is_hypercorn_wsgi() -> bool:
    """Return whether this thread runs a WSGI request for hypercorn."""
    return bool(_wsgi_frames_of("hypercorn."))


def is_preloading() -> bool:
    """Return whether gunicorn's master is importing the application, before it forks. Raises ConfigError."""
    if not is_gunicorn():
        return False
    arbiter = private_attribute("gunicorn", sys.modules["gunicorn.arbiter"], "Arbiter")
    private_attribute("gunicorn", arbiter, "setup")
    return any(frame.f_code.co_name == "setup" for frame in _frames_of("gunicorn.arbiter"))


def check_wsgi_response(shutdown: ServerShutdown) -> None:
    """If this thread produces the body of a response for gunicorn, fail like a write when that response must end.

    A view that has not returned is never interrupted.

    Raises:
        BrokenPipeError: the reader has left, or the server shuts down.
        ConfigError: gunicorn's frames have changed.
    """
    request = _gunicorn_request()
    if request is None or request.f_locals.get("respiter") is None:
        return
    connection = request.f_locals["environ"].get("gunicorn.socket")
    if connection is None:
        raise changed_in("gunicorn", 'environ["gunicorn.socket"]')
    closed = select.poll()
    closed.register(connection, PEER_HAS_CLOSED)
    if closed.poll(0):
        raise BrokenPipeError(errno.EPIPE, "the reader of this response has closed its connection")
    if shutdown.has_used_grace():
        raise BrokenPipeError(errno.EPIPE, "the web server shuts down")


def _gunicorn_request() -> FrameType | None:
    """Return the frame in which gunicorn calls the application and reads its body, if this thread serves a request."""
    for frame in _frames_of("gunicorn.workers."):
        has_name = frame.f_code.co_name == "handle_request"
        has_variables = [name in frame.f_code.co_varnames for name in ("respiter", "environ")]
        if all(has_variables):
            return frame
        if has_name or any(has_variables):
            raise changed_in("gunicorn", "the variables respiter and environ of handle_request")
    return None


@cache
def _warn_of_handler(library: str) -> None:
    log.warning(
        "event streams cannot see the shutdown of %s, so set its graceful timeout. Either it does not handle SIGTERM "
        "in this program, or: %s",
        library,
        changed_in(library, "the object that handles SIGTERM"),
    )


def _signal_owner(module_prefix: str) -> object:
    """Return the object whose method handles the stop signals, if its class or a base is from such a module."""
    for number in (signal.SIGTERM, signal.SIGINT):
        owner = getattr(signal.getsignal(number), "__self__", None)
        if any(base.__module__.startswith(module_prefix) for base in type(owner).__mro__):
            return owner
    return None


def _wsgi_frames_of(module_prefix: str) -> list[FrameType]:
    """Return those of ``_frames_of`` that have the ``environ`` of PEP 3333."""
    return [frame for frame in _frames_of(module_prefix) if "environ" in frame.f_code.co_varnames]


def _frames_of(module_prefix: str) -> list[FrameType]:
    """Return the frames of this thread that run code of such a module, the innermost first."""
    stack = traceback.walk_stack(inspect.currentframe())
    return [frame for frame, _ in stack if str(frame.f_globals.get("__name__")).startswith(module_prefix)]


# --- the last casts of a Django application under uvicorn, which ends its process by SIGTERM, without exit hooks
#
# Django has no lifespan in which the node could stop. But uvicorn waits for unfinished requests before it exits, and
# Django sends ``request_finished`` after the response. The request that has finished last therefore stays open while
# casts are unconfirmed. No response is delayed, and only one request waits, however long an outage lasts.
#
# The requests of a keep-alive connection may share one thread, because asyncio leaks the context of a request with a
# large body into the later ones. A request therefore stops waiting when its thread has other work.


class LastCasts:
    """Keeps uvicorn running for the casts of one node.

    Args:
        shutdown_s: the longest delay of uvicorn's shutdown.
    """

    def __init__(self, scheduler: Scheduler, shutdown_s: float) -> None:
        self._scheduler = scheduler
        self._shutdown_s = shutdown_s
        self._last_request = object()

    def on_request_finished(self, **_: object) -> None:
        """Wait in the request's thread until the casts are confirmed, or until a later request waits for them."""
        count = self._count()
        if not (count and is_uvicorn() and is_asgi_view()):
            return
        request = object()
        self._last_request = request
        shutdown = ServerShutdown()
        progress_s = time.monotonic()
        while count and self._last_request is request and not is_pool_thread_wanted():
            time.sleep(POLL_S)
            count, count_before = self._count(), count
            if count < count_before or not shutdown.has_lasted(0.0):
                progress_s = time.monotonic()
            if count and (time.monotonic() - progress_s > FINISH_S_MAX or shutdown.has_lasted(self._shutdown_s)):
                log.warning("uvicorn exits before workers have confirmed %d cast(s), which may be lost", count)
                return

    def _count(self) -> int:
        if not uses_durable() or self._scheduler.has_left:
            return 0
        queue = self._scheduler.node_local.get(SEND_QUEUE)
        return 0 if queue is None else sum(tuple(queue.casts_counts.values()))  # a copy: the node's thread adds kinds
