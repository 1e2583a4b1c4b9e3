"""Calls to a worker: their first try, their retries, the start that they may need, and the handle that makes them.

The *handle* of a worker is what ``workers[key]`` returns. It has the typed methods of the server class.

A *try* is one sending of the call. The compiled core makes the first try if the worker runs and no earlier message
waits for it. ``CallRetries`` makes all other tries:

    it did not run: the worker has ended, or was stale ─────────────────> repeated
    it may have run: its node is lost, or ended the worker ──┬─> repeated, if it counts once or is read-only
                                                             └─> else the error is raised

No retry starts after the timeout of the call, or after Overloaded, because it would add to the load. Only a job's step
waits out Overloaded, which would be saved as its failure. Retries go through the *route* of the worker, this node's
queue for it, which keeps their order.

Without shards, a call that needs a start waits in a start queue of the caller's node, which refuses it if the start
would come too late. A *host* is a node that runs the workers; a *client* runs none.

    a call on a host ─────────────────────────────────> the queue for the worker's node ──> ``ensure``
    a call on a client ──> its one queue ──> a host ──┘

The call is sent after the start, so it has not run if the start is refused, or late.

The package itself calls the worker of a waiting job with ``call_job``: to grant a permit, or to wake the job when
another job has ended. Such a call asks the store before it starts the worker, which may have been forgotten. A wake-up
may be lost, so the waiting job also has a time at which it looks again.
"""

import asyncio
import contextvars
import logging
import math
from asyncio import CancelledError
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.core import (
    SLOW_STARTS_CAUSE,
    STATE_WRITER,
    BoundCall,
    CallMethod,
    CastMethod,
    Scheduler,
    SlotTemplate,
    WorkerMethod,
    WorkerRequest,
    at_end,
    current_scheduler,
    new_pair,
    request_of,
    speed_up_calls,
    with_this_sender,
)
from zmqcluster.durable.jobs.api import JobMethod
from zmqcluster.durable.jobs.handles import BoundJob
from zmqcluster.durable.jobs.host import WAKE
from zmqcluster.durable.jobs.record import JobRecord, checked_records_in
from zmqcluster.durable.jobs.reused_keys import KeyedCall, key_after_reuse
from zmqcluster.durable.jobs.steps import STEPS
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.durable.once.once import FIRST_TRY, RETRY, STEP_RETRY, TOO_LATE, TRY
from zmqcluster.durable.state.agenda import is_misfit_error, misfit, spread_backoff_ms
from zmqcluster.durable.state.peer_requests import ask_any
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.follow.reader import log_properties
from zmqcluster.durable.workers.letters import Enqueue, OnCommit
from zmqcluster.durable.workers.send_queue import (
    CALL_BYTES,
    MAYBE_DONE,
    NOT_DONE,
    PAUSES_S,
    Outgoing,
    bytes_of,
    current_send_queue,
)
from zmqcluster.durable.workers.start_queue import StartQueue, Ticket
from zmqcluster.durable.workers.starter import LayoutChanged, Place, WorkerStarter, WorkerVia, node_at, start_remotely
from zmqcluster.durable.workers.store_news import reported_store_problem
from zmqcluster.durable.workers.waker import WAKERS
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    ConnectionFailed,
    DecodeError,
    KeyReused,
    LinkBusy,
    LocalProtocolError,
    MailboxFull,
    NoConnectionError,
    NoProcessError,
    NoSuchMethod,
    NotSaved,
    Overloaded,
    RemoteBusy,
    RemoteExit,
    ServerExited,
    StartFailed,
    UsageError,
)
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.native.error_copies import CallWithdrawn, NoRoom, RefusedCopy
from zmqcluster.otp import erpc
from zmqcluster.otp.server.handler_calls import CallNotSent, MethodTarget, TimedCall
from zmqcluster.otp.streams.method import BoundStream, StreamMethod
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import let_others_run
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import spawn
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

OTHER_RELEASE = (
    "The arguments fit the method of this program, but the worker runs on {}, whose program is another release. "
    "The method has not run: deploy a new parameter on all nodes before the code that passes it."
)


