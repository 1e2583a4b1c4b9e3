"""The reader's end of a stream: opens it, and asks its source for one batch at a time.

The reader iterates over a ``Stream``. That is no generator, which ``break`` would leave to a finalizer task.
Invariant: the iteration ends without an error only after the generator has returned, or after ``aclose``.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from zmqcluster.core import Down, Process, Scheduler, current_scheduler
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    NoConnectionError,
    NoProcessError,
    ServerExited,
    UsageError,
)
from zmqcluster.exits import NoConnection, NoProcess, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.streams.source import CLOSE, NEXT
from zmqcluster.runtime.introspection import has_exception
from zmqcluster.runtime.process import exit, monitor, receive, set_label, spawn
from zmqcluster.support.constants import CLEANUP_S_MAX

CLOSED = Shutdown("the stream was closed")


class Reading(ABC):
    """The requests of one reader to the source of its stream. ``timeout_s`` limits the wait for each batch."""

    def __init__(self, name: str, timeout_s: float | None) -> None:
        self.name = name
        self._timeout_s = timeout_s
        self._items: deque[Any] = deque()
        self._scheduler: Scheduler | None = None  # set while the stand-in runs
        self._stand_in: Pid | None = None
        self._source: Pid | None = None
        self._source_exit: Any = NoProcess()  # the reason, once the stand-in has seen it
        self._task: Any = None  # the task or process that has read last
        self._is_waiting = False
        self._is_complete = False
        self._broken_by = ""

    async def next(self) -> Any:
        if self._is_waiting:
            raise UsageError(f"the stream {self.name} is being read by another task: give each reader its own")
        if not self._is_complete and not self._broken_by:
            self._watch(asyncio.current_task())
        if not self._items and not self._is_complete:
            await self._fetch()
        if not self._items:
            raise StopAsyncIteration
        return self._items.popleft()

    def take_arrived(self) -> list[Any]:
        items = list(self._items)
        self._items.clear()
        return items

    async def _fetch(self) -> None:
        if self._broken_by:
            raise UsageError(
                f"the stream {self.name} was ended by {self._broken_by}, and cannot be resumed: call the method again. "
                "To wait with a timeout and keep the stream, use asyncio.wait on a task that reads the next item"
            )
        self._is_waiting = True
        try:
            source = self._source or await self._open()
            items, is_last = await self._next_batch(source)
        except BaseException as error:
            self._break(type(error).__name__)
            if self._is_complete and isinstance(error, ClusterError):
                return  # another task has called ``aclose``
            raise
        finally:
            self._is_waiting = False
        if not self._is_complete:
            self._items.extend(items)
        if is_last:
            self._is_complete = True
            self._release()

    async def _open(self) -> Pid:
        self._scheduler = current_scheduler()
        self._stand_in = stand_in = spawn(self._stand_in_for_reader)
        self._source = source = await self._start_source(stand_in)
        return source

    @abstractmethod
    async def _start_source(self, stand_in: Pid) -> Pid:
        """Return a new source, whose Pid ``stand_in`` must get too."""

    async def _stand_in_for_reader(self) -> None:
        set_label(f"reader of the stream {self.name}")
        monitor(await receive(Pid))
        self._source_exit = (await receive(Down)).reason

    async def _next_batch(self, source: Pid) -> tuple[list[Any], bool]:
        if self._is_complete:  # the stream was closed while it was being opened
            return [], True
        try:
            batch: tuple[list[Any], bool] = await current_scheduler().call(source, NEXT, self._timeout_s)
        except (NoProcessError, ServerExited, CallTimeout) as error:
            if error.args[:1] != (source,):  # an error of the generator
                raise
            raise self._about_stream(error, source) from None
        return batch

    def _about_stream(self, error: Exception, source: Pid) -> Exception:
        """Return the error of a call to the source, in terms that the reader knows."""
        whom = f"the stream {self.name} on {source.node}"
        if isinstance(error, CallTimeout):
            return CallTimeout(whom, error.timeout_s)
        reason = error.reason if isinstance(error, ServerExited) else self._source_exit
        if isinstance(reason, NoConnection):
            return NoConnectionError(source.node, f"it was lost during the stream {self.name}")
        return ServerExited(whom, reason)

    # --- the end

    def _watch(self, task: Any) -> None:
        """Watch for the failure of the reading task, whose traceback may keep the stream referenced."""
        if task is not self._task:
            if self._task is not None:
                self._task.remove_done_callback(self._on_task_done)
            self._task = task
            if task is not None:
                task.add_done_callback(self._on_task_done, context=current_scheduler().context.copy())

    def _on_task_done(self, task: Any) -> None:
        # A task that has returned may have read one item for another one.
        has_failed = (isinstance(task, Process) and task.id) or task.cancelled() or has_exception(task)
        if has_failed and task is self._task:
            self._break("the end of its reader")

    def _break(self, cause: str) -> None:
        self._broken_by = self._broken_by or cause
        self._release()

    def _release(self) -> None:
        self._watch(None)
        scheduler, self._scheduler = self._scheduler, None
        if scheduler is not None and self._stand_in is not None and scheduler.is_alive(self._stand_in):
            exit(self._stand_in, CLOSED)

    def close_soon(self) -> None:
        """Stop the generator. Safe in a finalizer, which may run in any thread, and in the middle of any code."""
        if (scheduler := self._scheduler) is not None:
            with suppress(RuntimeError):  # the loop is closed, and the stand-in has ended with it
                scheduler.loop.call_soon_threadsafe(self._release, context=scheduler.context.copy())

    async def aclose(self) -> None:
        source = None if self._is_complete or self._broken_by else self._source
        self._is_complete = True
        self._items.clear()
        try:
            if source is not None:
                with suppress(ClusterError):  # the source exits instead of replying, or is gone already
                    await current_scheduler().call(source, CLOSE, CLEANUP_S_MAX)
        finally:
            self._release()


class Stream[T](AsyncIterator[T]):
    """An async iterator over the items of one call of a ``@stream`` method.

    The generator is stopped when this object is closed or no longer referenced, when a read is cancelled or times out,
    and when the task or process that reads it fails.
    """

    __slots__ = ("_reading",)

    def __init__(self, reading: Reading) -> None:
        self._reading = reading  # does not refer to this object, so ``break`` frees it

    async def __anext__(self) -> T:
        """Return the next item. Raises as a call does, also after the first item."""
        item: T = await self._reading.next()
        return item

    def _take_arrived(self) -> list[T]:
        """Return the next items that need no wait, for a reader that passes them all on."""
        return self._reading.take_arrived()

    async def aclose(self) -> None:
        """Stop the stream's generator, and wait for its cleanup if its node is reachable."""
        await self._reading.aclose()

    def __del__(self) -> None:
        self._reading.close_soon()

    def __repr__(self) -> str:
        return f"<Stream {self._reading.name}>"

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __await__(self):
            call = f"server.{self._reading.name}(...)"
            raise UsageError(
                f"{self._reading.name} is a stream: write `async for item in {call}`, "
                f"or `[item async for item in {call}]`. It has not run"
            )

        __iter__ = __await__
