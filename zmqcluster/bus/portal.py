"""``Portal``: the way from any thread to the loop of a Bus's node. Callers hand work to it, and wait for the results.

Invariant: each wait ends. When the Bus ends, all that is pending gets its error. The host tells of the end of its
own loop. A loop of the program may be closed without notice, so those who wait outside of it call ``check`` regularly.
Source: the blocking portal of AnyIO, and trio's entry queue.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import Context
from copy import copy
from functools import partial
from math import inf
from typing import Any, TypeVar

from zmqcluster.bus.outbox import Outbox
from zmqcluster.core import PendingRequest, Routes, TaskWaiter, ThreadWaiter
from zmqcluster.errors import NoConnectionError, UsageError
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.current_test import current_test

__all__ = ["OWN_LOOP", "Portal"]

T = TypeVar("T")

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
        requests: those whose callers wait.
        error: once it has ended, what a further use raises.
    """

    def __init__(self, scope: str, check: Callable[[], None]) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.context = Context()
        self.outbox = Outbox()
        self.requests: dict[PendingRequest, None] = {}
        self.error: Exception | None = None
        self._scope = scope
        self._check = check
        self._is_virtual = current_test() is not None  # until the loop is known
        self._is_told_of_end = False  # of its loop
        self._thread: threading.Thread | None = None
        self._waiters: list[Callable[[], None]] = []
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._pending: dict[Future[Any], None] = {}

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
        for future in list(self._pending):
            settle(future, error=copy(error))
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
        if self._thread is not None and not self._thread.is_alive():
            return True
        return self.loop is not None and self.loop.is_closed()

    def node_ended(self) -> Exception:
        return NoConnectionError(f"the bus {self._scope!r}", "its node or the node's event loop has stopped")

    # --- work

    def submit(self, work: Callable[[], Coroutine[Any, Any, T]]) -> Future[T]:
        """Run ``work`` on the node, after all that was published before. Cancelling the future cancels it."""
        future: Future[T] = self._new_future()
        try:
            queued = self.outbox.put(self.start_task, (work, future))
        except BaseException:
            future.cancel()
            raise
        if queued is not None:
            future.add_done_callback(lambda _: queued.cancel())
        return future

    def clean_up(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Future[None]:
        """Run ``work`` without waiting for a busy link. It cannot be cancelled, and the end of the Bus replaces it."""
        done: Future[None] = SharedFuture()

        def on_done(future: Future[None]) -> None:
            if self.error is None:
                settle(done, error=future.exception())
            settle(done)

        def start(future: Future[None]) -> None:
            self.outbox.flush()
            self.start_task(work, future)

        if self.error is None:
            future = self._new_future()
            future.add_done_callback(on_done)
            self.call_soon(start, future)
        if self.error is not None:
            settle(done)
        return done

    def _new_future(self) -> Future[Any]:
        future: Future[Any] = SharedFuture()
        self._pending[future] = None
        future.add_done_callback(self._pending.pop)
        return future

    def create_task(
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

    def start_task(self, work: Callable[[], Coroutine[Any, Any, T]], future: Future[T]) -> None:
        """On the loop: ``create_task`` for a caller that waits for ``future``, and may cancel it."""

        def on_future_done(_: object) -> None:
            if future.cancelled():
                self.call_soon(task.cancel)

        if future.done():
            return
        task = self.create_task(work(), partial(settle, future))
        future.add_done_callback(on_future_done)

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

    @contextmanager
    def calling_at_end(self, wake: Callable[[], None]) -> Iterator[None]:
        """Call ``wake`` if the Bus ends during the block."""
        self._waiters.append(wake)
        try:
            if self.error is not None:
                wake()
            yield
        finally:
            self._waiters.remove(wake)

    @property
    def is_virtual(self) -> bool:
        """Whether its loop is that of the test kit, which runs during a wait."""
        return self._is_virtual

    def check_of_wait(self) -> Callable[[], bool] | None:
        """Return the argument ``check`` of a waiter: see native/bus/waiting.pxi."""
        return None if self._is_virtual else self.check

    def check(self) -> bool:
        """End the Bus if its loop has gone. Return whether a caller that waits has to check again."""
        if self.is_on_loop():
            return False
        self._check()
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