class WorkerCall:
    """A call method of one worker. ``method`` is bound to its name."""

    __slots__ = ("_lookup_key", "_method", "_starter")

    def __init__(self, starter: WorkerStarter, method: BoundCall[..., Any]) -> None:
        self._starter = starter
        self._method = method
        self._lookup_key = starter.directory_key

    @property
    def called_worker(self) -> Key:
        dest = self._method.dest
        return Key(dest.scope, dest.key)

    def within(self, timeout_s: float | None) -> WorkerCall:
        """Return the same method with another timeout in seconds."""
        return WorkerCall(self._starter, self._method.within(timeout_s))

    def once(self, key: str) -> WorkerCall:
        """Return the same method with an idempotency key: see ``BoundCall.once``."""
        return WorkerCall(self._starter, self._method.once(key))

    @property
    def on_commit(self) -> OnCommit:
        """The same message without a reply, sent exactly once if the running handler's change is committed."""
        method = self._method
        to = new_pair(Key, method.dest.scope, method.dest.key)
        return OnCommit(to, getattr(self._starter.server, method.name), once_key=method.once_key)

    @property
    def enqueue(self) -> Enqueue:
        """The same message without a reply, committed to the worker's inbox from outside a durable server."""
        method = self._method
        to = self.called_worker
        return Enqueue(to, getattr(self._starter.server, method.name), 0.0, method.once_key, method.timeout_s)

    def _bus_target(self) -> MethodTarget:
        starter = self._starter
        return MethodTarget("call", starter.server, self._method.name, self._method, partial(_call_for_bus, starter))

    async def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        """Call the method. If the worker has stopped, start it and retry, unless the call could then run twice."""
        return await call_worker(request_of(self, arguments, keywords))


async def call_worker(request: WorkerRequest) -> Any:
    """Make the tries of a call until it has a reply, or an error that is final.

    Calling a worker's method returns this coroutine. It is a real one, so that tasks, warnings and debuggers treat it
    as any other.
    """
    retries = None if request.find_worker() else CallRetries(request)
    while True:
        try:
            return await (request if retries is None else await retries.send())
        except KeyReused as error:
            if retries is None:
                raise
            retries = await retries.after_reuse(error)
            if retries is None:
                return error.reply
        except (ClusterError, TypeError) as error:
            if retries is None and type(error) is Overloaded:  # in a flood, as little as possible is done for it
                raise
            if type(error) is CallTimeout and not error.store_problem:
                error.with_details(store_problem=reported_store_problem())
            steps = STEPS.get()
            if steps is not None and not steps.attempt.is_over and _is_other_release(request, error):
                await steps.hold(f"it calls {request.starter.kind} {request.method.dest.key!r}: {str(error)!r:.300}")
            retries = retries or CallRetries(request)
            if isinstance(error, RefusedCopy) and isinstance(error, TypeError) and _is_other_release(request, error):
                error.explain(OTHER_RELEASE.format(retries.node or "another node"))
            if not isinstance(error, ClusterError) or not await retries.may_retry(error):
                raise


async def _call_for_bus(
    starter: WorkerStarter,
    method: BoundCall[..., Any],
    arguments: tuple[Any, ...],
    timed: TimedCall | None = None,
    *,
    keywords: dict[str, Any] | None = None,
) -> Any:
    """As ``call_worker``, for a handler of a Bus. Raises CallNotSent if no try has reached the worker.

    Such a call often has no timeout, and the method itself may be what ends the worker. So its retries are limited.
    """
    request = request_of(WorkerCall(starter, method), arguments, keywords or {})
    retries = None if timed is None and request.find_worker() else CallRetries(request)
    interrupted_count = 0
    while True:
        try:
            if retries is None:
                return await request
            sent = await retries.send()
            if timed is not None:
                timed.on_sent(sent)
            return await sent
        except ClusterError as error:
            retries = retries or CallRetries(request)
            is_interrupted = isinstance(error, ServerExited | NoConnectionError)
            interrupted_count += is_interrupted
            if timed is not None:
                if timed.is_over:
                    raise
                timed.on_failed(error, may_have_run=is_interrupted)
            if interrupted_count < BUS_INTERRUPTIONS_MAX and await retries.may_retry(error):
                continue
            if retries.was_never_sent and not isinstance(error, LocalProtocolError):
                raise CallNotSent from error
            raise


