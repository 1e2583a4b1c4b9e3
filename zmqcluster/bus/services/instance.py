"""One instance of a service: a server that queues requests, and runs up to ``concurrency`` of them at a time.

    call with the encoded arguments ──> queue ──> a task or thread ──> the encoded result, or a RemoteError's fields
    a probe ──────────────────────────> its load, at once
    a ticket ─────────────────────────> an offer, when it has room: see ``Offers``
    a withdrawal, or a lost node ─────> their requests leave the queue; a cancellable function is cancelled

Invariant: a request that fails with ``Overloaded``, ``NoProcessError`` or ``LinkBusy`` did not run, and never will.
Rules: each request is a deferred reply, which is what the drain of groups waits for. A task or thread that has finished
one takes the next. The queue is in native/bus/services.pxi.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from zmqcluster.bus.failure_log import FailureLog
from zmqcluster.bus.handlers.server_method import ServerMethod
from zmqcluster.bus.services.function import OUTCOMES, Outcome, ServiceFunction
from zmqcluster.bus.services.tickets import TICKET, UPDATE, Demand, LineId
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.core import (
    HANDED_BACK,
    LOAD_PROBE,
    PREFETCH_S,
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
from zmqcluster.errors import CallTimeout, ClusterError, NoProcessError, Overloaded, Refusal, RemoteError, UsageError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.runtime.current_node import node
from zmqcluster.support.frozen import mutable

# --- ``Occupancy``: what keeps the server behind a served method busy, other than the requests of that service.
#
# The instance of the service sees only its own requests. Its server also takes calls, casts, publications and stored
# messages, and a request waits behind those in the server's mailbox.
#
# A server that is merely busy ranks behind free ones, but still gets requests, because all servers may be busy all the
# time. Once a request has expired there, the server is *blocked*, and gets none until it reads its mailbox again.

PING = "$get_statistics"  # every server answers this system call in its turn, and runs no code of the user for it


class Occupancy:
    """It is used only on the node's loop. ``on_unblocked`` is called when a blocked server has answered or ended."""

    def __init__(self, method: ServerMethod, on_unblocked: Callable[[], None]) -> None:
        self._dest = method.dest
        self._on_unblocked = on_unblocked
        self._scheduler = current_scheduler()
        self._context = self._scheduler.context.copy()
        self._ping: Call | None = None

    @property
    def is_blocked(self) -> bool:
        return self._ping is not None

    def work_ahead(self) -> tuple[bool, int]:
        """Return whether the server is inside an async method, and the length of its mailbox, if it is on this node."""
        pid = self._scheduler.whereis(self._dest) if type(self._dest) is str else self._dest
        if type(pid) is not Pid or pid.node != self._scheduler.node:
            return False, 0
        return self._scheduler.waiting_at(pid) is not None, self._scheduler.mailbox_length(pid)

    def on_request_expired(self) -> None:
        if self._ping is None:
            with suppress(ClusterError):  # the server is gone, so its requests are handed back
                self._ping = self._scheduler.call_internal(self._dest, (), None, PING)
                self._ping.add_done_callback(self._on_ping_done, context=self._context)

    def close(self) -> None:
        if self._ping is not None:
            self._ping.cancel()

    def _on_ping_done(self, ping: Call) -> None:
        self._ping = None
        if not ping.cancelled():
            ping.exception()  # an error also ends the wait, and is not to be logged
            self._on_unblocked()


# --- An instance's offers of room to the callers whose requests wait, the oldest first. tickets.py has the protocol.
#
# A *ticket* is a call that says how many requests wait in the *line* of one
# caller. The instance replies with the number that it takes, and *holds* that room for a short time.
#
# Its *room* is its free concurrency, and as many further requests as it finishes within its ``Prefetch``. Requests may
# still get stuck in its queue: a function takes longer than expected, two callers find it free at once, or it was the
# only instance. It *hands them back*, and they wait at their callers.
#
# Invariant: a request that is handed back has left the queue, and has not begun.

PREFETCH_COUNT_MAX = 1_000
ROUND_TRIP_S_MAX = 0.5  # an offer without an answer by then went to a frozen caller
STUCK_S = 2 * PREFETCH_S
BLOCKED_S = 3_600.0  # as the duration of a request, so that any other instance has a shorter wait
RECHECK_S = 0.1  # for another instance, while stuck requests cannot move


@mutable
class WaitingTicket:
    call: Call
    demand: Demand
    since_s: float  # when its oldest request began to wait, by this node's clock


@mutable
class HeldRoom:
    count: int
    expiry: asyncio.TimerHandle


class Prefetch:
    """How much work may wait in the queue. It grows if the callers are distant, for which it times some offers."""

    def __init__(self) -> None:
        self.work_s = PREFETCH_S
        self._round_trips_s = deque([0.0], maxlen=4)
        self._timed_line: LineId | None = None
        self._offered_s = 0.0

    def on_offer(self, line: LineId, now_s: float) -> None:
        if self._timed_line is None or now_s - self._offered_s > ROUND_TRIP_S_MAX:
            self._timed_line = line
            self._offered_s = now_s

    def on_answer(self, line: LineId, now_s: float) -> None:
        if line == self._timed_line and now_s - self._offered_s <= ROUND_TRIP_S_MAX:
            self._timed_line = None
            self._round_trips_s.append(now_s - self._offered_s)
            self.work_s = max(PREFETCH_S, 2 * min(self._round_trips_s))


