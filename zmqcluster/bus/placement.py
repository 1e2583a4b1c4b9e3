"""Which node a Bus uses, and in which thread that runs. In each row the first that applies is taken.

    node    the test's ── the caller's, without arguments ── that of a Bus with equal arguments ── a new one
    loop    the one that has the nodes of this OS process ── that of an AsyncBus ── a background thread

A node that Buses have started stops with the last of them, and the thread with its last node.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, cast

from zmqcluster.bus.outbox import settle
from zmqcluster.bus.own_node import BusOptions, check_options, comparable, has_addresses, own_node, unreached_addresses
from zmqcluster.bus.session import OWN_LOOP, Session
from zmqcluster.core import Scheduler, current_scheduler
from zmqcluster.errors import SeveralNodes, UsageError
from zmqcluster.program.background import HOSTS, Background
from zmqcluster.program.client_options import JOIN_S_MAX
from zmqcluster.program.node_arguments import NodeArguments
from zmqcluster.program.run import running_node
from zmqcluster.program.settings import complete
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.current_test import CurrentTest, current_test
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lazy_nodes import LAZY_NODES
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_loop import loop_of_nodes, nodes_on

__all__ = ["OWN_NODES", "Placement"]

log = logging.getLogger("zmqcluster.bus")

NOT_CLOSED = (
    "Bus(%r) was still open when its event loop ended, so its last messages may be lost: "
    "write `async with zc.AsyncBus(...) as bus:`, or `await bus.close()`"
)
NO_NETWORK = (
    "Bus(%r) uses the node of its caller, which has no name, so it reaches no other program: "
    "write zc.run(main, name='app@127.0.0.1', topologies=[zc.Local()])"
)


class SharedNode:
    """A node that Buses have started. A task on ``loop`` runs it while it has sessions."""

    def __init__(self, loop: asyncio.AbstractEventLoop, options: BusOptions, key: object, shutdown_s: float) -> None:
        self.loop = loop
        self.options = options
        self.key = key
        self.is_stopping = False
        self.node: Node | None = None
        self._shutdown_s = shutdown_s
        self._sessions: list[Session] = []
        self._joined: Scheduler | None = None
        self._unreached: list[str] = []
        self._unused = asyncio.Event()
        self._stopped = asyncio.Event()

    def add(self, session: Session) -> None:
        """The caller holds the lock."""
        self._sessions.append(session)
        session.release = partial(self._release, session)
        if self._joined is not None:
            session.open_on(self._joined)

    def start(self, earlier: list[SharedNode]) -> None:
        self._task = self.loop.create_task(self._run(earlier), name="zmqcluster-bus")

    async def stop(self) -> None:
        self._unused.set()
        await self._stopped.wait()

    def stop_at_exit(self) -> None:
        """Stop it on a loop of the program, which has not cancelled its tasks as ``asyncio.run`` does."""
        scopes = [session.scope for session in self._sessions]
        if self.loop.is_running():  # in a daemon thread
            stopping = asyncio.run_coroutine_threadsafe(self.stop(), self.loop)
            concurrent.futures.wait([stopping], self._shutdown_s)
        elif not self.loop.is_closed():
            self.loop.run_until_complete(self.stop())
        if not self._stopped.is_set():
            for scope in scopes:
                log.warning(NOT_CLOSED, scope)

    async def _release(self, session: Session) -> list[str]:
        if self._stopped.is_set():  # as after a failed start. Then ``stop_if_idle`` may wait for us, with the lock
            return []
        with OWN_NODES.lock:
            self._sessions.remove(session)
            if self._sessions or self.is_stopping:
                return []
            self.is_stopping = True
        await self.stop()
        return self._unreached

    async def _run(self, earlier: list[SharedNode]) -> None:
        failure: Exception = UsageError("the event loop has ended during the start of the bus")
        try:
            for each in earlier:  # they may still have its name
                await each._stopped.wait()
            await self._run_node()
        except Exception as error:
            if self._joined is not None:
                raise
            failure = error
        finally:
            if not self.loop.is_closed():
                with OWN_NODES.lock:
                    OWN_NODES.shared.remove(self)
                for session in list(self._sessions):
                    settle(session.opened, error=failure)
                self._stopped.set()

    async def _run_node(self) -> None:
        self.node = own_node(self.options)
        async with running_node(self.node, None, (), self._shutdown_s) as node:
            stopping = node.scheduler.node_local[BROADCAST_DRIVER].stopping
            stopping.may_be_alone = not has_addresses(node)
            stopping.unreached_addresses = partial(unreached_addresses, node)
            await wait_until(lambda: not stopping.is_joining(), JOIN_S_MAX)
            with OWN_NODES.lock:
                self._joined = node.scheduler
                for session in self._sessions:
                    session.open_on(node.scheduler)
            with suppress(asyncio.CancelledError):  # the loop ends, and waits for this task
                await self._unused.wait()
            await self._close_sessions()
        self._unreached = stopping.unreached

    async def _close_sessions(self) -> None:
        with OWN_NODES.lock:
            self.is_stopping = True
            sessions = list(self._sessions)
        for session in sessions:
            session.note_node_end()
            session.close()
        for session in sessions:
            await session.until_done(session.closed)


class OwnNodes(Background):
    """The nodes that Buses have started. As a ``Background`` it is their thread, and stops them at exit."""

    def __init__(self) -> None:
        self.shared: list[SharedNode] = []
        self._inherited: list[SharedNode] = []  # if a child collected these, their tasks would stop the parent's nodes
        super().__init__()
        LAZY_NODES.remove(self)
        HOSTS.append(self)
        self._has_exit_hook = False

    def _add_exit_hook(self) -> None:
        """An import adds none: see ``expect_use``."""

    def expect_use(self) -> None:
        """The program has made a Bus."""
        if self._has_exit_hook:
            return
        self._has_exit_hook = True
        super()._add_exit_hook()
        main = threading.main_thread()
        self._has_exited = threading.current_thread() is main and not main.is_alive()  # too late for a hook

    def _reset(self) -> None:
        super()._reset()
        self.lock = threading.RLock()
        self._is_exiting = False
        self._inherited += self.shared
        self.shared = []

    @property
    def has_exited(self) -> bool:
        return self._has_exited

    def _stop_at_exit(self) -> None:
        self._is_exiting = True
        own_loop = self._running_loop()
        super()._stop_at_exit()
        for each in list(self.shared):
            if each.loop is not own_loop and asyncio._get_running_loop() is None:
                each.stop_at_exit()

    def end_daemon_thread(self) -> None:
        """At the program's exit, end a daemon thread whose bus was closed, without a traceback or another node."""
        if self._is_exiting and threading.current_thread().daemon and asyncio._get_running_loop() is None:
            raise SystemExit

    @asynccontextmanager
    async def _running(self) -> AsyncIterator[Any]:
        yield None
        for each in list(self.shared):
            if each.loop is asyncio.get_running_loop():
                await each.stop()

    def choose_loop(self, is_blocking: bool) -> asyncio.AbstractEventLoop:
        """The caller holds the lock."""
        for each in self.shared:
            if each.loop.is_running():
                return each.loop
        loop = loop_of_nodes()
        if loop is not None:
            return loop
        if is_blocking:
            return self._start().loop
        return asyncio.get_running_loop()

    def stop_if_idle(self) -> None:
        if self._running_loop() is asyncio._get_running_loop():
            return
        with self.lock:
            loop = self._running_loop()
            if loop is None:
                return
            if not self._guests and not any(each.loop is loop for each in self.shared):
                self.stop()


