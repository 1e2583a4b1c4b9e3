"""Processes: spawn, send, receive, link, monitor, exit.

A process is a coroutine with a mailbox; processes share nothing but messages. These functions act for the running
process. Sending, spawning and calling also work in plain asyncio tasks of a node.

A destination is a ``Pid``, the local name of a process (``str``), ``(name, node)``, a ``Ref`` from ``alias``, or a
``Via`` (any object with a ``whereis``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Literal, NoReturn, TypeVarTuple, cast, overload

from zmqcluster import core
from zmqcluster.core import Scheduler, message
from zmqcluster.errors import ConfigError, ProcessExit
from zmqcluster.ids import Destination, Pid, Ref, Via
from zmqcluster.runtime.fairness import count_await
from zmqcluster.support.frozen import frozen

__all__ = [
    "Destination",
    "TimerFired",
    "Via",
    "alias",
    "asend",
    "cancel_timer",
    "demonitor",
    "dictionary",
    "exit",
    "forever",
    "hibernate",
    "is_alive",
    "is_duration",
    "link",
    "monitor",
    "now_s",
    "process_info",
    "read_timer",
    "receive",
    "register",
    "scheduler",
    "self",
    "send",
    "send_after",
    "set_label",
    "spawn",
    "spawn_link",
    "spawn_monitor",
    "start_timer",
    "trap_exits",
    "unalias",
    "unlink",
    "unregister",
    "whereis",
]


Policy = Literal["drop_new", "drop_old", "refuse"]
Alias = Literal["explicit", "reply"]
MonitorAlias = Literal["explicit", "demonitor", "reply_demonitor"]
Ts = TypeVarTuple("Ts")

# These are functions of the core, documented there: a Python function around each would double its cost.
scheduler: Callable[[], Scheduler] = core.current_scheduler
self: Callable[[], Pid] = core.self
send: Callable[[Destination, Any], None] = core.send
receive = core.receive
spawn = core.spawn


async def asend(dest: Destination, message: Any) -> None:
    """``send``, then wait until the connection to the other node has room. For loops that send many messages.

    A process that has filled a connection is paused at its next await anyway, until half of the queue has been sent.
    This function is such an await, so it never raises LinkBusy in a process.

    Raises:
        LinkBusy: the connection is full, and the caller is an asyncio task, which cannot be paused.
        MailboxOverloaded: the receiver has not read for so long that its node has no room left.
    Source: erlang:send/3 without nosuspend.
    """
    while not core.send_or_pause(dest, message):
        await asyncio.sleep(0)
    if core.is_paused() or count_await(core.current_scheduler()):
        await asyncio.sleep(0)


async def forever() -> NoReturn:
    """Wait until the calling process or task is stopped: by an exit signal, by cancellation, or by the node's shutdown.

    Use it as the last line of a ``main`` that only has to keep its node running. It reads no messages, so they stay in
    the mailbox. A process that traps exits gets exit signals as messages, and should ``receive(Exit)`` instead.
    """
    while True:
        await asyncio.get_running_loop().create_future()


def spawn_link(function: Callable[[*Ts], object], *arguments: *Ts, name: str | None = None) -> Pid:
    """``spawn`` and ``link`` in one step, so the exit reason arrives however soon the process exits."""
    return cast(Pid, core.current_scheduler().spawn(core.coroutine_of(function, arguments), link=True, name=name))


def spawn_monitor(function: Callable[[*Ts], object], *arguments: *Ts, name: str | None = None) -> tuple[Pid, Ref]:
    """``spawn`` and ``monitor`` in one step."""
    coroutine = core.coroutine_of(function, arguments)
    return cast("tuple[Pid, Ref]", core.current_scheduler().spawn(coroutine, monitor=True, name=name))


def link(pid: Pid) -> None:
    """Link to ``pid``: if either exits abnormally, the other gets an exit signal. A dead pid sends NoProcess."""
    core.link(pid)


def unlink(pid: Pid) -> None:
    """Remove the link, however often ``link`` was called. No exit signal of ``pid`` arrives after this."""
    core.unlink(pid)


def monitor(dest: Destination, *, alias: MonitorAlias | None = None) -> Ref:
    """Get ``Down(ref, object, reason)`` when the process exits, or at once if it does not exist.

    Args:
        alias: make the ref an alias too, see ``alias``. ``explicit`` is valid until ``unalias``. ``demonitor`` is valid
            until ``demonitor()`` or the Down. With ``reply_demonitor`` the first message also removes both.
    Source: erlang:monitor/3.
    """
    return core.monitor(dest, alias)


def alias(mode: Alias = "explicit") -> Ref:
    """Return an address of this process that can be revoked. Later messages to it never reach the mailbox.

    Args:
        mode: ``explicit`` is valid until ``unalias``; ``reply`` accepts one message.
    Source: erlang:alias/1.
    """
    return core.alias(mode)


def unalias(ref: Ref) -> bool:
    """Revoke an alias; return whether it was still active."""
    return core.unalias(ref)


def dictionary() -> dict[Any, Any]:
    """Return the process dictionary of the running process: storage for libraries, private to the process."""
    return core.dictionary()


def hibernate() -> None:
    """Free the memory of the empty mailbox until the next message comes. With a message in it, do nothing.

    In a server, call this last in a handler; ``hibernate_after_s`` of the class does it after an idle time.
    Source: erlang:hibernate/3.
    """
    core.hibernate()


@overload
def demonitor(ref: Ref, *, flush: bool = False) -> bool: ...
@overload
def demonitor(ref: Ref, *, flush: bool = False, info: bool) -> bool: ...
def demonitor(ref: Ref, *, flush: bool = False, info: bool = False) -> bool:
    """Remove a monitor. ``flush`` also drops its Down from the mailbox; ``info`` returns whether it was active."""
    return core.demonitor(ref, flush=flush, info=info)


def trap_exits(flag: bool = True) -> bool:
    """Receive exit signals as ``Exit(pid, reason)`` messages instead of exiting; return the old setting."""
    return core.trap_exits(flag)


def exit(*arguments: Any) -> None:
    """``exit(reason)`` terminates the running process; ``exit(pid, reason)`` sends an exit signal.

    A signal to oneself (``exit(self(), reason)``) cannot be caught, not even by code that catches every exception.
    The table in docs/servers/processes.md shows the effect of each signal on its receiver. Source: erlang:exit/1,2.
    """
    match arguments:
        case (reason,):
            _end(core.check_reason(reason))
        case (Pid() as pid, reason):
            core.check_reason(reason)
            current = core.current_scheduler()
            if _is_self(pid):
                core.exit_self(reason)
            else:
                current.exit(_sender(current), pid, reason)
        case _:
            raise ConfigError(f"exit takes a reason, or a Pid and a reason, not {arguments!r}")


def _end(reason: Any) -> NoReturn:
    core.self()
    raise ProcessExit(reason)


def _is_self(pid: Pid) -> bool:
    try:
        return core.self() == pid
    except RuntimeError:
        return False


def _sender(current: Scheduler) -> Pid:
    try:
        return core.self()
    except RuntimeError:
        return Pid(current.node, current.incarnation, 0)


def is_duration(value: object) -> bool:
    """Whether ``value`` is a number of seconds of at least 0. A bool and nan are not."""
    return isinstance(value, int | float) and not isinstance(value, bool) and value >= 0


def now_s() -> float:
    """The time of the running process's loop, which may be virtual."""
    return core.current_scheduler().loop.time()


