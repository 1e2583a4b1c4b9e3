"""``Portal``: the way from any thread to the loop of a Bus's node. Callers hand work to it, and wait for the results.

Invariant: each wait ends. When the Bus ends, all that is pending gets its error. The host tells of the end of its
own loop. A loop of the program may be closed without notice, so those who wait outside of it call ``check`` regularly.
Invariant: a caller that is interrupted or cancelled leaves nothing behind on the node: see ``PortalCall``.
Source: the blocking portal of AnyIO, and trio's entry queue.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context
from copy import copy
from math import inf
from typing import Any, Protocol

from zmqcluster.bus.outbox import Outbox
from zmqcluster.core import PendingRequest, Routes, TaskWaiter, ThreadWaiter
from zmqcluster.errors import NoConnectionError, UsageError
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.program.host.host_thread import warn_of_frozen_greenlets
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.lazy_nodes import current_test
from zmqcluster.support.forks import check_fork
from zmqcluster.support.interrupts import run_to_end
from zmqcluster.support.system.threads import is_running

OWN_LOOP = (
    "zc.Bus blocks, and would stop the event loop on which its node runs: "
    "write `async with zc.AsyncBus(...) as bus:` there, or use the Bus in a thread"
)


class Portal:
    """Its methods are for any thread, unless they say otherwise. The argument ``check`` ends it if its loop has gone.

    Attributes:
        loop: None until the node's thread has made it.
        context: that of the node, once it is open.
        outbox: what waits for the loop, in order. It takes messages even before there is a loop.
        requests: those whose callers wait. The value is the caller, if that may be a process.
        error: once it has ended, what a further use raises.
    """

    def __init__(self, scope: str, check: Callable[[], None]) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.context = Context()
        self.outbox = Outbox()
        self.requests: dict[PendingRequest, object] = {}
        self.error: Exception | None = None
        self._scope = scope
        self._check = check
        self._is_virtual = current_test() is not None  # until the loop is known
        self._is_told_of_end = False  # of its loop
        self._thread: threading.Thread | None = None
        self._waiters: dict[Callable[[], None], None] = {}
        self._tasks: dict[asyncio.Task[Any], None] = {}

    # --- start and end

    def attach(self, loop: asyncio.AbstractEventLoop, context: Context) -> None:
        self._is_virtual = getattr(loop, "is_virtual", False)
        self.context = context
        self.loop = loop

    def open(self, routes: Routes) -> None:
        """On the loop: begin to run what waits in the outbox."""
        self._thread = threading.current_thread()
        self._is_told_of_end = HOST.watch_own_loop(self)
        self.outbox.open(routes, HOST.is_own_thread())

    def end(self, error: Exception) -> None:
        """End each wait with ``error``."""
        self.error = error
        for request in list(self.requests):
            request.abandon(copy(error))
            self.call_soon(request.cancel)
        for wake in list(self._waiters):
            wake()

    def disown(self, error: Exception) -> None:
        """``end`` in a forked child. It touches nothing that has a lock, which a thread of the parent may have held."""
        self.error = error
        self.outbox.retire()

    def cancel_tasks(self) -> None:
        """On the loop."""
        for task in list(self._tasks):
            task.cancel()

    @property
    def has_lost_loop(self) -> bool:
        loop = self.loop
        if loop is None:
            return False
        if loop.is_running():
            return sys.is_finalizing()  # then its thread is frozen
        return loop.is_closed() or (self._thread is not None and not is_running(self._thread))

    def node_ended(self) -> Exception:
        return NoConnectionError(f"the bus {self._scope!r}", "its node or the node's event loop has stopped")

    # --- work

    def submit[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> Future[T]:
        """Start a ``PortalCall`` for a task that waits for it later. Cancelling the future abandons it."""
        call = PortalCall(self, work)
        call.future.add_done_callback(lambda _: call.abandon())
        call.start()
        return call.future

    def clean_up(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Future[None]:
        """Run ``work`` without waiting for a busy link. It cannot be cancelled, and the end of the Bus replaces it."""
        done: Future[None] = SharedFuture()

        def on_done(_: object = None, error: BaseException | None = None) -> None:
            self.forget_at_end(on_done)
            settle(done, error=error if self.error is None else None)

        def start() -> None:
            self.outbox.flush()
            if self.error is None:
                self.create_task(work(), on_done)

        try:
            self.call_at_end(on_done)
            if self.error is None:
                self.call_soon(start)
        except BaseException:
            self.forget_at_end(on_done)
            raise
        return done

    def create_task[T](
        self, work: Coroutine[Any, Any, T], on_done: Callable[[Any, BaseException | None], None]
    ) -> asyncio.Task[T]:
        """On the loop: start a task that ends with the Bus. ``on_done`` gets its result and its error."""

        def on_task_done(task: asyncio.Task[T]) -> None:
            del self._tasks[task]
            if task.cancelled():
                on_done(None, self.node_ended())
            elif task.exception() is not None:
                on_done(None, task.exception())
            else:
                on_done(task.result(), None)

        task = asyncio.get_running_loop().create_task(work, context=self.context.copy())
        self._tasks[task] = None
        task.add_done_callback(on_task_done)
        return task

    def call_soon(self, function: Callable[..., object], *arguments: Any) -> None:
        loop = self.loop
        assert loop is not None
        try:
            if asyncio._get_running_loop() is loop:
                loop.call_soon(function, *arguments, context=self.context.copy())
            else:
                loop.call_soon_threadsafe(function, *arguments, context=self.context.copy())
        except RuntimeError:
            if not loop.is_closed():
                raise
            self._check()

    # --- waiting

    def call_at_end(self, wake: Callable[[], None]) -> None:
        """Call ``wake`` when the Bus ends, or now if it has ended."""
        self._waiters[wake] = None
        if self.error is not None:
            wake()

    def has_callers(self) -> bool:
        """Return whether anything would have to be told of the end of the Bus."""
        return bool(self.requests or self._waiters)

    def forget_at_end(self, wake: Callable[[], None]) -> None:
        self._waiters.pop(wake, None)

    @property
    def is_virtual(self) -> bool:
        """Whether its loop is that of the test kit, which runs during a wait."""
        return self._is_virtual

    def check_of_wait(self) -> Callable[[], bool] | None:
        """Return the argument ``check`` of a waiter: see native/bus/waiting.pxi."""
        return None if self._is_virtual else self.check

    def check(self) -> bool:
        """End the Bus if its loop has gone. Return whether a caller that waits has to check again."""
        check_fork()
        if self.is_on_loop():
            return False
        self._check()
        warn_of_frozen_greenlets()
        return not self._is_told_of_end

    def on_gone(self) -> None:
        """Its node has stopped, or its loop is closed."""
        self._check()

    def is_on_loop(self) -> bool:
        """Return whether the caller runs on the node's loop, and would stop it by a wait."""
        if self.loop is None:
            return HOST.is_own_thread()
        return not self._is_virtual and asyncio._get_running_loop() is self.loop

    def check_may_block(self) -> None:
        """Raise UsageError in the thread of the loop, even between two of its runs."""
        loop = self.loop
        is_paused = loop is not None and not loop.is_running() and not loop.is_closed()
        is_its_thread = self._thread is threading.current_thread() and not self._is_virtual
        if self.is_on_loop() or (is_paused and is_its_thread and self.error is None):
            raise UsageError(OWN_LOOP)

    def wait_for(self, future: Future[Any], limit_s: float = inf) -> bool:
        """Block until the future is done, and return whether it is."""
        waiter = ThreadWaiter()
        future.add_done_callback(waiter.wake)
        return waiter.wait(limit_s, self.check_of_wait())

    async def until_done(self, future: Future[Any], limit_s: float = inf) -> bool:
        """``wait_for`` on any loop."""
        waiter = TaskWaiter()
        future.add_done_callback(waiter.wake)
        return await waiter.wait(limit_s, self.check_of_wait())

    def result[T](self, future: Future[T]) -> T:
        """Block for the result. Ctrl-C cancels the future."""
        try:
            self.wait_for(future)
            return future.result()
        finally:
            future.cancel()
            del future  # its error refers to this frame, and that cycle would keep the caller's message alive

    async def outcome[T](self, future: Future[T]) -> T:
        """``result`` on any loop."""
        try:
            await self.until_done(future)
            return future.result()
        finally:
            future.cancel()
            del future