def _is_other_release(request: WorkerRequest, error: Exception) -> bool:
    """Whether the worker's node lacks the method, a parameter or a class that this node has."""
    name = request.method.name
    if isinstance(error, NoSuchMethod):
        return error.method == name
    if isinstance(error, DecodeError):
        return error.problem.startswith("unknown tag")
    function = getattr(request.starter.server, name).function
    count = len(request.arguments) - name.startswith("@stream ")  # its first argument is the reader
    return is_misfit_error(error, function) and not misfit(function, count, *request.keywords or ())


call_worker.__qualname__ = "WorkerCall.__call__"  # in warnings, and see jobs/tries.py
speed_up_calls(WorkerCall, call_worker, WorkerVia, STEP)


BUS_INTERRUPTIONS_MAX = 3
ENDED_PAUSE_S = 0.05
REFUSAL_DELAY_S = 0.001  # a caller that retries without a pause must not hold the loop
LAST_REFUSED: NodeKey[int] = NodeKey("workers.last_refused")  # the id of a task or process
NOT_TAKEN = (CallWithdrawn, LinkBusy, MailboxFull, NoRoom, NoSuchMethod)  # as NOT_DONE, but they are not retried
NOT_REPEATED = "It was not retried, because the worker no longer stores replies that old: it could count twice."


