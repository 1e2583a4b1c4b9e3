"""The requests of one Bus that wait for a free instance of a service, the oldest first. tickets.py has the protocol.

An *instance* is one server of the service. The line sends each a *ticket*: a call that says how many requests wait, and
whose reply *offers* room for some of them. An *update* corrects a ticket that has no reply yet.

Invariant: a request in the line is at no instance. It has its own timer, and leaves the line when it ends.
Rules: an instance has one ticket and one update at a time, so nothing piles up for one that is frozen.
"""

import asyncio
import heapq
import itertools
from collections.abc import Callable, Iterator
from functools import partial

from zmqcluster.bus.services.tickets import NO_DEMAND, TICKET, UPDATE, Demand, LineId
from zmqcluster.core import Balancer, Call, InstanceLoad, PendingRequest, Scheduler
from zmqcluster.errors import ClusterError, Overloaded, UsageError
from zmqcluster.ids import Pid
from zmqcluster.runtime.lifecycle.phase import is_ending_processes
from zmqcluster.support.frozen import mutable
from zmqcluster.support.node_local import NodeKey

# Far more than an instance's queue takes, because a whole ``gather`` enters the line before any offer can be read.
# For the same reason there is no bound in bytes, which would fail a large ``gather`` that can finish in time.
REQUESTS_PER_INSTANCE_MAX = 100_000
REVIEW_S = 0.02  # while requests wait: so soon a new instance gets a ticket, and the others an update
HOLD_S = 0.05  # so long a frozen caller idles an instance, once
HOLD_DOUBLINGS_MAX = 5

LINE_NUMBERS: NodeKey[Iterator[int]] = NodeKey("bus.line_numbers")


@mutable
class SentTicket:
    """A ticket that has no reply yet."""

    told: tuple[int, int] | None  # what its instance knows: see ``WaitingLine._summary``
    is_updating: bool = False


class WaitingLine:
    """It is used only on the node's loop. A PendingRequest adds and removes itself. ``now_s`` is the core's clock."""

    def __init__(self, scheduler: Scheduler, balancer: Balancer, now_s: Callable[[], float]) -> None:
        self._scheduler = scheduler
        self._context = scheduler.context.copy()
        self._balancer = balancer
        self._now_s = now_s
        self._id = LineId(scheduler.node, next(scheduler.node_local.setdefault(LINE_NUMBERS, itertools.count())))
        self._requests: dict[int, PendingRequest] = {}  # by number
        self._numbers: list[int] = []  # a heap, which may still have those of removed requests
        self._instances: dict[Pid, InstanceLoad] = {}
        self._tickets: dict[Pid, SentTicket] = {}
        self._next_review: asyncio.Handle | None = None

    def add(self, request: PendingRequest) -> bool:
        """Return False if the service has no instances. Raises Overloaded for a new request if the line is full."""
        if not self._requests:
            self._look_up_instances()
            if not self._instances:
                return False
            self._review_soon()
        is_full = len(self._requests) >= REQUESTS_PER_INSTANCE_MAX * len(self._instances)
        if is_full and not request.handed_back_count:
            service = f"the service {request.name!r}"
            raise Overloaded(service, request.timeout_s, len(self._requests), "its queue is full")
        self._requests[request.number] = request
        heapq.heappush(self._numbers, request.number)
        return True

    def remove(self, request: PendingRequest) -> None:
        del self._requests[request.number]
        if len(self._numbers) > 2 * len(self._requests):
            self._numbers = sorted(self._requests)
        if not self._requests:
            self._review_soon()

    def dissolve(self) -> None:
        """Let all requests choose again."""
        for number in sorted(self._requests):
            self._requests[number].choose_again()

    def _oldest(self) -> PendingRequest:
        while self._numbers[0] not in self._requests:
            heapq.heappop(self._numbers)
        return self._requests[self._numbers[0]]

    # --- instances

    def _look_up_instances(self) -> None:
        if is_ending_processes(self._scheduler):
            # The node ends its processes. A look-up would start the replica of the groups again, and delay that.
            self._instances = {}
            for request in list(self._requests.values()):
                request.finish(UsageError(f"the node stops; the request to {request.name!r} did not run"))
            return
        try:
            self._instances = self._balancer.instances_by_pid()
        except UsageError:  # the Bus is closed, which each request raises when it chooses again
            self._instances = {}
        if not self._instances:
            self.dissolve()

    def _review_soon(self) -> None:
        if self._next_review is not None:
            self._next_review.cancel()
        self._next_review = self._scheduler.loop.call_soon(self._review, context=self._context)

    def _review(self) -> None:
        """Tell each instance what waits now."""
        self._next_review = None
        if self._requests:
            self._next_review = self._scheduler.loop.call_later(REVIEW_S, self._review, context=self._context)
            self._look_up_instances()
        for instance in list(self._tickets):
            self._update(instance)
        for instance in self._instances:
            if self._requests and instance not in self._tickets:
                self._send_ticket(instance)

    # --- tickets

    def _summary(self, instance: Pid) -> tuple[int, int] | None:
        """Return the number of the oldest request and the length of the line, or None if ``instance`` is not needed."""
        if self._requests and instance in self._instances:
            return self._oldest().number, len(self._requests)
        return None

    def _demand(self, instance: Pid) -> Demand:
        if self._summary(instance) is None:
            return NO_DEMAND
        oldest = self._oldest()
        share_count = (len(self._requests) + list(self._instances).index(instance)) // len(self._instances)
        # The request of a distant caller arrives after its hold, and would lose to nearer callers for ever.
        hold_s = HOLD_S * 2 ** min(oldest.handed_back_count, HOLD_DOUBLINGS_MAX)
        age_s = self._now_s() - oldest.started_s
        return Demand(len(self._requests), share_count, age_s, hold_s)

    def _call(self, instance: Pid, word: str) -> Call | None:
        """Return None if the instance is gone."""
        try:
            return self._scheduler.call_internal(instance, (word, *self._id, *self._demand(instance)), None, None)
        except ClusterError:
            return None

    def _send_ticket(self, instance: Pid) -> None:
        if call := self._call(instance, TICKET):
            self._tickets[instance] = SentTicket(self._summary(instance))
            call.add_done_callback(partial(self._on_offer, instance), context=self._context)

    def _on_offer(self, instance: Pid, call: Call) -> None:
        del self._tickets[instance]
        if call.cancelled() or call.exception() is not None:  # the next review asks again, if it is still an instance
            return
        offered_count = call.result()
        if self._requests:
            self._look_up_instances()  # in one step with the calls, because the drain of an instance relies on that
        if instance in self._instances:
            for _ in range(min(offered_count, len(self._requests))):
                self._oldest().send_to(self._instances[instance])
        if self._summary(instance) is not None:
            self._send_ticket(instance)
        elif offered_count and (update := self._call(instance, UPDATE)):
            update.close()

    def _update(self, instance: Pid) -> None:
        ticket = self._tickets[instance]
        if ticket.is_updating or ticket.told == self._summary(instance):
            return
        if call := self._call(instance, UPDATE):
            ticket.told = self._summary(instance)
            ticket.is_updating = True
            call.add_done_callback(partial(self._on_updated, ticket), context=self._context)

    def _on_updated(self, ticket: SentTicket, _: Call) -> None:
        ticket.is_updating = False
        if ticket.told is not None and not self._requests:  # the last review had to leave it out
            self._review_soon()
