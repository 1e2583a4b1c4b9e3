"""Debug functions of a running server: called before and after the server handles a message.

    core ──("in", message, None)──────> DebugFunctions ──> function(state, event, server) -> its next state, or DONE
         ──("out", message, returned)─>

Invariant: an id is installed once. A function that returns DONE or raises is removed, without harm to the server.
A server without debug functions pays nothing. Source: sys:install, sys:trace, sys:log, sys:statistics.
"""

import logging
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from zmqcluster.core import Call, Cast, Continue, Reply, ServerAction, Stop, message, observe
from zmqcluster.core import self as current_pid
from zmqcluster.otp.server.reported_values import request_text
from zmqcluster.support.frozen import frozen

_log = logging.getLogger("zmqcluster.sys")
_trace = logging.getLogger("zmqcluster.trace")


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
            _log.warning("the debug function %r raised and is removed", id, exc_info=error)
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
        _trace.info("%s %r got %s", type(server).__name__, current_pid(), message)
    else:
        _trace.info("%s %r answered %s with %r", type(server).__name__, current_pid(), message, event.value)