class CallRetries:
    """The tries of one call. They continue after the first try of ``request``, if the core has made that."""

    __slots__ = (
        *("_arguments", "_began_s", "_ended", "_is_called", "_keywords", "_method", "_number", "_place", "_stamp"),
        *("_losses_count", "_overloads_count", "_step", "_refused_behind_count", "_starter", "_tries_count", "_unsure"),
    )

    def __init__(self, request: WorkerRequest) -> None:
        method = request.method
        keywords = request.keywords or {}
        queue = current_send_queue()
        began_s = request.began_s
        step = self._step = STEP.get()
        if began_s is None and step is not None:
            method = step.counted(method, request.arguments, keywords)
        self._starter: WorkerStarter = request.starter
        self._method = method
        self._arguments = request.arguments
        self._keywords = keywords
        self._number = next(queue.numbers) if request.number is None else request.number
        self._began_s = current_scheduler().loop.time() if began_s is None else began_s
        self._stamp = 0 if method.once_key is None else queue.next_stamp()
        self._place: Place | None = request.place  # of the last try
        self._is_called = request.place is not None  # the last try got as far as sending
        self._refused_behind_count = request.refused_behind_count
        self._tries_count = 0  # that have failed
        self._losses_count = 0  # of these, the ones that were sent to a node which was then lost
        self._overloads_count = 0  # the ones that were refused as Overloaded
        self._ended: Place | None = None  # the instance that did not run the last try
        self._unsure: ClusterError | None = None  # the error of the first try that may have run

    @property
    def node(self) -> str | None:
        """The node of the last try."""
        return None if self._place is None else node_at(self._place)

    @property
    def was_never_sent(self) -> bool:
        """Whether the last try failed before it reached the worker, and no earlier try may have run."""
        return not self._is_called and self._unsure is None

    async def send(self) -> Any:
        """Send the call when the worker runs and its turn has come. Return what the caller awaits for the reply."""
        if self._tries_count:
            await self._pause()
        via = self._method.dest
        queue = current_send_queue()
        self._is_called = False
        if not self._tries_count and current_scheduler().long_start_queues_count:
            self._admit_start()
        place = self._place = via.whereis()
        is_behind_others = queue.routes and via in queue.routes and not queue.routes[via].is_open(place)
        if self._tries_count or is_behind_others:
            with queue.budget.waiting_call(via, self._size_bytes(), is_in_route=True):
                self._place, call = await self._send_in_turn()
            self._is_called = True
            return call
        if place is None:
            with queue.budget.waiting_call(via, self._size_bytes(), is_in_route=False):
                await start_for_call(self._starter, via.key, self._method.timeout_s)
            place = self._place = via.whereis()
        self._is_called = True
        return self._send_to(place)

    async def may_retry(self, error: ClusterError) -> bool:
        """Return whether to try again after ``error``; if not, the caller gets the error.

        Raises another error in its place if this one would mislead, for example by saying that nothing was done.
        """
        via = self._method.dest
        timeout_s = self._method.timeout_s
        scheduler = current_scheduler()
        unsure = self._unsure
        if isinstance(error, StartFailed) and error.server == self._starter.server.__name__:
            self._is_called = False  # with shards, the call has waited in the mailbox of the failed instance
        # The error is ours if it is about this call, and was not passed on by the worker's handler.
        is_ours = not self._is_called or _is_about(error, via, self._place)
        if isinstance(error, Overloaded) and await self._waits_out(error, is_ours):
            return True
        is_not_done = not self._is_called or isinstance(error, NOT_DONE)
        is_late = timeout_s is not None and scheduler.loop.time() >= self._began_s + timeout_s
        if is_ours and not is_late and self._may_repeat(error):
            self._unsure = unsure or (None if is_not_done else error)
            self._ended = self._place if self._is_called and is_not_done else None
            self._tries_count += 1
            if timeout_s is None and self._is_called and isinstance(error, NoConnectionError):
                self._losses_count += 1
                if self._losses_count > 2:  # the call itself may be killing the nodes, and it has no timeout
                    await asyncio.sleep(spread_backoff_ms(self._losses_count - 1, via.key) / 1000)
            return True
        if not isinstance(error, Overloaded) or self._is_called:
            await let_others_run(scheduler)
        elif _is_refused_again(scheduler):
            await asyncio.sleep(REFUSAL_DELAY_S)
        if unsure is not None and isinstance(error, CallTimeout) and error.server == TOO_LATE:
            unsure.add_note(NOT_REPEATED)
            raise unsure from None
        if unsure is not None and isinstance(error, Overloaded):
            raise CallTimeout(via, timeout_s) from error  # an earlier try may have run
        is_not_taken = isinstance(error, NOT_TAKEN) or (is_ours and is_not_done and not isinstance(error, CallTimeout))
        if unsure is not None and is_not_taken:
            raise unsure from error  # the last error would say that nothing was done
        if is_ours and isinstance(error, NoProcessError):  # there is no time for the retry
            raise CallTimeout(via, timeout_s) from error
        return False

    async def after_reuse(self, error: KeyReused) -> CallRetries | None:
        """Return the tries under a new key, or None if the call gets the stored reply: see ``key_after_reuse``."""
        method = self._method
        if method.once_key is None:
            raise error
        worker = Key(method.dest.scope, method.dest.key)
        call = KeyedCall(worker, method.name, method.once_key, self._arguments, self._keywords)
        key = await key_after_reuse(call, error)
        if key is None:
            return None
        return CallRetries(request_of(WorkerCall(self._starter, method.once(key)), self._arguments, self._keywords))

    async def _waits_out(self, error: Overloaded, is_ours: bool) -> bool:
        """In a job's step, pause after Overloaded. Return whether to try again.

        A handler that has run may pass on the refusal of another server, which is not retried. The refusal of a shard
        names only the kind of its workers.
        """
        if self._step is None or not (is_ours or error.server == self._starter.kind):
            return False
        self._overloads_count += 1
        self._tries_count = self._tries_count + 1
        self._ended = None
        return await self._step.waits_out_overload(self._method.timeout_s, self._overloads_count, self._number)

    def _admit_start(self) -> None:
        """Raise Overloaded if the call would start a worker too late in a shard of this node."""
        via = self._method.dest
        timeout_s = self._method.timeout_s
        directory = current_scheduler().node_local.get(self._starter.directory_key)
        if directory is None:
            return
        count = self._refused_behind_count or directory.refuses(via.key, timeout_s)
        if count:
            raise Overloaded(via, timeout_s, count, SLOW_STARTS_CAUSE)

    def _may_repeat(self, error: ClusterError) -> bool:
        """Whether a retry may succeed, and is safe."""
        if isinstance(error, Overloaded):
            return False
        is_harmless = self._method.once_key is not None or self._method.read_only or not self._is_called
        if isinstance(error, ServerExited):
            return is_harmless and not isinstance(error.reason, Crashed)
        return isinstance(error, NOT_DONE) or (is_harmless and isinstance(error, MAYBE_DONE))

    async def _pause(self) -> None:
        if self._ended is None:
            await asyncio.sleep(PAUSES_S[min(self._tries_count, len(PAUSES_S)) - 1])
        elif self._tries_count > len(PAUSES_S):  # its instances keep ending; until then it keeps its turn
            await asyncio.sleep(ENDED_PAUSE_S)

    def _size_bytes(self) -> int:
        return CALL_BYTES + bytes_of(self._arguments, self._keywords)

    def _send_to(self, place: Place | None) -> Any:
        """Send the call. One with an idempotency key carries the time of its first try, and whether it may have run."""
        keywords = self._keywords
        if self._stamp and place is not None:
            is_step_retry = self._step is not None and self._step.retry
            first_try = STEP_RETRY if is_step_retry else FIRST_TRY
            keywords = {**keywords, TRY: (self._stamp, first_try if self._unsure is None else RETRY)}
        return self._method._send(self._arguments, keywords)

    async def _send_in_turn(self) -> tuple[Place, Any]:
        """Have the route send the call behind the earlier messages. Return the instance that got it, and the call."""
        via = self._method.dest
        scheduler = current_scheduler()
        limit_s = self._starter.limit_of_wait(self._method.timeout_s)
        left_s = None if limit_s is None else max(0.0, self._began_s + limit_s - scheduler.loop.time())
        turn = scheduler.promise(via, left_s)
        sent: list[tuple[Place, Any]] = []
        as_caller = with_this_sender(lambda place: sent.append((place, self._send_to(place))))
        route = current_send_queue().route(via, self._starter)
        try:
            await route.wait_for_turn(Outgoing(self._number, as_caller, contextvars.copy_context(), turn), self._ended)
        except BaseException as error:
            for _, call in sent:
                call.cancel()  # the caller was cancelled in this very turn
            if isinstance(error, CallTimeout) and limit_s is not None:
                error.with_details(timeout_s=limit_s)
            raise
        return sent[0]


