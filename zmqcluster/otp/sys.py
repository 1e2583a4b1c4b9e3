"""System functions: inspect, suspend, trace and change a running server.

    await zc.sys.suspend(orders)                            # messages wait, in their order
    await zc.sys.change_code(orders, OrdersV2, 1, None)     # Orders -> OrdersV2, on the same state
    await zc.sys.resume(orders)

Every GenServer answers these calls, also while it is suspended. ``dest`` is any destination. Functions and classes can
only be passed to servers of this node, because code cannot be sent. All raise as ``call`` does. Source: sys.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from zmqcluster.core import DEFAULT_TIMEOUT_S, current_scheduler
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Destination
from zmqcluster.otp.gen_server import NORMAL, stop
from zmqcluster.otp.server.system_calls import DONE, DebugFunction, Event, Statistics, Status

__all__ = [
    "DONE",
    "Event",
    "Statistics",
    "Status",
    "change_code",
    "get_log",
    "get_state",
    "get_statistics",
    "get_status",
    "install",
    "log",
    "no_debug",
    "remove",
    "replace_state",
    "resume",
    "statistics",
    "suspend",
    "terminate",
    "trace",
]

State = dict[str, Any]


def _system_call(dest: Destination, method: str, *arguments: Any, timeout_s: float | None) -> Awaitable[Any]:
    return current_scheduler().call(dest, arguments, timeout_s, method)


# --- state


async def get_state(dest: Destination, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> State:
    """Return all attributes of a server as a dict, including secrets. ``get_status`` returns only what the server
    chooses to show.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    state: State = await _system_call(dest, "$get_state", timeout_s=timeout_s)
    return state


async def replace_state(
    dest: Destination, function: Callable[[State], State], *, timeout_s: float | None = DEFAULT_TIMEOUT_S
) -> State:
    """Replace the attributes of a running server, and return the new attributes.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        function: Runs in the server. It gets the attributes as a dict, and returns the new dict.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    Raises:
        CallbackFailed: The function raised an exception, or did not return a dict. The attributes are unchanged.
    """
    state: State = await _system_call(dest, "$replace_state", function, timeout_s=timeout_s)
    return state


async def get_status(dest: Destination, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> Status:
    """Return a ``Status`` with a server's class, parent, names, and the state that its ``format_status`` shows.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    status: Status = await _system_call(dest, "$get_status", timeout_s=timeout_s)
    return status


# --- suspension and new code


async def suspend(dest: Destination, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
    """Suspend a server. Until ``resume``, it handles only ``zc.stop`` and the calls of ``zc.sys``, and other messages
    wait in its mailbox.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    await _system_call(dest, "$suspend", timeout_s=timeout_s)


async def resume(dest: Destination, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
    """Resume a suspended server, which then handles its queued messages. Its idle timeout starts again.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    await _system_call(dest, "$resume", timeout_s=timeout_s)


async def terminate(dest: Destination, reason: Any = NORMAL, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
    """Stop a server, even a suspended one, and wait until it has exited. Raises the same errors as ``zc.stop``.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        reason: The exit reason. Defaults to ``Normal()``.
        timeout_s: Maximum time to wait, in seconds. Defaults to 5. None means no limit.

    Source: sys:terminate/3.
    """
    await stop(dest, reason, timeout_s)


async def change_code(
    dest: Destination,
    new_class: type[Any] | str,
    old_version: Any = None,
    extra: Any = None,
    *,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
) -> None:
    """Change the class of a suspended server. The new class's ``code_change`` migrates the state.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        new_class: The new class, or the name ``module:qualname`` of a class that the server's node has imported.
        old_version: The first argument for ``code_change``. Defaults to None.
        extra: The second argument for ``code_change``. Defaults to None.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    Raises:
        UsageError: The server is not suspended.
        CallbackFailed: ``code_change`` raised an exception. The class and the attributes are unchanged.
    """
    await _system_call(dest, "$change_code", new_class, old_version, extra, timeout_s=timeout_s)


# --- debug functions


async def install(
    dest: Destination,
    function: DebugFunction,
    state: Any = None,
    *,
    id: str | None = None,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
) -> None:
    """Install a debug function, which the server calls for each message that it receives and for each result of a
    handler.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        function: Called as ``function(state, event, server)``. It returns its next state, or ``DONE`` to remove itself.
        state: The function's first state. Defaults to None.
        id: Identifies the function for ``remove``. Defaults to the function's qualified name. If this id is already
            installed, nothing changes.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    id = id or getattr(function, "__qualname__", repr(function))
    await _system_call(dest, "$install", id, function, state, timeout_s=timeout_s)


async def remove(dest: Destination, id: str, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
    """Remove a debug function that ``install`` has added to a server.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        id: The id of the debug function.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    await _system_call(dest, "$remove", id, timeout_s=timeout_s)


async def no_debug(dest: Destination, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
    """Remove all debug functions from a server, including those of ``trace``, ``log`` and ``statistics``.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    await _system_call(dest, "$remove", timeout_s=timeout_s)


async def trace(dest: Destination, flag: bool = True, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
    """Log each message and each reply of a server to the logger ``zmqcluster.trace``, at level INFO.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        flag: True, the default, turns tracing on, and False turns it off.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    await _system_call(dest, "$trace", flag, timeout_s=timeout_s)


async def log(dest: Destination, events_max: int = 10, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
    """Make a server record its most recent events in memory, for ``get_log``.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        events_max: The number of events to keep. Defaults to 10. 0 turns recording off.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    if isinstance(events_max, bool) or not isinstance(events_max, int) or events_max < 0:
        raise ConfigError(f"events_max is an int of at least 0, not {events_max!r}")
    await _system_call(dest, "$log", events_max, timeout_s=timeout_s)


async def get_log(dest: Destination, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> list[Event]:
    """Return the events that a server has recorded since ``log`` was called, oldest first.

    In an event, a request has the form ``("call" or "cast", method, request, keywords)``.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    events: list[Event] = await _system_call(dest, "$get_log", timeout_s=timeout_s)
    return events


async def statistics(dest: Destination, flag: bool = True, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
    """Make a server count its messages, for ``get_statistics``.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        flag: True, the default, starts counting from 0, and False stops counting.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    await _system_call(dest, "$statistics", flag, timeout_s=timeout_s)


async def get_statistics(dest: Destination, *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> Statistics | None:
    """Return a server's message counts since ``statistics`` was called, or None if the server is not counting.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
    """
    found: Statistics | None = await _system_call(dest, "$get_statistics", timeout_s=timeout_s)
    return found
