"""Send queue of a node: the messages that wait for their workers, and the casts that are not confirmed yet.

``SendQueue`` has one *route* for each worker with such messages, and one *budget* that bounds their memory. A *receipt*
is the answer to a cast: it confirms that the cast's change is committed. All this is in memory, so a node that is
killed loses it.

    cast ──> the worker is known to run ──> sent, with a receipt ──> confirmed: its change is committed
        └──> waits <──────────────────────────────┴──> it did not run: the worker has ended, or was stale
               └──> start the worker ──> send what waits, in the order of the first tries, paced

Invariant: nothing is sent to an instance while another one has an unconfirmed cast, or while an earlier message waits.
Casts therefore keep their order through crashes, sleep and moves, and a call does not overtake them. A cast that may
have run is never retried: it is counted and logged.

With shards, a message goes to the *address* of a worker, a tuple of a name and the node of its shard. That may start a
new instance, so it is sent only while no cast is unconfirmed, and nothing follows a cast that was sent so. If several
casts wait, the route asks for the pid.
"""

import asyncio
import contextvars
import copy
import inspect
import itertools
import math
import time
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.core import (
    STATE_WRITER,
    Call,
    cast_with_receipt,
    copy_arguments,
    copy_keywords,
    count_unhandled,
    current_scheduler,
    is_exiting,
    is_in_durable,
    message_bytes,
    pause_self,
    with_this_sender,
)
from zmqcluster.core import self as current_pid
from zmqcluster.durable.state.state_writer import END_S_MAX, SENT_CASTS, current_writer, report_lost_casts
from zmqcluster.durable.workers.starter import START_S_MAX, Place, WorkerStarter, WorkerVia, node_at
from zmqcluster.errors import (
    CallTimeout,
    LinkBusy,
    MailboxFull,
    NoConnectionError,
    NoMember,
    NoProcessError,
    NoQuorum,
    NotRegistered,
    NotSaved,
    Overloaded,
    ServerExited,
    StateUnreachable,
    UnsendableReply,
    UsageError,
)
from zmqcluster.ids import Pid
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import let_others_run, wait_until
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.overload import report_overload
from zmqcluster.support.constants import BUSY_BYTES
from zmqcluster.support.node_local import NodeKey

SEND_QUEUE: NodeKey[SendQueue] = NodeKey("workers.send_queue")
CALLER: contextvars.ContextVar[object] = contextvars.ContextVar("workers.caller")  # a ``call_and_send_casts``


def current_send_queue() -> SendQueue:
    node_local = current_scheduler().node_local
    queue = node_local.get(SEND_QUEUE)
    if queue is None:
        queue = SendQueue()
        node_local[SEND_QUEUE] = queue
        node_local[SENT_CASTS] = queue  # for ``forget``, which is in a lower layer
    return queue


async def call_and_send_casts(function: Callable[[], Any], kinds: Sequence[str]) -> Any:
    """Return the result of a client's ``run``, but not while its casts could only wait for a host in this memory.

    The caller may answer a web request, and its process may then exit without a hook. If a worker of the kind is
    registered, a host is up, and nothing waits. Otherwise the casts wait until they are sent, as a call would.

    Raises:
        NoMember: no host has come up in time. Those casts are dropped, so the caller can repeat them.
    """
    caller = object()
    CALLER.set(caller)
    result = function()
    if inspect.isawaitable(result):
        result = await result
    queue = current_scheduler().node_local.get(SEND_QUEUE)
    if queue is not None and node().is_client():
        await queue.send_casts_of(caller, kinds)
    return result


