"""Processes: spawn, send, receive, link, monitor, exit.

A process is a coroutine with a mailbox; processes share nothing but messages. These functions act for the running
process. Sending, spawning and calling also work in plain asyncio tasks of a node.

A destination is a ``Pid``, the local name of a process (``str``), ``(name, node)``, a ``Ref`` from ``alias``, or a
``Via`` (any object with a ``whereis``).
"""

import asyncio
from collections.abc import Callable
from typing import Any, Literal, NoReturn, cast, overload

from zmqcluster import core
from zmqcluster.core import Scheduler, message
from zmqcluster.errors import ConfigError, ProcessExit
from zmqcluster.ids import Destination, Pid, Ref
from zmqcluster.runtime.fairness import count_await
from zmqcluster.support.frozen import frozen

Policy = Literal["drop_new", "drop_old", "refuse"]
Alias = Literal["explicit", "reply"]
MonitorAlias = Literal["explicit", "demonitor", "reply_demonitor"]

# These are functions of the core, documented there: a Python function around each would double its cost.
scheduler: Callable[[], Scheduler] = core.current_scheduler
self: Callable[[], Pid] = core.self
send: Callable[[Destination, Any], None] = core.send
receive = core.receive
spawn = core.spawn


async def asend(dest: Destination, message: Any) -> None:
    """Send a message like ``send``, and then wait until the connection to the other node has room. Use it in loops that
    send many messages.

    A process that has filled a connection is paused at its next ``await``, until half of the queue has been sent. This
    function provides that ``await``, so it never raises ``LinkBusy`` in a process.

    Args:
        dest: The receiver: a pid, a local name, ``(name, node)``, an alias, or a name in a registry.
        message: The message.
    Raises:
        LinkBusy: The connection is full, and the caller is a plain asyncio task, which cannot be paused.
        MailboxOverloaded: The receiver has not read its messages for so long that its node has no room left.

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


def spawn_link[*Ts](function: Callable[[*Ts], object], *arguments: *Ts, name: str | None = None) -> Pid:
    """Start a process and link it to the current process in one step, so that its exit reason arrives however soon it
    exits.

    Args:
        function: The function that the new process runs.
        *arguments: The arguments for the function.
        name: A local name under which the process is registered. By default it has none.
    Returns:
        The pid of the new process.
    """
    return cast(Pid, core.current_scheduler().spawn(core.coroutine_of(function, arguments), link=True, name=name))


def spawn_monitor[*Ts](function: Callable[[*Ts], object], *arguments: *Ts, name: str | None = None) -> tuple[Pid, Ref]:
    """Start a process and monitor it in one step, so that ``Down`` has its exit reason however soon it exits.

    Args:
        function: The function that the new process runs.
        *arguments: The arguments for the function.
        name: A local name under which the process is registered. By default it has none.
    Returns:
        The pid of the new process, and the ref of the monitor.
    """
    coroutine = core.coroutine_of(function, arguments)
    return cast("tuple[Pid, Ref]", core.current_scheduler().spawn(coroutine, monitor=True, name=name))


def link(pid: Pid) -> None:
    """Link the current process to another process. If either exits abnormally, the other gets an exit signal, which
    stops it unless it traps exits.

    Args:
        pid: The other process. If it has already exited, the current process gets the exit signal ``NoProcess``.
    """
    core.link(pid)


def unlink(pid: Pid) -> None:
    """Remove a link, however often ``link`` was called. No exit signal arrives through that link afterwards.

    Args:
        pid: The linked process.
    """
    core.unlink(pid)


def monitor(dest: Destination, *, alias: MonitorAlias | None = None) -> Ref:
    """Watch a process: when it exits, the current process receives ``Down(ref, object, reason)``.

    Unlike a link, a monitor works in one direction, and never stops the watcher. If the process does not exist,
    ``Down`` arrives immediately.

    Args:
        dest: The process to watch: a pid, a handle or a name.
        alias: Make the ref an alias of the current process too (see ``alias``). With ``"explicit"`` the alias is valid
            until ``unalias``, and with ``"demonitor"`` until ``demonitor`` or the ``Down``. With ``"reply_demonitor"``,
            the first message to the alias also removes both the alias and the monitor. By default the ref is not an
            alias.
    Returns:
        The ref that identifies this monitor in ``Down`` and ``demonitor``.

    Source: erlang:monitor/3.
    """
    return core.monitor(dest, alias)


def alias(mode: Alias = "explicit") -> Ref:
    """Create a revocable address of the current process. Messages that are sent to a revoked alias never reach the
    mailbox.

    Args:
        mode: With ``"explicit"``, the default, the alias is valid until ``unalias``. With ``"reply"`` it accepts one
            message.
    Returns:
        The alias, which can be used as a destination.

    Source: erlang:alias/1.
    """
    return core.alias(mode)


def unalias(ref: Ref) -> bool:
    """Revoke an alias of the current process.

    Args:
        ref: The alias that ``alias`` or ``monitor`` returned.
    Returns:
        Whether the alias was still active.
    """
    return core.unalias(ref)


def dictionary() -> dict[Any, Any]:
    """Return a dict that is private to the current process. Libraries can keep per-process values in it, as in a
    thread-local.
    """
    return core.dictionary()


def hibernate() -> None:
    """Free the memory of the current process's empty mailbox until the next message arrives. If the mailbox has a
    message, do nothing.

    In a server, call this function last in a handler, or set ``hibernate_after_s`` on the class to hibernate after an
    idle time.

    Source: erlang:hibernate/3.
    """
    core.hibernate()


@overload
def demonitor(ref: Ref, *, flush: bool = False) -> bool: ...
@overload
def demonitor(ref: Ref, *, flush: bool = False, info: bool) -> bool: ...
def demonitor(ref: Ref, *, flush: bool = False, info: bool = False) -> bool:
    """Remove a monitor of the current process.

    Args:
        ref: The ref that ``monitor`` returned.
        flush: If True, also remove the monitor's ``Down`` from the mailbox, if it has already arrived. Defaults to
            False.
        info: If True, return whether the monitor was still active. Defaults to False.
    Returns:
        True, unless ``info`` is set and the monitor was no longer active.
    """
    return core.demonitor(ref, flush=flush, info=info)


def trap_exits(flag: bool = True) -> bool:
    """Choose whether exit signals stop the current process, or arrive in its mailbox as ``Exit(pid, reason)`` messages.

    Args:
        flag: True, the default, turns exit signals into messages. False restores the normal behaviour.
    Returns:
        The previous setting.
    """
    return core.trap_exits(flag)


def exit(*arguments: Any) -> None:
    """Terminate the current process with ``exit(reason)``, or send an exit signal to a process with
    ``exit(pid, reason)``.

    A signal to the current process itself, as in ``exit(self(), reason)``, cannot be caught, not even by code that
    catches every exception. docs/servers/processes.md shows the effect of each signal on its receiver.

    Args:
        *arguments: An exit reason such as ``Shutdown()``, or a pid followed by an exit reason.
    Raises:
        ConfigError: The arguments have neither form.

    Source: erlang:exit/1,2.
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
    """Send a message after a delay. The timer is kept in memory; for a durable timer, use ``set_alarm``.

    Args:
        delay_s: The minimum delay, in seconds.
        dest: The receiver: a pid, a local name, ``(name, node)``, an alias, or a name in a registry.
        message: The message.
    Returns:
        The ref of the timer, for ``cancel_timer`` and ``read_timer``.
    Raises:
        ConfigError: ``delay_s`` is not a number of at least 0.
    """
    if isinstance(delay_s, bool) or not isinstance(delay_s, int | float):
        raise ConfigError(f"a delay is a number of seconds of at least 0, not {delay_s!r}")
    return core.current_scheduler().send_after(delay_s, dest, message)