def _is_refused_again(scheduler: Scheduler) -> bool:
    """Whether the last call that this node has refused before sending it was also one of the running task."""
    task_id = id(asyncio.current_task())
    last_id = scheduler.node_local.get(LAST_REFUSED)
    scheduler.node_local[LAST_REFUSED] = task_id
    return last_id == task_id


def _is_about(error: ClusterError, via: WorkerVia, place: Place | None) -> bool:
    """Whether ``error`` is about the worker that was called. If not, its method has run, and raised it as a Refusal."""
    match error:
        case NoProcessError(dest=server) | ServerExited(server=server) | CallTimeout(server=server):
            return server in (via, place)
        case NoConnectionError():
            return place is not None and error.node == node_at(place)
        case NotSaved():
            return (error.kind, error.name) == (via.scope, via.key)
    return False


QUEUES: NodeKey[dict[tuple[str, str | None], StartQueue]] = NodeKey("workers.start_queues")  # by kind and host
WATCHED_QUEUE_MIN = 8  # in a shorter queue a start is late for a reason of its own
WATCHES_MAX = 3  # requests for a start whose call has timed out
TIMER_ERROR_S = 0.005  # a timeout may come so much earlier than the clock of the loop says


class CallTicket(Ticket):
    """The place in a start queue of one call, which may wait for ``limit_s``."""

    __slots__ = ("_limit_s",)

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s

    def shed(self, wait_s: float, now_s: float, queue_length: int) -> int:
        """Refuse the call if it is held and would be late. A start that was requested cannot be withdrawn."""
        if self.turn is not None and self.came_s + self._limit_s - now_s < min(wait_s, self._limit_s / 2):
            self.is_abandoned = True
        return self.is_abandoned


