"""Runs the generator of one stream. A *step* takes its next item, and encodes that.

Invariant: all steps and the close run one after another, in one thread or one task, and with one context. So a
generator may hold a lock, a database cursor or a context variable across its ``yield``.
Rule: ``next_item`` raises nothing. It returns None after the last item, and ``error`` is what the generator raised.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from functools import partial
from math import inf
from queue import SimpleQueue
from typing import Any, Self

from zmqcluster.bus.handlers.runner import result_of_thread
from zmqcluster.bus.services.item_queue import ItemQueue
from zmqcluster.core import THREAD_POOL, ThreadReader, current_scheduler
from zmqcluster.errors import FrameTooLarge
from zmqcluster.native.codec import encode_result
from zmqcluster.otp.streams.source import BUFFERED_BYTES_MAX, Source
from zmqcluster.program.host.futures import settle
from zmqcluster.support.constants import MESSAGE_BYTES_MAX
from zmqcluster.support.daemon_threads import perform
from zmqcluster.support.system.threads import Thread

__all__ = ["GENERATOR_THREAD", "GeneratorReader", "StreamThread", "TaskSteps", "ThreadSteps"]


ITEM_BYTES_MAX = MESSAGE_BYTES_MAX - 2 * BUFFERED_BYTES_MAX  # it shares a message with the items before it
STEP_GRACE_S = 1.0  # for a generator that has run ahead of its reader, perhaps into its ``finally``
CHECK_S = 0.5  # a plain generator that waits for a topic looks this often whether its reader has left
END = object()


def _encoded(item: object) -> bytes:
    payload = encode_result(item)
    if len(payload) > ITEM_BYTES_MAX:
        raise FrameTooLarge(len(payload), ITEM_BYTES_MAX)
    return payload


class StreamThread:
    """The thread of one stream. It makes ``call``, and then runs the generator if that is plain.

    All of its work is one function for the node's thread pool, so it keeps the same connections of Django throughout.

    Attributes:
        called: the outcome of ``call``.
        ended: done after ``end``, when the work is finished and the connections are returned.
    """

    def __init__(self, call: Callable[[], Any], context: Context) -> None:
        self.context = context
        self._work: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self.called = self.submit(call)
        self.ended: Future[None] = Future()
        self.ended.add_done_callback(lambda ended: settle(self.called, error=ended.exception()))  # if it never began
        run: Callable[[], None] = partial(context.run, self._run)
        if (pool := current_scheduler().node_local.get(THREAD_POOL)) is not None:
            run = partial(pool.call_through, run)
        Thread(target=perform, args=(self.ended, run), name="zmqcluster-stream", daemon=True).start()

    def submit[T](self, function: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        self._work.put(partial(perform, future, function))
        return future

    def end(self) -> None:
        """Let it end after its work."""
        self._work.put(None)

    def _run(self) -> None:
        while (work := self._work.get()) is not None:
            work()


class ThreadSteps:
    """The steps of a plain generator. The close waits for the one that runs, unless that waits for a topic."""

    def __init__(self, generator: Iterator[Any], source: Source, thread: StreamThread) -> None:
        self.error: BaseException | None = None
        self._generator = generator
        self._thread = thread
        self._items = ItemQueue(source)
        self._is_closing = False
        self._abandoned = threading.Event()
        self._loop = current_scheduler().loop

    async def next_item(self) -> bytes | None:
        if (arrival := self._items.expect_item(self._start_run)) is not None:
            await result_of_thread(arrival)
        return self._items.take()

    def close(self, is_step_awaited: bool) -> None:
        self._is_closing = True
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_later(STEP_GRACE_S, self._abandoned.set)
        self._thread.submit(self._close)
        self._thread.end()

    async def until_closed(self) -> None:
        await result_of_thread(self._thread.ended)

    def _start_run(self) -> None:
        self._thread.submit(self._run)

    def _run(self) -> None:
        continues = True
        while continues and not self._is_closing:
            continues = self._items.put(self._step())

    def _step(self) -> bytes | None:
        GENERATOR_THREAD.abandoned = self._abandoned
        try:
            item = next(self._generator, END)
            return None if item is END else _encoded(item)
        except BaseException as error:
            if not (self._abandoned.is_set() and isinstance(error, GeneratorExit)):
                self.error = error
            return None
        finally:
            GENERATOR_THREAD.abandoned = None

    def _close(self) -> None:
        try:
            close = getattr(self._generator, "close", None)  # a decorator may have returned a list
            if close is not None:
                close()
        except BaseException as error:
            self.error = self.error or error


class GeneratorThread(threading.local):
    """``abandoned`` is set when nobody wants the step that this thread runs. It is None outside of a step."""

    abandoned: threading.Event | None = None


GENERATOR_THREAD = GeneratorThread()


class GeneratorReader:
    """``ThreadReader`` for a plain generator that reads a subscription.

    The next ``yield`` never comes while the generator waits for a quiet topic. So once its stream is abandoned, that
    wait raises GeneratorExit. A wait with a timeout first gets all of its time, because it may be part of a cleanup.
    """

    def __init__(self, reader: ThreadReader) -> None:
        self._reader = reader

    def __iter__(self) -> Self:
        self._reader.block.backlog.on_loop(self)
        return self

    def __next__(self) -> Any:
        return self.read(inf)

    def read(self, timeout_s: float) -> Any:
        if timeout_s < inf:
            try:
                return self._reader.read(timeout_s)
            except TimeoutError:
                _exit_if_abandoned()
                raise
        while True:
            _exit_if_abandoned()
            try:
                return self._reader.read(CHECK_S)
            except TimeoutError as error:
                if error.args != self._reader.block.timeout(CHECK_S).args:  # ``on_lagged`` has raised it
                    raise


def _exit_if_abandoned() -> None:
    """Only once, so that the generator's ``finally`` may read again."""
    abandoned = GENERATOR_THREAD.abandoned
    if abandoned is not None and abandoned.is_set():
        GENERATOR_THREAD.abandoned = None
        raise GeneratorExit