class PortalCall[T]:
    """Runs ``work`` on the node, after all that was published before. The caller gets its result, or abandons it.

    The loop then withdraws work that has not begun, cancels work that runs, and passes the result of finished work to
    ``undo``. So it does not matter how far the caller has come.

    Rules: work that is cancelled cleans up after itself. A caller that gets the result returns without a further call
    or ``await``, because it could be interrupted there: see support/interrupts.py.
    """

    def __init__(
        self, portal: Portal, work: Callable[[], Coroutine[Any, Any, T]], undo: Callable[[T], object] | None = None
    ) -> None:
        self.future: Future[T] = SharedFuture()
        self._portal = portal
        self._work = work
        self._undo = undo
        self._is_started = False
        self._queued: Future[None] | None = None  # if the outbox was full
        self._task: asyncio.Task[T] | None = None

    def result(self) -> T:
        """Start it, and block for its result."""
        try:
            self.start()
            self._portal.wait_for(self.future)
            return self.future.result()
        except BaseException:
            run_to_end(self.abandon)
            raise

    async def outcome(self) -> T:
        """``result`` on any loop."""
        try:
            self.start()
            await self._portal.until_done(self.future)
            return self.future.result()
        except BaseException:
            run_to_end(self.abandon)
            raise

    def start(self) -> None:
        """Idempotent."""
        if not self._is_started:
            self._portal.call_at_end(self._on_bus_ended)
            self._queued = self._portal.outbox.put(self._start_task)
            self._is_started = True

    def abandon(self) -> None:
        """Idempotent."""
        if self._portal.error is not None:  # it has ended with the Bus, or is that of this process's parent
            return
        self.future.cancel()
        self._portal.forget_at_end(self._on_bus_ended)
        if self._queued is not None:
            self._queued.cancel()
        self._portal.call_soon(self._take_back)

    def _on_bus_ended(self) -> None:
        settle(self.future, error=copy(self._portal.error))

    # --- on the loop

    def _start_task(self) -> None:
        if self.future.done():
            self._portal.forget_at_end(self._on_bus_ended)
        elif self._task is None:
            self._task = self._portal.create_task(self._work(), self._on_done)

    def _on_done(self, result: T, error: BaseException | None) -> None:
        settle(self.future, result, error)
        self._portal.forget_at_end(self._on_bus_ended)

    def _take_back(self) -> None:
        task = self._task
        self._task = None
        if task is None:
            return
        if task.cancel():
            task.add_done_callback(self._undo_result)
        else:
            self._undo_result(task)

    def _undo_result(self, task: asyncio.Task[T]) -> None:
        has_result = not task.cancelled() and task.exception() is None
        if has_result and self._undo is not None:
            self._undo(task.result())


class Abandonable(Protocol):
    """A handler or a server."""

    def abandon(self) -> None: ...


def call_for_handle[A: Abandonable, T](
    portal: Portal, start: Callable[[], Coroutine[Any, Any, A]], handle_class: Callable[[Portal, A], T]
) -> PortalCall[T]:
    """Return the call that starts a handler or a server. The loop makes its handle too, where nothing interrupts."""
    started: A

    async def work() -> T:
        nonlocal started
        started = await start()
        return handle_class(portal, started)

    return PortalCall(portal, work, lambda _: started.abandon())
