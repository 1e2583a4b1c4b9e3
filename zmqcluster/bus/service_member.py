"""One member of a service: a server that queues requests, and runs up to ``concurrency`` of them at a time.

    call with the encoded arguments ──> queue ──> a task or thread ──> the encoded result, or a RemoteError's fields
    call with LOAD ───────────────────> the fields of a Load, at once

Invariant: a request that fails with ``Overloaded``, ``NoProcessError`` or ``LinkBusy`` did not run, and never will.
Rules: each request is a deferred reply, which is what the drain of groups waits for. It begins only after the turn in
which it has arrived, so that it does not overtake messages. A task or thread that has finished one takes the next.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from math import inf
from typing import Any

from zmqcluster.bus.service_balancer import LOAD
from zmqcluster.bus.service_function import OUTCOMES, Outcome, ServiceFunction
from zmqcluster.bus.service_queue import Request, ServiceQueue
from zmqcluster.core import Call, NoReply, at_end, current_scheduler, never_pause, time_left_s
from zmqcluster.core import self as current_pid
from zmqcluster.errors import CallTimeout, NoProcessError, Overloaded
from zmqcluster.ids import Pid
from zmqcluster.node_log import RateLimit
from zmqcluster.otp.server.system_server import SystemServer

__all__ = ["ServiceMember"]

log = logging.getLogger("zmqcluster.bus")

TASK_S_MAX = 0.001  # an older task takes no further request, so that the loop sends the replies
EXPIRY_S_MIN = 0.02  # between two searches for expired requests
NO_REPLY = NoReply()


class ServiceMember(SystemServer):
    """Answers requests with ``function``."""

    _sheds_load = True

    def init(self, function: ServiceFunction) -> None:
        never_pause()  # a caller that reads no replies must not delay the others
        self.failed_count = 0
        self._function = function
        self._scheduler = current_scheduler()
        self._loop = self._scheduler.loop
        self._context = self._scheduler.context.copy()
        self._now_s = self._loop.time if current_scheduler().virtual else time.monotonic  # uvloop caches its clock
        self._queue = ServiceQueue(
            function.concurrency,
            self._now_s,
            on_late=partial(self._call_on_loop, self._time_out),
            on_no_room=partial(self._call_on_loop, Call.refuse_as_busy),
        )
        self._tasks: dict[asyncio.Task[None], Request | None] = {}  # with the request that each has to answer
        self._is_dispatching = False
        self._expiry: asyncio.TimerHandle | None = None
        self._expiry_s = inf
        self._has_ended = False
        self._logged = RateLimit()
        at_end(current_pid(), "service", self._on_end)

    def handle_call(self, request: Any, caller: Call) -> Any:
        if type(request) is not tuple:
            if type(request) is str and request == LOAD:
                return self._queue.load()
            return super().handle_call(request, caller)
        for argument in request:
            if type(argument) is not bytes:
                return super().handle_call(request, caller)
        left_s = time_left_s()
        deadline_s = inf
        if left_s is not None:
            deadline_s = self._now_s() + left_s
        if not self._queue.add(caller, request, deadline_s):
            caller.fail(Overloaded(self._function.name, left_s, len(self._queue.waiting), "its queue is full"))
            return NO_REPLY
        if deadline_s + EXPIRY_S_MIN < self._expiry_s:
            self._expire_at(deadline_s)
        if not self._is_dispatching:
            self._is_dispatching = True
            self._loop.call_soon(self._dispatch, context=self._context)
        return NO_REPLY

    @property
    def waiting_count(self) -> int:
        return len(self._queue.waiting)

    def refuse_waiting(self) -> None:
        """Send the callers whose requests have not begun to other members."""
        for caller in self._queue.remove_due(inf):
            caller.fail(NoProcessError(self._function.name))

    def _on_end(self, _: Pid) -> None:
        self._has_ended = True
        self._queue.remove_due(inf)
        self._expire_at(inf)
        for task in self._tasks:
            task.cancel()
        self._function.close()

    # --- deadlines

    def _expire_at(self, deadline_s: float) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry_s = deadline_s
        if deadline_s < inf:
            delay_s = max(deadline_s - self._now_s(), EXPIRY_S_MIN)
            self._expiry = self._loop.call_later(delay_s, self._expire, context=self._context)

    def _expire(self) -> None:
        for caller in self._queue.remove_due(self._now_s()):
            self._time_out(caller)
        self._expire_at(self._queue.next_deadline_s())

    def _time_out(self, caller: Call) -> None:
        caller.fail(CallTimeout(self._function.name, 0.0))

    # --- running requests

    def _dispatch(self) -> None:
        self._is_dispatching = False
        self._queue.release()
        self._start_waiting()

    def _start_waiting(self) -> None:
        """One task or thread gets a head start, because it may be enough for a quick function."""
        if self._start_next() and self._queue.waiting:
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

    def _run_in_thread(self, request: Request | None) -> None:
        while request is not None and not self._loop.is_closed():
            result = self._function.call_in_thread(request.arguments)
            if not isinstance(result, OUTCOMES):
                self._call_on_loop(self._start_task, request, result)
                return
            self._queue.finish(request)
            self._call_on_loop(self._reply, request.caller, result)
            request = self._queue.take()

    def _call_on_loop(self, function: Callable[..., None], *arguments: Any) -> None:
        with suppress(RuntimeError):  # the loop is closed, so the callers have lost this node
            self._loop.call_soon_threadsafe(function, *arguments, context=self._context)

    def _start_task(self, request: Request, begun: Awaitable[Any] | None) -> None:
        if not self._has_ended:
            task = self._loop.create_task(self._run_in_task(begun), context=self._function.context.copy())
            self._tasks[task] = request
            task.add_done_callback(self._on_task_done, context=self._context)

    async def _run_in_task(self, begun: Awaitable[Any] | None) -> None:
        function = self._function
        task = asyncio.current_task()
        assert task is not None
        if task not in self._tasks:  # the loop starts its tasks eagerly
            await asyncio.sleep(0)
        request = self._tasks[task]
        until_s = self._now_s() + TASK_S_MAX
        while request is not None:
            outcome = await function.run(request.arguments, begun)
            self._queue.finish(request)
            self._tasks[task] = None
            self._reply(request.caller, outcome)
            is_unchanged = not task.cancelling() and copy_context() == function.context
            if not (function.is_async and is_unchanged and self._now_s() < until_s):
                return
            request = self._queue.take()
            self._tasks[task] = request

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        request = self._tasks.pop(task)
        try:
            task.result()
        except (Exception, asyncio.CancelledError) as error:  # it was cancelled, or had no thread or loop to run on
            if request is not None:
                self._fail(request, error)
            elif not task.cancelled():
                raise
        finally:
            self._start_waiting()

    def _fail(self, request: Request, error: BaseException) -> None:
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
        if self._logged.allows(outcome.kind, int(self._now_s() * 1000)):
            log.warning("service %r: a request failed with %s: %.200r", self._function.name, outcome.kind, outcome.text)
