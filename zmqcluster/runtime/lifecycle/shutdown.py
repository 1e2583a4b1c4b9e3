"""Graceful shutdown: everything that still runs gets a limited time to stop, and the log says what it waits for.

    processes ──exit signal──> their cleanup ──> asyncio tasks ──cancel──> theirs ──> threads of asyncio.to_thread

phase.py lists all steps of a shutdown.

The limit is ``shutdown_s`` of ``run``, counted from the signal or from the end of ``main``. After a signal, the tasks
and threads that remain when all processes have exited get at most ``REST_S_MAX`` of it. Whatever still runs then is
abandoned: a thread cannot be stopped, but it does not keep the program alive.
"""

import asyncio
import logging
import threading
from collections.abc import Callable, Iterable
from typing import Any

from zmqcluster.core import Scheduler, current_scheduler, end_drain, hurry_drain, owes_terminate
from zmqcluster.errors import ConfigError
from zmqcluster.exits import Kill, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.introspection import calls_of, is_idle_pool_thread
from zmqcluster.runtime.lifecycle.phase import PROCESSES, phase_of, set_phase, shutdown_plan
from zmqcluster.runtime.node_loop import nodes_on
from zmqcluster.runtime.process import is_duration
from zmqcluster.runtime.thread_pool import ThreadPool
from zmqcluster.support.end_of_loop import outlasts_loop
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import log_fields

log = logging.getLogger("zmqcluster.node")

SHUTDOWN_S = 60.0  # a program that takes longer to stop is killed
REST_S_MAX = 10.0  # after a signal, for tasks and threads. Kubernetes kills after 30 s in all, Docker after 10
BROADCASTS_S_MAX = 3.0  # after a signal, for the broadcasts to a slow node; the goodbye to the others waits as long
REPORT_S = 2.0  # interval between log lines about what the shutdown waits for
NAMES_SHOWN = 5
PAUSE_S_MAX = 0.05
DRAIN_SHARE = 0.8  # of the limit; the rest is for the processes and their last commits

LATE_SHARE = 0.04  # of the time of step 1. It is added to the deadline, in case that step takes all of its time
IN_TURN_S_MAX = 2.0  # for which the drains of servers run one at a time

Drain = Callable[[float], asyncio.Future[None]]  # takes a time limit, and may be called several times

# How the shutdown time of a busy durable server is divided: draining its mailbox, the handler then running, and
# cleanup. Any other server has the first share for its messages, and the rest for ``terminate``.
DRAIN_SHARES = (0.5, 0.4, 0.1)

# A server that is stopped for one of these reasons handles no further message, because another instance may be running.
DUPLICATE = Shutdown("duplicate")
NO_QUORUM = Shutdown("no quorum")


SERVER_DRAINS: NodeKey[ServerDrains] = NodeKey("runtime.server_drains")
DRAINED: NodeKey[asyncio.Future[Any]] = NodeKey("runtime.drained")  # the end of all drains, from ``stop_program`` on
# Returns the seconds that are left to each step that drains, by its name for the log.
DRAINING: NodeKey[Callable[[], dict[str, float]]] = NodeKey("runtime.draining")


def checked_shutdown_s(limit_s: float) -> float:
    if not is_duration(limit_s):
        raise ConfigError(f"shutdown_s is a number of seconds from 0, not {limit_s!r}")
    return limit_s


