"""One Bus on one node, from its start to its end. It connects callers in any thread with the parts on the node's loop.

    open ──> in use ──┬── close: drain the services, send what waits, unsubscribe ──┬──> end: every wait returns
                      └── the node or its loop ends ────────────────────────────────┘         or raises
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import Context
from copy import copy
from functools import partial
from math import inf
from typing import Any, Protocol, TypeVar

from zmqcluster.bus.backlog import Backlog
from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.futures import SharedFuture
from zmqcluster.bus.outbox import Outbox, settle
from zmqcluster.bus.reruns import Origin, replace_earlier
from zmqcluster.bus.services import Server, Services
from zmqcluster.bus.waiting import TaskWaiter, ThreadWaiter, Turns
from zmqcluster.core import Scheduler, at_end
from zmqcluster.errors import NoConnectionError, UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import finish_before_stop
from zmqcluster.runtime.process import forever

__all__ = ["CLOSED", "OWN_LOOP", "Session"]

T = TypeVar("T")

log = logging.getLogger("zmqcluster.bus")

OUTBOXES: NodeKey[set[Outbox]] = NodeKey("bus.outboxes")
CLOSED = "this bus is closed: use it inside its `with` block"
OWN_LOOP = (
    "zc.Bus blocks, and would stop the event loop on which its node runs: "
    "write `async with zc.AsyncBus(...) as bus:` there, or use the Bus in a thread"
)


class OpenRequest(Protocol):
    def abandon(self, error: Exception) -> None: ...


class Session:
    """The async methods run on ``loop``, unless they say otherwise. The others are for any thread.

    Attributes:
        opened: done when ``endpoint``, ``services`` and ``outbox`` exist.
        closed: its result is the nodes that may have missed a message.
        error: once it has ended, what a further use raises.
        failure: the same, unless the program has closed it.
        has_state: whether it has served or retained anything, which a later session would lack.
        outlet: the ``Outlet`` of publisher.py, from the first message on.
        requests: those whose callers wait.
        release: gives up its node, and returns the nodes that this has not reached.
    """

    context: Context  # of its node
    endpoint: Endpoint
    services: Services
    outbox: Outbox

    def __init__(self, scope: str, loop: asyncio.AbstractEventLoop, shutdown_s: float) -> None:
        self.scope = scope
        self.loop = loop
        self.opened: Future[None] = SharedFuture()
        self.closed: Future[list[str]] = SharedFuture()
        self.is_open = False
        self.is_inherited = False
        self.has_state = False
        self.outlet: Any = None
        self.error: Exception | None = None
        self.failure: Exception | None = None
        self.release: Callable[[], Awaitable[list[str]]] | None = None
        self.requests: dict[OpenRequest, None] = {}
        self._waiters: list[Callable[[], None]] = []
        self.turns = Turns(loop)
        self._shutdown_s = shutdown_s
        self._is_virtual = getattr(loop, "is_virtual", False)
        self._thread: threading.Thread | None = None
        self._thread_id: int | None = None
        self._scheduler: Scheduler | None = None
        self._watcher: Pid | None = None
        self._closing: asyncio.Task[None] | None = None
        self._backlogs: dict[Backlog, None] = {}
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._pending: dict[Future[Any], None] = {}

    # --- start and end

    def open_on(self, scheduler: Scheduler) -> None:
        """Begin to open, and settle ``opened`` later."""
        self._scheduler = scheduler
        self.context = scheduler.context
        self.call_soon(self._start_task, partial(self._open, scheduler), self.opened)

    async def _open(self, scheduler: Scheduler) -> None:
        self._thread = threading.current_thread()
        self._thread_id = threading.get_ident()
        self.endpoint = await Endpoint.open(self.scope)
        self.services = self.endpoint.services
        self.outbox = Outbox(scheduler)
        if OUTBOXES not in scheduler.node_local:
            outboxes = scheduler.node_local.setdefault(OUTBOXES, set())
            finish_before_stop(lambda: not any(each.steps for each in outboxes))
        scheduler.node_local[OUTBOXES].add(self.outbox)
        watcher = scheduler.spawn(forever(), label=f"Bus({self.scope!r})")
        at_end(watcher, self, self._on_node_end)
        self._watcher = watcher
        self.is_open = True

    def close(self) -> None:
        """Begin to close, and settle ``closed`` later. Idempotent."""
        if self.error is not None and self.release is None:
            settle(self.closed, [])
        else:
            self.opened.add_done_callback(lambda _: self.call_soon(self._begin_close))

    def _begin_close(self) -> None:
        if self._closing is None:
            self._closing = self.loop.create_task(self._close())
            self._closing.add_done_callback(self._on_closed)

    async def _close(self) -> None:
        unreached = []
        try:
            if self.is_open:
                await self.services.close()  # first, because their functions may still publish
                self.outbox.refuse(self.failure or UsageError(CLOSED))
                await wait_until(lambda: not self.outbox.steps, self._shutdown_s)
                if self.outbox.steps:
                    unreached.append("a slow subscriber")
                if self.failure is not None:
                    self._close_backlogs()
                await self.endpoint.close()
        finally:
            self._end()
            self._leave_node()
            if self.release is not None:
                unreached += await self.release()
        settle(self.closed, unreached)

    def _on_closed(self, task: asyncio.Task[None]) -> None:
        self._end()
        if task.cancelled():
            settle(self.closed, [])
        else:
            settle(self.closed, [], task.exception())

    def _leave_node(self) -> None:
        for task in list(self._tasks):
            task.cancel()
        watcher = self._watcher
        self._watcher = None
        if self._scheduler is not None and watcher is not None:
            self._scheduler.node_local[OUTBOXES].discard(self.outbox)
            self._scheduler.exit(watcher, watcher, Shutdown("the bus is closed"))

    def _on_node_end(self, _: Pid) -> None:
        if self.error is None:
            self.note_node_end()
            self._end()

    def note_node_end(self) -> None:
        """Let its readers raise at its end, which the program has not asked for."""
        if self.error is None:
            self.failure = self._node_ended()

    def _node_ended(self) -> Exception:
        return NoConnectionError(f"the bus {self.scope!r}", "its node or the node's event loop has stopped")

    def _end(self) -> None:
        if self.error is not None:
            return
        self.error = self.failure or UsageError(CLOSED)
        if self.is_open:
            self.is_open = False
            lost_count = self.outbox.abandon(self.error)
            if lost_count:
                log.warning("Bus(%r) has ended before %d messages were sent", self.scope, lost_count)
        self._close_backlogs()
        for future in [self.opened, *self._pending]:
            settle(future, error=copy(self.error))
        for request in list(self.requests):
            request.abandon(copy(self.error))
        for wake in list(self._waiters):
            wake()

    def _close_backlogs(self) -> None:
        for backlog in list(self._backlogs):
            backlog.close(self.failure)

    def check(self) -> None:
        """End it if its loop or its node has gone without notice."""
        has_no_thread = self._thread is not None and not self._thread.is_alive()
        if self.loop.is_closed() or has_no_thread:
            self.note_node_end()
            self._end()
            settle(self.closed, [])
        elif self._scheduler is not None and self._scheduler.has_left and self._closing is None:
            self.note_node_end()
            self._end()

    def disown(self) -> None:
        """In a forked child. Touch nothing that has a lock, which a thread of the parent may have held."""
        self.is_open = False
        self.is_inherited = True
        self.error = UsageError("this belongs to the parent process: subscribe or serve again after the fork")

    # --- work

    def unretain(self, topic: str) -> Future[None] | None:
        return self.outbox.put(self.endpoint.unretain, (topic,), confirm=True)

    def submit(self, work: Callable[[], Coroutine[Any, Any, T]]) -> Future[T]:
        """Run ``work`` on the node, after all that was published before. Cancelling the future cancels it."""
        future: Future[T] = self._new_future()
        try:
            queued = self.outbox.put(self._start_task, (work, future))
        except BaseException:
            future.cancel()
            raise
        if queued is not None:
            future.add_done_callback(lambda _: queued.cancel())
        return future

    def clean_up(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Future[None]:
        """Run ``work`` without waiting for a busy link. It cannot be cancelled, and the session's end replaces it."""
        done: Future[None] = SharedFuture()

        def on_done(future: Future[None]) -> None:
            if self.error is None:
                settle(done, error=future.exception())
            settle(done)

        def start(future: Future[None]) -> None:
            self.outbox.flush()
            self._start_task(work, future)

        if self.error is None:
            future = self._new_future()
            future.add_done_callback(on_done)
            self.call_soon(start, future)
        if self.error is not None:
            settle(done)
        return done

    async def serve(
        self,
        name: str,
        function: Callable[..., object],
        concurrency: int,
        origin: Origin | None,
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> Server:
        server = await self.services.serve(name, function, concurrency=concurrency, loop=loop)
        self.has_state = True
        if origin is not None:
            await replace_earlier(server, origin)
        return server

    async def subscribe(self, backlog: Backlog) -> None:
        self._backlogs[backlog] = None
        await self.endpoint.subscribe(backlog)

    async def unsubscribe(self, backlog: Backlog) -> None:
        if backlog in self._backlogs:
            await self.endpoint.unsubscribe(backlog)
            self._backlogs.pop(backlog, None)

    def _new_future(self) -> Future[Any]:
        future: Future[Any] = SharedFuture()
        self._pending[future] = None
        future.add_done_callback(self._pending.pop)
        return future

    def create_task(
        self, work: Coroutine[Any, Any, T], on_done: Callable[[Any, BaseException | None], None]
    ) -> asyncio.Task[T]:
        """On the loop: start a task that ends with the session. ``on_done`` gets its result and its error."""

        def on_task_done(task: asyncio.Task[T]) -> None:
            del self._tasks[task]
            if task.cancelled():
                on_done(None, self._node_ended())
            elif task.exception() is not None:
                on_done(None, task.exception())
            else:
                on_done(task.result(), None)

        task = self.loop.create_task(work, context=self.context.copy())
        self._tasks[task] = None
        task.add_done_callback(on_task_done)
        return task

    def _start_task(self, work: Callable[[], Coroutine[Any, Any, T]], future: Future[T]) -> None:
        def on_future_done(_: object) -> None:
            if future.cancelled():
                self.call_soon(task.cancel)

        if future.done():
            return
        task = self.create_task(work(), partial(settle, future))
        future.add_done_callback(on_future_done)

    def call_soon(self, function: Callable[..., object], *arguments: Any) -> None:
        context = None
        if self._scheduler is not None:
            context = self._scheduler.context.copy()
        try:
            if asyncio._get_running_loop() is self.loop:
                self.loop.call_soon(function, *arguments, context=context)
            else:
                self.loop.call_soon_threadsafe(function, *arguments, context=context)
        except RuntimeError:
            if not self.loop.is_closed():
                raise
            self.check()

    # --- waiting

    @contextmanager
    def calling_at_end(self, wake: Callable[[], None]) -> Iterator[None]:
        """Call ``wake`` if the session ends during the block. Then raise its failure, if any."""
        self._waiters.append(wake)
        try:
            if self.error is not None:
                wake()
            yield
        finally:
            self._waiters.remove(wake)
        if self.failure is not None:
            raise copy(self.failure)

    def periodic_check(self) -> Callable[[], None] | None:
        """Return what the caller has to call now and then while it waits."""
        if self._is_virtual or (self.release is not None and asyncio._get_running_loop() is self.loop):
            return None
        return self.check

    def is_serving_caller(self) -> bool:
        """Return whether its close waits for the caller, who therefore cannot wait for that."""
        return self.is_open and self.services.is_calling()

    def check_may_block(self) -> None:
        """Raise UsageError in the thread of the loop. Only the test kit runs its loop during a wait."""
        if self._is_virtual:
            return
        if asyncio._get_running_loop() is None and self._thread_id != threading.get_ident():
            return
        is_paused = self.is_open and not self.loop.is_running() and not self.loop.is_closed()
        if asyncio._get_running_loop() is self.loop or (is_paused and self._thread is threading.current_thread()):
            raise UsageError(OWN_LOOP)

    def wait_for(self, future: Future[Any], limit_s: float = inf) -> bool:
        """Block until the future is done, and return whether it is."""
        waiter = ThreadWaiter()
        future.add_done_callback(waiter.wake)
        return waiter.wait(limit_s, self.periodic_check())

    async def until_done(self, future: Future[Any], limit_s: float = inf) -> bool:
        """``wait_for`` on any loop."""
        waiter = TaskWaiter()
        future.add_done_callback(waiter.wake)
        return await waiter.wait(limit_s, self.periodic_check())

    def result(self, future: Future[T]) -> T:
        """Block for the result. Ctrl-C cancels the future."""
        try:
            self.wait_for(future)
            return future.result()
        finally:
            future.cancel()
            del future  # its error refers to this frame, and that cycle would keep the caller's message alive

    async def outcome(self, future: Future[T]) -> T:
        """``result`` on any loop."""
        try:
            await self.until_done(future)
            return future.result()
        finally:
            future.cancel()
            del future
