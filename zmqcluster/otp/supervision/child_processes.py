"""The start and the stop of a child's process, for every kind of supervisor.

    start_child_nowait ──> a linked process, and at once
        has_started                  its init is a plain function, and has returned
        or later a message
        ├─> Started(pid)             its init has returned
        └─> NotStarted(pid, reason)  its init raised, refused or took too long, or its name is taken

``start_child`` waits for that message. It gives up when another message tells the supervisor to stop.

A child is stopped by the exit signal ``Shutdown``, and then by ``Kill`` if the child has not exited in time:

    Shutdown ──within shutdown_s──> ended          shutdown_s = 0: Kill at once          None: no time limit
             └──not in time──> Kill ──> ended

In a graceful shutdown of the node, the child's own handlers on a Bus are drained before the first signal.

Source: supervisor:shutdown/1; for many children at once, Elixir DynamicSupervisor, terminate_children.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from inspect import CORO_CREATED, getcoroutinestate, iscoroutine
from types import CoroutineType
from typing import Any

from zmqcluster import core
from zmqcluster.core import Call, Down, Exit, MessageAbout, Scheduler, UndroppableMessage, current_scheduler
from zmqcluster.errors import (
    AlreadyStarted,
    CallTimeout,
    ClusterError,
    ProcessError,
    ServerExited,
    StartFailed,
)
from zmqcluster.exits import Kill, NoProcess, Normal, Shutdown, TimedOut
from zmqcluster.ids import Pid, Ref, Via
from zmqcluster.network.protocol.restart_policy import IGNORED
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.durability import LoadedState
from zmqcluster.otp.server.start import ServerStart
from zmqcluster.runtime.fairness import end_long_turn
from zmqcluster.runtime.lifecycle.shutdown import drain_children, leave_time_to_terminate
from zmqcluster.runtime.process import exit, monitor, receive, unlink
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.support.frozen import frozen

STEP_CHILDREN_MAX = 300  # children signalled in one step, which takes about a millisecond
KILL, SHUTDOWN = Kill(), Shutdown()  # shared by all children


# --- start


@frozen
class Started(UndroppableMessage):
    """The init of ``pid`` has returned."""

    pid: Pid


@frozen
class NotStarted(UndroppableMessage):
    """``pid`` did not start; ``reason`` is ``IGNORED`` if its init returned Ignore."""

    pid: Pid
    reason: Any


class _StopRequested(Exception):
    """The supervisor was told to stop while it waited for the init of a child."""


async def start_child(spec: ChildSpec, is_stop: Callable[[Any], bool]) -> Pid:
    """Start a child and wait until its init has returned.

    If a message comes for which ``is_stop`` is true, the child is stopped, and the message stays in the mailbox. In OTP
    a supervisor that waits for an init cannot be stopped.

    Raises:
        StartFailed: also if init returned Ignore; then the reason is IGNORED.
    """
    name = spec.server.__name__
    try:
        pid, has_started = start_child_nowait(spec.server, spec.args, spec.kwargs, spec.name, spec.start_timeout_s)
    except ClusterError as error:
        raise StartFailed(name, str(error)) from error
    if has_started:
        await end_long_turn(core.current_scheduler())  # there may be thousands of children
        return pid

    def is_outcome(message: Any) -> bool:
        if is_stop(message):
            raise _StopRequested
        return isinstance(message, Started | NotStarted) and message.pid == pid

    try:
        outcome = await receive(is_outcome)
    except _StopRequested:
        await stop_child(pid, spec.shutdown_s)
        raise StartFailed(name, Shutdown("its supervisor stops")) from None
    if isinstance(outcome, NotStarted):
        raise StartFailed(name, outcome.reason) from getattr(outcome.reason, "exception", None)
    return pid


def is_stop_request(message: Any) -> bool:
    """Whether ``message`` ends the running server: an Exit of its parent, or a call of ``stop``."""
    if type(message) is Exit:
        return bool(message.pid == core.parent())
    return type(message) is Call and message.method == "$stop"


def start_child_nowait(
    cls: type[GenServer],
    args: tuple[Any, ...],
    kwargs: Mapping[str, Any] | None = None,
    name: str | Via | None = None,
    timeout_s: float | None = None,
    child_id: str | None = None,
    register: Callable[[Pid], None] | None = None,
    loaded: LoadedState | None = None,
) -> tuple[Pid, bool]:
    """Start a server as a child of the running process, which is in a plain handler.

    The arguments have been checked, see ``ChildSpec``. A plain init runs before this returns, unless the server has
    ``hibernate_after_s`` or a name whose registration takes a message.

    Args:
        register: registers a process under ``name`` at once, in place of the name's ``direct_registration``.
        loaded: the state of the durable child ``child_id``, if it was loaded already. By default the child loads it.
    Returns:
        its pid, and whether it has started; then no message comes.
    """
    server = object.__new__(cls)
    if cls.hibernate_after_s is None:
        if name is not None and register is None and (direct := getattr(name, "direct_registration", None)):
            register = direct()  # of a name in a cluster registry
        if name is None or register is not None:
            keywords = dict(kwargs) if kwargs else None
            finish = partial(_finish_start, server, args, keywords, name, timeout_s, child_id)
            durable = cls._durable
            is_loaded = durable is None
            if durable is not None and loaded is not None:
                register = partial(durable.restore_state, server, loaded, register)
                is_loaded = True
            behaviour = cls._behaviour or cls._behaviour_table()
            return core.current_scheduler().start_child(
                behaviour, server, register, args if is_loaded else None, keywords, finish
            )
    return _start_in_own_turn(server, args, dict(kwargs or {}), name, timeout_s, child_id)


def _finish_start(
    server: GenServer,
    args: tuple[Any, ...],
    kwargs: dict[str, Any] | None,
    name: str | Via | None,
    timeout_s: float | None,
    child_id: str | None,
    pid: Pid,
    result: Any,
    error: BaseException | None,
) -> tuple[Coroutine[Any, Any, None], Call]:
    """Called by the core when the init of a child has raised, or returned something other than None.

    Also called for a durable child, whose init has not run yet because its state must be loaded first.
    """
    scheduler, parent = core.current_scheduler(), core.self()
    promise = scheduler.promise(type(server).__name__, timeout_s)
    start = ServerStart(server, args, kwargs or {}, name, promise, parent, child_id)
    _send_outcome(scheduler, parent, start, promise, pid)
    if iscoroutine(result):
        promise.add_done_callback(partial(_close_unstarted, result))
    is_unloaded = server._durable is not None and result is None and error is None
    return start.initialise() if is_unloaded else start.finish(result, error), promise


def _close_unstarted(init: CoroutineType[Any, Any, Any], _: Call) -> None:
    """Close the init of a child that exited before its first turn, or Python warns that it was never awaited."""
    if getcoroutinestate(init) == CORO_CREATED:
        init.close()


def _start_in_own_turn(
    server: GenServer,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    name: str | Via | None,
    timeout_s: float | None,
    child_id: str | None,
) -> tuple[Pid, bool]:
    scheduler, parent = core.current_scheduler(), core.self()
    promise = scheduler.promise(type(server).__name__, timeout_s)
    start = ServerStart(server, args, kwargs, name, promise, parent, child_id)
    pid: Pid = scheduler.start_server(
        server._behaviour_table(), server, start.run(), promise=promise, link=True, parent=parent
    )
    _send_outcome(scheduler, parent, start, promise, pid)
    return pid, False


def _send_outcome(scheduler: Scheduler, parent: Pid, start: ServerStart, promise: Call, pid: Pid) -> None:
    """Send Started or NotStarted to the parent when the promise of the start is done."""

    def on_done(_: Call) -> None:
        if isinstance(promise.exception(), CallTimeout):
            _kill_during_init(scheduler, parent, pid)
        else:
            scheduler.deliver(parent, _outcome(start, promise.exception(), pid))

    promise.add_done_callback(on_done)


def _kill_during_init(scheduler: Scheduler, parent: Pid, pid: Pid) -> None:
    """Kill a server whose init takes too long. Its parent is notified after the exit, when the name is free."""
    timed_out = NotStarted(pid, TimedOut("init"))
    try:
        ended: Any = scheduler.call(pid, (Normal(),), None, "$stop")  # fails when the server ends
    except ProcessError:
        scheduler.deliver(parent, timed_out)
        return
    ended.add_done_callback(lambda _: scheduler.deliver(parent, timed_out))
    scheduler.exit(parent, pid, Kill())


def _outcome(start: ServerStart, error: BaseException | None, pid: Pid) -> Started | NotStarted:
    if error is None:
        return Started(pid)
    if start.is_ignored:
        return NotStarted(pid, IGNORED)
    if isinstance(error, AlreadyStarted):
        return NotStarted(pid, ("already_started", error.pid))
    return NotStarted(pid, error.reason if isinstance(error, ServerExited) else reason_of(error))


# --- stop


async def stop_child(pid: Pid, shutdown_s: Any, *, leaves_exit: bool = False) -> Any:
    """Stop a linked process and return its exit reason.

    It is monitored, so the supervisor does not hang if the child has unlinked itself or exits on its own.

    Args:
        leaves_exit: leave its Exit in the mailbox, which is slow to search if it holds thousands of requests.
    """
    if (drained := drain_children([pid])) is not None:
        await drained
    ref = monitor(pid)
    is_down = MessageAbout(Down, (ref,))
    exit(pid, KILL if shutdown_s == 0 else SHUTDOWN)
    leave_time_to_terminate(pid, shutdown_s)
    try:
        down: Down = await receive(is_down, timeout_s=shutdown_s or None)
    except TimeoutError:
        exit(pid, KILL)
        down = await receive(is_down)
    unlink(pid)
    if leaves_exit and not isinstance(down.reason, NoProcess):
        return down.reason
    return await _reason_from_exit(pid, down.reason)


async def _reason_from_exit(pid: Pid, reason: Any) -> Any:
    """Remove the Exit of ``pid`` from the mailbox and return its reason; without one, ``reason`` of the Down.

    The Down of a process that had ended before it was monitored says only NoProcess.
    """
    try:
        message: Exit = await receive(lambda message: isinstance(message, Exit) and message.pid == pid, timeout_s=0)
    except TimeoutError:
        return reason
    return message.reason


async def stop_children(shutdown_s: Mapping[Pid, float | None]) -> dict[Pid, Any]:
    """Stop linked processes at the same time, and return their exit reasons.

    The time limits run concurrently, so this takes as long as the slowest child.

    Args:
        shutdown_s: the time limit for each process; 0 kills at once, None means no limit.
    """
    if (drained := drain_children(shutdown_s)) is not None:
        await drained
    loop = current_scheduler().loop
    began_s = loop.time()
    monitored: dict[Ref, Pid] = {}
    by_limit: dict[float, list[Pid]] = {}
    reasons: dict[Pid, Any] = {}
    for number, (pid, time_s) in enumerate(shutdown_s.items(), 1):
        monitored[monitor(pid)] = pid
        exit(pid, KILL if time_s == 0 else SHUTDOWN)
        leave_time_to_terminate(pid, time_s)
        if time_s:
            by_limit.setdefault(time_s, []).append(pid)
        if number % STEP_CHILDREN_MAX == 0:
            await asyncio.sleep(0)
    limits_s = sorted(by_limit, reverse=True)

    def is_end(message: Any) -> bool:
        if type(message) is Down:
            return message.ref in monitored
        return type(message) is Exit and message.pid in shutdown_s

    handled = 0
    while monitored:
        handled += 1
        if handled % STEP_CHILDREN_MAX == 0:
            await asyncio.sleep(0)  # ``receive`` does not wait while there are messages
        try:
            left_s = max(0.0, began_s + limits_s[-1] - loop.time()) if limits_s else None
            ended = await receive(is_end, timeout_s=left_s)
        except TimeoutError:
            while limits_s and began_s + limits_s[-1] <= loop.time():
                for pid in by_limit[limits_s.pop()]:
                    exit(pid, KILL)
            continue
        if isinstance(ended, Exit):  # comes before the Down; the Down of a process that had ended says only NoProcess
            reasons[ended.pid] = ended.reason
        else:
            pid = monitored.pop(ended.ref)
            unlink(pid)
            reasons.setdefault(pid, ended.reason)
    return reasons
