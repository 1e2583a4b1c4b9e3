"""The calls of ``publish(wait=True)`` that have to wait for a subscription, or that are the first to need its window.

    caller ──> outbox ──> the line of its topic ──all subscriptions have room──> routed ──> the caller wakes
                                   └──a timeout, Ctrl-C, the end of the Bus──> nobody gets the message

A call passes through the outbox, so that it follows the caller's earlier messages. It then waits in a line on the
node's loop, where it delays only later calls for the same topic. Once a line has sent a message, callers get the gate
of that topic, and book their places themselves: see native/bus/windows.pxi.

Invariant: either the loop routes a message, or its caller withdraws it. The future of the call decides that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sized
from concurrent.futures import Future
from contextlib import suppress
from copy import copy
from math import inf

from zmqcluster.bus.lifecycle.attachment import CLOSED, BusAttachment
from zmqcluster.bus.peer_wait import is_connecting, wait_for_peers
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Booking, Delivery, Gate, Scheduler, current_scheduler
from zmqcluster.errors import NoConnectionError, UsageError
from zmqcluster.network.node_identity import program_name
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.runtime.broadcasts.addressing import STALLS, Stall
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.runtime.broadcasts.windows import ASK_S, CreditWindow, Obstacle, Windows
from zmqcluster.runtime.lifecycle.phase import phase_of
from zmqcluster.support.interrupts import run_to_end
from zmqcluster.support.node_local import NodeKey

__all__ = ["WaitingCall"]

log = logging.getLogger("zmqcluster.bus")

WAITING_LINES: NodeKey[WaitingLines] = NodeKey("bus.waiting_lines")

STALL_S = 10.0  # without progress, until the log and the tools say whom a publisher waits for
CLOSING_S = 10.0  # how long a Bus that is closing waits for a subscriber
GRACE_S = 0.25  # the node's own timeout should come first, because its error says more
BRIEF_S = 0.2  # a shorter timeout still allows for the round trip of a brief obstacle
IDLE_REVIEW_S = 1.0  # between two reviews, once no line has moved for that long
GATES_MAX = 4_096  # of one Bus; then they are all dropped
NAMES_SHOWN_MAX = 5

STALLED = "Bus(%r): a message to %r has waited %.0f s for %s"
OWN_SUBSCRIPTION = (
    "this handler would wait forever, because its own subscription to {!r} is full. The message was not sent: publish "
    "it without wait=True, or from another thread or task"
)


class WaitingCall:
    """One call. Create it in the caller, which then uses ``block`` or ``wait``."""

    def __init__(self, attachment: BusAttachment, message: Delivery, timeout_s: float) -> None:
        handlers = attachment.endpoint.handlers
        self.attachment = attachment
        self.topic = message.topic
        self.message: Delivery | None = message  # None once the call has ended
        self.timeout_s = timeout_s
        self.own_backlogs: list[Sized] = [each.waiting_work().items for each in handlers.calling()] if handlers else []
        self.future: Future[None] = SharedFuture()
        self.timer: asyncio.TimerHandle | None = None
        self._portal = attachment.portal
        self._queued: Future[None] | None = None  # if the outbox was full
        self._lines: WaitingLines | None = None  # once it has passed through the outbox

    def block(self) -> None:
        try:
            self._start()
            if not self._portal.wait_for(self.future, self.timeout_s + GRACE_S) and self.future.cancel():
                raise self.timeout("the node's event loop, or a full connection")
            self._portal.wait_for(self.future)
            self.future.result()
        finally:
            run_to_end(self._end)

    async def wait(self) -> None:
        try:
            self._start()
            if not await self._portal.until_done(self.future, self.timeout_s + GRACE_S) and self.future.cancel():
                raise self.timeout("the node's event loop, or a full connection")
            await self._portal.until_done(self.future)
            self.future.result()
        finally:
            run_to_end(self._end)

    def timeout(self, awaited: str) -> TimeoutError:
        return TimeoutError(f"a message to {self.topic!r} has waited {self.timeout_s:g} s for {awaited}; nobody got it")

    def fail(self, error: Exception) -> None:
        """In any thread: end the call, unless the loop has begun to route its message."""
        if self.claim():
            settle(self.future, error=error)

    def claim(self) -> bool:
        """Return True at most once, and only if the caller still waits."""
        with suppress(RuntimeError):  # another thread has just claimed it
            return not (self.future.done() or self.future.running()) and self.future.set_running_or_notify_cancel()
        return False

    def _start(self) -> None:
        self._portal.call_at_end(self._on_bus_ended)
        self._queued = self._portal.outbox.put(self._enter)

    def _end(self) -> None:
        self._portal.forget_at_end(self._on_bus_ended)
        if self.future.cancel() and self._portal.error is None:
            self.message = None
            if self._queued is not None:
                self._queued.cancel()
            self._portal.call_soon(self._leave)

    def _on_bus_ended(self) -> None:
        self.fail(copy(self._portal.error or UsageError(CLOSED)))

    def _enter(self) -> None:
        if not self.future.done():
            self._lines = _lines_of(current_scheduler())
            self._lines.add(self)

    def _leave(self) -> None:
        if self._lines is not None:
            self._lines.remove(self)


class Line:
    """The waiting calls of one Bus for one topic, the oldest first."""

    def __init__(self, attachment: BusAttachment, topic: str, now_s: float) -> None:
        self.attachment = attachment
        self.topic = topic
        self.calls: dict[WaitingCall, None] = {}
        self.gate: Gate | None = attachment.outbox.gates.get(topic)
        self.obstacle: Obstacle | None = None  # if it has no gate
        self.moved_s = now_s
        self.stall: str | None = None  # whom it waits for, once that has been logged

    def full_windows(self) -> list[list[CreditWindow]]:
        """Return the groups of windows of which none has room. An ordinary subscription is a group of one."""
        if self.gate is None:
            return []
        groups = [*([window] for window in self.gate.windows), *map(list, self.gate.groups)]
        return [group for group in groups if not any(window.has_room for window in group)]

    def awaited(self) -> str:
        if self.obstacle is not None:
            return self.obstacle.awaited
        return " and ".join(map(_room_in, self.full_windows()[:NAMES_SHOWN_MAX])) or "earlier messages"


def _room_in(group: list[CreditWindow]) -> str:
    names = sorted({program_name(window.node) for window in group})
    shown = ", ".join(names[:NAMES_SHOWN_MAX]) + (" and others" if len(names) > NAMES_SHOWN_MAX else "")
    if group[0].queue is None:
        return f"room in the subscription of {shown}"
    return f"room in the queue group {group[0].queue!r} ({shown})"


def _lines_of(scheduler: Scheduler) -> WaitingLines:
    if WAITING_LINES not in scheduler.node_local:
        scheduler.node_local[WAITING_LINES] = WaitingLines(scheduler)
    return scheduler.node_local[WAITING_LINES]


class WaitingLines:
    """The lines of all Buses of one node. It is used only on the node's loop."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._loop = scheduler.loop
        self._windows = Windows(scheduler, self._serve_soon)
        scheduler.node_local[STALLS] = self._stalls
        self._lines: dict[tuple[BusAttachment, str], Line] = {}  # the one that has waited longest is first
        self._scopes_awaiting_peers: set[str] = set()
        self._is_serve_due = False
        self._review_timer: asyncio.TimerHandle | None = None
        self._review_s = inf

    def _stalls(self) -> list[Stall]:
        now_s = self._loop.time()
        return [
            Stall(line.attachment.scope, line.topic, line.stall, line.obstacle is None, now_s - line.moved_s)
            for line in self._lines.values()
            if line.stall is not None
        ]

    # --- calls

    def add(self, call: WaitingCall) -> None:
        key = (call.attachment, call.topic)
        if key not in self._lines:
            self._lines[key] = Line(call.attachment, call.topic, self._loop.time())
        line = self._lines[key]
        line.calls[call] = None
        if not self._is_serve_due:  # otherwise the room may be for a line that has waited longer
            while self._send_first(line):
                pass
        if call in line.calls:
            self._ask_for_credit(line, at_once=call.timeout_s < BRIEF_S)
            self._refuse_if_own(line, call)
            self._give_up_if_closing(line)
        if call in line.calls and call.timeout_s < inf:
            call.timer = self._call_later(call.timeout_s, self._on_timeout, line, call)
        self._plan_review(line)

    def remove(self, call: WaitingCall) -> None:
        key = (call.attachment, call.topic)
        line = self._lines.get(key)
        call.message = None
        if call.timer is not None:
            call.timer.cancel()
        if line is not None:
            line.calls.pop(call, None)
            if not line.calls:
                del self._lines[key]

    def _fail(self, call: WaitingCall, error: Exception) -> None:
        self.remove(call)
        call.fail(error)

    def _on_timeout(self, line: Line, call: WaitingCall, *, may_extend: bool = True) -> None:
        self._serve()
        if call not in line.calls:
            return
        if may_extend and call.timeout_s < BRIEF_S and line.obstacle is not None and line.obstacle.is_brief:
            extra_s = BRIEF_S - call.timeout_s
            call.timer = self._call_later(extra_s, lambda: self._on_timeout(line, call, may_extend=False))
        else:
            self._fail(call, call.timeout(line.awaited()))

    # --- sending

    def _serve_soon(self) -> None:
        if self._lines and not self._is_serve_due and not self._loop.is_closed():
            self._is_serve_due = True
            self._loop.call_soon(self._serve, context=self._scheduler.context.copy())

    def _serve(self) -> None:
        """Lines take turns, because one subscription may read the topics of several."""
        self._is_serve_due = False
        moving = list(self._lines.values())
        while moving:
            moving = [line for line in moving if self._send_first(line)]
        for line in list(self._lines.values()):
            self._ask_for_credit(line, at_once=False)
            self._plan_review(line)

    def _send_first(self, line: Line) -> bool:
        """Return whether the first call of a line has ended."""
        call = next(iter(line.calls), None)
        if call is None:
            return False
        message = call.message
        if message is None or line.attachment.outbox.is_refusing:
            self._fail(call, copy(line.attachment.failure or UsageError(CLOSED)))
            return True
        try:
            gate = self._gate_of(line)
        except UsageError as error:
            self._fail(call, error)
            return True
        booking = None if gate is None else gate.book(message)
        if gate is None or booking is None:
            return False
        self.remove(call)
        if call.claim():
            self._route(line, call, gate, booking, message)
        booking.cancel()
        return True

    def _route(self, line: Line, call: WaitingCall, gate: Gate, booking: Booking, message: Delivery) -> None:
        attachment = line.attachment
        try:
            if message.is_retained:
                attachment.endpoint.publish_retained(message, lambda _: attachment.outbox.route_booking(booking))
            else:
                attachment.outbox.route_booking(booking)
        except Exception as error:
            settle(call.future, error=error)
            return
        self._open_to_callers(line, gate)
        line.moved_s = self._loop.time()
        line.stall = None
        if line.calls:
            key = (attachment, line.topic)
            self._lines[key] = self._lines.pop(key)
        settle(call.future)

    def _gate_of(self, line: Line) -> Gate | None:
        if line.gate is None or line.gate.version != self._windows.version:
            topics = line.attachment.endpoint.topics
            is_starting = not line.attachment.outbox.gates and is_connecting(topics)
            found: Gate | Obstacle
            if is_starting:
                found = Obstacle("the connections to the other programs", is_brief=True)
            else:
                found = self._windows.gate_for(topics.scope, line.topic, _required_queues(line))
            line.gate, line.obstacle = (None, found) if isinstance(found, Obstacle) else (found, None)
            awaits_peers = is_starting or (line.gate is None and self._windows.awaited_peers(topics.scope))
            if awaits_peers and topics.scope not in self._scopes_awaiting_peers:
                self._scopes_awaiting_peers.add(topics.scope)
                self._scheduler.spawn(self._wait_for_peers(topics), label=f"Bus({topics.scope!r}) waits for its peers")
        return line.gate

    async def _wait_for_peers(self, topics: Topics) -> None:
        await wait_for_peers(topics, lambda: self._windows.awaited_peers(topics.scope), connect_s=inf)
        self._scopes_awaiting_peers.remove(topics.scope)
        self._serve_soon()

    def _open_to_callers(self, line: Line, gate: Gate) -> None:
        """A message has passed the gate, so its queue groups stay required."""
        outbox = line.attachment.outbox
        outbox.unsubscribed_s.pop(line.topic, None)
        if outbox.gates.get(line.topic) is gate:
            return
        for group in gate.groups:
            for window in group:
                notice = window.member.notice
                outbox.required_queues.setdefault(notice.queue, set()).add((notice.topic, notice.is_pattern))
        if len(outbox.gates) >= GATES_MAX:
            outbox.gates.clear()
        self._windows.outboxes[outbox] = None
        outbox.gates[line.topic] = gate

    def _ask_for_credit(self, line: Line, *, at_once: bool) -> None:
        for group in line.full_windows():
            for window in group:
                self._windows.ask_for_credit(window, at_once=at_once)

    # --- lines that do not move

    def _plan_review(self, line: Line) -> None:
        if not line.calls:
            return
        now_s = self._loop.time()
        delay_s = ASK_S if now_s < line.moved_s + IDLE_REVIEW_S else IDLE_REVIEW_S
        if now_s + delay_s < self._review_s:
            if self._review_timer is not None:
                self._review_timer.cancel()
            self._review_s = now_s + delay_s
            self._review_timer = self._call_later(delay_s, self._review)

    def _review(self) -> None:
        self._review_timer = None
        self._review_s = inf
        self._serve()
        for line in list(self._lines.values()):
            for call in [each for each in line.calls if each.own_backlogs]:
                self._refuse_if_own(line, call)
            self._give_up_if_closing(line)
            waited_s = self._loop.time() - line.moved_s
            if line.calls and waited_s >= STALL_S and (awaited := line.awaited()) != line.stall:
                line.stall = awaited
                log.warning(STALLED, line.attachment.scope, line.topic, waited_s, awaited)

    def _refuse_if_own(self, line: Line, call: WaitingCall) -> None:
        if not call.own_backlogs:
            return
        for group in line.full_windows():
            if all(self._is_read_by(call, window) for window in group):
                for window in group:  # the answer is immediate
                    self._windows.ask_for_credit(window, at_once=True)
                if not any(window.has_room for window in group):
                    self._fail(call, UsageError(OWN_SUBSCRIPTION.format(line.topic)))
                    return

    def _is_read_by(self, call: WaitingCall, window: CreditWindow) -> bool:
        if window.node != self._scheduler.node:
            return False
        receiver = call.attachment.endpoint.topics.addressed.get(window.subscription)
        return receiver is not None and any(receiver.backlog is each for each in call.own_backlogs)

    def _give_up_if_closing(self, line: Line) -> None:
        """The time counts for the topic, so that a handler with a backlog does not wait again for each message."""
        attachment = line.attachment
        is_closing = attachment.is_closing or phase_of(self._scheduler) == "stopping"
        if not is_closing or line.obstacle is None or line.obstacle.is_brief:
            return
        now_s = self._loop.time()
        if now_s >= attachment.outbox.unsubscribed_s.setdefault(line.topic, now_s) + CLOSING_S:
            problem = f"the Bus is closing, and has waited {CLOSING_S:g} s for {line.awaited()}. Nobody got this one"
            for call in list(line.calls):
                self._fail(call, NoConnectionError(f"a subscriber of {line.topic!r}", problem))

    def _call_later(self, delay_s: float, function: Callable[..., None], *arguments: object) -> asyncio.TimerHandle:
        return self._loop.call_later(delay_s, function, *arguments, context=self._scheduler.context.copy())


def _required_queues(line: Line) -> list[str]:
    return [
        queue
        for queue, filters in line.attachment.outbox.required_queues.items()
        if any(matches(text, line.topic) if is_pattern else text == line.topic for text, is_pattern in filters)
    ]