@message(tag="timer.TimerFired")
@frozen
class TimerFired:
    """The message that a timer of ``start_timer`` sends.

    Attributes:
        ref: The ref that ``start_timer`` returned.
        message: The value that was passed to ``start_timer``.
    """

    ref: Ref
    message: Any


def start_timer(delay_s: float, dest: Destination, message: Any) -> Ref:
    """Send ``TimerFired(ref, message)`` after a delay. Unlike with ``send_after``, the receiver can tell which timer
    has fired.

    Args:
        delay_s: The minimum delay, in seconds.
        dest: The receiver: a pid, a local name, ``(name, node)``, an alias, or a name in a registry.
        message: The message.
    Returns:
        The ref of the timer.

    Source: erlang:start_timer/3.
    """
    fired = object.__new__(TimerFired)
    ref = send_after(delay_s, dest, fired)
    TimerFired.__init__(fired, ref, message)  # initialized late, because only a started timer has a ref
    return ref


def cancel_timer(ref: Ref) -> float | None:
    """Cancel a timer of ``send_after`` or ``start_timer``.

    Args:
        ref: The ref of the timer.
    Returns:
        The time that was left, in seconds. None if the timer has already fired, in which case its message may be in the
        mailbox.
    """
    return core.current_scheduler().cancel_timer(ref)


def read_timer(ref: Ref) -> float | None:
    """Return the time until a timer fires, in seconds, or None if it has fired or was cancelled.

    Args:
        ref: The ref that ``send_after`` or ``start_timer`` returned.
    """
    return core.current_scheduler().read_timer(ref)


def register(name: str, pid: Pid | None = None) -> None:
    """Give a process of this node a local name, which can then be used as a destination.

    Args:
        name: The name, which is unique on this node.
        pid: The process. Defaults to the current process.
    Raises:
        AlreadyRegistered: The name is taken, even if by the same process.
        NoProcessError: The process is not alive on this node.
    """
    core.current_scheduler().register(name, core.self() if pid is None else pid)


def unregister(name: str) -> None:
    """Remove a local name, so that another process can register it.

    Args:
        name: The name that was passed to ``register``.
    Raises:
        NotRegistered: No process has this name.
    """
    core.current_scheduler().unregister(name)


def whereis(name: str) -> Pid | None:
    """Return the pid of the process that has a local name on this node, or None if there is no such process.

    Args:
        name: The name that was passed to ``register``, or as ``name=`` when the process was started.
    """
    return core.current_scheduler().whereis(name)


def is_alive(pid: Pid) -> bool:
    """Return whether a process of this node is alive.

    Args:
        pid: The process.
    Raises:
        ConfigError: The process belongs to another node. Use ``monitor`` for such a process.
    """
    return core.current_scheduler().is_alive(pid)


def process_info(pid: Pid) -> dict[str, Any] | None:
    """Describe a process of this node, for debugging.

    Args:
        pid: The process.
    Returns:
        A dict with the keys ``names``, ``links``, ``monitors``, ``watchers``, ``trap_exits``, ``queued``, ``status``,
        ``parent`` and ``label``. None if the process has exited.
    Raises:
        ConfigError: ``pid`` is not a pid of this node.
    """
    if not isinstance(pid, Pid):
        raise ConfigError(f"process_info takes a Pid, not {pid!r}")
    if pid.node != core.current_scheduler().node:
        raise ConfigError(f"{pid!r} is a process of another node")
    return core.current_scheduler().describe(pid)


def set_label(label: Any) -> None:
    """Set the label that describes the current process in inspections and crash reports.

    Args:
        label: Any value, such as ``"session 17"``.
    """
    core.set_label(label)