class TaskSteps:
    """The steps of an async generator, on ``loop``.

    The close cancels the step that runs: at once if the reader was waiting for it, and otherwise after a grace period.
    Nothing tells whether that step awaits the next item or is already in the generator's ``finally``.
    """

    def __init__(
        self, generator: AsyncGenerator[Any], source: Source, loop: asyncio.AbstractEventLoop, context: Context
    ) -> None:
        self.error: BaseException | None = None
        self._generator = generator
        self._loop = loop
        # These three are used only on ``loop``.
        self._may_run = asyncio.Event()
        self._stepping: asyncio.Task[Any] | None = None  # the task, during a step
        self._is_closing = False
        self._items = ItemQueue(source)
        self.coroutine = self._run()
        self._ended = asyncio.wrap_future(context.run(asyncio.run_coroutine_threadsafe, self.coroutine, loop))

    async def next_item(self) -> bytes | None:
        if (arrival := self._items.expect_item(self._start_run)) is not None:
            await asyncio.wait([asyncio.wrap_future(arrival), self._ended], return_when=asyncio.FIRST_COMPLETED)
        if self._items:
            return self._items.take()
        return self._ended.result()  # raises if the task was cancelled before it began

    def close(self, is_step_awaited: bool) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._begin_close, is_step_awaited)

    async def until_closed(self) -> None:
        if not self._loop.is_closed():
            await asyncio.shield(self._ended)

    def _start_run(self) -> None:
        self._loop.call_soon_threadsafe(self._may_run.set)

    def _begin_close(self, is_step_awaited: bool) -> None:
        self._is_closing = True
        self._may_run.set()
        if is_step_awaited and not self._items:  # otherwise the reader has waited for an earlier step
            self._cancel_step()
        elif self._stepping is not None:
            self._loop.call_later(STEP_GRACE_S, self._cancel_step)

    def _cancel_step(self) -> None:
        if self._stepping is not None:
            self._stepping.cancel()

    async def _run(self) -> None:
        try:
            while await self._may_run.wait() and not self._is_closing:
                self._stepping = asyncio.current_task()
                item = await anext(self._generator, END)
                self._stepping = None
                if item is END:
                    break
                if not self._items.put(_encoded(item)) and not self._is_closing:
                    self._may_run.clear()
        except BaseException as error:
            if not (self._is_closing and isinstance(error, asyncio.CancelledError)):
                self.error = error
        self._stepping = None
        try:
            await self._generator.aclose()
        except BaseException as error:
            self.error = self.error or error
