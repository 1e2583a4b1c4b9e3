"""An instance's offers of room to the callers whose requests wait, the oldest first. tickets.py has the protocol.

An *instance* is one server of a service. A *ticket* is a call that says how many requests wait in the *line* of one
caller. The instance replies with the number that it takes, and *holds* that room for a short time.

Its *room* is its free concurrency, and as many further requests as it finishes within its ``Prefetch``. Requests
may still get stuck in its queue: a function takes longer than expected, two callers find it free at once, or it was the
only instance. It *hands them back*, and they wait at their callers.

Invariant: a request that is handed back has left the queue, and has not begun.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from math import inf

from zmqcluster.bus.handlers.server_method import ServerMethod
from zmqcluster.bus.services.occupancy import Occupancy
from zmqcluster.bus.services.tickets import Demand, LineId
from zmqcluster.core import HANDED_BACK, PREFETCH_S, Call, ServiceQueue, current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.support.frozen import mutable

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