class SendQueue:
    """Finds and removes the routes, and counts their casts.

    Attributes:
        numbers: sequence numbers of messages, in the order of their first tries.
        closed: the kinds whose ``Workers`` have stopped on this node.
    """

    def __init__(self) -> None:
        self.routes: dict[WorkerVia, WorkerRoute] = {}
        self.numbers = itertools.count()
        self.casts_counts: Counter[str] = Counter()  # by kind
        self.closed: set[str] = set()
        self.budget = SendBudget()
        self._slots: defaultdict[str, StartSlots] = defaultdict(StartSlots)  # by kind
        self._stamp = 0
        shutdown_plan().finish_checks.append(lambda: not any(self.casts_counts.values()))

    def next_stamp(self) -> int:
        """Return the stamp of a ``once`` call: the time in microseconds, strictly increasing."""
        scheduler = current_scheduler()
        self._stamp = max(self._stamp + 1, int((scheduler.loop.time() if scheduler.virtual else time.time()) * 1e6))
        return self._stamp

    def route(self, via: WorkerVia, starter: WorkerStarter) -> WorkerRoute:
        """Return the route to a worker; the caller must give it a message at once."""
        route = self.routes.get(via)
        if route is None:
            route = self.routes[via] = WorkerRoute(via, starter, self._on_change, self.budget, self._slots[via.scope])
        return route

    def cast(
        self, via: WorkerVia, starter: WorkerStarter, method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> None:
        """Cast to a worker. The arguments are copied, because the cast may be sent later, or again.

        Raises:
            UsageError: the ``Workers`` do not run on this node. MailboxFull: too many casts are not confirmed.
            LinkBusy, EncodeError, FrameTooLarge: as any cast.
        """
        if via.scope in self.closed and not is_in_durable():  # a draining handler must not crash on this
            raise UsageError(f"the Workers of {via.scope!r} have stopped on this node; this cast was not sent")
        budget = self.budget
        if budget.casts_bytes > budget.free_bytes:
            budget.admit_cast(via, self.routes.get(via))
        pid = via.whereis()
        size_bytes = CAST_BYTES + bytes_of(arguments, keywords)
        send = partial(_send_cast, method, copy_arguments(arguments), copy_keywords(keywords))
        outgoing = Outgoing(next(self.numbers), with_this_sender(send), contextvars.copy_context(), None, size_bytes)
        route = self.route(via, starter)
        route.cast(outgoing, pid)
        if budget.casts_bytes > budget.free_bytes:
            budget.throttle(route, pid if isinstance(pid, Pid) else None)

    async def wait_for_casts(self, kind: str, name: str) -> None:
        """Wait until a worker has confirmed the casts of this node, for at most END_S_MAX."""
        route = self.routes.get(WorkerVia(kind, name))
        await wait_until(lambda: route is None or not route.casts_count, END_S_MAX)

    async def send_casts_of(self, caller: object, kinds: Sequence[str]) -> None:
        """See ``call_and_send_casts``."""
        with_casts = [kind for kind in kinds if self.casts_counts[kind] and kind not in self.closed]
        without_host = [kind for kind in with_casts if not ClusterRegistry(kind).count()]
        if not without_host:
            return
        casts = [
            (route, number)
            for via, route in self.routes.items()
            if via.scope in without_host
            for number in route.waiting_casts_of(caller)
        ]
        await wait_until(lambda: not any(route.is_held_up(number) for route, number in casts), START_S_MAX)
        problems = [route.withdraw(number) for route, number in casts]
        if problem := next(filter(None, problems), None):
            raise problem

    def abandon(self, kind: str) -> None:
        """Fail the pending messages to all workers of a kind."""
        for route in [route for via, route in self.routes.items() if via.scope == kind]:
            route.abandon(UsageError(f"the Workers of {kind!r} have stopped on this node"))

    def _on_change(self, route: WorkerRoute, change: int) -> None:
        self.casts_counts[route.via.scope] += change
        if change <= 0 and route.is_empty and self.routes.get(route.via) is route:
            del self.routes[route.via]


def _send_cast(method: str, arguments: tuple[Any, ...], keywords: dict[str, Any] | None, pid: Place) -> Any:
    return cast_with_receipt(pid, method, arguments, keywords)


NOT_DONE = (NoProcessError, NotRegistered, NotSaved, NoMember)  # errors of a call that had no effect
MAYBE_DONE = (NoConnectionError, CallTimeout)
PAUSES_S = (0.0, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.8)  # backoff between tries
BUSY_PAUSE_S = 0.002  # while the connection is busy
SENT_MAX = 256  # queued casts that may be in flight at once: each crash returns all of them to the queue
SENT_BYTES_MAX = 8 * 1024 * 1024  # of large unconfirmed casts, by ``bytes_of``: they must not fill the worker's node
REFUSED_PAUSE_S = 0.5  # between two tries to start a worker whose node is overloaded
FIRST_STARTS_MAX = 1_000
RETRIED_STARTS_MAX = 256


class StartSlots:
    """Limit on concurrent requests to start workers of one kind.

    After an outage thousands of routes have casts. If all asked at once, their requests would time out in the
    supervisor's mailbox, and their retries would keep it full. A route whose last request has timed out, or was
    refused, takes one of ``retries``, so new routes do not wait behind it.
    """

    def __init__(self) -> None:
        self.first = asyncio.Semaphore(FIRST_STARTS_MAX)
        self.retries = asyncio.Semaphore(RETRIED_STARTS_MAX)


class Outgoing(NamedTuple):
    """A cast or a call that may have to wait.

    Attributes:
        number: sequence number on this node, assigned at the first try.
        send: sends it to a pid, as its sender. Returns the call, or the receipt.
        turn: for a call, the promise that it has been sent.
        size_bytes: the memory of a cast, which counts against the budget.
    """

    number: int
    send: Callable[[Place], Any]
    context: contextvars.Context
    turn: Call | None = None
    size_bytes: int = 0


class WorkerRoute:
    """The queue of one node for one worker. It exists as long as it has messages.

    Args:
        on_change: called with the route and the change of ``casts_count``, even if that is 0.
    """

    def __init__(
        self,
        via: WorkerVia,
        starter: WorkerStarter,
        on_change: Callable[[WorkerRoute, int], None],
        budget: SendBudget,
        slots: StartSlots,
    ) -> None:
        self.via = via
        self.casts_count = 0  # that wait, or are not confirmed
        self.casts_bytes = 0
        self._budget = budget
        self._slots = slots
        self._is_start_late = False
        self._starter = starter
        self._on_change = on_change
        self._waiting: OrderedDict[int, Outgoing] = OrderedDict()  # by number
        self._is_sorted = True
        self._sent: dict[Call, Outgoing] = {}  # by receipt
        self._sent_bytes = 0  # of the large ones
        self._pid: Place | None = None  # to which they were sent
        self._ended: Place | None = None  # a stopped instance that the registry may still return
        self._found: Pid | None = None  # the instance that the last start has returned
        self._is_pumping = False
        self._answered: asyncio.Future[None] | None = None  # done when at most ``_awaited_count`` are unconfirmed
        self._awaited_count = 0
        self._tries_count = 0  # tries to start the worker since it last took a message
        self._lost: Counter[tuple[str, bool]] | None = None  # by reason and whether it is certain; not reported yet
        self._no_member: NoMember | None = None  # why the last start failed

    @property
    def is_empty(self) -> bool:
        return not (self._is_pumping or self._sent)

    def is_open(self, pid: Place | None) -> bool:
        """Whether a message may go to ``pid`` at once."""
        return not self._is_pumping and pid is not None and not self._must_wait(pid)

    def _must_wait(self, pid: Place | None) -> bool:
        """Whether a message to ``pid`` could reach another instance than the unconfirmed casts."""
        return bool(self._sent) and (pid != self._pid or type(pid) is tuple)

    def _instance_at(self, pid: Place | None) -> Place | None:
        """Return the pid in place of an address, if it is known."""
        found = self._found
        return found if found is not None and type(pid) is tuple and found.node == pid[1] else pid

    # --- for senders

    def cast(self, outgoing: Outgoing, pid: Place | None) -> None:
        """Send a cast to ``pid``, which has the name, or keep it. Raises if it cannot be sent at all."""
        self._count(outgoing, 1)
        pid = self._instance_at(pid)
        if pid is not None and self.is_open(pid) and self._sent_bytes < SENT_BYTES_MAX:
            try:
                return self._track(outgoing, pid, outgoing.send(pid))
            except NoProcessError:
                self._ended = pid
            except NoConnectionError:
                pass  # it was not sent
            except BaseException:
                self._count(outgoing, -1)
                raise
        return self._keep(outgoing)

    async def wait_for_turn(self, outgoing: Outgoing, ended: Place | None) -> None:
        """Wait until the call has been sent. ``ended`` is an instance that did not handle it.

        Raises:
            CallTimeout, NoMember: its ``turn`` has timed out.
            Overloaded: too many starts wait.
            ClusterError: as ``Workers.start``.
        """
        assert outgoing.turn is not None
        self._ended = ended or self._ended
        self._keep(outgoing)
        try:
            await outgoing.turn
        except CallTimeout as error:
            error.with_details(store_problem="" if node().store is None else current_writer().problem())
            raise copy.copy(self._no_member) or error from None
        finally:
            self._waiting.pop(outgoing.number, None)

    def waiting_casts_of(self, caller: object) -> list[int]:
        waiting = self._waiting.values()
        return [each.number for each in waiting if each.turn is None and each.context.get(CALLER) is caller]

    def is_held_up(self, number: int) -> bool:
        """Whether this cast waits for the start of the worker, and not only behind casts that the worker has."""
        return number in self._waiting and not self._sent

    def withdraw(self, number: int) -> NoMember | None:
        """Drop a cast if it waits because no node can start the worker, and return that error."""
        if self._no_member is None or not self.is_held_up(number):
            return None
        self._count(self._waiting.pop(number), -1)
        return copy.copy(self._no_member)

    def abandon(self, problem: BaseException) -> None:
        """Drop all casts, because nothing will start the worker or take its receipts any more."""
        self._fail_waiting(problem)
        sent = self._sent
        self._sent = {}
        self._sent_bytes = 0
        for receipt, outgoing in sent.items():
            receipt.cancel()
            self._lose(outgoing, "this node stops before the worker has confirmed them", is_certain=False)
        self._on_answered()
        self._report_lost()

    # --- receipts

    def _count(self, outgoing: Outgoing, change: int) -> None:
        size_bytes = change * outgoing.size_bytes
        self.casts_count += change
        self.casts_bytes += size_bytes
        self._budget.count_cast(self, size_bytes)
        self._on_change(self, change)

    def _track(self, outgoing: Outgoing, pid: Place, receipt: Call) -> None:
        if outgoing.size_bytes > SMALL_BYTES_MAX:
            self._sent_bytes += outgoing.size_bytes
        self._pid = pid
        self._sent[receipt] = outgoing
        receipt.add_done_callback(self._on_receipt, context=current_scheduler().context)

    def _on_receipt(self, receipt: Call) -> None:
        """Handle the answer to a cast: queue the cast again if it did not run, else count it as confirmed or lost."""
        outgoing = self._sent.pop(receipt, None)
        if outgoing is None:
            return  # it was abandoned
        if outgoing.size_bytes > SMALL_BYTES_MAX:
            self._sent_bytes -= outgoing.size_bytes
        error = receipt.exception()
        if isinstance(error, NOT_DONE):
            self._ended = self._pid
            self._keep(outgoing)
        elif error is None:
            self._tries_count = 0
            self._count(outgoing, -1)
        else:
            self._tries_count = 0
            self._pump_soon()  # which reports all that were lost together
            self._lose(outgoing, str(error), is_certain=not isinstance(error, (*MAYBE_DONE, ServerExited)))
        if len(self._sent) <= self._awaited_count:
            self._on_answered()

    def _on_answered(self) -> None:
        if self._answered is not None and not self._answered.done():
            self._answered.set_result(None)

    def _lose(self, outgoing: Outgoing, why: str, *, is_certain: bool = True) -> None:
        self._lost = self._lost or Counter()
        self._lost[why, is_certain] += 1
        self._count(outgoing, -1)

    def _report_lost(self) -> None:
        lost = self._lost or Counter()
        self._lost = None
        for (why, is_certain), count in lost.items():
            report_lost_casts(self.via.scope, self.via.key, count, why, is_certain=is_certain)

    # --- what waits

    def _keep(self, outgoing: Outgoing) -> None:
        """Add a message to those that wait, and have the route's process send them."""
        if self._waiting and outgoing.number < next(reversed(self._waiting)):
            self._is_sorted = False
        self._waiting[outgoing.number] = outgoing
        self._pump_soon()

    def _pump_soon(self) -> None:
        if not self._is_pumping:
            self._is_pumping = True
            current_scheduler().spawn(self._pump())

    async def _pump(self) -> None:
        """The process of the route: runs until nothing waits."""
        scheduler = current_scheduler()
        try:
            while self._waiting:
                pid = self._next_place()
                if self._must_wait(pid) or (self._sent and pid == self._ended):
                    await self._wait_for_receipts(0)
                elif len(self._sent) >= SENT_MAX:
                    await self._wait_for_receipts(SENT_MAX // 2)
                elif self._sent_bytes >= SENT_BYTES_MAX and next(iter(self._waiting.values())).turn is None:
                    await self._wait_for_receipts(len(self._sent) // 2)
                elif pid is None or pid == self._ended or not self._send_next(pid):
                    self._report_lost()
                    if self._tries_count:
                        await asyncio.sleep(PAUSES_S[min(self._tries_count, len(PAUSES_S) - 1)])
                    self._tries_count += 1
                    await self._start_worker()
                elif self._waiting:
                    await self._pace(pid)
        except Exception as problem:  # the registry does not run any more
            self._fail_waiting(problem)
        finally:
            if not scheduler.has_left and is_exiting():
                self.abandon(NoMember("this node stops"))
            self._is_pumping = False
            self._report_lost()
            self._on_change(self, 0)

    def _first(self) -> Outgoing:
        if not self._is_sorted:
            self._waiting = OrderedDict(sorted(self._waiting.items()))
            self._is_sorted = True
        return next(iter(self._waiting.values()))

    def _next_place(self) -> Place | None:
        """Return where the first message that waits can go; None: the worker has to be started, or asked for."""
        pid = self.via.whereis()
        if type(pid) is not tuple or self._first().turn is not None:
            return pid
        pid = self._instance_at(pid)
        return None if type(pid) is tuple and len(self._waiting) > 1 else pid

    async def _wait_for_receipts(self, left_count: int) -> None:
        self._answered = asyncio.get_running_loop().create_future()
        self._awaited_count = left_count
        await self._answered

    async def _start_worker(self) -> None:
        if not self._waiting:
            return
        no_member = None
        try:
            await self._start_in_slot()
        except NoMember as error:
            no_member = error
        except (*NOT_DONE, NoConnectionError, LinkBusy, UnsendableReply):
            pass  # the next try may succeed
        except (NoQuorum, StateUnreachable) as error:
            self._fail_waiting(error, keeps_casts=True)
        except Exception as error:
            self._fail_waiting(error)
        self._no_member = no_member

    async def _start_in_slot(self) -> None:
        """Ask for the start of the worker when a slot is free. If it is refused, calls fail and casts keep waiting."""
        async with self._slots.retries if self._is_start_late else self._slots.first:
            self._is_start_late = False
            try:
                if self._waiting:
                    may_use_address = not self.casts_count and self._ended is None and self._tries_count == 1
                    self._found = await self._starter.start(self.via.key, lazily=may_use_address)
                    if type(self._ended) is tuple:  # its shard takes messages again
                        self._ended = None
            except Overloaded as error:
                self._is_start_late = True
                self._fail_waiting(error.with_traceback(None), keeps_casts=True)
                if self._waiting:
                    await asyncio.sleep(REFUSED_PAUSE_S)
            except CallTimeout:
                self._is_start_late = True  # it may still start, for example when its store is back

    async def _pace(self, pid: Place) -> None:
        """Keep a long queue from filling the connection, which all senders share, or blocking the event loop."""
        scheduler = current_scheduler()
        connection = scheduler.connection_to(node_at(pid))
        if connection is not None and connection.direct_bytes > BUSY_BYTES // 2:
            await asyncio.sleep(BUSY_PAUSE_S)
        else:
            await let_others_run(scheduler)

    def _send_next(self, pid: Place) -> bool:
        """Send the first message that waits. False: it was not sent, and waits for another try."""
        outgoing = self._first()
        try:
            if outgoing.turn is None:
                self._track(outgoing, pid, outgoing.context.run(outgoing.send, pid))
            elif not outgoing.turn.done():
                outgoing.context.run(outgoing.send, pid)
                outgoing.turn.reply(None)
        except (NoProcessError, NoConnectionError, LinkBusy):
            return False
        except Exception as error:  # such as a value that cannot be sent to another node
            self._fail(outgoing, error)
        del self._waiting[outgoing.number]
        return True

    def _fail_waiting(self, error: BaseException, *, keeps_casts: bool = False) -> None:
        """Fail the calls that wait, and drop the casts unless ``keeps_casts``."""
        for outgoing in list(self._waiting.values()):
            if outgoing.turn is not None or not keeps_casts:
                del self._waiting[outgoing.number]
                self._fail(outgoing, error)

    def _fail(self, outgoing: Outgoing, error: BaseException) -> None:
        if outgoing.turn is None:
            self._lose(outgoing, str(error))
        elif not outgoing.turn.done():
            outgoing.turn.fail(error)


MIB = 1024 * 1024
BYTES_MAX = 112 * MIB  # about 75,000 small casts
SHARED_BYTES_MAX = BYTES_MAX - 16 * MIB  # the rest is for workers that keep up
BURST_BYTES_MAX = 1024 * MIB
ROUTE_BYTES_MAX = 16 * MIB
CALLS_BYTES_MAX = 32 * MIB
CAST_BYTES = 1_300  # memory of a cast and its receipt, without the arguments
SMALL_BYTES_MAX = 2 * CAST_BYTES  # the budget alone limits such casts
CALL_BYTES = 4_000  # memory of a call and the task that awaits it
ROUTE_BYTES = 5_000  # memory of a route and its process
PAUSE_S = 1.0

Pauses = dict[Pid, Callable[[], None]]  # the function that resumes each process


def bytes_of(arguments: tuple[Any, ...], keywords: dict[str, Any] | None) -> int:
    """Return the memory of the arguments of a message: here, and once more where it is handled."""
    return 2 * (message_bytes(arguments) + (message_bytes(keywords) if keywords else 0))


class SendBudget:
    """Back pressure of a send queue: limits in bytes on its unconfirmed casts and its waiting calls.

        casts   above ROUTE_BYTES_MAX of one worker, or half of BYTES_MAX ──> the process that casts is paused
                above BYTES_MAX ────────────────────────────────────────────> the cast raises
        calls   above CALLS_BYTES_MAX while the store has a problem ────────> the call is refused
                above four times as much, not only for a moment ────────────> the same, if it would wait in a route

    A sender can only be paused at an await, so the casts of the turn that passes the bound are accepted, up to
    BURST_BYTES_MAX. The bound rises by a little more than their excess, until half of BYTES_MAX is reached again: a
    process that continues to cast is paused, and does not fail.

    A pause ends after PAUSE_S, unless a burst of twice ROUTE_BYTES_MAX is draining. If nothing was confirmed in that
    time, workers may be waiting for each other in a cycle. A server that has messages to handle is then exempt for
    another PAUSE_S.
    """

    def __init__(self) -> None:
        self.casts_bytes = 0  # with their routes
        self.free_bytes = min(ROUTE_BYTES_MAX, BYTES_MAX // 2)  # up to here no cast is refused, and nobody paused
        self.calls_bytes = 0
        self._calls_count = 0
        self._scheduler = current_scheduler()
        self._is_in_burst = False
        self._excess_bytes: int | None = None  # by which a burst has raised the bound; None without a burst
        self._calls_full_s = 0.0  # since when the calls are above their bound
        self._pauses: dict[WorkerRoute, Pauses] = {}
        self._confirmed: set[WorkerRoute] = set()  # those of ``_pauses`` that have made progress
        self._paused: set[Pid] = set()  # all of ``_pauses``; a pause for a full connection may end sooner
        self._unpaused: set[Pid] = set()

    # --- casts

    def admit_cast(self, via: WorkerVia, route: WorkerRoute | None) -> None:
        """Raise MailboxFull if there is no room for another cast to this worker."""
        is_behind = route is not None and route.casts_bytes > ROUTE_BYTES_MAX
        bytes_max = SHARED_BYTES_MAX if is_behind else BYTES_MAX
        if self.casts_bytes < bytes_max + (self._excess_bytes or 0):
            return
        if self._excess_bytes is None:
            self._is_in_burst = True
            self._excess_bytes = 0
            self._scheduler.loop.call_soon(self._end_burst, bytes_max)
        if not self._is_in_burst or self.casts_bytes >= BURST_BYTES_MAX:
            report_overload(self._scheduler, "send_refused", via.scope)
            raise MailboxFull(via, 0 if route is None else route.casts_count)

    def _end_burst(self, bytes_max: int) -> None:
        self._is_in_burst = False
        self._excess_bytes = max(0, self.casts_bytes - bytes_max) * 5 // 4

    def count_cast(self, route: WorkerRoute, size_bytes: int) -> None:
        """Count a cast that was added to ``route``, or removed from it if ``size_bytes`` is negative."""
        if size_bytes > 0:
            self.casts_bytes += size_bytes + (ROUTE_BYTES if route.casts_count == 1 else 0)
            return
        self.casts_bytes += size_bytes - (0 if route.casts_count else ROUTE_BYTES)
        if self._excess_bytes is not None and self.casts_bytes < BYTES_MAX // 2:
            self._excess_bytes = None
        if route in self._pauses:
            self._confirmed.add(route)
            if not self._is_behind(route):
                self._resume(route)

    def throttle(self, route: WorkerRoute, worker: Pid | None) -> None:
        """Pause the running process, which has just cast to ``worker``, if too much waits."""
        if not self._is_behind(route):
            return
        resume = pause_self()
        if resume is None:
            return
        sender = current_pid()
        if sender == worker or sender in self._paused or sender in self._unpaused:
            resume()
            return
        report_overload(self._scheduler, "sender_paused", route.via.scope)
        if route not in self._pauses:
            self._pauses[route] = {}
            self._scheduler.loop.call_later(PAUSE_S, self._on_pauses_over, route, self._pauses[route], math.inf)
        self._pauses[route][sender] = resume
        self._paused.add(sender)

    def _is_behind(self, route: WorkerRoute) -> bool:
        return route.casts_bytes > ROUTE_BYTES_MAX or (self.casts_bytes > BYTES_MAX // 2 and route.casts_count > 0)

    def _on_pauses_over(self, route: WorkerRoute, pauses: Pauses, before_bytes: float) -> None:
        """Resume the senders that were paused for a route, or extend their pause while a large burst drains."""
        if self._pauses.get(route) is not pauses:
            return
        if route in self._confirmed and 2 * ROUTE_BYTES_MAX < route.casts_bytes < before_bytes:
            self._confirmed.discard(route)
            self._scheduler.loop.call_later(PAUSE_S, self._on_pauses_over, route, pauses, route.casts_bytes)
            return
        if route not in self._confirmed:  # no progress: the senders may be what the worker waits for
            busy = {pid for pid in pauses if count_unhandled(pid) > 1}
            if busy:
                self._unpaused |= busy
                self._scheduler.loop.call_later(PAUSE_S, self._unpaused.difference_update, busy)
        self._resume(route)

    def _resume(self, route: WorkerRoute) -> None:
        self._confirmed.discard(route)
        for sender, resume in self._pauses.pop(route).items():
            self._paused.discard(sender)
            resume()

    # --- calls

    @contextmanager
    def waiting_call(self, via: WorkerVia, size_bytes: int, *, is_in_route: bool) -> Iterator[None]:
        """Count a call while it waits in its route, or for the first try to start its worker. Raises Overloaded."""
        now_s = self._scheduler.loop.time()
        if self.calls_bytes <= CALLS_BYTES_MAX:
            self._calls_full_s = now_s
        elif (writer := self._scheduler.node_local.get(STATE_WRITER)) is not None and (problem := writer.problem()):
            self._refuse(via, "store_backlog", f"too many calls wait for the store ({problem.rstrip('.')})")
        elif is_in_route and self.calls_bytes > 4 * CALLS_BYTES_MAX and now_s - self._calls_full_s > PAUSE_S:
            self._refuse(via, "call_refused", "too many calls of this node wait for their workers")
        self.calls_bytes += size_bytes
        self._calls_count += 1
        try:
            yield
        finally:
            self.calls_bytes -= size_bytes
            self._calls_count -= 1

    def _refuse(self, via: WorkerVia, reason: str, cause: str) -> None:
        report_overload(self._scheduler, reason, via.scope)
        raise Overloaded(via, None, self._calls_count, cause)
