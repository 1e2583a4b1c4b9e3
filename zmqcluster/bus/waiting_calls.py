"""The calls of ``publish`` that have to wait for a subscription, or are the first to need its window.

    caller ──> outbox ──> the Line of its topic ──> the Blocker of its first call ──room──> sent ──> the caller wakes
                                   └──a timeout, Ctrl-C, the end of the Bus──> nobody gets the message

A ``WaitingCall`` passes through the outbox, so that it follows the caller's earlier messages. The call then waits in
``WaitingLines`` on the node's loop, where it delays only later calls for the same topic.

A plain call waits for allowances, and then goes into the outbox. A call with ``wait=True`` waits for windows. Once its
line has sent a message, callers get the gate of that topic, and book their places themselves. These terms are defined
in runtime/broadcasts/back_pressure and native/bus/admission.pxi.

A line that does not move is logged, and its node looks for a deadlock: see runtime/broadcasts/protocol/wait_cycles.py.

Invariant: either the loop sends a message, or its caller withdraws it. The future of the call decides that.
Cost: room in one subscription wakes only the lines that wait for it, and only until one of them finds it full again.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from copy import copy
from functools import partial
from hashlib import blake2s
from math import inf
from typing import NamedTuple

from zmqcluster.bus.lifecycle.attachment import CLOSED, BusAttachment
from zmqcluster.bus.lifecycle.callers import is_server
from zmqcluster.bus.outbox import CLOSING_S, STALL_S
from zmqcluster.bus.peer_wait import is_connecting, wait_for_peers
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import current_consumer
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Booking, Delivery, Gate, Scheduler, current_scheduler
from zmqcluster.errors import NoConnectionError, Overloaded, UsageError
from zmqcluster.network.node_identity import program_name
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.runtime.broadcasts.addressing import Addressing, Stall, addressing_of
from zmqcluster.runtime.broadcasts.back_pressure.publisher import ASK_S, Allowance, CreditWindow, Obstacle
from zmqcluster.runtime.broadcasts.back_pressure.subscriber import is_overfull
from zmqcluster.runtime.broadcasts.protocol.notices import DeadlockProbe, Stalled
from zmqcluster.runtime.broadcasts.protocol.wait_cycles import (
    REPEAT_S,
    AwaitedRoom,
    Blockage,
    Deadlocks,
    ProvenDeadlock,
    SendProbe,
    Victim,
)
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER
from zmqcluster.runtime.introspection import awaited_by, awaited_in, chain_of, children_of
from zmqcluster.runtime.lifecycle.phase import phase_of
from zmqcluster.support.interrupts import run_to_end
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import RateLimit
from zmqcluster.support.up_channel import ChannelEvent, report_to_job

log = logging.getLogger("zmqcluster.bus")

GRACE_S = 0.25  # the node's own timeout should come first, because its error says more

WAITING_LINES: NodeKey[WaitingLines] = NodeKey("bus.waiting_lines")

BRIEF_S = 0.2  # a shorter timeout still allows for the round trip of a brief obstacle
IDLE_REVIEW_S = 1.0  # between two reviews, once no line has moved for that long
HELD_S = 5.0  # without room in one subscription, until the log and the tools name it
DEADLOCK_S = 3.0  # without progress, until a search for a deadlock begins
LOG_INTERVAL_MS = 60_000
LOGGED_MAX = 10  # stalled topics in that time
GATES_MAX = 65_536  # of one Bus; then they are all dropped
NAMES_SHOWN_MAX = 5

STALLED = "Bus(%r): a message to %r has waited %.0f s for %s%s"
IF_RENAMED = ". If that group has been renamed or retired, restart this program, or pass the right group as queue="
IF_HUNG = ". If that subscriber hangs, restart it"
MAY_SKIP = ". If it may skip messages, subscribe with latest=True or backlog_max; or publish with wait=False"
DEADLOCKED = (
    "its subscriptions are full, and all their readers wait in publish, this one to {!r} (read results in a handler "
    "or another thread, or break the cycle with a stored queue)"
)
SLOWED_DOWN = (
    "Bus(%r): publishing to %r waits most of the time for %s. If that subscriber may skip messages, subscribe with "
    "latest=True or backlog_max; or publish with wait=False. If it needs them all, pass wait=True to silence this"
)
OWN_SUBSCRIPTION = (
    "this handler would wait forever, because its own subscription to {!r} is full. The message was not sent: publish "
    "it without wait=True, or from another thread or task"
)

Room = CreditWindow | Allowance
Rooms = tuple[Room, ...]  # a message needs one of them. An ordinary subscription is a group of one

PERIOD_S = 10.0  # the log says that a publisher is slowed down if it waits for most of this time
SLOWED_SHARE = 0.2  # the tools say so if it waits for this share
RECENT_S = 0.3  # the tools name a cause for at least this long after its last wait


class WaitingCall:
    """One call. Create it in the caller, which then uses ``block`` or ``wait``.

    Attributes:
        queue: the queue group that it requires, if it names one.
        publish: sends a plain message by the usual route.
        own_backlogs: those of the handlers of its Bus that cannot go on before the call has returned.
        is_of_service: its caller is a service of its Bus, for which any reader of this node may be waiting.
    """

    def __init__(
        self,
        attachment: BusAttachment,
        message: Delivery,
        timeout_s: float,
        queue: str | None,
        publish: Callable[[Delivery], None],
    ) -> None:
        handlers, services = attachment.endpoint.handlers, attachment.endpoint.services
        work = [] if handlers is None else [each.waiting_work().items for each in handlers.calling()]
        self.attachment = attachment
        self.topic = message.topic
        self.message: Delivery | None = message  # None once the call has ended
        self.is_plain = bool(message.can_wait)
        self.timeout_s = timeout_s
        self.queue = queue
        self.publish = publish
        self.caller = current_consumer()
        self.own_backlogs = tuple(each for each in work if isinstance(each, Backlog))
        self.is_of_service = services is not None and services.is_calling()
        self.future: Future[None] = SharedFuture()
        self._timer: asyncio.TimerHandle | None = None
        self._portal = attachment.portal
        self._queued: Future[None] | None = None  # if the outbox was full
        self._holds_topic = False
        self._lines: WaitingLines | None = None  # once the call has passed through the outbox

    @property
    def line_key(self) -> LineKey:
        if self.is_plain:
            return LineKey(self.attachment, self.topic, True, None, self.own_backlogs, self.is_of_service)
        return LineKey(self.attachment, self.topic, False, self.queue)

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
            if self.is_plain:  # the later messages of other tasks keep their order
                self.attachment.outbox.hold_topic(self.topic, 1)
                self._holds_topic = True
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
            self.release_topic()
            settle(self.future, error=error)

    def claim(self) -> bool:
        """Return True at most once, and only if the caller still waits."""
        with suppress(RuntimeError):  # another thread has just claimed it
            return not (self.future.done() or self.future.running()) and self.future.set_running_or_notify_cancel()
        return False

    def set_timer(self, timer: asyncio.TimerHandle) -> None:
        self._timer = timer

    def on_removed(self) -> None:
        """On the loop: it has left its line."""
        self.message = self._lines = None
        if self._timer is not None:
            self._timer.cancel()

    def release_topic(self) -> None:
        """Its message is in the outbox, or is withdrawn. Only the one who has claimed or cancelled it may call this."""
        if self._holds_topic:
            self._holds_topic = False
            self.attachment.outbox.hold_topic(self.topic, -1)

    def _start(self) -> None:
        self._portal.call_at_end(self._on_bus_ended)
        self._queued = self._portal.outbox.put(self._enter)

    def _end(self) -> None:
        self._portal.forget_at_end(self._on_bus_ended)
        if self.future.cancel() and self._portal.error is None:
            self.message = None
            self.release_topic()
            if self._queued is not None:
                self._queued.cancel()
            self._portal.call_soon(self._leave)

    def _on_bus_ended(self) -> None:
        self.fail(copy(self._portal.error or UsageError(CLOSED)))

    def _enter(self) -> None:
        if not self.future.done():
            scheduler = current_scheduler()
            if WAITING_LINES not in scheduler.node_local:
                scheduler.node_local[WAITING_LINES] = WaitingLines(scheduler)
            self._lines = scheduler.node_local[WAITING_LINES]
            self._lines.add(self)

    def _leave(self) -> None:
        if self._lines is not None:
            self._lines.remove(self)


class LineKey(NamedTuple):
    """A plain call passes the subscriptions whose readers wait for its caller, so it needs a line of its own."""

    attachment: BusAttachment
    topic: str
    is_plain: bool
    queue: str | None
    own_backlogs: tuple[Backlog, ...] = ()
    is_of_service: bool = False


class Line:
    """The waiting calls of one kind that one Bus has for one topic, the oldest first."""

    def __init__(self, key: LineKey) -> None:
        self.key = key
        self.attachment, self.topic, self.is_plain, self.queue = key[:4]
        self.gate_key = self.topic if self.queue is None else (self.topic, self.queue)
        self.calls: dict[WaitingCall, None] = {}
        self.gate: Gate | None = None if self.is_plain else self.attachment.outbox.gates.get(self.gate_key)
        self.obstacle: Obstacle | None = None  # if it needs a gate, and has none
        self.blocker: Blocker | None = None

    def allowances(self) -> tuple[tuple[Allowance, ...], ...]:
        """Return the groups of which a plain message needs one allowance each."""
        topics = self.attachment.endpoint.topics
        limits = topics.addressing.limits.get(topics.scope)
        groups = () if limits is None else limits.by_topic.get(self.topic) or limits.groups_for(self.topic)
        if self.key.own_backlogs or self.key.is_of_service:
            return tuple(group for group in groups if not any(map(self._passes, group)))
        return tuple(groups)

    def _passes(self, room: Allowance) -> bool:
        backlog = self.local_backlog(room)
        is_own = self.key.is_of_service or backlog in self.key.own_backlogs
        return is_own and backlog is not None and not is_overfull(backlog)

    def local_backlog(self, room: Room) -> Backlog | None:
        addressing = self.attachment.endpoint.topics.addressing
        is_local = room.node == addressing.holders.node
        return _backlog_of(addressing, room.subscription) if is_local and room.subscription is not None else None

    def full_groups(self) -> list[Rooms]:
        groups: list[Rooms] = []
        if self.is_plain:
            groups += self.allowances()
        elif self.gate is not None:
            groups += [*((window,) for window in self.gate.windows), *self.gate.groups]
        return [group for group in groups if not any(room.has_room for room in group)]

    def awaited(self) -> str:
        if self.obstacle is not None:
            return self.obstacle.awaited
        return " and ".join(map(_room_in, self.full_groups()[:NAMES_SHOWN_MAX])) or "earlier messages"


class Blocker:
    """The lines that wait for the same ``rooms``, in turns. A line with an obstacle has its own, without rooms."""

    def __init__(self, key: Rooms | Line, rooms: Rooms, scope: str, now_s: float) -> None:
        self.key = key
        self.rooms = rooms
        self.scope = scope
        self.lines: dict[Line, None] = {}
        self.moved_s = now_s
        self.stall: str | None = None  # whom it waits for, once that has taken long
        self.told: tuple[tuple[str, ...], float] = (), -inf  # the names and the time of its latest ``Stalled``


def _room_in(group: Rooms) -> str:
    names = sorted({program_name(room.node) for room in group})
    shown = ", ".join(names[:NAMES_SHOWN_MAX]) + (" and others" if len(names) > NAMES_SHOWN_MAX else "")
    if all(room.subscription is None for room in group):
        return f"room in the connection to {shown}"
    queue = next((room.queue for room in group if room.queue is not None), None)
    return f"room in the subscription of {shown}" if queue is None else f"room in the queue group {queue!r} ({shown})"


class WaitingLines:
    """The lines of all Buses of one node."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._loop = scheduler.loop
        self._addressing = addressing_of(scheduler)
        self._addressing.allowances.call_on_room(self._serve_soon)
        self._windows = self._addressing.start_windows(self, self._serve_soon)
        self._deadlocks = Deadlocks(scheduler.node)
        self._lines: dict[LineKey, Line] = {}
        self._blockers: dict[Rooms | Line, Blocker] = {}
        self._blockers_of: dict[Room, dict[Blocker, None]] = {}
        self._due: dict[Blocker | Line, None] = {}  # for the next ``_serve``
        self._is_all_due = False
        self._is_serve_due = False
        self._paces: dict[str, Pace[Rooms]] = {}  # by scope
        self._scopes_awaiting_peers: set[str] = set()
        self._review_timer: asyncio.TimerHandle | None = None
        self._review_s = inf
        self._moved_s = self._checked_s = -inf
        self._warnings = RateLimit(LOG_INTERVAL_MS, LOGGED_MAX)
        self._pace_warnings = RateLimit(LOG_INTERVAL_MS, LOGGED_MAX)

    def stalls(self) -> list[Stall]:
        now_s = self._loop.time()
        stalled = {blocker.key: blocker for blocker in self._blockers.values() if blocker.stall is not None}
        stalls = [
            Stall(line.attachment.scope, line.topic, blocker.stall or "", bool(blocker.rooms), now_s - blocker.moved_s)
            for blocker in stalled.values()
            for line in blocker.lines
        ]
        for scope, pace in self._paces.items():
            causes = [(rooms, waited_s) for rooms, waited_s in pace.causes(now_s).items() if rooms not in stalled]
            stalls += [Stall(scope, pace.topics[rooms], _room_in(rooms), True, waited_s) for rooms, waited_s in causes]
        return stalls

    # --- calls

    def add(self, call: WaitingCall) -> None:
        self._addressing.holders.waits.set_waiting(self._loop.time(), is_waiting=True)
        key = call.line_key
        line = self._lines.get(key) or self._lines.setdefault(key, Line(key))
        line.calls[call] = None
        if self._is_serve_due:  # the room may be for a line that has waited longer
            self._due[line] = None
        else:
            while self._send_first(line):
                pass
        if call in line.calls:
            if call.timeout_s < BRIEF_S:
                for rooms in line.full_groups():
                    self._ask_for(rooms, at_once=True)
            self._refuse_if_own(line, call)
            self._give_up_if_closing(line)
        if call in line.calls and call.timeout_s < inf:
            call.set_timer(self._call_later(call.timeout_s, self._on_timeout, line, call))

    def remove(self, call: WaitingCall) -> None:
        line = self._lines.get(call.line_key)
        call.on_removed()
        if line is not None:
            line.calls.pop(call, None)
            if not line.calls:
                del self._lines[line.key]
                self._unblock(line)
            if not self._lines:
                self._addressing.holders.waits.set_waiting(self._loop.time(), is_waiting=False)
                self._deadlocks.forget()

    def _fail(self, call: WaitingCall, error: Exception) -> None:
        self.remove(call)
        call.fail(error)

    def _on_timeout(self, line: Line, call: WaitingCall, *, may_extend: bool = True) -> None:
        self._due[line] = None
        self._serve()
        if call not in line.calls:
            return
        if may_extend and call.timeout_s < BRIEF_S and line.obstacle is not None and line.obstacle.is_brief:
            extra_s = BRIEF_S - call.timeout_s
            call.set_timer(self._call_later(extra_s, lambda: self._on_timeout(line, call, may_extend=False)))
        else:
            self._fail(call, call.timeout(line.awaited()))

    # --- what each line waits for

    def _block(self, line: Line) -> None:
        """The first call of a line cannot be sent now."""
        rooms = next(iter(line.full_groups()), ())
        key = rooms or line
        if line.blocker is None or line.blocker.key != key:
            self._unblock(line)
            if key not in self._blockers:
                self._add_blocker(Blocker(key, rooms, line.attachment.scope, self._loop.time()), line.topic)
            line.blocker = self._blockers[key]
            line.blocker.lines[line] = None
        if not rooms and line.obstacle is None:  # another thread has just cancelled its booking
            self._due[line] = None
        self._ask_for(rooms, at_once=False)
        self._plan_review()

    def _add_blocker(self, blocker: Blocker, topic: str) -> None:
        self._blockers[blocker.key] = blocker
        self._moved_s = blocker.moved_s
        for room in blocker.rooms:
            self._blockers_of.setdefault(room, {})[blocker] = None
        if blocker.rooms:
            if blocker.scope not in self._paces:
                self._paces[blocker.scope] = Pace()
            self._paces[blocker.scope].begin_wait(blocker.rooms, topic, blocker.moved_s)
        else:  # it may wait for a subscriber that the launcher has yet to start
            report_to_job(ChannelEvent.ACTIVE)

    def _unblock(self, line: Line) -> None:
        blocker, line.blocker = line.blocker, None
        if blocker is None:
            return
        del blocker.lines[line]
        if blocker.lines:
            return
        del self._blockers[blocker.key]
        for room in set(blocker.rooms):
            del self._blockers_of[room][blocker]
            if not self._blockers_of[room]:
                del self._blockers_of[room]
        if blocker.rooms:
            self._paces[blocker.scope].end_wait(blocker.rooms, self._loop.time())

    def _ask_for(self, rooms: Rooms, *, at_once: bool) -> None:
        for room in rooms:
            if isinstance(room, CreditWindow):
                self._windows.ask_for_credit(room, at_once=at_once)
            elif room.subscription is not None and not room.is_asked:  # after the messages that are in the outbox
                self._loop.call_soon(self._addressing.ask_for_room, room, context=self._scheduler.context.copy())

    # --- sending

    def _serve_soon(self, room: Room | None = None) -> None:
        if room is None:
            self._is_all_due = bool(self._lines)
        else:
            self._due.update(dict.fromkeys(self._blockers_of.get(room, ())))
        if (self._is_all_due or self._due) and not self._is_serve_due and not self._loop.is_closed():
            self._is_serve_due = True
            self._loop.call_soon(self._serve, context=self._scheduler.context.copy())

    def _serve(self) -> None:
        due, self._due = list(self._due), {}
        if self._is_all_due:
            due = [*(line for blocker in self._blockers.values() for line in blocker.lines), *due]
        self._is_serve_due = self._is_all_due = False
        for blocker in due:
            if isinstance(blocker, Blocker):
                self._serve_lines_of(blocker)
        moving = [line for line in dict.fromkeys(due) if isinstance(line, Line)]
        while moving:
            moving = [line for line in moving if self._send_first(line)]

    def _serve_lines_of(self, blocker: Blocker) -> None:
        while blocker.lines:
            line = next(iter(blocker.lines))
            if not self._send_first(line) and line.blocker is blocker:
                return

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
            has_ended = self._send_plain(line, call, message) if line.is_plain else self._book(line, call, message)
        except UsageError as error:
            self._fail(call, error)
            return True
        if not has_ended:
            self._block(line)
        return has_ended

    def _take_first(self, line: Line, call: WaitingCall) -> bool:
        """The first call of a line has room. Return whether its caller still waits."""
        self._moved_s = self._loop.time()
        if (blocker := line.blocker) is not None:
            blocker.moved_s = self._moved_s
            blocker.stall = None
            blocker.lines[line] = blocker.lines.pop(line)
        self.remove(call)
        return call.claim()

    def _send_plain(self, line: Line, call: WaitingCall, message: Delivery) -> bool:
        outbox = line.attachment.outbox
        if not outbox.admit_oldest(message, line.allowances()):
            return False
        if not self._take_first(line, call):
            return True
        try:
            queued = outbox.put_message(call.publish, message, message.is_retained)
        except Exception as error:
            settle(call.future, error=error)
            return True
        finally:
            call.release_topic()
        if queued is None:
            settle(call.future)
        else:
            queued.add_done_callback(partial(_pass_outcome, call.future))
        return True

    def _book(self, line: Line, call: WaitingCall, message: Delivery) -> bool:
        gate = self._gate_of(line)
        booking = None if gate is None else gate.book(message)
        if gate is None or booking is None:
            return False
        if self._take_first(line, call):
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
        topics = line.attachment.endpoint.topics
        outbox.unsubscribed_s.pop(line.topic, None)
        if outbox.gates.get(line.gate_key) is gate:
            return
        for group in gate.groups:
            for window in group:
                notice = window.member.notice
                outbox.required_queues.add(topics, notice.queue, notice.topic, is_pattern=notice.is_pattern)
        is_stale = next(iter(outbox.gates.values()), gate).version != gate.version  # they hold ended windows
        if is_stale or len(outbox.gates) >= GATES_MAX:
            outbox.gates.clear()
        self._windows.outboxes[outbox] = None
        outbox.gates[line.gate_key] = gate

    # --- lines that do not move

    def _plan_review(self) -> None:
        now_s = self._loop.time()
        delay_s = ASK_S if now_s < self._moved_s + IDLE_REVIEW_S else IDLE_REVIEW_S
        if now_s + delay_s < self._review_s:
            if self._review_timer is not None:
                self._review_timer.cancel()
            self._review_s = now_s + delay_s
            self._review_timer = self._call_later(delay_s, self._review)

    def _review(self) -> None:
        self._review_timer = None
        self._review_s = inf
        now_s = self._loop.time()
        is_check_due = now_s > self._checked_s + IDLE_REVIEW_S - ASK_S / 2
        self._due.update({each: None for each in self._blockers.values() if each.rooms or is_check_due})
        self._serve()
        for scope, pace in self._paces.items():
            rooms = pace.review(now_s)
            is_logged = rooms in self._blockers and self._blockers[rooms].stall is not None
            is_plain = rooms and isinstance(rooms[0], Allowance)
            if rooms and is_plain and not is_logged and self._pace_warnings.allows(scope, int(now_s * 1000)):
                log.warning(SLOWED_DOWN, scope, pace.topics[rooms], _room_in(rooms))
        if is_check_due:
            self._checked_s = now_s
            for line in list(self._lines.values()):
                for call in [each for each in line.calls if each.own_backlogs]:
                    self._refuse_if_own(line, call)
                self._give_up_if_closing(line)
        for blocker in list(self._blockers.values()):
            self._note_stall(blocker, now_s)
        if self._lines:
            self._plan_review()

    def _note_stall(self, blocker: Blocker, now_s: float) -> None:
        line = next(iter(blocker.lines), None)
        waited_s = now_s - blocker.moved_s
        if line is None or waited_s < BRIEF_S:
            return
        if waited_s >= (HELD_S if blocker.rooms else STALL_S):
            before, blocker.stall = blocker.stall, line.awaited()
            is_due = bool(blocker.rooms) or (not line.is_plain and blocker.stall != before)
            if is_due and self._warnings.allows((blocker.scope, line.topic, blocker.stall), int(now_s * 1000)):
                log.warning(STALLED, blocker.scope, line.topic, waited_s, blocker.stall, _cure_for(line))
        self._tell_of_stall(blocker, now_s)

    def _tell_of_stall(self, blocker: Blocker, now_s: float) -> None:
        """All subscriptions that the lines need are told, because a cycle may lead through any of them."""
        nodes = self._addressing.waiters.names(now_s)
        if nodes == blocker.told[0] and now_s < blocker.told[1] + REPEAT_S:
            return
        blocker.told = nodes, now_s
        for room in {room: None for line in blocker.lines for group in line.full_groups() for room in group}:
            if room.subscription is None:
                continue
            notice = Stalled(room.scope, room.subscription, nodes)
            if room.node == self._scheduler.node:
                self._addressing.on_stalled(room.node, notice)
            elif room.node in self._addressing.links:
                self._addressing.links[room.node].notify(notice, BUS_SENDER)

    def _refuse_if_own(self, line: Line, call: WaitingCall) -> None:
        if line.is_plain or not call.own_backlogs:
            return
        for group in line.full_groups():
            if all(line.local_backlog(room) in call.own_backlogs for room in group):
                self._ask_for(group, at_once=True)  # the answer is immediate
                if not any(room.has_room for room in group):
                    self._fail(call, UsageError(OWN_SUBSCRIPTION.format(line.topic)))
                    return

    def _give_up_if_closing(self, line: Line) -> None:
        """The time counts for the topic, so that a handler with a backlog does not wait again for each message."""
        attachment = line.attachment
        is_closing = attachment.is_closing or phase_of(self._scheduler) == "stopping"
        if not is_closing or line.obstacle is None or line.obstacle.is_brief:
            return
        now_s = self._loop.time()
        missing_since_s = attachment.outbox.unsubscribed_s.setdefault(line.topic, min(now_s, attachment.ctrl_c_s))
        if now_s >= missing_since_s + CLOSING_S:
            problem = f"the Bus is closing, and has waited {CLOSING_S:g} s for {line.awaited()}. Nobody got this one"
            for call in list(line.calls):
                error = NoConnectionError(f"a subscriber of {line.topic!r}", problem)
                attachment.outbox.closing_errors.add(error)
                self._fail(call, error)

    # --- deadlocks

    def on_awaited(self, subscription: int) -> None:
        """A publisher has long waited for a subscription of this node. Start at most one search a second."""
        now_s = self._loop.time()
        blockage = self._blockage_of(subscription, int(now_s), stalled_since_s=now_s - DEADLOCK_S)
        if blockage is not None:
            self._perform(self._deadlocks.start(subscription, int(now_s), blockage, now_s))

    def on_probe(self, node: str, probe: DeadlockProbe) -> None:
        blockage = self._blockage_of(probe.blocked if probe.nodes else probe.subscription, probe.search[-1])
        if blockage is None:
            return
        if probe.nodes:
            self._perform(self._deadlocks.on_answer(node, probe, blockage))
            return
        if probe.is_plain:
            is_full = self._addressing.holders.withholds_room(node, probe.subscription)
        else:
            is_full = self._addressing.credits.withholds_credit(node, probe.subscription, even_if_widened=True)
        if is_full:
            self._perform(self._deadlocks.on_question(node, probe, blockage, self._loop.time()))

    def _perform(self, effects: Iterable[SendProbe | ProvenDeadlock]) -> None:
        for effect in effects:
            if isinstance(effect, ProvenDeadlock):
                self._end_deadlock(effect)
            elif effect.node == self._scheduler.node:
                self._call_later(0, self.on_probe, *effect)
            elif (link := self._addressing.links.get(effect.node)) is not None and link.reads_probes:
                link.notify(effect.probe, BUS_SENDER)

    def _end_deadlock(self, deadlock: ProvenDeadlock) -> None:
        backlog = _backlog_of(self._addressing, deadlock.subscription)
        calls = self._calls_of_readers(backlog)
        if backlog is None or not calls:
            if (holder := self._addressing.holders.find(deadlock.subscription)) is not None:
                holder.on_deadlock()
            return
        call = calls[0]
        programs = ", ".join(map(program_name, deadlock.nodes))
        cause = DEADLOCKED.format(call.topic)
        call.attachment.outbox.on_deadlock()
        self._fail(call, Overloaded(f"The cycle of {programs}", call.timeout_s, len(backlog), cause))

    def _blockage_of(self, subscription: int, number: int, stalled_since_s: float = inf) -> Blockage | None:
        """Return None unless the subscription is blocked by calls that wait for subscriptions.

        One full group is enough to block a line. Each search, by its ``number``, follows another choice.
        """
        backlog = _backlog_of(self._addressing, subscription)
        calls = self._calls_of_readers(backlog)
        victim = Victim.CALL_RAISES if backlog is None or backlog.callback is None else Victim.HANDLER_FAILS
        if not calls and (holder := self._addressing.holders.find(subscription)) and holder.may_be_forgotten:
            calls, victim = [next(iter(line.calls)) for line in self._lines.values()], Victim.LETS_GO
        awaited: dict[AwaitedRoom, None] = {}
        for line in dict.fromkeys(self._lines[call.line_key] for call in calls):
            groups = [group for group in line.full_groups() if all(room.subscription for room in group)]
            if not groups or line.blocker is None or line.blocker.moved_s > stalled_since_s:
                return None
            group = min(groups, key=partial(_rank_in_search, number))
            self._ask_for(group, at_once=True)
            awaited.update({AwaitedRoom(room.node, room.subscription or 0, line.is_plain): None for room in group})
        is_unused = backlog is not None and backlog.read_count == 0 and not backlog.is_attended
        if is_unused and list(awaited) == [AwaitedRoom(self._scheduler.node, subscription, True)]:
            return None  # no other stage is involved, so the subscription is merely forgotten, and lets go
        return Blockage(victim, tuple(calls), tuple(awaited)) if calls else None

    def _calls_of_readers(self, backlog: Backlog | None) -> list[WaitingCall]:
        """Return the calls in which the readers of a backlog wait, or none if any reader may still move."""
        if backlog is None:
            return []
        calls = [call for line in self._lines.values() for call in line.calls]
        of_server = [call for call in calls if backlog in call.own_backlogs and is_server(call.caller)]
        by_caller: dict[object, WaitingCall] = {call.caller: call for call in calls}
        return of_server or list(dict.fromkeys(_calls_of_all(backlog.possible_readers(), by_caller)))

    def _call_later(self, delay_s: float, function: Callable[..., None], *arguments: object) -> asyncio.TimerHandle:
        return self._loop.call_later(delay_s, function, *arguments, context=self._scheduler.context.copy())


