"""``BusAttachment``: one Bus on one node, from its start to its end. Callers reach that node through its Portal.

    STARTING ──> OPEN ──> CLOSING ──> CLOSED      then the node stops, if no other Bus uses it
       │          └──> LOST                       the node or its event loop has ended
       └──> FAILED                                the start has raised an exception
    any state ──> INHERITED                       in a forked child

It starts when node_choice.py assigns it a node, and is open when it has its ``Endpoint`` there. An attachment
that has ended is never opened again: its Bus gets a new one.
One deadline, ``shutdown_s`` from the call of ``close`` or from SIGTERM, bounds all of the close.
"""

import asyncio
import logging
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context
from enum import Enum, auto
from functools import partial
from math import inf
from typing import Any, Protocol

from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.lifecycle.callers import is_program_stopping, is_server, is_server_calling
from zmqcluster.bus.lifecycle.signals import (
    forget_block,
    is_block,
    is_terminating,
    leave_at_sigterm,
    note_closing,
    time_after_sigterm_s,
    was_ctrl_c,
)
from zmqcluster.bus.outbox import Outbox
from zmqcluster.bus.portal import Portal
from zmqcluster.bus.subscriptions.consumers import Consumer, current_consumer
from zmqcluster.core import BaseBacklog, PendingRequest, RequestRoute, Scheduler, at_end, current_scheduler
from zmqcluster.errors import UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.network.discovery.end_notes import crash_name
from zmqcluster.network.discovery.meetings import holding_at_most, meet
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.program.host.host_thread import waits_for_stop
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.broadcasts.stopping import ANY_NODE, OFFERS_S
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import FINISH_S_MAX
from zmqcluster.runtime.lifecycle.phase import PROCESSES, is_ending_processes, phase_of, shutdown_plan
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE, REPORT_S, ShutdownTime, log_waiting
from zmqcluster.runtime.process import forever
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.system.processes import has_cpu_quota
from zmqcluster.support.up_channel import channel_of_job, report_abandoned
lazy from zmqcluster.bus.lifecycle.job_reporter import JobReporter
lazy from zmqcluster.bus.lifecycle.unfinished_tasks import UnfinishedTasks
lazy from zmqcluster.bus.services.servers import Services

log = logging.getLogger("zmqcluster.bus")


# --- The steps of a Bus's close, on its node's loop. They share one deadline, and log what they wait for.
#
#     drain the handlers and leave the queues ──> finish the requests ──> send the outbox ──> end the subscriptions
#
# Each of the first two steps gets ``DRAIN_SHARE`` of the time that is left, as at the stop of a node, so that the last
# replies can still be sent.
#
# Servers may use a Bus until they have stopped. Their new calls go to another attachment (see lifetime.py), and the
# first step also waits for the requests that they have already made. A request without a timeout may be a long poll,
# which would never end, so it gets only ``UNTIMED_REQUEST_S``.

UNTIMED_REQUEST_S = 2.0
STAGE_S = 3.0  # after Ctrl-C. The call that is running then has some seconds more, within the 8 s of a whole pipeline

INTERRUPTED = "%s stops after Ctrl-C, and abandons %d unread messages"


async def finish_work(
    endpoint: Endpoint, portal: Portal, closer: Consumer, failure: Exception | None, deadline: ShutdownTime
) -> None:
    """Stop the handlers, the servers and the members of queues. With a ``failure``, the readers of those raise it."""
    limit_s = DRAIN_SHARE * deadline.left_s
    drains = endpoint.subscriptions.drain_for_bus_close(closer, failure, limit_s)
    callers = [*endpoint.stop_handlers(limit_s), *_requests_of_servers(portal, limit_s)]
    if callers:  # before the services, which may have to answer them
        await _wait_for(asyncio.gather(*callers), endpoint, limit_s)
        limit_s = DRAIN_SHARE * deadline.left_s
    for finish in list(endpoint.before_close):
        await finish(limit_s)
        limit_s = DRAIN_SHARE * deadline.left_s
    await _wait_for(asyncio.gather(endpoint.close_services(limit_s), *drains), endpoint, limit_s)
    if endpoint.stored_queues is not None:  # a consumer that connects after they have closed would not be woken
        await meet(current_scheduler(), min(OFFERS_S, DRAIN_SHARE * deadline.left_s))
    await endpoint.close_stored_queues(DRAIN_SHARE * deadline.left_s)  # last, because all of these may enqueue


