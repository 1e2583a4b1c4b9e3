"""System calls: what every server answers besides its own methods, for ``otp.sys`` and ``stop``.

Their names begin with "$". A suspended server handles them before the messages that wait, so it can still be inspected,
changed and resumed.
Invariant: a function or ``code_change`` that raises leaves the attributes and the class as they were. Only its changes
inside the values remain.

Some system calls install *debug functions*, which are called before and after the server handles a message:

    core ──("in", message, None)──────> DebugFunctions ──> function(state, event, server) -> its next state, or DONE
         ──("out", message, returned)─>

Invariant: an id is installed once. A function that returns DONE or raises is removed, without harm to the server.
A server without debug functions pays nothing. Source: sys:install, sys:trace, sys:log, sys:statistics.
"""

import logging
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from typing import Any, Final, Literal

from zmqcluster.core import (
    Call,
    Cast,
    Continue,
    Reply,
    ServerAction,
    Stop,
    become,
    current_scheduler,
    message,
    observe,
    observer,
    suspend,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import CallbackFailed, ConfigError, Refusal, UsageError
from zmqcluster.ids import Pid
from zmqcluster.native.brief_text import outline
from zmqcluster.native.wire_names import wire_name
from zmqcluster.otp.server.crash_report import formatted_status, request_text
from zmqcluster.otp.server.server_classes import attributes_of, resolve_server, set_attributes
from zmqcluster.runtime.process import now_s
from zmqcluster.support.frozen import frozen

_sys_log = logging.getLogger("zmqcluster.sys")
_trace_log = logging.getLogger("zmqcluster.trace")


@message(tag="zmqcluster.otp.system_calls:Status")
@frozen
class Status:
    """Describes a server, as returned by ``sys.get_status``.

    Attributes:
        pid: The server's process.
        server: The name of the server's class.
        status: ``"running"`` or ``"suspended"``.
        parent: The process that started the server with a link, or None.
        names: The server's local names.
        debug: The ids of the installed debug functions.
        state: The result of the server's ``format_status``.
    """

    pid: Pid
    server: str
    status: Literal["running", "suspended"]
    parent: Pid | None
    names: tuple[str, ...]
    debug: tuple[str, ...]
    state: Any


def _stop(server: Any, reason: Any) -> Stop:
    return Stop(reason)


def _suspend(server: Any) -> None:
    suspend(True)


def _resume(server: Any) -> None:
    suspend(False)


# --- state


def _replace_state(server: Any, function: Callable[[dict[str, Any]], dict[str, Any]]) -> dict[str, Any]:
    try:
        state = function(attributes_of(server))
    except Exception as error:
        raise _callback_failed("replace_state", error) from error
    if not isinstance(state, dict):
        raise _callback_failed("replace_state", TypeError(f"the state is a dict of attributes, not {outline(state)}"))
    set_attributes(server, state)
    return dict(state)


def _get_status(server: Any) -> Status:
    pid = current_pid()
    info = current_scheduler().describe(pid) or {}
    debug = observer()
    return Status(
        pid,
        wire_name(type(server)),
        "suspended" if info["status"] == "suspended" else "running",
        info["parent"],
        tuple(info["names"]),
        debug.ids() if isinstance(debug, DebugFunctions) else (),
        formatted_status(server),
    )


# --- code


async def _change_code(server: Any, new_class: type[Any] | str, old_version: Any, extra: Any) -> None:
    if not _is_suspended():
        raise Refusal(UsageError("suspend the server before its code is changed"))
    old_class, state = type(server), attributes_of(server)
    try:
        new_class = resolve_server(new_class) if isinstance(new_class, str) else new_class
        behaviour = new_class._behaviour_table()
        _check_durable(old_class, new_class)
        server.__class__ = new_class
        with nullcontext() if new_class._durable is None else new_class._durable.changing_class(server):
            await server._change_code(old_version, extra)
    except Exception as error:
        server.__class__ = old_class
        set_attributes(server, state)
        raise _callback_failed("change_code", error) from error
    become(behaviour)


def _check_durable(old_class: type[Any], new_class: type[Any]) -> None:
    """Raise ConfigError if the classes have different names in the store, or one has none."""
    old, new = (None if cls._durable is None else cls._durable.kind for cls in (old_class, new_class))
    if old != new:
        raise ConfigError(
            f"{old_class.__name__} is saved as {old!r}, {new_class.__name__} as {new!r}: stop the server, "
            "and start one of the new class"
        )


def _is_suspended() -> bool:
    info = current_scheduler().describe(current_pid()) or {}
    return bool(info["status"] == "suspended")


def _callback_failed(callback: str, error: Exception) -> Refusal:
    if isinstance(error, ConfigError):
        return Refusal(error)
    return Refusal(CallbackFailed(callback, type(error).__name__, str(error)))


# --- the system calls for debug functions


def _debug_functions(server: Any) -> DebugFunctions:
    """The debug functions of the running server, which the core calls for each message from now on."""
    debug = observer()
    if not isinstance(debug, DebugFunctions):
        debug = DebugFunctions(server)
    observe(debug)
    return debug


def _install(server: Any, id: str, function: DebugFunction, state: Any) -> None:
    _debug_functions(server).install(id, function, state)


def _remove(server: Any, *ids: str) -> None:
    debug = _debug_functions(server)
    for id in ids or debug.ids():
        debug.remove(id)
    if not debug.ids():
        observe(None)


def _trace(server: Any, flag: bool) -> None:
    if flag:
        _install(server, "trace", trace_event, None)
    else:
        _remove(server, "trace")


def _log(server: Any, events_max: int) -> None:
    _remove(server, "log")
    if events_max:
        _install(server, "log", log_event, deque(maxlen=events_max))


def _get_log(server: Any) -> list[Event]:
    debug = observer()
    return list(debug.state("log") or ()) if isinstance(debug, DebugFunctions) else []


def _statistics(server: Any, flag: bool) -> None:
    _remove(server, "statistics")
    if flag:
        since_s = now_s()
        _install(server, "statistics", count_event, Statistics(since_s, since_s, 0, 0))


def _get_statistics(server: Any) -> Statistics | None:
    debug = observer()
    statistics = debug.state("statistics") if isinstance(debug, DebugFunctions) else None
    return None if statistics is None else replace(statistics, now_s=now_s())


SYSTEM_CALLS: Final[dict[str, Callable[..., Any]]] = {
    "$stop": _stop,
    "$suspend": _suspend,
    "$resume": _resume,
    "$get_state": attributes_of,
    "$replace_state": _replace_state,
    "$get_status": _get_status,
    "$change_code": _change_code,
    "$install": _install,
    "$remove": _remove,
    "$trace": _trace,
    "$log": _log,
    "$get_log": _get_log,
    "$statistics": _statistics,
    "$get_statistics": _get_statistics,
}


# --- debug functions


@message(tag="zmqcluster.otp.debug:Event")
@frozen
class Event:
    """An event in a server, as passed to debug functions and returned by ``sys.get_log``.

    Attributes:
        direction: ``"in"`` when a message is about to be handled, and ``"out"`` when its handler has returned.
        message: The message.
        value: For ``"out"``, the result of the handler.
    """

    direction: str
    message: Any
    value: Any


class _Done:
    """Type of ``DONE``, which a debug function returns to be removed."""


DONE: Final = _Done()

DebugFunction = Callable[[Any, Event, Any], Any]


class DebugFunctions:
    """The debug functions of one server by id, in the order of installation."""

    def __init__(self, server: Any) -> None:
        self._server = server
        self._functions: dict[str, tuple[DebugFunction, Any]] = {}

    def install(self, id: str, function: DebugFunction, state: Any) -> None:
        """Add a function, unless its id is installed already."""
        self._functions.setdefault(id, (function, state))

    def remove(self, id: str) -> None:
        self._functions.pop(id, None)

    def ids(self) -> tuple[str, ...]:
        return tuple(self._functions)

    def state(self, id: str) -> Any:
        """The state that the function returned last; None if it is not installed."""
        return self._functions.get(id, (None, None))[1]

    def __call__(self, direction: str, message: Any, value: Any) -> None:
        """Called by the core for each message."""
        event = Event(direction, message, value)
        for id, (function, state) in list(self._functions.items()):
            following = self._run(id, function, state, event)
            if following is DONE:
                self._functions.pop(id, None)
            elif id in self._functions:
                self._functions[id] = (function, following)
        if not self._functions:
            observe(None)

    def _run(self, id: str, function: DebugFunction, state: Any, event: Event) -> Any:
        try:
            return function(state, event, self._server)
        except Exception as error:
            _sys_log.warning("the debug function %r raised and is removed", id, exc_info=error)
            return DONE


# --- debug functions of sys.statistics, sys.log and sys.trace


@message(tag="zmqcluster.otp.debug:Statistics")
@frozen
class Statistics:
    """The message counts of a server, as returned by ``sys.get_statistics``.

    Attributes:
        started_s: When counting began, in seconds on the clock of the server's event loop.
        now_s: When the counts were read, on the same clock.
        messages_in: The number of messages that the server has received.
        messages_out: The number of replies that the server has sent.
    """

    started_s: float
    now_s: float
    messages_in: int
    messages_out: int


def count_event(statistics: Statistics, event: Event, server: Any) -> Statistics:
    """Count messages and replies."""
    replied = event.direction == "out" and isinstance(event.message, Call) and _is_reply(event.value)
    return Statistics(
        statistics.started_s,
        statistics.now_s,
        statistics.messages_in + (event.direction == "in"),
        statistics.messages_out + replied,
    )


def _is_reply(value: Any) -> bool:
    return isinstance(value, Reply) or not isinstance(value, ServerAction)


def log_event(events: deque[Event], event: Event, server: Any) -> deque[Event]:
    """Append the event; the deque drops the oldest when it is full."""
    events.append(_portable(event))
    return events


def _portable(event: Event) -> Event:
    """The event without objects of the core, which cannot be sent; a request is (kind, method, request, keywords)."""
    request, value = event.message, event.value
    if isinstance(request, Call | Cast):
        kind = "call" if isinstance(request, Call) else "cast"
        request = (kind, request.method, request.request, request.keywords)
    match value:
        case Reply():
            value = value.value
        case Stop():
            value = ("stop", value.reason)
        case Continue():
            value = ("continue", value.value)
        case ServerAction():
            value = None
    return Event(event.direction, request, value)


def trace_event(state: None, event: Event, server: Any) -> None:
    """Log the event to the logger ``zmqcluster.trace``, with the values that the user has asked for."""
    message = request_text(event.message)
    if event.direction == "in":
        _trace_log.info("%s %r got %s", type(server).__name__, current_pid(), message)
    else:
        _trace_log.info("%s %r answered %s with %r", type(server).__name__, current_pid(), message, event.value)