class ShutdownTime:
    """The time that a program has to stop. ``stop_now`` is done when the shutdown must not wait any longer.

    Raises:
        ConfigError: ``limit_s`` is not a duration.
    """

    def __init__(self, limit_s: float) -> None:
        self.limit_s = checked_shutdown_s(limit_s)
        self.stop_now: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.was_told = False  # whether a signal has told the program to stop
        self.next_report: asyncio.TimerHandle | None = None  # while the processes shut down gracefully
        self._began_s: float | None = None

    def on_signal(self) -> None:
        self.was_told = True

    def begin(self, limit_s: float | None = None) -> None:
        """Start the countdown, with another limit if one is given. Only the first call counts."""
        if self._began_s is None:
            if limit_s is not None:
                self.limit_s = limit_s
            self._began_s = asyncio.get_running_loop().time()

    @property
    def left_s(self) -> float:
        if self.stop_now.done():
            return 0.0
        self.begin()
        assert self._began_s is not None
        return max(0.0, self._began_s + self.limit_s - asyncio.get_running_loop().time())

    async def wait_until(self, is_over: Callable[[], bool], left: Callable[[], list[str]], limit_s: float) -> bool:
        """Wait until ``is_over()``; return whether it was in time. ``left()`` names what is waited for, for the log."""
        loop = asyncio.get_running_loop()
        began_s = reported_s = loop.time()
        pause_s = 0.0
        while not is_over():
            now_s = loop.time()
            time_s = min(limit_s - (now_s - began_s), self.left_s)
            if time_s <= 0:
                return False
            if now_s - reported_s >= REPORT_S and (names := left()):
                reported_s = now_s
                log_waiting(names, time_s)
            await asyncio.sleep(pause_s)
            pause_s = min(PAUSE_S_MAX, pause_s + 0.001)
        return True


def log_waiting(names: list[str], left_s: float) -> None:
    log.warning("stopping: waiting for %s, at most %.0f s more", _shown(names), left_s)