async def start_for_call(starter: WorkerStarter, key: str, timeout_s: float | None) -> Pid | None:
    """As ``starter.start``, for a call with this timeout. Raises Overloaded if too many starts are ahead of it."""
    limit_s = starter.limit_of_wait(timeout_s)
    if not limit_s or limit_s == math.inf or starter.layout.shards:
        return await starter.start(key, timeout_s, lazily=True)
    scheduler = current_scheduler()
    is_client = node().is_client()
    supervisor: Any = scheduler.node_local.get(SUPERVISORS[starter.supervisor.scope])
    host = None if supervisor is None else supervisor.selection.chosen(key)
    queues = scheduler.node_local.setdefault(QUEUES, {})
    name = (starter.kind, host)
    queue = queues.get(name)
    if queue is None:
        queue = queues[name] = StartQueue(starter.kind, on_idle=partial(queues.pop, name))
    else:
        ahead_count = queue.refuses(limit_s)
        if ahead_count:
            raise Overloaded(WorkerVia(starter.kind, key), timeout_s, ahead_count, SLOW_STARTS_CAUSE)
    ticket = CallTicket(limit_s)
    left_s = limit_s
    queue.add(ticket)
    try:
        if ticket.turn is not None:
            left_s = await _wait_for_turn(queue, ticket, WorkerVia(starter.kind, key), limit_s)
        pid = await (_ask_host(starter, key, left_s) if is_client else starter.start(key, left_s, lazily=True))
        now_s = scheduler.loop.time()
        if pid is None and now_s >= ticket.came_s + limit_s:  # this node does not know its name yet
            raise CallTimeout(WorkerVia(starter.kind, key), timeout_s)
    except BaseException as error:
        may_still_start = type(error) in (CallTimeout, CancelledError) and ticket.turn is None
        if may_still_start and len(queue) >= WATCHED_QUEUE_MIN and not is_stopping():
            ticket.is_abandoned = True
            scheduler.spawn(_watch(starter, key, queue, ticket))
        else:
            queue.discard(ticket)
        is_late = type(error) is CallTimeout and scheduler.loop.time() + TIMER_ERROR_S >= ticket.came_s + limit_s
        if is_late and queue.is_slow_for(limit_s):
            report_overload(scheduler, "call_refused", starter.kind)
            raise Overloaded(WorkerVia(starter.kind, key), timeout_s, len(queue), SLOW_STARTS_CAUSE) from None
        raise
    queue.complete(ticket, now_s)
    return pid


async def _wait_for_turn(queue: StartQueue, ticket: Ticket, via: WorkerVia, limit_s: float) -> float:
    """Wait until a held start may begin, and return the seconds that are left. Raises Overloaded or CallTimeout."""
    scheduler = current_scheduler()
    turn = ticket.turn
    assert turn is not None
    timer = scheduler.loop.call_later(limit_s, lambda: None if turn.done() else turn.set_result(None))
    try:
        await turn
    finally:
        timer.cancel()
    if ticket.is_abandoned:
        raise Overloaded(via, limit_s, len(queue), SLOW_STARTS_CAUSE)
    left_s: float = ticket.came_s + limit_s - scheduler.loop.time()
    if ticket.turn is not None or left_s <= 0:
        writer = scheduler.node_local.get(STATE_WRITER)
        raise CallTimeout(via, limit_s).with_details(store_problem="" if writer is None else writer.problem())
    return left_s


async def _watch(starter: WorkerStarter, key: str, queue: StartQueue, ticket: Ticket) -> None:
    """Keep a start in the queue until it has completed: its node still works on it, though the call has left."""
    for _ in range(WATCHES_MAX):
        try:
            await starter.start(key)
        except ClusterError as error:
            if type(error) is not CallTimeout:
                break
        else:
            return queue.complete(ticket, current_scheduler().loop.time())
    return queue.discard(ticket)


async def _ask_host(starter: WorkerStarter, key: str, left_s: float) -> Pid | None:
    """Have a host start the worker for a call of this client."""
    try:
        await start_remotely(RegistryVia(starter.kind, key), key, left_s, is_for_call=True)
    except LayoutChanged:
        return await starter.start(key, left_s, lazily=True)
    return starter.named.find(key)


# --- the handle of a worker

TYPED_METHODS = (CallMethod, CastMethod, StreamMethod, JobMethod)
type TypedMethod = CallMethod[..., Any] | CastMethod[...] | StreamMethod[..., Any] | JobMethod[..., Any]


class WorkerHandle:
    """A client handle to one worker, with the typed methods of the server class."""

    __slots__ = ("_key", "_starter")

    def __init__(self, starter: WorkerStarter, key: str) -> None:
        self._starter = starter
        self._key = key

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._starter.server, name, None)
        if not isinstance(method, TYPED_METHODS):
            raise AttributeError(f"{self._starter.server.__name__} has no call or cast {name!r}")
        return _binder(method)(self)

    def __repr__(self) -> str:
        return f"Workers({self._starter.server.__name__})[{self._key!r}]"


