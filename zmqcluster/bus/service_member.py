"""One member of a service: a server that queues requests, and runs up to ``concurrency`` of them at a time.

    call with the encoded arguments ──> queue ──> a task or thread ──> the encoded result, or a RemoteError's fields
    a probe ──────────────────────────> its load, at once

Invariant: a request that fails with ``Overloaded``, ``NoProcessError`` or ``LinkBusy`` did not run, and never will.
Rules: each request is a deferred reply, which is what the drain of groups waits for. A task or thread that has finished
one takes the next. The queue is in native/bus/service_queue.pxi.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from zmqcluster.bus.service_function import OUTCOMES, Outcome, ServiceFunction
from zmqcluster.core import (
    LOAD_PROBE,
    Call,
    NoReply,
    QueuedRequest,
    ServiceQueue,
    ServiceTask,
    at_end,
    current_scheduler,
    never_pause,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import NoProcessError
from zmqcluster.ids import Pid
from zmqcluster.node_log import RateLimit
from zmqcluster.otp.server.system_server import SystemServer

__all__ = ["ServiceMember"]

log = logging.getLogger("zmqcluster.bus")

WAITING_MAX = 10_000
WAITING_BYTES_MAX = 64 * 1024 * 1024
NO_REPLY = NoReply()


class ServiceMember(SystemServer):
    """Answers requests with ``function``."""

    _sheds_load = True
    _starts_spans = True  # around the function, and not around ``handle_call``

    def init(self, function: ServiceFunction) -> None:
        never_pause()  # a caller that reads no replies must not delay the others
        self.failed_count = 0
        self._function = function
        self._scheduler = current_scheduler()
        self._loop = self._scheduler.loop
        self._context = self._scheduler.context.copy()
        self._queue = ServiceQueue(
            self._scheduler,
            function.name,
            function.concurrency,
            waiting_max=WAITING_MAX,
            waiting_bytes_max=WAITING_BYTES_MAX,
            on_released=self._start_waiting,
            call_on_loop=self._call_on_loop,
        )
        self._tasks: dict[asyncio.Task[None], ServiceTask] = {}
        self._replies: list[tuple[Call, Outcome]] = []  # of threads, until the loop takes them
        self._replies_lock = threading.Lock()
        self._has_ended = False
        self._logged = RateLimit()
        at_end(current_pid(), "service", self._on_end)

    def handle_call(self, request: Any, caller: Call) -> Any:
        if self._queue.add(caller):
            return NO_REPLY
        if type(request) is str and request == LOAD_PROBE:
            return self._queue.load()
        return super().handle_call(request, caller)

    @property
    def queue(self) -> ServiceQueue:
        """For monitoring/traffic, which reads its counts."""
        return self._queue

    def runner_of(self, request: QueuedRequest) -> object:
        """Return the coroutine, or the ident of the thread, in which the function handles a running request."""
        for task, work in self._tasks.items():
            if work.request is request:
                return self._function.calls_on_other_loop.get(task) or task.get_coro()
        return request.thread

    def refuse_waiting(self) -> None:
        """Send the callers whose requests have not begun to other members."""
        for caller in self._queue.clear():
            caller.fail(NoProcessError(self._function.name))

    def _on_end(self, _: Pid) -> None:
        self._has_ended = True
        self._queue.clear()
        for task in self._tasks:
            task.cancel()
        self._function.close()

    # --- running requests

    def _start_waiting(self) -> None:
        """One task or thread gets a head start, because it may be enough for a quick function."""
        if self._start_next() and len(self._queue):
            self._loop.call_soon(self._start_all, context=self._context)

    def _start_all(self) -> None:
        while self._start_next():
            pass

    def _start_next(self) -> bool:
        request = self._queue.take()
        if request is None:
            return False
        if self._function.is_async or self._scheduler.virtual:
            self._start_task(request, None)
            return True
        try:
            self._function.threads.start(partial(self._run_in_thread, request))
        except RuntimeError as error:  # no thread can start
            self._fail(request, error)
        return True

    def _run_in_thread(self, request: QueuedRequest | None) -> None:
        while request is not None and not self._loop.is_closed():
            request.thread = threading.get_ident()
            result = self._function.call_in_thread(request)
            if not isinstance(result, OUTCOMES):
                self._call_on_loop(self._start_task, request, result)
                return
            self._queue.finish(request)
            with self._replies_lock:
                self._replies.append((request.caller, result))
                is_first = len(self._replies) == 1
            if is_first:
                self._call_on_loop(self._take_replies)
            request = self._queue.take()

    def _take_replies(self) -> None:
        """The later ones wait for the loop's next iteration, behind what their functions have published."""
        with self._replies_lock:
            first, *later = self._replies
            self._replies.clear()
        if later:
            self._loop.call_soon(self._reply_to_each, later, context=self._context)
        self._reply(*first)

    def _reply_to_each(self, replies: list[tuple[Call, Outcome]]) -> None:
        for caller, outcome in replies:
            self._reply(caller, outcome)

    def _call_on_loop(self, function: Callable[..., None], *arguments: Any) -> None:
        with suppress(RuntimeError):  # the loop is closed, so the callers have lost this node
            self._loop.call_soon_threadsafe(function, *arguments, context=self._context)

    def _start_task(self, request: QueuedRequest, begun: Awaitable[Any] | None) -> None:
        if not self._has_ended:
            work = ServiceTask(self._queue, request)
            task = self._loop.create_task(self._run_in_task(work, begun), context=self._function.context.copy())
            self._tasks[task] = work
            task.add_done_callback(self._on_task_done, context=self._context)

    async def _run_in_task(self, work: ServiceTask, begun: Awaitable[Any] | None) -> None:
        if asyncio.current_task() not in self._tasks:  # an eager task: ``_start_all`` would never let the loop run
            await asyncio.sleep(0)
        await work.run(self._function, begun, self._reply)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        request = self._tasks.pop(task).request
        self._function.calls_on_other_loop.pop(task, None)
        try:
            task.result()
        except (Exception, asyncio.CancelledError) as error:  # it was cancelled, or had no thread or loop to run on
            if request is not None:
                self._fail(request, error)
            elif not task.cancelled():
                raise
        finally:
            self._start_waiting()

    def _fail(self, request: QueuedRequest, error: BaseException) -> None:
        self._queue.finish(request)
        self._reply(request.caller, self._function.failure(error))

    def _reply(self, caller: Call, outcome: Outcome) -> None:
        if self._has_ended:  # the caller knows
            return
        if isinstance(outcome, bytes):
            caller.reply(outcome)
            return
        self.failed_count += 1
        caller.reply(outcome.args)
        if self._logged.allows(outcome.kind, int(self._loop.time() * 1000)):
            log.warning("service %r: a request failed with %s: %.200r", self._function.name, outcome.kind, outcome.text)