def _shown(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(names[:NAMES_SHOWN]) + more


def begin_to_stop(scheduler: Scheduler, time: ShutdownTime) -> None:
    """Begin the graceful shutdown, and log what it waits for. Only the first call counts."""
    time.begin()
    if phase_of(scheduler) != "stopping":
        set_phase(scheduler, "stopping")
        _report_later(scheduler, time)


def drain(scheduler: Scheduler, time: ShutdownTime) -> asyncio.Future[Any]:
    """Begin the graceful shutdown. The future is done when the program may get its exit signal."""
    begin_to_stop(scheduler, time)
    of_servers = server_drains(scheduler)
    of_servers.on_shutdown(DRAIN_SHARE * time.left_s)
    begins = list(shutdown_plan(scheduler).drains.values())
    ends = [scheduler.context.copy().run(begin, DRAIN_SHARE * time.left_s) for begin in begins]
    if of_servers.is_needed(None):
        ends = [scheduler.loop.create_task(_drain_unsupervised(of_servers, ends), context=scheduler.context.copy())]
    if pending := [end for end in ends if not end.done()]:
        # Shielded: a waiter that is cancelled must not end a drain for the others.
        return asyncio.shield(asyncio.gather(*pending))
    drained: asyncio.Future[None] = scheduler.loop.create_future()
    drained.set_result(None)
    return drained


async def _drain_unsupervised(of_servers: ServerDrains, earlier: list[asyncio.Future[None]]) -> None:
    await asyncio.gather(*earlier)
    if (drained := of_servers.begin([None])) is not None:
        await drained


def stop_program(scheduler: Scheduler, time: ShutdownTime, sender: Pid, first: Pid, reason: Shutdown) -> None:
    """Drain, then send the first process an exit signal. It is killed when the time is over."""
    drained = drain(scheduler, time)
    scheduler.node_local[DRAINED] = drained
    if drained.done():
        scheduler.exit(sender, first, reason)
    else:
        drained.add_done_callback(lambda _: scheduler.exit(sender, first, reason))
    scheduler.loop.call_later(time.limit_s, scheduler.exit, first, first, Kill())


def has_drained(scheduler: Scheduler) -> bool:
    """In any thread: return whether ``stop_program`` has come to the exit signal."""
    drained = scheduler.node_local.get(DRAINED)
    return drained is not None and drained.done()


def _report_later(scheduler: Scheduler, time: ShutdownTime) -> None:
    def report() -> None:
        draining = scheduler.node_local.get(DRAINING)
        if steps := draining and draining():  # the other processes have no exit signal yet, so they delay nothing
            log_waiting(list(steps), max(steps.values()))
        else:
            log_waiting(_named_or_counted(scheduler, _busy_processes(scheduler)), time.left_s)
        _report_later(scheduler, time)

    time.next_report = scheduler.loop.call_later(REPORT_S, report)


async def end_processes(scheduler: Scheduler, time: ShutdownTime) -> None:
    """Send all processes an exit signal, give them time to clean up, then kill those that remain."""
    if time.next_report is not None:
        time.next_report.cancel()
    if time.left_s == 0:
        _log_left_behind(_busy_processes(scheduler), "ended by force")
    scheduler.node_local[PROCESSES] = "ending"
    scheduler.exit_all()

    def left() -> list[str]:
        return _named_or_counted(scheduler, _processes(scheduler, scheduler.busy_pids()))

    if time.left_s > 0 and not await time.wait_until(lambda: scheduler.process_count == 0, left, time.limit_s):
        _log_left_behind(_processes(scheduler, scheduler.busy_pids()), "ended by force")
    scheduler.context.copy().run(scheduler.close)  # end callbacks look their node up, and the loop may have several
    scheduler.node_local[PROCESSES] = "ended"
    callbacks = shutdown_plan(scheduler).after_processes
    while callbacks:
        scheduler.context.copy().run(callbacks.pop(0))


async def send_broadcasts(scheduler: Scheduler, time: ShutdownTime) -> None:
    """Wait for the nodes that may lack broadcasts: see runtime/broadcasts/stopping.py."""
    driver = scheduler.node_local.get(BROADCAST_DRIVER)
    if driver is not None:
        stopping = driver.stopping
        stopping.begin()
        await time.wait_until(
            lambda: not (stopping.unsent_nodes() or stopping.awaits_dials() or driver.addressing.has_unassigned),
            lambda: [f"the broadcasts to {node}" for node in stopping.unsent_nodes()],
            BROADCASTS_S_MAX if time.was_told else time.limit_s,
        )
        await time.wait_until(
            lambda: not stopping.overfull_nodes(),
            lambda: [f"a slow subscriber in {node}" for node in stopping.overfull_nodes()],
            0.0 if time.was_told else DRAIN_SHARE * time.left_s,
        )


def _named_or_counted(scheduler: Scheduler, names: list[str]) -> list[str]:
    """Return ``names``, or else the number of processes: those that are about to exit have no function to name."""
    return names or [f"{scheduler.process_count} processes"]


def _busy_processes(scheduler: Scheduler) -> list[str]:
    """The servers that run a handler, such as ``terminate``, but not their supervisors; else the other processes."""
    busy = scheduler.busy_pids()
    servers = {pid: server for pid in busy if (server := scheduler.server_of(pid)) is not None}
    workers = [pid for pid, server in servers.items() if not getattr(server, "is_supervisor", False)]
    return _processes(scheduler, workers) or _processes(scheduler, [pid for pid in busy if pid not in servers])


def _processes(scheduler: Scheduler, pids: list[Pid]) -> list[str]:
    """What runs in these processes, without those that wait for messages, and without our own functions."""
    described = [each for pid in pids if (each := scheduler.describe(pid)) and each["current"]]
    named = [(str(each["label"]), each["current"]) for each in described]
    return [f"process {label} ({current})" for label, current in named if not label.startswith("_")]


async def end_tasks_and_threads(time: ShutdownTime, threads: ThreadPool) -> None:
    """Cancel the other tasks of the loop, then wait for them, for async generators and for functions in threads."""
    limit_s = REST_S_MAX if time.was_told else time.limit_s
    await _end_tasks(time, limit_s)
    await _close_generators(time, limit_s)
    await _end_tasks(time, limit_s)  # the tasks that the cleanups have started
    if not await time.wait_until(lambda: not threads.functions, lambda: threads.functions, limit_s):
        _log_left_behind(threads.functions, "left behind")
    if time.was_told and (names := _threads_of_the_program()):
        log.warning("stopping: Python waits without limit for the program's own threads: %s", _shown(names))


async def _end_tasks(time: ShutdownTime, limit_s: float) -> None:
    """Cancel the other tasks of the loop, and wait for them.

    The node of a Bus closes when its task is cancelled. As under ``asyncio.run``, its handlers may finish meanwhile.
    """
    await asyncio.sleep(0)  # a task that is cancelled before its first step runs no cleanup
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    has_bus = bool(_nodes_of_buses())
    for task in tasks:
        if not (has_bus and outlasts_loop(task)):
            task.cancel("the program ends")
    if has_bus:
        await time.wait_until(lambda: not _nodes_of_buses(), _nodes_of_buses, time.limit_s)
    left = [task for task in tasks if not task.done()]

    def running() -> list[str]:
        left[:] = [task for task in left if not task.done()]
        return [f"task {task.get_name()} ({task.get_coro()})" for task in left]

    if not await time.wait_until(lambda: not running(), running, limit_s):
        _leave_behind(running(), left)
    for task in tasks:
        if task.done() and not task.cancelled() and task.exception() is not None:
            context = {"message": "a task failed while the program ended", "exception": task.exception(), "task": task}
            asyncio.get_running_loop().call_exception_handler(context)


def _nodes_of_buses() -> list[str]:
    return [f"the Bus of {each.name}" for each in nodes_on(asyncio.get_running_loop()) if each.is_of_bus]


async def _close_generators(time: ShutdownTime, limit_s: float) -> None:
    """Close the async generators that are still open. The end of the loop would do that without a limit."""
    closing = asyncio.create_task(asyncio.get_running_loop().shutdown_asyncgens())
    await asyncio.sleep(0)  # enough if there is none
    names = ["the cleanup of an async generator"]
    if not await time.wait_until(closing.done, lambda: names, limit_s):
        _leave_behind(names, asyncio.all_tasks())


def _leave_behind(names: list[str], tasks: Iterable[asyncio.Task[Any]]) -> None:
    _log_left_behind(names, "left behind")
    for task in tasks:
        if task is not asyncio.current_task():
            asyncio._unregister_task(task)  # or the end of the loop would wait for it, without a limit


def _threads_of_the_program() -> list[str]:
    """Return the names of the threads that keep the program alive: all except daemons and idle pool workers."""
    own = (threading.main_thread(), threading.current_thread())
    alive = [thread for thread in threading.enumerate() if not thread.daemon and thread not in own]
    busy = [each for each in alive if (calls := calls_of(each.ident or 0)) and not is_idle_pool_thread(calls[0][0])]
    return [thread.name for thread in busy]


def _log_left_behind(names: list[str], what: str) -> None:
    if names:
        log.error("stopping: %s %s", _shown(names), what, extra=log_fields("node.left_behind", names=names))


# --- drains of servers


class ServerDrains:
    """The drains that wait for the turn of their server in a graceful shutdown.

    They are kept by the supervised child whose stop ends their server, or by None if there is no such child.

    Some subscriptions of servers keep working after step 1 of phase.py, because their publications would be lost: see
    bus/handlers/handler.py. They are drained just before their server gets its exit signal:

        a child of a supervisor, or a server that such a child has started    when that supervisor stops the child
        any other server                                                      at the end of step 1
        a server whose supervisor is not stopped gracefully                   at the end of step 3

    All of these drains share the deadline of step 1, so the processes keep their share of the time for the shutdown. A
    supervisor stops one child at a time, so the drains of many busy children would add up. After ``IN_TURN_S_MAX``, the
    remaining ones therefore run together, except for those of a cluster supervisor's own children.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._by_child: dict[Pid | None, dict[Drain, None]] = {}
        self._deadline_s: float | None = None
        self._waited_s = 0.0

    def add(self, server: Pid | None, drain: Drain) -> Callable[[], None]:
        """Return a function that removes the drain, and is idempotent. Call it when the work has stopped.

        Without a ``server``, the drain begins at the end of step 1.
        """
        child = None if server is None else self._supervised_ancestor(server)
        drains = self._by_child.setdefault(child, {})
        drains[drain] = None

        def remove() -> None:
            drains.pop(drain, None)
            if not drains and self._by_child.get(child) is drains:
                del self._by_child[child]

        return remove

    def may_move(self, pid: Pid) -> bool:
        """Return whether a process is a child of a cluster supervisor, or runs below such a child."""
        while (parent := (self._scheduler.describe(pid) or {}).get("parent")) is not None:
            if _is_cluster_supervisor(self._scheduler.server_of(parent)):
                return True
            pid = parent
        return False

    def _supervised_ancestor(self, pid: Pid) -> Pid | None:
        while (parent := (self._scheduler.describe(pid) or {}).get("parent")) is not None:
            server = self._scheduler.server_of(parent)
            if getattr(server, "is_supervisor", False) or _is_cluster_supervisor(server):
                return pid
            pid = parent
        return None

    def on_shutdown(self, limit_s: float) -> None:
        """Step 1 begins, and has this time limit. Only the first call counts."""
        if self._deadline_s is None:
            self._deadline_s = self._scheduler.loop.time() + (1 + LATE_SHARE) * limit_s

    def is_needed(self, child: Pid | None) -> bool:
        return self._deadline_s is not None and child in self._by_child

    def children(self) -> list[Pid | None]:
        return list(self._by_child)

    def begin(self, children: Iterable[Pid | None]) -> asyncio.Future[Any] | None:
        """Return a future of the end of these drains, or None if there are none, or the node is not shutting down."""
        if self._deadline_s is None:
            return None
        due = [child for child in children if child in self._by_child]
        if not due:
            return None
        if self._waited_s > IN_TURN_S_MAX:
            self._start([child for child in self._by_child if not self._is_cluster_child(child)])
        return self._scheduler.loop.create_task(self._wait(self._start(due)), context=self._scheduler.context.copy())

    def _start(self, children: list[Pid | None]) -> list[asyncio.Future[None]]:
        assert self._deadline_s is not None
        limit_s = max(0.0, self._deadline_s - self._scheduler.loop.time())
        return [drain(limit_s) for child in children for drain in self._by_child[child]]

    async def _wait(self, ends: list[asyncio.Future[None]]) -> None:
        """A supervisor that is killed cancels what it awaits. ``asyncio.wait`` does not pass that on to the drains."""
        began_s = self._scheduler.loop.time()
        await asyncio.wait(ends)
        self._waited_s += self._scheduler.loop.time() - began_s

    def _is_cluster_child(self, child: Pid | None) -> bool:
        parent = None if child is None else (self._scheduler.describe(child) or {}).get("parent")
        return parent is not None and _is_cluster_supervisor(self._scheduler.server_of(parent))


def _is_cluster_supervisor(server: object) -> bool:
    """A shard counts as a cluster supervisor."""
    return hasattr(server, "child_id_of")


def server_drains(scheduler: Scheduler | None = None) -> ServerDrains:
    scheduler = scheduler or current_scheduler()
    if SERVER_DRAINS not in scheduler.node_local:
        scheduler.node_local[SERVER_DRAINS] = ServerDrains(scheduler)
    return scheduler.node_local[SERVER_DRAINS]


def drain_children(children: Iterable[Pid]) -> asyncio.Future[Any] | None:
    """A supervisor is about to stop these children. Return what it has to wait for first, if anything."""
    return server_drains().begin(children)


def needs_drain(child: Pid) -> bool:
    """Return whether ``drain_children`` has something to wait for."""
    return server_drains().is_needed(child)


# --- the time limits of a server that handles its last messages after it was told to stop
#
# Such a server is durable, or overrides ``terminate``.


def limit_drain(pid: Pid, shutdown_s: float) -> None:
    """Interrupt the drain of a server early enough for its cleanup to fit into ``shutdown_s``."""
    scheduler = current_scheduler()

    def if_alive(step: Callable[[Pid], None]) -> None:
        if scheduler.is_alive(pid):
            step(pid)

    hurry_s, end_s, _ = (share * shutdown_s for share in DRAIN_SHARES)
    scheduler.loop.call_later(hurry_s, if_alive, hurry_drain, context=scheduler.context)
    scheduler.loop.call_later(hurry_s + end_s, if_alive, end_drain, context=scheduler.context)


def leave_time_to_terminate(pid: Pid, shutdown_s: float | None) -> None:
    """Call this after the exit signal to a child, so that a long handler does not cost the child its ``terminate``."""
    if shutdown_s and owes_terminate(pid):
        limit_drain(pid, shutdown_s)