def _backlog_of(addressing: Addressing, subscription: int) -> Backlog | None:
    """Return the backlog of a subscription of this node that makes publishers wait."""
    creditor = addressing.credits.creditor(subscription)
    backlog = None if creditor is None else creditor.counted_backlog
    return backlog if isinstance(backlog, Backlog) else None


def _rank_in_search(number: int, group: Rooms) -> bytes:
    """All nodes rank the groups alike, so that one search avoids a subscription that is merely slow on all of them."""
    return blake2s(repr((number, sorted((room.node, room.subscription) for room in group))).encode()).digest()


def _calls_of_all(readers: Iterable[object], by_caller: Mapping[object, WaitingCall]) -> list[WaitingCall]:
    """Return none unless each reader is a caller, or a task that only awaits callers, as with ``asyncio.gather``."""
    calls = []
    for reader in readers:
        found = [by_caller[reader]] if reader in by_caller else _calls_of_all(_awaited_tasks(reader), by_caller)
        if not found:
            return []
        calls += found
    return calls


def _awaited_tasks(reader: object) -> list[object]:
    awaited = awaited_by(reader)
    if awaited is None or isinstance(awaited, asyncio.Task):
        return [] if awaited is None else [awaited]
    parts = children_of(awaited) or [task for coroutine in chain_of(reader)[-1:] for task in awaited_in(coroutine)]
    return [each for each in parts if not each.done()]


