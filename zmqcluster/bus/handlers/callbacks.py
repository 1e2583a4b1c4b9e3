"""``BusCallback``: calls a program's functions in the background, one at a time, as ``serve`` calls its function.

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
import traceback
from collections.abc import Callable
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.bus.failure_log import FailureLimit
from zmqcluster.bus.portal import Portal
from zmqcluster.core import THREAD_POOL, current_scheduler
from zmqcluster.support.daemon_threads import DaemonThreads, wait_in_virtual_time
from zmqcluster.support.secret_text import masked_text

__all__ = ["BusCallback", "Running"]

log = logging.getLogger("zmqcluster.bus")

REPEATS_MAX = 5  # the tracebacks of one kind and line that are logged in a minute
FAILED = "%s has raised an exception, and continues"
FAILED_WITH_TRACE = f"{FAILED}\n%s"

RUNNING_CALL: ContextVar[Running | None] = ContextVar("zmqcluster.callback", default=None)


class Running(NamedTuple):
    """A call that has not returned."""

    began_s: float  # by ``BusCallback.clock``
    runner: int | asyncio.Task[Any] | None  # the identifier of its thread, or its task


class BusCallback:
    """It is made on the node's loop. ``name`` is for the log, as in "the handler of 'orders'".

    Attributes:
        loop: where async functions run; by default the node's.
        running: None between two calls.
        longest_s: of the calls that have ended; None before the first.
    """

    def __init__(self, name: str, portal: Portal, loop: asyncio.AbstractEventLoop | None) -> None:
        self._scheduler = current_scheduler()
        self.name = name
        self.loop = loop or self._scheduler.loop
        self._context = self._scheduler.context.copy()
        self.threads = DaemonThreads(1, "zmqcluster-handler")
        self.clock = self._scheduler.loop.time if self._scheduler.virtual else time.monotonic  # for any thread
        self.running: Running | None = None
        self.longest_s: float | None = None
        self.failed_count = 0
        self._portal = portal
        self._failures = FailureLimit(name, REPEATS_MAX, self._scheduler.loop)

    def is_calling(self) -> bool:
        """In any thread: return whether the caller is part of the running call, as a task of an earlier one is not."""
        call = RUNNING_CALL.get()
        return call is not None and call is self.running

    def close(self) -> None:
        """On the node's loop: let the thread end after its work."""
        self.threads.shutdown()
        self._failures.report_left_out()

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
        context = self._context.copy()
        work = partial(context.run, function, *arguments)
        pool = self._scheduler.node_local.get(THREAD_POOL)
        began_s = self.clock()
        self.running = Running(began_s, threading.get_ident())
        context.run(RUNNING_CALL.set, self.running)
        try:
            result = work() if pool is None else pool.call_through(work)  # that manages Django's connections
            if result is not None and inspect.isawaitable(result):
                self._portal.wait_for(self.start_on_loop(lambda: result))
        except BaseException as error:
            self._log_failure(error)
        finally:
            self.on_call_ended(began_s)

    async def await_call(self, function: Callable[..., object], *arguments: object) -> None:
        """In a task on ``loop``: call ``function`` there, and await its result. That task's cancellation is raised."""
        task = asyncio.current_task()
        began_s = self.clock()
        self.running = Running(began_s, task)
        token = RUNNING_CALL.set(self.running)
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
            self.on_call_ended(began_s)
        RUNNING_CALL.reset(token)  # an exception that is passed on ends the task, and so its variables

    def start_on_loop(self, function: Callable[[], object]) -> concurrent.futures.Future[None]:
        """In any thread: start a task for ``await_call``."""
        return self.task_context().run(asyncio.run_coroutine_threadsafe, self.await_call(function), self.loop)

    def task_context(self) -> Context:
        """Return the variables for a task on ``loop``. The node's are only for its own loop and threads."""
        return self._context.copy() if self.loop is self._scheduler.loop else Context()

    def on_call_ended(self, began_s: float) -> None:
        self.running = None
        duration_s = self.clock() - began_s
        if self.longest_s is None or duration_s > self.longest_s:
            self.longest_s = duration_s

    def _log_failure(self, error: BaseException) -> None:
        self.failed_count += 1
        *_, (frame, line) = traceback.walk_tb(error.__traceback__)
        if not self._failures.allows((type(error).__qualname__, frame.f_code.co_filename, line)):
            return
        trace = "".join(traceback.format_exception(error)).rstrip()
        masked = masked_text(trace)
        if masked == trace:  # then tools such as Sentry may have the exception itself
            log.error(FAILED, self.name, exc_info=error)
        else:
            log.error(FAILED_WITH_TRACE, self.name, masked)
