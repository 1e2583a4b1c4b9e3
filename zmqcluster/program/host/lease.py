"""``Lease``: one node on an event loop, from its start until it is released and has stopped."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context

from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.runtime.lifecycle.shutdown import ShutdownTime, checked_shutdown_s


class Lease:
    """``run(lease)`` starts a node, awaits ``lease.until_released()``, and stops it. Other methods are for any thread.

    Attributes:
        gives_way: returns whether it may be stopped, so that a node can start in another thread.
        loop: None until the host's thread has made it.
        ended: done when ``run`` has ended, with its exception; or when the host has given up on it.
        time: on the loop, the deadline of the stop. ``run`` begins it.
    """

    time: ShutdownTime

    def __init__(
        self,
        run: Callable[[Lease], Awaitable[None]],
        shutdown_s: float,
        *,
        is_of_bus: bool,
        gives_way: Callable[[], bool] = lambda: False,
    ) -> None:
        self.gives_way = gives_way
        self.shutdown_s = checked_shutdown_s(shutdown_s)
        self.is_of_bus = is_of_bus
        self.is_released = False
        self.loop: asyncio.AbstractEventLoop | None = None
        self.ended: Future[None] = SharedFuture()
        self._run = run
        self._released = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def is_cancelled(self) -> bool:
        return self._task is not None and self._task.cancelling() > 0

    def begin_on(self, loop: asyncio.AbstractEventLoop) -> None:
        """Raises RuntimeError if the loop is closed. Idempotent."""
        self.loop = loop
        loop.call_soon_threadsafe(self._create_task, loop, context=Context())  # not the context of the first caller

    def release(self) -> None:
        """Ask the node to stop. Idempotent."""
        self.is_released = True
        if self.loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(self._released.set, context=Context())

    async def until_released(self) -> None:
        if not self.is_released:
            await self._released.wait()

    def _create_task(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._task is not None:
            return
        self._task = loop.create_task(self._run_in_time(), name="zmqcluster-node")
        self._task.add_done_callback(self._on_task_done)

    async def _run_in_time(self) -> None:
        self.time = ShutdownTime(self.shutdown_s)
        await self._run(self)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if task.cancelled():
            settle(self.ended)
        else:
            settle(self.ended, error=task.exception())