def stop_stages(endpoint: Endpoint) -> None:
    """After Ctrl-C, a handler that has messages with ``wait=True`` begins no call later than ``STAGE_S`` from now."""

    def stop_calling() -> None:
        for handler in [] if endpoint.handlers is None else endpoint.handlers.running():
            backlog = handler.waiting_work().items
            if isinstance(backlog, BaseBacklog) and backlog.protected_bytes:
                handler.stop_calling()
                if backlog.queue is None:  # a consumer returns its messages, and logs those that nobody takes
                    log.warning(INTERRUPTED, handler.callback.name, len(backlog))
                    report_abandoned()

    asyncio.get_running_loop().call_later(STAGE_S, stop_calling)


def _requests_of_servers(portal: Portal, limit_s: float) -> list[Coroutine[Any, Any, None]]:
    """Return a wait for each kind of open request that may come from a server: see ``is_server_calling``."""
    by_limit: dict[float, set[PendingRequest]] = {}
    for request, caller in portal.requests.copy().items():
        if is_server(caller):
            by_limit.setdefault(UNTIMED_REQUEST_S if request.timeout_s is None else inf, set()).add(request)
        elif is_program_stopping(current_scheduler()):  # it may be of a task that nobody needs any more
            by_limit.setdefault(FINISH_S_MAX, set()).add(request)

    def have_ended(awaited: set[PendingRequest]) -> bool:
        return awaited.isdisjoint(portal.requests.copy())

    return [wait_until(partial(have_ended, each), min(limit_s, each_s)) for each_s, each in by_limit.items()]


async def _wait_for(finished: asyncio.Future[Any], endpoint: Endpoint, limit_s: float) -> None:
    """Wait, and log what is unfinished. ``limit_s`` is only for that log: the work enforces it itself."""
    until_s = asyncio.get_running_loop().time() + limit_s
    while True:
        done, _ = await asyncio.wait([finished], timeout=REPORT_S)
        if done:
            break
        if unfinished := endpoint.unfinished_work():
            log_waiting(unfinished, max(0.0, until_s - asyncio.get_running_loop().time()))
    await finished


async def send_outbox(endpoint: Endpoint, outbox: Outbox, refusal: Exception, deadline: ShutdownTime) -> bool:
    """Take no more messages, and return whether all were sent in time. The others are a gap for their subscribers."""
    outbox.refuse(refusal)
    outbox.flush()
    with holding_at_most(current_scheduler(), deadline.left_s / 2):
        if await deadline.wait_until(lambda: outbox.is_empty, lambda: ["a slow subscriber"], inf):
            return True
    unsent = outbox.abandon(refusal)
    if unsent:
        text = "Bus(%r): shutdown_s is over before %d messages were sent to a slow subscriber; they are a gap"
        log.warning(text, endpoint.scope, sum(unsent.values()))
        report_abandoned()
        endpoint.report_unsent(unsent)
    return False


# --- The attachment

PORTALS: NodeKey[set[Portal]] = NodeKey("bus.portals")
KEPT: NodeKey[dict[object, BusAttachment]] = NodeKey("bus.kept")  # see ``BusAttachment._close_if_redundant``
CLOSED = "this bus is closed: use it inside its `with` block"
INHERITED = "this belongs to the parent process: subscribe or serve again after the fork"
GIVES_WAY = (
    "Bus(%r) restarts, because the program starts a node in another thread. That ends %.500s: "
    "start these inside of zc.running or `async with client`"
)


