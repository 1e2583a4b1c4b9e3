"""The first process of a node runs its program. After its exit, what it had started is shut down gracefully.

start_first_process ──> main(*arguments), or a supervision tree ──> the result
stop_remaining ───────> the servers that it had started with ``start_link``, and steps 3 to 5 of phase.py
"""

import asyncio
import inspect
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from zmqcluster.core import (
    Down,
    Exit,
    MessageAbout,
    current_scheduler,
    is_exiting,
    monitor,
    overrides_terminate,
    receive,
    set_label,
    trap_exits,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ProgramExited
from zmqcluster.exits import Normal, Shutdown, is_expected
from zmqcluster.ids import Pid
from zmqcluster.integrations.sentry import WorkScope, scope_of_caller
from zmqcluster.native.plain_function import qualified_name
from zmqcluster.network.protocol.restart_policy import GAVE_UP
from zmqcluster.runtime.forked_child import end_child_of_loop
from zmqcluster.runtime.lifecycle.phase import Phase, phase_of, set_phase, shutdown_plan
from zmqcluster.runtime.lifecycle.shutdown import ShutdownTime, drain, leave_time_to_terminate, server_drains
from zmqcluster.runtime.node import Node
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.up_channel import ChannelEvent, report_to_job

Main = Callable[..., Any]  # an async function, or a Supervisor or Application class
IGNORED_CLOSE = "coroutine ignored GeneratorExit"  # Python's text for a function that catches everything and continues
FIRST: NodeKey[Pid] = NodeKey("runtime.first")
ENDED: NodeKey[asyncio.Future[Any]] = NodeKey("runtime.ended")  # the result of the first process
RETURNED: NodeKey[Any] = NodeKey("runtime.returned")  # what ``main`` has returned after an exit signal
FAILURE: NodeKey[str] = NodeKey("runtime.failure")  # the text of the error of ``fail_program``
ON_OWN_END: NodeKey[Callable[[], None]] = NodeKey("runtime.own_end")  # called if it ends without SIGTERM or SIGINT
STARTED_BY_MAIN = ContextVar("zmqcluster.main", default=False)  # True in ``main``, and in its tasks and threads
FINISH_S_MAX = 5.0  # the same as the shutdown time of a supervised child


def start_first_process(
    node: Node, main: Main, *arguments: Any, phase: Phase = "running", time: ShutdownTime | None = None
) -> tuple[Pid, asyncio.Future[Any]]:
    """Run ``main`` on a started node; the future gets its result, or its exception.

    Args:
        phase: the program's phase when ``main`` begins, if that is a function. A tree changes it when it has started.
        time: of the shutdown that begins when ``main`` ends by itself.
    """
    ended: asyncio.Future[Any] = node.scheduler.loop.create_future()
    if not getattr(main, "is_supervisor", False):
        set_phase(node.scheduler, phase)
    first: Pid = node.scheduler.spawn(_run_main(main, arguments, ended, time, scope_of_caller()))
    node.scheduler.node_local[FIRST], node.scheduler.node_local[ENDED] = first, ended
    node.scheduler.spawn(_watch(first, ended))
    return first, ended


def first_pid() -> Pid | None:
    """Return the first process of this node; None if the node was started without one."""
    return current_scheduler().node_local.get(FIRST)


def fail_program(error: Exception) -> None:
    """Shut the first process down, and let the program raise ``error``. A node without one keeps running."""
    scheduler, first = current_scheduler(), first_pid()
    if first is not None and not scheduler.node_local[ENDED].done():
        scheduler.node_local[FAILURE] = str(error)
        scheduler.node_local[ENDED].set_exception(error)
        scheduler.exit(first, first, Shutdown("the program ends"))


def is_stopping() -> bool:
    """Whether the program of this node is stopping: it was asked to, or its first process has exited."""
    scheduler = current_scheduler()
    first = scheduler.node_local.get(FIRST)
    return phase_of(scheduler) == "stopping" or (first is not None and not scheduler.is_alive(first))


async def _run_main(
    main: Main,
    arguments: tuple[Any, ...],
    ended: asyncio.Future[Any],
    time: ShutdownTime | None,
    program_scope: WorkScope | None,
) -> None:
    set_label(qualified_name(main))
    STARTED_BY_MAIN.set(True)
    if program_scope is not None:
        program_scope.activate()  # Sentry reports an exception of ``main`` in that scope, when it ends the program
    try:
        if getattr(main, "is_supervisor", False):
            await run_tree(main, arguments)
            result = None
        else:
            result = main(*arguments)
            result = await result if inspect.isawaitable(result) else result
    except (Exception, SystemExit) as error:  # sys.exit() is a normal end of a program, not a crash
        end_child_of_loop(error)
        was_killed = is_exiting() and str(error) == IGNORED_CLOSE  # ``_watch`` reports that
        if not ended.done() and not was_killed:
            ended.set_exception(error)
    else:
        end_child_of_loop(None)
        if is_exiting():  # it has caught its cancellation, so the exit reason decides
            current_scheduler().node_local[RETURNED] = result
        elif not ended.done():
            ended.set_result(result)
    if time is not None and not is_exiting():
        await drain(current_scheduler(), time)  # its exit stops the servers that it has started


async def run_tree(supervisor: Any, arguments: tuple[Any, ...], on_start: Callable[[], object] = lambda: None) -> None:
    """Run a supervision tree until it ends by itself, or until this process gets an exit signal."""
    tree = await supervisor.start_link(*arguments)  # until then an exit signal ends this process, and the start with it
    set_phase(current_scheduler(), "running")
    report_to_job(ChannelEvent.READY)
    on_start()
    trap_exits(True)
    stopping = False
    while True:
        message: Exit = await receive(Exit)
        if message.pid == tree.pid:
            if not is_expected(message.reason) or (not stopping and message.reason != Normal()):
                raise ProgramExited(tree, message.reason)
            return
        if not stopping:
            stopping = True
            current_scheduler().exit(current_pid(), tree.pid, message.reason)


async def _watch(first: Pid, ended: asyncio.Future[Any]) -> None:
    """Settle ``ended`` if an exit signal ends the first process. A linked supervisor that gives up is a failure."""
    ref = monitor(first)
    down: Down = await receive(MessageAbout(Down, (ref,)))
    if ended.done():
        return
    if is_expected(down.reason) and down.reason != GAVE_UP:
        ended.set_result(current_scheduler().node_local.get(RETURNED))
    else:
        ended.set_exception(ProgramExited("main", down.reason))


# --- after its exit


async def stop_remaining(node: Node, first: Pid, time: ShutdownTime) -> None:
    """Gracefully stop what the first process has left behind, within ``time``."""
    if not (drained := drain(node.scheduler, time)).done():
        await asyncio.wait((drained, time.stop_now), return_when=asyncio.FIRST_COMPLETED)
    await wait_for_children(node, first, time)
    plan = shutdown_plan(node.scheduler)
    while plan.late_processes:
        await _wait(node, time, _shut_down, plan.late_processes.pop())
    in_node = node.scheduler.context.copy().run
    of_servers = server_drains(node.scheduler)
    if (rest := in_node(of_servers.begin, of_servers.children())) is not None:
        await asyncio.wait((rest, time.stop_now), return_when=asyncio.FIRST_COMPLETED)
    await time.wait_until(lambda: all(map(in_node, plan.finish_checks)), lambda: ["durable servers"], FINISH_S_MAX)
    while plan.resources:
        await _wait(node, time, _shut_down, plan.resources.pop())


async def wait_for_children(node: Node, first: Pid, time: ShutdownTime) -> None:
    """Wait for the servers that the first process had started, if they trap exits or have a ``terminate``."""
    if ending := node.scheduler.context.copy().run(_stop_children, first):
        await _wait(node, time, _wait_for_end, *ending)


def _stop_children(first: Pid) -> list[Pid]:
    """Return the children to wait for. A ``main`` that has returned has sent no signal that would stop a server."""
    scheduler = current_scheduler()
    ending = []
    for pid in scheduler.children_of(first):
        if (scheduler.describe(pid) or {}).get("trap_exits"):
            ending.append(pid)
        elif overrides_terminate(pid):
            ending.append(pid)
            scheduler.exit(first, pid, Shutdown("the program ends"))
            leave_time_to_terminate(pid, FINISH_S_MAX)
    return ending


async def _wait(node: Node, time: ShutdownTime, wait: Callable[..., Any], *pids: Pid) -> None:
    """Run ``wait(ended, *pids)`` as a process until it sets ``ended``, or until ``time`` is over."""
    ended: asyncio.Future[None] = node.scheduler.loop.create_future()
    node.scheduler.spawn(wait(ended, *pids))
    await asyncio.wait((ended, time.stop_now), timeout=time.left_s, return_when=asyncio.FIRST_COMPLETED)


async def _shut_down(ended: asyncio.Future[None], pid: Pid) -> None:
    current_scheduler().exit(current_pid(), pid, Shutdown("node stopped"))
    await _wait_for_end(ended, pid)


async def _wait_for_end(ended: asyncio.Future[None], *pids: Pid) -> None:
    for pid in pids:
        monitor(pid)
    for _ in pids:
        await receive(Down)
    if not ended.done():
        ended.set_result(None)
