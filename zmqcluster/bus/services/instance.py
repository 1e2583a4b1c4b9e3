"""One instance of a service: a server that queues requests, and runs up to ``concurrency`` of them at a time.

    call with the encoded arguments ──> queue ──> a task or thread ──> the encoded result, or a RemoteError's fields
    a probe ──────────────────────────> its load, at once
    a ticket ─────────────────────────> an offer, when it has room: see offers.py
    a withdrawal, or a lost node ─────> their requests leave the queue; a cancellable function is cancelled

Invariant: a request that fails with ``Overloaded``, ``NoProcessError`` or ``LinkBusy`` did not run, and never will.
Rules: each request is a deferred reply, which is what the drain of groups waits for. A task or thread that has finished
one takes the next. The queue is in native/bus/service_queue.pxi.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from zmqcluster.bus.failure_log import FailureLog
from zmqcluster.bus.services.function import OUTCOMES, Outcome, ServiceFunction
from zmqcluster.bus.services.offers import Offers
from zmqcluster.bus.services.tickets import TICKET, UPDATE, Demand, LineId
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.core import (
    LOAD_PROBE,
    STREAM,
    WITHDRAWAL,
    Call,
    NoReply,
    QueuedRequest,
    ServiceQueue,
    ServiceTask,
    at_end,
    call_and_send,
    current_scheduler,
    never_pause,
    reply_directly,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import CallTimeout, NoProcessError, Overloaded, Refusal, RemoteError, UsageError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.runtime.current_node import node

WAITING_MAX = 10_000
WAITING_BYTES_MAX = 64 * 1024 * 1024
NO_REPLY = NoReply()
USE_STREAM = (
    "the service {0!r} is a generator, so the request did not run: write `with bus.stream({0!r}, ...) as items:`"
)
USE_REQUEST = (
    "the service {0!r} is no generator, so it did not run: write `bus.request({0!r}, ...)`. If its function returns an "
    "iterator, let the function `yield` the items instead"
)
OLD_READER = "it runs a later release, whose streams zmqcluster 0.10 cannot read, so upgrade this program"


def _other_instances(groups: Groups, name: str, instance: Pid) -> list[Pid]:
    try:
        return [each for each in groups.get_members(name) if each != instance]
    except UsageError:  # the node stops, and its groups have ended first
        return []


class ServiceInstance(SystemServer):
    """Answers requests with ``function``."""

    _sheds_load = True
    _starts_spans = True  # around the function, and not around ``handle_call``

    def init(self, function: ServiceFunction, groups: Groups) -> None:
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
            on_abandoned=self._cancel if function.is_cancellable else None,
        )
        other_instances = partial(_other_instances, groups, function.name, current_pid())
        self._offers = Offers(self._queue, other_instances, function.own_server)
        self._tasks: dict[asyncio.Task[None], ServiceTask] = {}
        self._replies: list[tuple[Call, Outcome]] = []  # of threads, until the loop takes them
        self._replies_lock = threading.Lock()
        self._has_ended = False
        self._refuses_all = False
        self._has_ended_streams = False
        self._cancelled: set[Call] = set()  # until their tasks have ended
        self._log = FailureLog(function.name, self._loop)
        node().monitor_sessions(current_pid(), "all")
        at_end(current_pid(), "service", self._on_end)

    def handle_call(self, request: Any, caller: Call) -> Any:
        if self._function.takes_requests and self._queue.add(caller):
            return NO_REPLY
        if type(request) is str and request == LOAD_PROBE:
            return self._offers.load()
        match request:
            case (str() as word, *_) if word == STREAM and self._add_stream(caller):
                return NO_REPLY
            case (str() as word, int() as number) if word == WITHDRAWAL and 0 <= number < 2**64:
                return self._queue.withdraw(caller, number)
            case (str() as word, str() as name, int() as number, *demand) if word == TICKET:
                self._offers.on_ticket(LineId(name, number), Demand(*demand), caller)
                return NO_REPLY
            case (str() as word, str() as name, int() as number, *demand) if word == UPDATE:
                return self._offers.on_update(LineId(name, number), Demand(*demand))
            case (Pid(), *_):  # how 0.10 asks for a stream. After this error, such a caller tries the other instances
                caller.fail(Overloaded(self._function.name, None, len(self._queue), OLD_READER))
                return NO_REPLY
            case () | (bytes(), *_) if not self._function.takes_requests:
                raise Refusal(UsageError(USE_STREAM.format(self._function.name)))
            case _:
                return super().handle_call(request, caller)

    def _add_stream(self, caller: Call) -> bool:
        """Return False if the request is malformed."""
        if not self._function.takes_streams:
            raise Refusal(UsageError(USE_REQUEST.format(self._function.name)))
        if self._has_ended_streams:
            caller.fail(NoProcessError(self._function.name))
            return True
        return self._queue.add(caller, is_stream=True)

    def handle_info(self, message: Any) -> None:
        if isinstance(message, NodeDown):
            self._queue.sweep()
            self._offers.on_node_down(message.node)
        elif not isinstance(message, NodeUp):
            super().handle_info(message)

    def counts(self) -> dict[str | int, float]:
        """For runtime/totals.py. The buckets of the durations are named by their index."""
        buckets, total_s = self._queue.durations()
        counts: dict[str | int, float] = {"failed": self.failed_count, "total_s": total_s}
        counts.update(enumerate(buckets))
        return counts

    @property
    def queue(self) -> ServiceQueue:
        """For tools/monitoring/traffic, which reads its counts."""
        return self._queue

    def waiting_count(self) -> int:
        """In any thread: return the requests in its queue, and its share of those that wait at their callers."""
        return len(self._queue) + self._offers.share_count()

    def runner_of(self, request: QueuedRequest) -> object:
        """Return the coroutine, or the ident of the thread, in which the function handles a running request."""
        for task, work in self._tasks.items():
            if work.request is request:
                return self._function.runners.get(task) or task.get_coro()
        return request.thread

    def refuse_waiting(self) -> None:
        """Send the callers whose requests have not begun to other instances."""
        for caller in self._queue.clear():
            caller.fail(NoProcessError(self._function.name))

    def refuse_all(self) -> None:
        """As ``refuse_waiting``, also for the requests that are still on their way."""
        self._refuses_all = True
        self.refuse_waiting()

    def end_streams(self) -> bool:
        """End the streams, and return whether there are any. Each request stays open until its generator is closed."""
        self._has_ended_streams = True
        writers = [each.writer for each in self._queue.running_requests() if each.writer is not None]
        if writers:
            self.refuse_waiting()  # or they would begin in place of these
        for writer in writers:
            writer.cut_off(is_step_awaited=True)
        return bool(writers)

    def _on_end(self, _: Pid) -> None:
        self._has_ended = True
        self._queue.clear()
        self._offers.close()
        for task in self._tasks:
            task.cancel()
        self._function.close()
        self._log.report_left_out()

    # --- running requests

    def _start_waiting(self) -> None:
        """One task or thread gets a head start, because it may be enough for a quick function."""
        if self._refuses_all:
            self.refuse_waiting()
        has_started = self._start_next()
        if len(self._queue):
            self._offers.watch_queue()
            if has_started:
                self._loop.call_soon(self._start_all, context=self._context)
        if self._offers.tickets:
            self._offers.offer_room()

    def _start_all(self) -> None:
        while self._start_next():
            pass

    def _start_next(self) -> bool:
        request = self._queue.take()
        if request is None:
            return False
        if self._function.begins_in_task or self._scheduler.virtual:
            self._start_task(request, None)
            return True
        if self._queue.hand_over(request):
            return True
        try:
            self._function.runner.threads.start(partial(self._run_in_thread, request))
        except RuntimeError as error:  # no thread can start
            self._fail(request, error)
        return True

    def _run_in_thread(self, request: QueuedRequest | None) -> None:
        while request is not None and not self._loop.is_closed():
            request.begin_in_thread()
            result = self._function.call_in_thread(request)
            if not isinstance(result, OUTCOMES):
                self._call_on_loop(self._start_task, request, result)
                return
            self._queue.finish(request)
            self._reply_from_thread(request.caller, result)
            request = self._queue.take_or_linger()

    def _reply_from_thread(self, caller: Call, outcome: Outcome) -> None:
        is_alone = not (self._replies or len(self._queue) or self._offers.tickets)
        if is_alone and reply_directly(caller, outcome):
            return
        with self._replies_lock:
            self._replies.append((caller, outcome))
            is_first = len(self._replies) == 1
        if is_first:
            self._call_on_loop(self._take_replies)

    def _take_replies(self) -> None:
        """The later ones wait for the loop's next iteration, behind what their functions have published."""
        with self._replies_lock:
            first, *later = self._replies
            self._replies.clear()
        if later:
            self._loop.call_soon(self._reply_to_each, later, context=self._context)
        if later or self._offers.tickets:  # more may follow in the same frame
            self._reply(*first)
        else:
            call_and_send(self._scheduler, self._reply, *first)
        if self._offers.tickets:
            self._offers.offer_room()

    def _reply_to_each(self, replies: list[tuple[Call, Outcome]]) -> None:
        for caller, outcome in replies:
            self._reply(caller, outcome)

    def _call_on_loop(self, function: Callable[..., None], *arguments: Any) -> None:
        try:
            self._loop.call_soon_threadsafe(function, *arguments, context=self._context)
        except RuntimeError:  # the loop is closed, so the callers have lost this node
            return

    def _start_task(self, request: QueuedRequest, begun: Awaitable[Any] | None) -> None:
        if not self._has_ended:
            work = ServiceTask(self._queue, request)
            task = self._loop.create_task(self._run_in_task(work, begun), context=self._function.context.copy())
            self._tasks[task] = work
            if self._function.is_cancellable and request.writer is None:  # it may be cancelled before it begins
                self._function.cancellable_tasks[request] = task
            task.add_done_callback(self._on_task_done, context=self._context)
            if request.is_abandoned:  # while a thread has called a wrapper of the async function
                self._loop.call_soon(self._cancel, request, context=self._context)

    def _cancel(self, request: QueuedRequest) -> None:
        task = self._function.cancellable_tasks.get(request)
        if task is not None and request.caller not in self._cancelled:
            self._cancelled.add(request.caller)
            task.add_done_callback(lambda _: self._cancelled.remove(request.caller), context=self._context)
            task.cancel()

    async def _run_in_task(self, work: ServiceTask, begun: Awaitable[Any] | None) -> None:
        if asyncio.current_task() not in self._tasks:  # an eager task: ``_start_all`` would never let the loop run
            await asyncio.sleep(0)
        await work.run(self._function, begun, self._reply)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        request = self._tasks.pop(task).request
        self._function.runners.pop(task, None)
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
        self._function.cancellable_tasks.pop(request, None)
        self._queue.finish(request)
        self._reply(request.caller, self._function.failure(error))

    def _reply(self, caller: Call, outcome: Outcome) -> None:
        if self._has_ended:  # the caller knows
            return
        if isinstance(outcome, bytes):
            caller.reply(outcome)
            return
        if not isinstance(outcome, RemoteError):
            if isinstance(outcome, CallTimeout):
                self._offers.on_request_expired()
            caller.fail(outcome)
            return
        if caller in self._cancelled and outcome.kind == "CancelledError":
            self._queue.time_out(caller)
            return
        self.failed_count += 1
        caller.reply(outcome.args)
        if outcome not in self._function.declared_failures:
            self._log.add(outcome)