def send_after(delay_s: float, dest: Destination, message: Any) -> Ref:
    """Send ``message`` after ``delay_s`` seconds, not sooner; ``cancel_timer(ref)`` prevents it."""
    if isinstance(delay_s, bool) or not isinstance(delay_s, int | float):
        raise ConfigError(f"a delay is a number of seconds of at least 0, not {delay_s!r}")
    return core.current_scheduler().send_after(delay_s, dest, message)


@message(tag="timer.TimerFired")
@frozen
class TimerFired:
    """The message of ``start_timer``; ``ref`` is that of the timer."""

    ref: Ref
    message: Any


def start_timer(delay_s: float, dest: Destination, message: Any) -> Ref:
    """``send_after`` with the message ``TimerFired(ref, message)``, so the receiver knows which timer fired.

    Source: erlang:start_timer/3.
    """
    fired = object.__new__(TimerFired)
    ref = send_after(delay_s, dest, fired)
    TimerFired.__init__(fired, ref, message)  # initialized late, because only a started timer has a ref
    return ref


def cancel_timer(ref: Ref) -> float | None:
    """Cancel a timer. Return the seconds left, or None if it has fired; its message may be in the mailbox."""
    return core.current_scheduler().cancel_timer(ref)


def read_timer(ref: Ref) -> float | None:
    """Return the seconds left, or None if the timer has fired or was cancelled."""
    return core.current_scheduler().read_timer(ref)


def register(name: str, pid: Pid | None = None) -> None:
    """Give a process of this node a name; by default the running process.

    Raises:
        AlreadyRegistered: the name is taken, even by the same process.
        NoProcessError: this node has no such living process.
    """
    core.current_scheduler().register(name, core.self() if pid is None else pid)


def unregister(name: str) -> None:
    """Free the name. Raises NotRegistered."""
    core.current_scheduler().unregister(name)


def whereis(name: str) -> Pid | None:
    """Return the process of this node that has the name, or None."""
    return core.current_scheduler().whereis(name)


def is_alive(pid: Pid) -> bool:
    """Return whether a process of this node is alive. Raises ConfigError for a remote pid; monitor that instead."""
    return core.current_scheduler().is_alive(pid)


def process_info(pid: Pid) -> dict[str, Any] | None:
    """Return names, links, monitors, watchers, trap_exits, queued, status, parent and label; None after its exit."""
    if not isinstance(pid, Pid):
        raise ConfigError(f"process_info takes a Pid, not {pid!r}")
    if pid.node != core.current_scheduler().node:
        raise ConfigError(f"{pid!r} is a process of another node")
    return core.current_scheduler().describe(pid)


def set_label(label: Any) -> None:
    """Describe the running process in inspections and reports."""
    core.set_label(label)
