"""``HandlerRunner``: runs the handlers of ``on``, ``serve``, ``consume`` and ``watch_programs``.

A plain handler runs in a thread, and an async handler in a task. Every call starts with the same context variables.
The runner returns a handler's result or raises its error. What either means is up to the caller.
"""

import asyncio
import inspect
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context, ContextVar
from functools import partial
from typing import Any

from zmqcluster.core import THREAD_POOL, current_scheduler
from zmqcluster.support.daemon_threads import DaemonThreads, wait_in_virtual_time


class HandlerRunner:
    """The threads, event loop and context variables of one handler. Create it on the node's loop.

    Attributes:
        loop: Where an async handler runs. Defaults to the node's loop.
        context: The variables for a call in a thread or on the node's loop. Each call gets a copy.
        clock: Returns the node's time in seconds, in any thread.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop | None, threads_count: int, thread_name: str = "zmqcluster-handler"
    ) -> None:
        scheduler = current_scheduler()
        self.loop = loop or scheduler.loop
        self.is_on_node_loop = self.loop is scheduler.loop
        self._new_threads = partial(DaemonThreads, threads_count, thread_name)
        self.threads = self._new_threads()
        self.context = scheduler.context.copy()
        self.clock = scheduler.loop.time if scheduler.virtual else time.monotonic
        self._node_local = scheduler.node_local
        self._task_context = self.context if self.is_on_node_loop else Context()  # the node's are not for other loops

    def set_variable[T](self, variable: ContextVar[T], value: T) -> None:
        """Give ``variable`` this value in all later calls."""
        self.context.run(variable.set, value)
        self._task_context.run(variable.set, value)

    def call_in_thread[T](self, context: Context, function: Callable[..., T], *arguments: object) -> T:
        """In one of ``threads``: call ``function`` with the variables of ``context``."""
        pool = self._node_local.get(THREAD_POOL)
        if pool is None:
            return context.run(function, *arguments)
        result: T = pool.call_through(partial(context.run, function, *arguments))  # manages Django's connections
        return result

    async def run_in_thread[T](self, work: Callable[..., T], *arguments: object) -> T:
        """Run ``work`` in one of ``threads``, and wait for its result."""
        return await result_of_thread(self.threads.submit(work, *arguments))

    def task_context(self) -> Context:
        """Return the variables for a new task on ``loop``."""
        return self._task_context.copy()

    def start_task[T](self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """In any thread: run ``coroutine`` in a new task on ``loop``."""
        return self.task_context().run(asyncio.run_coroutine_threadsafe, coroutine, self.loop)

    def replace_threads(self) -> None:
        """Run later work in new threads, because the present ones may never return."""
        self.threads.shutdown()
        self.threads = self._new_threads()

    def close(self) -> None:
        """Let the threads end after their work."""
        self.threads.shutdown()


async def finished(result: Any) -> Any:
    """Wait for an awaitable or a future that a handler has returned, and for any that this produces in turn."""
    while True:
        result = await (asyncio.wrap_future(result) if isinstance(result, Future) else result)
        if result is None or not (inspect.iscoroutine(result) or isinstance(result, Future | asyncio.Future)):
            return result


async def result_of_thread[T](future: Future[T]) -> T:
    """Wait for a thread on an event loop whose time may be virtual."""
    if not getattr(asyncio.get_running_loop(), "is_virtual", False):
        return await asyncio.wrap_future(future)
    await wait_in_virtual_time(future)
    return future.result()


# --- The errors by which a handler that calls a server's method tells the Bus what became of the call.
#
# They are internal. The cause of each is the error of the call itself.


class HandlerNotStarted(Exception):
    """The server's method did not start, and never will. The request or stored message can safely go elsewhere."""


class HandlerStopped(Exception):
    """The server's supervisor has stopped it during the method, which is no failure of the stored message."""


class RequestExpired(Exception):
    """The method has not replied within the timeout of the request that it handles."""


class ServerFailure(Exception):
    """The server crashed or became unreachable while its method may have been running.

    Attributes:
        pause_s: How long this program must fetch nothing from the stored queue, in seconds. The pause follows only
            a crash that counts towards a restart limit, and keeps a few bad messages from exhausting that limit.
    """

    def __init__(self, text: str, pause_s: float = 0.0) -> None:
        super().__init__(text)
        self.pause_s = pause_s