class AttachmentState(Enum):
    STARTING = auto()
    OPEN = auto()
    CLOSING = auto()  # its handlers and services are finishing, and can still use the Bus
    CLOSED = auto()
    LOST = auto()
    FAILED = auto()
    INHERITED = auto()


USABLE_STATES = (AttachmentState.OPEN, AttachmentState.CLOSING)
END_OF_STATE = {
    AttachmentState.STARTING: AttachmentState.FAILED,
    AttachmentState.OPEN: AttachmentState.LOST,
    AttachmentState.CLOSING: AttachmentState.CLOSED,
}


class OwnNode(Protocol):
    """A node that Buses have started: see node_choice.py."""

    @property
    def is_cancelled(self) -> bool: ...

    async def deliver(self, attachment: BusAttachment, deadline: ShutdownTime) -> list[str]: ...

    def release(self, attachment: BusAttachment, left_s: float, on_released: Callable[[list[str]], None]) -> None: ...

    def abandon(self, attachment: BusAttachment) -> None: ...


class BusAttachment:
    """Its public methods are for any thread.

    Attributes:
        opened: done when ``endpoint`` exists, or the start has failed.
        closed: its result is the nodes that may have missed a message.
        start_request: the step of the outbox for a request; None until its services have started.
        request_route: lets a task on the node's loop skip the outbox; None until its services have started.
        failure: why it has ended, unless the program has closed it.
        is_interrupted: Ctrl-C has ended a wait for its close, which then waits only for programs that make progress.
        ctrl_c_s: when its close began, on the node's clock, if Ctrl-C was the cause; else infinite.
        kept_for: the thread for whose short-lived loops it uses a kept node (see node_choice.py), or None.
    """

    endpoint: Endpoint

    def __init__(self, scope: str, shutdown_s: float, history_bytes: int, name: str | None, *, is_tool: bool) -> None:
        self.scope = scope
        self.shutdown_s = shutdown_s
        self._new_endpoint = partial(Endpoint, scope, shutdown_s, history_bytes, name=name, is_tool=is_tool)
        self.portal = Portal(scope, self.check)
        self.outbox = self.portal.outbox
        self.opened: Future[None] = SharedFuture()
        self.closed: Future[list[str]] = SharedFuture()
        self.state = AttachmentState.STARTING
        self.is_interrupted = False
        self.ctrl_c_s = inf
        self.kept_for: threading.Thread | None = None
        self.start_request: Callable[[PendingRequest], None] | None = None
        self.request_route: RequestRoute | None = None
        self.failure: Exception | None = None
        self._is_told_to_stop = False  # by a signal
        self._has_block = False  # a ``with`` block, which SIGTERM ends even if the node has gone
        self._was_block_interrupted = False  # by Ctrl-C or a cancellation
        self._has_had_ctrl_c = False
        self._assigning_thread: int | None = None  # the thread that is giving it a node
        self._own_node: OwnNode | None = None
        self._is_tool = is_tool
        self._block_error: object = None
        self._scheduler: Scheduler | None = None
        self._watcher: Pid | None = None
        self._closing: asyncio.Task[list[str]] | None = None
        self._job_reporter: JobReporter | None = None

    @property
    def is_open(self) -> bool:
        """Whether ``endpoint`` can be used. That includes the first steps of the close."""
        return self.state in USABLE_STATES

    @property
    def was_opened(self) -> bool:
        return self.state not in (AttachmentState.STARTING, AttachmentState.FAILED)

    @property
    def is_closing(self) -> bool:
        """Whether its close has begun. That remains true after the close."""
        return self.state in (AttachmentState.CLOSING, AttachmentState.CLOSED)

    @property
    def has_ended(self) -> bool:
        return self.state not in END_OF_STATE

    @property
    def is_inherited(self) -> bool:
        return self.state is AttachmentState.INHERITED

    def uses_other_node_than(self, scheduler: Scheduler) -> bool:
        return self._scheduler is not scheduler

    # --- the start

    def assign_node[T](self, assign: Callable[[BusAttachment], T]) -> T:
        """Let ``assign`` give it a node. An exception ends it, unless it has a node by then."""
        try:
            self._assigning_thread = threading.get_ident()
            return assign(self)
        except BaseException as error:
            if self._own_node is None and self._scheduler is None:
                self.fail(error)
            raise
        finally:
            self._assigning_thread = None

    def is_caller_assigning_node(self) -> bool:
        """Return whether the caller has interrupted ``assign_node``, as a signal handler may. It cannot wait."""
        return self._assigning_thread == threading.get_ident()

    def is_stopped_by_wait(self) -> bool:
        """Return whether a wait of the caller would never end, because it blocks the start or the node's loop."""
        return self.is_caller_assigning_node() or (self.is_open and self.portal.is_on_loop())

    def allow_move(self, kept_for: threading.Thread) -> None:
        self.kept_for = kept_for

    @property
    def may_move(self) -> bool:
        """Whether it uses the background thread only to save starts, and ends if a node starts elsewhere."""
        return self.kept_for is not None

    def is_idle(self) -> bool:
        """Return whether a close would end nothing: no handler, service, subscription, retained value or call."""
        if self.state is not AttachmentState.OPEN:
            return False
        return not (self.endpoint.has_state or self.endpoint.subscriptions.has_any() or self.portal.has_callers())

    def use_own_node(self, node: OwnNode, loop: asyncio.AbstractEventLoop | None) -> None:
        """``node`` calls ``open_on`` when it has started, or else ``fail``. ``loop`` is None until it has one."""
        self._own_node = node
        if loop is not None:
            self.portal.attach(loop, Context())

    def open_on(self, scheduler: Scheduler) -> None:
        """Begin to open, and settle ``opened`` later. Idempotent."""
        self._scheduler = scheduler
        self.portal.attach(scheduler.loop, scheduler.context)
        self.portal.call_soon(self._open, scheduler)

    def _open(self, scheduler: Scheduler) -> None:
        if self.state is not AttachmentState.STARTING:
            return
        try:
            self._watch(scheduler)
            self.endpoint = self._new_endpoint(self._on_services_started)
        except Exception as error:
            self.fail(error)
            self._leave_node()
            self.close()
            return
        if not self.has_ended:  # another thread may have given up on the start
            self.state = AttachmentState.OPEN
            if not self.portal.is_virtual and (channel := channel_of_job()) is not None:
                self._job_reporter = JobReporter(channel, self.endpoint, self._is_active)
        self.portal.open(self.endpoint.topics)
        settle(self.opened)

    def _is_active(self) -> bool:
        has_clients = self.endpoint.services is not None or self.endpoint.stored_queues is not None
        return self.outbox.has_published or has_clients

    def _watch(self, scheduler: Scheduler) -> None:
        """Have the node send the outbox before it stops, and tell of its end. Raises if it is too late for that."""
        plan = shutdown_plan(scheduler)
        if scheduler.node_local.get(PROCESSES) == "ended" or scheduler.has_left:
            raise self.portal.node_ended()
        if PORTALS not in scheduler.node_local:
            portals = scheduler.node_local.setdefault(PORTALS, set())
            plan.finish_checks.append(lambda: all(each.outbox.is_empty for each in portals))
            plan.after_leaving.append(partial(_check_all, portals))
        scheduler.node_local[PORTALS].add(self.portal)
        if is_ending_processes(scheduler):
            plan.after_processes.append(self._on_node_end)
        else:
            watcher = scheduler.spawn(forever(), label=f"Bus({self.scope!r})")
            at_end(watcher, self, self._on_node_end)
            self._watcher = watcher

    def fail(self, error: BaseException) -> None:
        """End it, because its start has failed or its node has gone."""
        if self.portal.error is None:
            self.failure = error if isinstance(error, Exception) else self.portal.node_ended()
            self._end()

    # --- requests

    def _on_services_started(self, services: Services) -> None:
        self.start_request = services.caller.start
        self.request_route = RequestRoute(self.portal, services.caller, has_cpu_quota)

    # --- the close

    def leave_at_sigterm(self, block: object, task: asyncio.Task[Any] | None = None) -> None:
        """See signals.py. A server cannot end its program, and the close lets a handler or a service finish."""
        if not (self.portal.is_virtual or is_block(block) or is_server_calling() or self.waits_for_caller()):
            leave_at_sigterm(block, self.shutdown_s, task)

    def on_block_begun(self, task: asyncio.Task[Any] | None = None) -> None:
        """The caller has entered a ``with`` block of its Bus."""
        self._has_block = True
        self.leave_at_sigterm(self, task)

    def close_at_sigterm(self, task: asyncio.Task[Any] | None = None) -> None:
        """For a Bus without a ``with`` block: make the rest of its life one. After an earlier signal, SIGTERM kills."""
        if self.state is AttachmentState.OPEN and not self._is_told_to_stop:
            self.leave_at_sigterm(self, task)

    def on_wait_ended(self) -> None:
        """``bus.wait()`` has returned, so a signal has arrived, unless the Bus has ended."""
        self._is_told_to_stop = True
        self._has_had_ctrl_c = was_ctrl_c()
        if not self._has_block:
            forget_block(self)

    def on_block_ended(self, error_type: object) -> None:
        """Its last block ends, with an exception of this type or with None."""
        self.closed.add_done_callback(lambda _: forget_block(self))  # the caller may not wait for that
        self._block_error = error_type
        if isinstance(error_type, type) and not issubclass(error_type, Exception | SystemExit):
            self._was_block_interrupted = not is_terminating()  # SIGTERM cancels a task, but allows for ``shutdown_s``
            self._has_had_ctrl_c = self._has_had_ctrl_c or issubclass(error_type, KeyboardInterrupt)

    def crash(self) -> str:
        """Return the class of the exception that has ended its block or its program, or ""."""
        is_uncaught = HOST.is_exiting and not hasattr(sys, "ps1")  # a prompt keeps the last exception of any input
        error_type = self._block_error or (type(getattr(sys, "last_exc", None)) if is_uncaught else None)
        return "" if self._is_tool else crash_name(error_type)

    def may_wait_for_tasks(self) -> bool:
        self.check()
        return self.state is AttachmentState.OPEN and not self._is_told_to_stop and not self.waits_for_caller()

    async def wait_for_tasks(self, closer: Consumer) -> None:
        """On the loop, before the close: wait until queue groups have finished its messages with ``wait=True``."""
        self.endpoint.subscriptions.leave_queues_of(closer, self.outbox.required_queues)
        await self._unfinished_tasks().wait(lambda: self.is_closing or phase_of(current_scheduler()) == "stopping")

    def _unfinished_tasks(self) -> UnfinishedTasks:
        return UnfinishedTasks(self.scope, self.endpoint, self.outbox.required_queues)

    def close(self, failure: Exception | None = None, *, waits_for_peers: bool = True) -> None:
        """Begin to close, and settle ``closed`` later. Idempotent.

        Args:
            failure: why it closes, if the program has not asked for that. Its readers raise this at the end.
            waits_for_peers: False if another Bus on its node is going to wait for the delivery of its messages.
        """
        if failure is not None and not (self.has_ended or self.is_closing):
            self.failure = failure
        if self.is_open and self.endpoint.handlers is not None:
            for handler in self.endpoint.handlers.calling():
                handler.stop_calling()
        begin = partial(self._begin_close, current_consumer(), time.monotonic(), waits_for_peers)

        def on_opened(_: object) -> None:
            if self._scheduler is None or (self.has_ended and self._own_node is None):
                settle(self.closed, [])
            else:
                self.portal.call_soon(begin)

        self.opened.add_done_callback(on_opened)

    def on_dropped(self) -> None:
        """Its Bus was not closed, and is garbage now. A finalizer calls this, so it takes no lock."""
        portal = self.portal
        if self.is_open and not (portal.is_virtual or portal.has_lost_loop):
            portal.call_soon(self._after_drop)

    def _after_drop(self) -> None:
        if self.state is AttachmentState.OPEN:
            self.outbox.put(self._close_if_redundant)  # behind its messages

    def _close_if_redundant(self) -> None:
        """Of dropped Buses that are alike, only the oldest stays open.

        That one keeps the node and the history. At the exit it waits for all messages of its scope since its start.
        """
        assert self._scheduler is not None
        endpoint = self.endpoint
        if endpoint.has_state or self.is_closing:
            return
        uses = (self.outbox.has_published, endpoint.services is not None, endpoint.stored_queues is not None)
        kind = (self.scope, self.shutdown_s, endpoint.program, endpoint.history_bytes, uses)
        kept = self._scheduler.node_local.setdefault(KEPT, {})
        other = kept.setdefault(kind, self)
        if other is not self:
            older, newer = sorted((other, self), key=lambda each: each.outbox.opened_s)
            kept[kind] = older
            newer.close(waits_for_peers=False)

    @property
    def is_node_cancelled(self) -> bool:
        """Whether its close is about to begin, as at the end of ``asyncio.run``: see ``SharedNode._run``."""
        return self._own_node is not None and self._own_node.is_cancelled

    def close_for_node(self) -> None:
        """Close it because its own node stops."""
        gives_way = self.may_move and self.state is AttachmentState.OPEN and not HOST.is_exiting
        if gives_way and (names := self.endpoint.function_names()):
            log.warning(GIVES_WAY, self.scope, ", ".join(names))
        self.close(self.portal.node_ended())

    def _begin_close(self, closer: Consumer, asked_s: float, waits_for_peers: bool) -> None:
        """An attachment that has ended comes here too, because it still has to release its own node."""
        if self._closing is not None:
            return
        if self.state is AttachmentState.OPEN:
            self.state = AttachmentState.CLOSING
        waited_s = 0.0 if self.portal.is_virtual else time.monotonic() - asked_s
        deadline = ShutdownTime(max(0.0, min(self.shutdown_s - waited_s, time_after_sigterm_s())))
        deadline.begin()
        self._closing = asyncio.create_task(self._close(closer, deadline, waits_for_peers))
        self._closing.add_done_callback(partial(self._on_closed, deadline))

    async def _close(self, closer: Consumer, deadline: ShutdownTime, waits_for_peers: bool) -> list[str]:
        if not self.is_open:
            return []
        began_s = asyncio.get_running_loop().time()
        if self._job_reporter is not None:
            self._job_reporter.on_closing()
        self.outbox.flush()
        if self._has_had_ctrl_c:
            self.ctrl_c_s = began_s
            stop_stages(self.endpoint)
        await finish_work(self.endpoint, self.portal, closer, self.failure, deadline)  # that work may still publish
        is_sent = await send_outbox(self.endpoint, self.outbox, self.failure or UsageError(CLOSED), deadline)
        unreached = [] if is_sent else ["a slow subscriber"]
        if self.outbox.required_queues and waits_for_peers:
            is_brief = self._was_block_interrupted or self._has_had_ctrl_c or self.outbox.has_deadlocked
            awaited = await self._unfinished_tasks().wait_or_abandon(
                began_s, deadline, lambda: self.is_interrupted, is_brief=is_brief
            )
            if awaited is not None and not self._is_told_to_stop:
                unreached.append(awaited)
        await self.endpoint.close(self.failure)
        if self._own_node is not None and waits_for_peers:
            self._end()
            unreached += await self._own_node.deliver(self, deadline)
        return unreached

    def _on_closed(self, deadline: ShutdownTime, closing: asyncio.Task[list[str]]) -> None:
        def on_released(unreached: list[str]) -> None:
            if closing.cancelled():
                settle(self.closed, unreached)
            elif closing.exception() is not None:
                settle(self.closed, error=closing.exception())
            else:
                settle(self.closed, closing.result() + unreached)

        self._end()
        self._leave_node()
        if self._own_node is None:
            on_released([])
        else:
            self._own_node.release(self, deadline.left_s, on_released)

    def _leave_node(self) -> None:
        self.portal.cancel_tasks()
        if self._scheduler is None:
            return
        self._scheduler.node_local.get(PORTALS, set()).discard(self.portal)
        if self._watcher is not None:
            self._scheduler.exit(self._watcher, self._watcher, Shutdown("the bus is closed"))

    def waits_for_caller(self) -> bool:
        """Return whether its close waits for the caller, who therefore cannot wait for that."""
        return self.is_caller_assigning_node() or (self.is_open and self.endpoint.is_serving_caller())

    def wait_until_closed(self) -> None:
        """Block after ``close``. If the node's loop is blocked, give up at the deadline."""
        note_closing(self)
        portal = self.portal
        if portal.is_virtual:
            portal.wait_for(self.closed)
            return
        try:
            for wait_s in waits_for_stop(lambda: portal.loop, self.shutdown_s):
                if portal.wait_for(self.closed, wait_s):
                    return
        except KeyboardInterrupt:  # or the program's exit would go on waiting for its handlers, servers and peers
            self.is_interrupted = True
            if self.is_open:
                portal.call_soon(self.endpoint.cut_off)
            raise
        self._abandon()

    async def until_closed(self) -> None:
        """``wait_until_closed`` on any loop."""
        note_closing(self)
        portal = self.portal
        if portal.is_virtual or portal.is_on_loop():
            await portal.until_done(self.closed)
            return
        for wait_s in waits_for_stop(lambda: portal.loop, self.shutdown_s):
            if await portal.until_done(self.closed, wait_s):
                return
        self._abandon()

    def _abandon(self) -> None:
        self._end()
        settle(self.closed, [ANY_NODE])
        if self._own_node is not None:
            self._own_node.abandon(self)

    # --- the end

    def check(self) -> None:
        """End it if its loop or its node has gone."""
        if self.portal.has_lost_loop:
            self.fail(self.portal.node_ended())
            settle(self.closed, [])
        elif self._scheduler is not None and self._scheduler.has_left and not self.is_closing:
            self.fail(self.portal.node_ended())

    def _on_node_end(self, _: object = None) -> None:
        if self.is_open and self._scheduler is not None and is_ending_processes(self._scheduler):
            self.outbox.flush()  # the node stops gracefully, and still sends what it has
        self.fail(self.portal.node_ended())

    def _end(self) -> None:
        if self.portal.error is not None:  # not the state, so that a call that Ctrl-C has interrupted can be repeated
            return
        error = self.failure or UsageError(CLOSED)
        was_open = self.is_open
        self.state = END_OF_STATE.get(self.state, self.state)
        unsent_count = sum(self.outbox.abandon(error).values())
        if was_open:
            self.endpoint.subscriptions.close_backlogs(self.failure)
        self.portal.end(error)
        if not self._has_block:
            forget_block(self)
        settle(self.opened, error=error)
        if self._job_reporter is not None:
            self._job_reporter.end()
        if unsent_count:
            log.warning("Bus(%r) has ended before %d messages were sent: %s", self.scope, unsent_count, error)
            report_abandoned()

    def disown(self) -> None:
        """In a forked child."""
        self.state = AttachmentState.INHERITED
        self.portal.disown(UsageError(INHERITED))


def _check_all(portals: set[Portal]) -> None:
    for portal in list(portals):
        portal.on_gone()