OWN_NODES = OwnNodes()


class Placement:
    """The arguments of one Bus for its node. Raises ConfigError."""

    def __init__(self, scope: str, options: BusOptions, shutdown_s: float | None, *, is_blocking: bool) -> None:
        check_options(options)
        OWN_NODES.expect_use()
        self._scope = scope
        self._given = NodeArguments(options)
        self._key = comparable(options)
        self._shutdown_s = shutdown_s
        self._is_blocking = is_blocking

    def open(self, *, has_block: bool) -> Session:
        """Return a new session, which has begun to open."""
        test = self._given.hosting_test(is_client=True)
        if test is not None:
            return self._open_in_test(test, has_block)
        has_arguments = any(each is not None for each in self._given.options.values())
        is_simulated = getattr(asyncio._get_running_loop(), "is_virtual", False)
        with OWN_NODES.lock:
            scheduler = None
            if is_simulated or not (has_arguments or current_test()):
                scheduler = _scheduler_of_caller()
            if scheduler is None:
                return self._open_on_own_node()
            for each in OWN_NODES.shared:
                if each.node is scheduler.owner and not each.is_stopping:  # the caller is a served function
                    session = self._new_session(each.loop)
                    each.add(session)
                    return session
        session = self._new_session(scheduler.loop)
        if BROADCAST_DRIVER not in scheduler.node_local and not scheduler.virtual:
            log.warning(NO_NETWORK, self._scope)
        session.open_on(scheduler)
        return session

    def _open_on_own_node(self) -> Session:
        self._given.check_client()
        options = cast(BusOptions, self._given.options)
        shutdown_s = self._time_to_stop_s()
        session = self._new_session(OWN_NODES.choose_loop(self._is_blocking))
        on_loop = [each for each in OWN_NODES.shared if each.loop is session.loop]
        equal = [each for each in on_loop if each.key == self._key or each.options == options]
        if equal and not equal[-1].is_stopping:
            equal[-1].add(session)
            return session
        shared = SharedNode(session.loop, options, self._key, shutdown_s)
        OWN_NODES.shared.append(shared)
        shared.add(session)
        session.loop.call_soon_threadsafe(shared.start, equal, context=Context())
        return session

    def _open_in_test(self, test: CurrentTest, has_block: bool) -> Session:
        scheduler = _scheduler_in_context()
        if scheduler is None or self._is_blocking or not test.is_on_loop():
            loop = test.loop_with(Placement, partial(test.client, ()))  # from now on, a blocking wait runs the loop
            scheduler = scheduler or asyncio.run_coroutine_threadsafe(_current_scheduler(), loop).result()
        session = Session(self._scope, scheduler.loop, self._time_to_stop_s())
        session.open_on(scheduler)

        async def close() -> None:
            session.close()
            await session.until_done(session.closed)

        if not has_block:
            test.call_at_end(close)
        return session

    def _new_session(self, loop: asyncio.AbstractEventLoop) -> Session:
        if self._is_blocking and (loop is asyncio._get_running_loop() or getattr(loop, "is_virtual", False)):
            raise UsageError(OWN_LOOP)
        return Session(self._scope, loop, self._time_to_stop_s())

    def _time_to_stop_s(self) -> float:
        if self._shutdown_s is None:
            return complete({})[1].shutdown_s
        return self._shutdown_s


async def _current_scheduler() -> Scheduler:
    return current_scheduler()


def _scheduler_in_context() -> Scheduler | None:
    """Return the node of a process, or of a task or a thread that a process has started."""
    for each in copy_context().values():
        if type(each) is Scheduler and not each.has_left and each.owner in nodes_on(each.loop):
            return each
    return None


def _scheduler_of_caller() -> Scheduler | None:
    """A web request or a plain thread has no node in its context, and gets the one that the program has started."""
    scheduler = _scheduler_in_context()
    loop = loop_of_nodes()
    if scheduler is not None or loop is None:
        return scheduler
    nodes = [each for each in nodes_on(loop) if not each.is_of_bus]
    if len(nodes) > 1:
        raise SeveralNodes("a Bus", ", ".join(each.name for each in nodes))
    return next((each.scheduler for each in nodes), None)
