"""``Callback``: calls a program's functions in the background, one at a time, as ``serve`` calls its function.

A plain function runs in a thread, and an async one on an event loop. Each call begins with the same context variables.

Invariant: whatever a function raises, also SystemExit, is logged, and does not reach the code that has called it.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import logging
import threading
import time
from collections.abc import Callable
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.bus.portal import Portal
from zmqcluster.core import THREAD_POOL, current_scheduler
from zmqcluster.daemon_threads import DaemonThreads, wait_in_virtual_time
from zmqcluster.node_log import RateLimit

__all__ = ["Callback", "Running"]

log = logging.getLogger("zmqcluster.bus")

TRACEBACKS_MAX = 10  # in a minute. The first failure of each class is logged beyond that

RUNNING_CALLBACK: ContextVar[Callback | None] = ContextVar("zmqcluster.callback", default=None)


class Running(NamedTuple):
    """A call that has not returned."""

    began_s: float  # by ``Callback.clock``
    runner: int | asyncio.Task[Any] | None  # the identifier of its thread, or its task


class Callback:
    """It is made on the node's loop. ``name`` is for the log, as in "the handler of 'orders'".

    Attributes:
        loop: where async functions run; by default the node's.
        context: the variables with which each call begins.
        running: None between two calls.
        longest_s: of the calls that have ended; None before the first.
    """

    def __init__(self, name: str, portal: Portal, loop: asyncio.AbstractEventLoop | None) -> None:
        self._scheduler = current_scheduler()
        self.name = name
        self.loop = loop or self._scheduler.loop
        self.context = self._scheduler.context.copy()
        self.context.run(RUNNING_CALLBACK.set, self)
        self.threads = DaemonThreads(1, "zmqcluster-handler")
        self.clock = self._scheduler.loop.time if self._scheduler.virtual else time.monotonic  # for any thread
        self.running: Running | None = None
        self.longest_s: float | None = None
        self.failed_count = 0
        self._portal = portal
        self._logged = RateLimit(keys_max=TRACEBACKS_MAX)
        self._logged_classes = RateLimit(keys_max=TRACEBACKS_MAX)
        self._unlogged_count = 0

    def is_calling(self) -> bool:
        """In any thread: return whether the caller runs within one of its functions."""
        return RUNNING_CALLBACK.get() is self

    def close(self) -> None:
        """Let the thread end after its work."""
        self.threads.shutdown()
        self._log_unlogged()

    async def run(self, function: Callable[..., object], *arguments: object) -> None:
        """On any loop: call ``function`` where it belongs, and wait for its end."""
        if inspect.iscoroutinefunction(function):
            call = asyncio.wrap_future(self.start_on_loop(partial(function, *arguments)))
            try:
                await asyncio.wait([call])
            finally:
                call.cancel()
            return
        calling = self.threads.submit(self.call_in_thread, function, *arguments)
        if self._scheduler.virtual:
            await wait_in_virtual_time(calling)
        else:
            await asyncio.wrap_future(calling)

    def call_in_thread(self, function: Callable[..., object], *arguments: object) -> None:
        """In one of ``threads``: call ``function``, and wait for the awaitable that it may return."""
        work = partial(self.context.copy().run, function, *arguments)
        pool = self._scheduler.node_local.get(THREAD_POOL)
        began_s = self.clock()
        self.running = Running(began_s, threading.get_ident())
        try:
            result = work() if pool is None else pool.call_through(work)  # that manages Django's connections
            if result is not None and inspect.isawaitable(result):
                self._portal.wait_for(self.start_on_loop(lambda: result))
        except BaseException as error:
            self._log_failure(error)
        finally:
            self._on_call_ended(began_s)

    async def await_call(self, function: Callable[..., object], *arguments: object) -> None:
        """In a task on ``loop``: call ``function`` there, and await its result. That task's cancellation is raised."""
        task = asyncio.current_task()
        began_s = self.clock()
        self.running = Running(began_s, task)
        try:
            result = function(*arguments)
            if inspect.isawaitable(result):
                await result
        except (GeneratorExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling():
                raise
            self._log_failure(error)
        finally:
            self._on_call_ended(began_s)

    def start_on_loop(self, function: Callable[[], object]) -> concurrent.futures.Future[None]:
        """In any thread: start a task for ``await_call``."""
        return self.task_context().run(asyncio.run_coroutine_threadsafe, self.await_call(function), self.loop)

    def task_context(self) -> Context:
        """Return the variables for a task on ``loop``. The node's are only for its own loop and threads."""
        if self.loop is self._scheduler.loop:
            return self.context.copy()
        context = Context()
        context.run(RUNNING_CALLBACK.set, self)
        return context

    def _on_call_ended(self, began_s: float) -> None:
        self.running = None
        duration_s = self.clock() - began_s
        if self.longest_s is None or duration_s > self.longest_s:
            self.longest_s = duration_s

    def _log_failure(self, error: BaseException) -> None:
        self.failed_count += 1
        now_ms = int(time.monotonic() * 1000)
        is_new_class = self._logged_classes.allows(type(error).__qualname__, now_ms)
        if self._logged.allows(self.failed_count, now_ms) or is_new_class:
            self._log_unlogged()
            log.error("%s has raised an exception, and continues", self.name, exc_info=error)
        else:
            self._unlogged_count += 1

    def _log_unlogged(self) -> None:
        count = self._unlogged_count
        self._unlogged_count = 0
        if count:
            log.error("%s has raised %d more exceptions, which were not logged", self.name, count)