def _cure_for(line: Line) -> str:
    if line.obstacle is not None:
        return IF_RENAMED if line.obstacle.is_of_group and line.queue is None else ""
    return IF_HUNG + MAY_SKIP if line.is_plain else IF_HUNG


def _pass_outcome(waiting: Future[None], queued: Future[None]) -> None:
    settle(waiting, error=queued.exception())


def _required_queues(line: Line) -> list[str]:
    if line.queue is not None:
        return [line.queue]
    required = line.attachment.outbox.required_queues
    return [queue for queue in required if required.has_had(queue, line.topic)]


class Pace[K: Hashable]:
    """The waits of one scope by their cause, which show who slows a publisher down even if each wait is short.

    Attributes:
        topics: by cause, the topic that has waited last.
    """

    def __init__(self) -> None:
        self.topics: dict[K, str] = {}
        self._waiting: Counter[K] = Counter()
        self._began_s: dict[K, float] = {}
        self._named_until_s: dict[K, float] = {}
        self._waited_s: dict[K, float] = {}  # in this period
        self._slow_s: dict[K, float] = {}  # in the periods before, while the cause has set the pace
        self._any_waited_s = 0.0
        self._period_s = self._counted_s = -inf
        self._changed_s: dict[K, float] = {}

    def begin_wait(self, cause: K, topic: str, now_s: float) -> None:
        if not self._waiting and now_s > self._counted_s + PERIOD_S / 2:
            self._slow_s = {}
            self._begin_period(now_s)
        self._count(cause, now_s)
        self._began_s.setdefault(cause, now_s)
        self._waiting[cause] += 1
        self.topics[cause] = topic

    def end_wait(self, cause: K, now_s: float) -> None:
        self._count(cause, now_s)
        self._waiting[cause] -= 1
        if not self._waiting[cause]:
            del self._waiting[cause]
            # Room comes in batches, so a wait may be followed by a longer time without one. A stall is no batch.
            waited_s = now_s - self._began_s.pop(cause)
            between_s = min(waited_s * (1 / SLOWED_SHARE - 1), PERIOD_S / 2) if waited_s < HELD_S else 0.0
            self._named_until_s[cause] = max(now_s + max(RECENT_S, between_s), self._named_until_s.get(cause, -inf))

    def review(self, now_s: float) -> K | None:
        """At the end of a period in which the publisher has mostly waited, return the main cause."""
        if now_s < self._period_s + PERIOD_S:
            return None
        for cause in self._waiting:
            self._count(cause, now_s)
        longest_s = max(self._waited_s.values(), default=0.0)
        share = self._any_waited_s / (now_s - self._period_s)
        is_slow = share > SLOWED_SHARE
        causes = {cause: each_s for cause, each_s in self._waited_s.items() if is_slow and 2 * each_s >= longest_s}
        self._slow_s = {cause: self._slow_s.get(cause, 0.0) + each_s for cause, each_s in causes.items()}
        self._begin_period(now_s)
        return max(causes, key=causes.__getitem__, default=None) if share > 0.5 else None

    def causes(self, now_s: float) -> dict[K, float]:
        """Return those that set the pace, each with the time for which the publisher has waited for it."""
        return {
            cause: each_s + self._waited_s.get(cause, 0.0) + (now_s - self._changed_s[cause] if is_waiting else 0.0)
            for cause, each_s in self._slow_s.items()
            if (is_waiting := cause in self._waiting) or now_s < self._named_until_s[cause]
        }

    def _count(self, cause: K, now_s: float) -> None:
        if self._waiting:
            self._any_waited_s += now_s - self._counted_s
        if cause in self._waiting:
            self._waited_s[cause] = self._waited_s.get(cause, 0.0) + now_s - self._changed_s[cause]
        self._counted_s = self._changed_s[cause] = now_s

    def _begin_period(self, now_s: float) -> None:
        self._period_s = now_s
        self._any_waited_s = 0.0
        self._waited_s = {}
        for ended in self.topics.keys() - self._slow_s.keys() - self._waiting.keys():
            del self.topics[ended], self._changed_s[ended], self._named_until_s[ended]