class Offers:
    """It is used only on the node's loop.

    ``other_instances`` returns the rest of the group. ``method`` is given if a server of this instance alone answers.
    """

    def __init__(
        self, queue: ServiceQueue, other_instances: Callable[[], list[Pid]], method: ServerMethod | None
    ) -> None:
        self.tickets: dict[LineId, WaitingTicket] = {}  # by waiting line
        self._queue = queue
        self._other_instances = other_instances
        self._occupancy = None if method is None else Occupancy(method, self.offer_room)
        scheduler = current_scheduler()
        self._loop = scheduler.loop
        self._context = scheduler.context.copy()
        self._holds: dict[LineId, HeldRoom] = {}
        self._prefetch = Prefetch()
        self._next_check: asyncio.TimerHandle | None = None

    def load(self) -> tuple[int, int, float]:
        """Return the answer to a probe. It shows a long wait to a request that would overtake a ticket."""
        count, concurrency, duration_s = self._own_load()
        if count == 0 and self._occupancy is not None:
            is_inside_method, count = self._occupancy.work_ahead()
            if is_inside_method:  # nobody knows for how long
                count += concurrency
                duration_s = max(duration_s, STUCK_S * concurrency)
        if self.tickets:
            return max(count, concurrency) + len(self.tickets), concurrency, max(duration_s, STUCK_S * concurrency)
        return count, concurrency, duration_s

    def share_count(self) -> int:
        """In any thread: return this instance's share of the requests that wait at callers."""
        return sum(ticket.demand.share_count for ticket in self.tickets.copy().values())

    def on_request_expired(self) -> None:
        if self._occupancy is not None:
            self._occupancy.on_request_expired()

    def close(self) -> None:
        self.tickets.clear()
        if self._occupancy is not None:
            self._occupancy.close()
        for line in list(self._holds):
            self._end_hold(line)
        if self._next_check is not None:
            self._next_check.cancel()

    # --- tickets

    def on_ticket(self, line: LineId, demand: Demand, call: Call) -> None:
        self._forget(line)
        self.tickets[line] = WaitingTicket(call, demand, self._loop.time() - demand.age_s)
        self.offer_room()

    def on_update(self, line: LineId, demand: Demand) -> None:
        if demand.requests_count == 0:
            self._forget(line)
            self.offer_room()
        elif line in self.tickets:
            self.tickets[line].demand = demand
            self.tickets[line].since_s = self._loop.time() - demand.age_s

    def on_node_down(self, node: str) -> None:
        for line in [*self.tickets, *self._holds]:
            if line.node == node:
                self._forget(line)
        self.offer_room()

    def _forget(self, line: LineId) -> None:
        self._prefetch.on_answer(line, self._loop.time())
        if line in self._holds:
            self._end_hold(line)
        if line in self.tickets:
            self.tickets.pop(line).call.reply(0)

    # --- offers

    def offer_room(self) -> None:
        while self.tickets:
            room_count = self._room_count()
            if room_count <= 0:
                return
            line = min(self.tickets, key=lambda each: self.tickets[each].since_s)
            ticket = self.tickets.pop(line)
            count = min(room_count, ticket.demand.requests_count)
            expiry = self._loop.call_later(ticket.demand.hold_s, self._on_hold_expired, line, context=self._context)
            self._holds[line] = HeldRoom(count, expiry)
            self._prefetch.on_offer(line, self._loop.time())
            ticket.call.reply(count)

    def _own_load(self) -> tuple[int, int, float]:
        count, concurrency, duration_s = self._queue.load()
        for hold in self._holds.values():
            count += hold.count
        if not self._queue.has_finished_any:  # no prefetch until the function has shown that it is quick
            duration_s = max(duration_s, STUCK_S * concurrency)
        if self._occupancy is not None and self._occupancy.is_blocked:
            return count + concurrency, concurrency, BLOCKED_S
        return count, concurrency, duration_s

    def _room_count(self) -> int:
        count, concurrency, duration_s = self._own_load()
        prefetch_count = self._prefetch.work_s * concurrency / duration_s if duration_s > 0 else inf
        return concurrency + int(min(prefetch_count, PREFETCH_COUNT_MAX)) - count

    def _end_hold(self, line: LineId) -> None:
        self._holds.pop(line).expiry.cancel()

    def _on_hold_expired(self, line: LineId) -> None:
        self._end_hold(line)
        self.offer_room()

    # --- stuck requests

    def watch_queue(self) -> None:
        """Requests are in the queue: check it until it is empty."""
        if self._next_check is None:
            self._next_check = self._loop.call_later(STUCK_S, self._check_queue, context=self._context)

    def _check_queue(self) -> None:
        self._next_check = None
        pause_s = PREFETCH_S
        if self._queue.longest_wait_s() >= 2 * self._prefetch.work_s:
            if self._other_instances():
                self._hand_back()
            else:
                pause_s = RECHECK_S
        self.offer_room()
        if len(self._queue):
            self._next_check = self._loop.call_later(pause_s, self._check_queue, context=self._context)

    def _hand_back(self) -> None:
        for caller in self._queue.clear():
            caller.reply(HANDED_BACK)
        self._queue.sweep()  # sets the timer for the deadlines of the running requests again


# --- The instance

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
        """For runtime/metrics.py. The buckets of the durations are named by their index."""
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
