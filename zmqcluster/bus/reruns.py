"""Code that runs again replaces its servers and handlers, or warns once. Otherwise the old function would run too.

    what runs again                 how it is recognized                      what happens
    a cell of a notebook            new top-level code in the same namespace  the old server is replaced
    that cell, with another topic   the same                                  a warning: it may be another cell
    a script of Streamlit           the same file in a new namespace          a warning: it may be another user's
    a program under a reloader      the parent waits in the reloader          a warning in that parent

A script has one top-level code object for its namespace, so it replaces nothing. Here a *server* is also a handler, or
a member of a stored queue.
"""

import asyncio
import logging
import sys
import threading
from collections.abc import Callable, Hashable, Iterator
from functools import partial
from types import CodeType, FrameType, FunctionType
from typing import Any, Protocol, Self

from zmqcluster.core import current_scheduler
from zmqcluster.runtime.introspection import calls_of
from zmqcluster.support.frozen import frozen
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.bus")

RELOADER = "restart_with_reloader"  # the function in which the parent waits, in Flask and in Django
RELOADER_PAUSE_S_MIN = 0.5  # between two looks for it. The pause doubles
RELOADER_PAUSE_S_MAX = 60.0

REPLACED = (
    "%s replaces the function of that name from an earlier cell or input, which is not called any more. "
    "To keep both, give each a name of its own with `def`"
)
OTHER_SUBJECT = (
    "Bus(%r): an earlier cell or input has passed %s to `%s` too, and that still runs (%s). If you have edited that "
    "cell, call stop() on its earlier result, or restart the kernel. This is logged once"
)
OTHER_NAMESPACE = (
    "Bus(%r): %s runs again, and passes %s to `%s` once more, while the functions of its earlier runs are still "
    "called. In Streamlit, make that call in a function with @st.cache_resource. This is logged once"
)
IN_RELOADER = (
    "the parent process of the reloader runs handlers or services of a Bus too, and keeps their old code. Start them "
    "only in its child, which has the environment variable WERKZEUG_RUN_MAIN in Flask, and RUN_MAIN in Django"
)


class Replaceable(Protocol):
    """A server or a handler."""

    name: str

    def call_when_stopped(self, callback: Callable[[Self], object]) -> None: ...

    async def stop(self) -> None: ...


@frozen
class Origin:
    """What a call of a ``method`` such as ``serve`` or ``on`` starts, and the top-level code that has led to the call.

    Attributes:
        subject: the service, topics or queue.
        is_doubtful: a replacement is to be logged, because another function may have the same name.
    """

    scope: str
    method: str
    subject: Hashable
    function_name: str
    code: CodeType
    namespace: dict[str, Any]
    is_doubtful: bool


def origin_of(
    scope: str, method: str, subject: Hashable, function: Callable[..., object], *, warns_of_doubt: bool = False
) -> Origin | None:
    """Return the origin of the current call; None in a thread without top-level code."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None:
        return None
    is_doubtful = warns_of_doubt and (type(function) is not FunctionType or "<" in function.__qualname__)
    while isinstance(function, partial):
        function = function.func
    function_name = getattr(function, "__qualname__", type(function).__qualname__)
    return Origin(scope, method, subject, function_name, frame.f_code, frame.f_globals, is_doubtful)


class SimilarServers:
    """Running servers whose origins have something in common, by their *run*: their code, or their namespace."""

    def __init__(self) -> None:
        self._by_run: dict[int, dict[Replaceable, None]] = {}  # by identity, because equal cells have equal code
        self._has_warned = False

    @property
    def is_empty(self) -> bool:
        return not self._by_run

    def add(self, server: Replaceable, run: object) -> None:
        self._by_run.setdefault(id(run), {})[server] = None

    def remove(self, server: Replaceable, run: object) -> None:
        del self._by_run[id(run)][server]
        if not self._by_run[id(run)]:
            del self._by_run[id(run)]

    def of_other_runs(self, run: object) -> Iterator[Replaceable]:
        for run_id, servers in self._by_run.items():
            if run_id != id(run):
                yield from servers

    def warn_once(self, text: str, *arguments: object) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning(text, *arguments)


class StartedServers:
    """The running servers of one node that have an origin."""

    def __init__(self) -> None:
        self._similar: dict[Hashable, SimilarServers] = {}
        self._reloader_timer: asyncio.TimerHandle | None = None

    def add(self, server: Replaceable, origin: Origin) -> list[Replaceable]:
        """Return the servers that it replaces, and warn of those that it may be meant to replace."""
        if not self._similar and not current_scheduler().virtual:
            self._look_for_reloader(RELOADER_PAUSE_S_MIN)
        function = (origin.scope, origin.method, origin.function_name)
        call = ("call", function, origin.subject, id(origin.namespace))

        of_function = self._join(("function", function, id(origin.namespace)), server, origin.code)
        earlier = next(of_function.of_other_runs(origin.code), None)
        if earlier is not None and call not in self._similar:
            of_function.warn_once(OTHER_SUBJECT, origin.scope, origin.function_name, origin.method, earlier.name)

        if "__file__" in origin.namespace:
            file = origin.code.co_filename
            of_file = self._join(("file", function, origin.subject, file), server, origin.namespace)
            if next(of_file.of_other_runs(origin.namespace), None) is not None:
                of_file.warn_once(OTHER_NAMESPACE, origin.scope, file, origin.function_name, origin.method)

        return list(self._join(call, server, origin.code).of_other_runs(origin.code))

    def _join(self, key: Hashable, server: Replaceable, run: object) -> SimilarServers:
        similar = self._similar.setdefault(key, SimilarServers())
        similar.add(server, run)
        server.call_when_stopped(partial(self._leave, key, run))  # keeps ``run`` alive, so its id stays its own
        return similar

    def _leave(self, key: Hashable, run: object, server: Replaceable) -> None:
        self._similar[key].remove(server, run)
        if self._similar[key].is_empty:
            del self._similar[key]
        if not self._similar and self._reloader_timer is not None:
            self._reloader_timer.cancel()

    def _look_for_reloader(self, pause_s: float) -> None:
        """The parent runs all top-level code before it becomes the reloader, and nothing announces that."""
        calls = calls_of(threading.main_thread().ident or 0) if _has_reloader() else []
        if any(frame.f_code.co_name == RELOADER for frame, _ in calls):
            log.warning(IN_RELOADER)
        elif pause_s <= RELOADER_PAUSE_S_MAX:
            self._reloader_timer = asyncio.get_running_loop().call_later(pause_s, self._look_for_reloader, 2 * pause_s)


def _has_reloader() -> bool:
    return "werkzeug" in sys.modules or "django" in sys.modules


STARTED: NodeKey[StartedServers] = NodeKey("bus.runs")


async def replace_earlier(server: Replaceable, origin: Origin) -> None:
    """On the node: stop the servers that earlier runs have started in place of ``server``."""
    for other in current_scheduler().node_local.setdefault(STARTED, StartedServers()).add(server, origin):
        if origin.is_doubtful:
            log.warning(REPLACED, origin.function_name)
        await other.stop()