class WorkerCast(partial[None]):
    """A cast method of one worker. It is a ``partial``, which is faster to make and to call than an object of ours."""

    __slots__ = ()

    @property
    def called_worker(self) -> Key:
        _, handle = self.args
        return Key(handle._starter.kind, handle._key)

    def _bus_target(self) -> MethodTarget:
        method, handle = self.args
        as_call: WorkerCall = _binder(CallMethod(method.function))(handle)
        return as_call._bus_target()._replace(kind="cast")

    @property
    def on_commit(self) -> OnCommit:
        """The same message, sent exactly once if the running handler's change is committed."""
        method, handle = self.args
        return OnCommit(new_pair(Key, handle._starter.kind, handle._key), method)

    @property
    def enqueue(self) -> Enqueue:
        """The same message, committed to the worker's inbox from outside a durable server."""
        method, handle = self.args
        return Enqueue(new_pair(Key, handle._starter.kind, handle._key), method)


def _cast(method: CastMethod[...], handle: WorkerHandle, /, *arguments: Any, **keywords: Any) -> None:
    starter = handle._starter
    via = WorkerVia(starter.kind, handle._key)
    current_send_queue().cast(via, starter, method.name, arguments, keywords)


def handle_template(starter: WorkerStarter) -> SlotTemplate:
    """Return what makes the handle for a key. Its class has each typed method, because ``__getattr__`` is slow."""
    server = starter.server
    cls = type(WorkerHandle.__name__, (WorkerHandle,), {"__slots__": (), **log_properties(server)})
    handles = SlotTemplate(cls(starter, ""), "_key")
    for name in dir(server):
        if hasattr(WorkerHandle, name):
            continue
        method = getattr(server, name, None)
        if isinstance(method, TYPED_METHODS):
            setattr(cls, name, _descriptor(starter, handles, method))
    return handles


def _descriptor(starter: WorkerStarter, handles: SlotTemplate, method: TypedMethod) -> object:
    if not isinstance(method, CallMethod):
        return property(_binder(method))
    via = WorkerVia(starter.kind, "")
    calls = SlotTemplate(WorkerCall(starter, method.bind(via)), "_method")
    return WorkerMethod(method, handles, SlotTemplate(via, "key"), calls)


def _binder(method: TypedMethod) -> Callable[[WorkerHandle], Any]:
    """Return a function that binds ``method`` to the worker of a handle."""
    if isinstance(method, CastMethod):
        return partial(WorkerCast, _cast, method)
    if isinstance(method, StreamMethod):
        return lambda handle: BoundStream(method.name, _binder(method.opening)(handle))
    if isinstance(method, JobMethod):
        return lambda handle: BoundJob(method, None, partial(getattr, handle))

    def bind(handle: WorkerHandle) -> WorkerCall:
        starter = handle._starter
        return WorkerCall(starter, method.bind(WorkerVia(starter.kind, handle._key)))

    return bind


# --- calls to the worker of a waiting job

log = logging.getLogger("zmqcluster.cluster")

TIMEOUT_S = 30.0  # outlasts a failover
IN_FLIGHT_MAX = 100_000  # further ones are dropped
IN_FLIGHT: NodeKey[set[Pid]] = NodeKey("workers.job_wakeups")


class NotHosted(UsageError):
    """No member runs the ``Workers``."""


def wakeups_in_flight() -> set[Pid]:
    """Return the processes that are waking jobs. A graceful shutdown waits for them: jobs often end as they drain."""
    return current_scheduler().node_local.setdefault(IN_FLIGHT, set())


def wake_job(kind: str, key: str, job_id: str) -> None:
    """Resume a suspended job in the background, because the job whose result it awaits has ended."""
    in_flight = wakeups_in_flight()
    if len(in_flight) < IN_FLIGHT_MAX:
        pid = spawn(_wake, kind, key, job_id)
        if at_end(pid, IN_FLIGHT, in_flight.discard):
            in_flight.add(pid)


async def _wake(kind: str, key: str, job_id: str) -> None:
    try:
        await call_job(Key(kind, key), job_id, WAKE, job_id)
    except (ClusterError, OSError):
        log.info("%s %r is unreachable, so its job %s gets the result of another job late", kind, key, job_id)


async def stored_jobs(worker: Key) -> dict[str, JobRecord]:
    """Return the unfinished jobs that the store has. It waits out an outage."""
    writer = current_writer()
    return checked_records_in((await writer.queries.ask(writer.store.load, worker)).state)


async def call_job(worker: Key, job_id: str, method: str, *arguments: Any) -> Any:
    """Call an idempotent method through a node that has the ``Workers``. Return None if the store has no such job."""
    shard_node = _node_of_remote_shard(worker)
    replies = []
    if shard_node is not None:  # only that node knows whether the worker runs, and can do without asking the store
        with suppress(ConnectionFailed, RemoteBusy, RemoteExit):  # a call from here follows the shard to its next node
            replies = await _call_job_on(shard_node, worker, job_id, method, arguments)
    replies = replies or await call_if_hosted(*worker, job_id, method, arguments)
    if replies:
        return replies[0]
    if job_id not in await stored_jobs(worker):
        return None

    async def ask(peer: str) -> list[Any] | None:
        return await _call_job_on(peer, worker, job_id, method, arguments) or None

    answer = await ask_any(node().nodes_without_clients(), ask, skip_on=(ClusterError,))
    if answer.value is None:
        raise answer.last_error or NotHosted(f"no node runs the Workers of {worker.kind!r}")
    return answer.value[0]


async def _call_job_on(peer: str, worker: Key, job_id: str, method: str, arguments: tuple[Any, ...]) -> list[Any]:
    return await erpc.call(peer, call_if_hosted, *worker, job_id, method, arguments, timeout_s=TIMEOUT_S)


def is_running(worker: Key) -> bool:
    """Return whether this node knows an instance of a worker. It knows none in the shards of other nodes."""
    starter = _starter_of(worker.kind)
    try:
        return starter is not None and starter.layout.find(worker.name) is not None
    except UsageError:  # the registry restarts
        return False


def _node_of_remote_shard(worker: Key) -> str | None:
    """Return the connected peer that has the shard of a worker, unless this node knows an instance."""
    starter = _starter_of(worker.kind)
    if starter is None or starter.layout.find(worker.name) is not None:
        return None
    home = starter.layout.node_of(worker.name)
    if home is None or node().terms(home) is None:
        return None
    return home


def _starter_of(kind: str) -> WorkerStarter | None:
    waker = current_scheduler().node_local.get(WAKERS, {}).get(kind)
    return None if waker is None else waker.starter


@remote(name="zmqcluster.workers:call_job")
async def call_if_hosted(kind: str, key: str, job_id: str, method: str, arguments: tuple[Any, ...]) -> list[Any]:
    """Call a method for a job.

    Return the reply in a list, which is empty if this node does not have the ``Workers``.
    """
    starter = _starter_of(kind)
    if starter is None or not hasattr(starter.server, method):
        return []
    pid = starter.layout.find(key)
    if pid is not None:
        with suppress(*NOT_DONE, *MAYBE_DONE):
            return [await current_scheduler().call(pid, arguments, TIMEOUT_S, method)]
    call = WorkerCall(starter, getattr(starter.server, method).bind(WorkerVia(kind, key)))
    return [await _call_unless_gone(Key(kind, key), job_id, request_of(call.within(TIMEOUT_S), arguments, {}))]


async def _call_unless_gone(worker: Key, job_id: str, request: WorkerRequest) -> Any:
    """Make the tries of a call, each of which may start the worker. Return None once the store has no such job."""
    gate = current_writer().gate
    retries = None
    while True:
        await gate.wait_for_forget(worker)
        interruption = asyncio.timeout(None)
        try:
            async with interruption:
                with gate.job_call(worker, interruption):
                    if job_id not in await stored_jobs(worker):
                        return None
                    retries = retries or CallRetries(request)
                    return await (await retries.send())
        except ClusterError as error:
            if retries is None or not await retries.may_retry(error):
                raise
        except TimeoutError:
            if not interruption.expired():
                raise
