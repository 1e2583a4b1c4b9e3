"""The calling side of services, for what is rare: a change of the instances, a missing server, and errors.

The core makes the calls: see native/bus/requests.pxi, and balancer.pxi there.

Invariant: a request is sent again only after an error of ``DID_NOT_RUN``, or if its instance has handed it back or
does not know its form.
"""

import asyncio
import heapq
import itertools
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any

from zmqcluster.bus.services.tallies import RequestTallies
from zmqcluster.bus.services.tickets import NO_DEMAND, TICKET, UPDATE, Demand, LineId
from zmqcluster.cluster.groups.handle import KIND as GROUPS
from zmqcluster.cluster.groups.handle import Groups, cached_candidates, pickable_members, start_for_node
from zmqcluster.core import WITHDRAWAL, Balancer, Call, InstanceLoad, PendingRequest, Scheduler, current_scheduler
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    LinkBusy,
    NoMember,
    NoProcessError,
    Overloaded,
    RemoteError,
    UnsendableReply,
    UsageError,
)
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.native.declared_errors import ErrorClasses
from zmqcluster.native.error_copies import rebuild_for_request
from zmqcluster.network.discovery.meetings import MEETINGS, need
from zmqcluster.network.discovery.protocol.needs import SEND
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.barrier import CATCH_UPS
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.phase import is_ending_processes
from zmqcluster.runtime.process import receive
from zmqcluster.runtime.remote.service import remote_error, restored
from zmqcluster.support.frozen import mutable
from zmqcluster.support.node_local import NodeKey

# --- The requests of one Bus that wait for a free instance of a service, the oldest first. tickets.py has the protocol.
#
# An *instance* is one server of the service. The line sends each a *ticket*: a call that says how many requests wait,
# and whose reply *offers* room for some of them. An *update* corrects a ticket that has no reply yet.
#
# Invariant: a request in the line is at no instance. It has its own timer, and leaves the line when it ends.
# Rules: an instance has one ticket and one update at a time, so nothing piles up for one that is frozen.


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


# --- The caller

DID_NOT_RUN = (NoProcessError, Overloaded, LinkBusy)
BALANCERS_MAX = 4096
RECHECK_S = 0.5  # no event says that an instance of a stopping or lost node may be picked again

DESCRIBED = "raised"  # begins the last field of a refusal's RemoteError. Release 0.10 ignores such a field
UNKNOWN_REQUEST = "ServiceInstance does not answer"  # begins the UsageError of an instance that does not know a request
TOO_OLD = (
    "the service {name!r} takes neither keyword arguments nor streams from this release, because its programs, such as "
    "{program}, run zmqcluster 0.10. The request did not run. Upgrade those programs"
)
ALL_BUSY = (
    "all instances were busy or did not answer. To handle more requests at once, raise concurrency= of serve, or start "
    "more instances. To wait longer, raise timeout_s"
)


class ServiceCaller:
    """The requests of one open Bus. It is used only on the node's loop, in the node's context."""

    def __init__(self, scope: str, groups: Groups, tallies: RequestTallies) -> None:
        self._scheduler = current_scheduler()
        self.requests = tallies.requests
        self.timeouts = tallies.timeouts
        self.balancers: dict[str, Balancer] = {}  # by service
        self._scope = scope
        self._groups = groups
        self._replica = f"{GROUPS}:{groups.scope}"
        self._watchers: dict[Balancer, Pid] = {}
        self._is_closed = False

    def start(self, request: PendingRequest) -> None:
        request.start(self.balancer_for(request.name))

    def balancer_for(self, name: str) -> Balancer:
        if name not in self.balancers:
            if len(self.balancers) >= BALANCERS_MAX:
                self.balancers.clear()  # each still serves the requests that it has
            self.seek(name)
            self.balancers[name] = Balancer(self._scheduler, self, name)
        return self.balancers[name]

    def seek(self, name: str) -> None:
        """Connect to the programs of this host that serve ``name``."""
        need(self._scheduler, SEND, self._groups.scope, name)

    def new_line(self, balancer: Balancer) -> WaitingLine:
        return WaitingLine(self._scheduler, balancer, self.requests.now_s)

    async def request(self, name: str, arguments: tuple[bytes, ...], timeout_s: float | None) -> bytes:
        """Return the encoded result of one instance of the service ``name``.

        Raises:
            RemoteError: the function has raised, its arguments do not fit, or its result cannot be sent.
            NoMember, Overloaded, FrameTooLarge: the request did not run.
            CallTimeout, NoConnectionError, ServerExited: it may have run.
        """
        request = PendingRequest(name, arguments, timeout_s)
        self.start(request)
        try:
            await (request.completion() or asyncio.sleep(0))
        finally:
            request.cancel()
        return request.result()

    def withdraw(self, instance: Pid, number: int) -> None:
        """Tell ``instance`` that the call ``number`` is cancelled. Instances expect that as a call."""
        with suppress(ClusterError):  # the instance is gone
            self._scheduler.call_internal(instance, (WITHDRAWAL, number), None, None).close()

    def close(self) -> None:
        """Refuse all requests that have not been sent."""
        self._is_closed = True
        for balancer in self.balancers.values():
            balancer.set_instances([], 0, {})
            balancer.wake()
            if balancer.line is not None:
                balancer.line.dissolve()
        for watcher in list(self._watchers.values()):
            self._scheduler.exit(watcher, watcher, Shutdown("the bus is closed"))

    # --- instances

    def look_up(self, balancer: Balancer) -> None:
        """Give ``balancer`` the current instances. Without any, wake it when there is one."""
        name = balancer.name
        self._check_open(name)
        instances = pickable_members(self._groups, name)
        if instances:
            balancer.set_instances(instances, instances.index(self._groups.pick(name)), cached_candidates(self._groups))
            return
        balancer.set_instances([], 0, {})
        self.requests.add("", name, ())
        if balancer not in self._watchers:
            label = f"Bus({self._scope!r}) waits for {name!r}"
            self._watchers[balancer] = self._scheduler.spawn(self._watch(balancer), label=label)

    def _check_open(self, name: str) -> None:
        if self._is_closed:
            raise UsageError(f"the Bus {self._scope!r} is closed; the request to {name!r} did not run")

    def peers_to_ask(self, name: str) -> list[str]:
        """Return the nodes that may serve ``name``: the peers that run services, and the late providers."""
        links = addressing_of(self._scheduler).links
        peers = [peer for peer, link in links.items() if link.interest.may_run(self._replica) and not link.is_hidden]
        return peers + [each for each in self.late_providers(name, ()) if each not in peers]

    def catch_up_with(self, link: Link) -> Awaitable[None]:
        """After ``track_instances``: wait until ``all_instances`` has those of a peer."""
        return self._scheduler.node_local[CATCH_UPS][self._replica](link.node)

    def late_providers(self, name: str, silent: Collection[str]) -> list[str]:
        """Return the running programs of this host that have served ``name``, but have named no instance yet."""
        meetings = self._scheduler.node_local.get(MEETINGS)
        late = [] if meetings is None else meetings.late_takers(self._groups.scope, name, silent)
        known = {instance.node for instance in self.all_instances(name)} if late else ()
        return [each for each in late if each not in known]

    def possible_providers(self, name: str, silent: set[str]) -> list[str]:
        """Return the silent peers that have named no instance of ``name``, and whose services no entry lists."""
        meetings = self._scheduler.node_local.get(MEETINGS)
        unknown = silent.difference(instance.node for instance in self.all_instances(name))
        return sorted(peer for peer in unknown if meetings is None or not meetings.decides_on(peer))

    def all_instances(self, name: str) -> list[Pid]:
        """Return all known instances, also those on a node that is stopping. Raises UsageError."""
        self._check_open(name)
        return self._groups.get_members(name)

    async def track_instances(self) -> None:
        """Keep ``has_instances`` up to date from now on, even without a request."""
        await start_for_node(self._groups)

    def has_instances(self, name: str) -> bool:
        self.seek(name)
        return bool(pickable_members(self._groups, name))

    def stop_watching(self, balancer: Balancer) -> None:
        """Its last request has ended. The watcher gets a message, because it must still start the replica."""
        if balancer in self._watchers:
            self._scheduler.deliver(self._watchers[balancer], None)

    def count_searches(self) -> None:
        """Before a report: count each search that still goes on once more, so that it is shown as recent."""
        for balancer in self._watchers:
            self.requests.add("", balancer.name, ())

    async def _watch(self, balancer: Balancer) -> None:
        """Run as a process until the group changes. A request that still finds no instance then starts another."""
        try:
            await start_for_node(self._groups)
            _, instances = self._groups.monitor(balancer.name)
            if balancer.waiting and not pickable_members(self._groups, balancer.name):
                with suppress(TimeoutError):
                    await receive(timeout_s=RECHECK_S if instances else None)
            balancer.wake()
        except Exception as error:
            for request in list(balancer.waiting):
                request.finish(copy(error))
        finally:
            del self._watchers[balancer]

    # --- errors

    def on_failure(self, request: PendingRequest, instance: Pid, failure: Any) -> None:
        """``failure`` is the error of a call to ``instance``, or its reply: the fields of a RemoteError."""
        if type(failure) is UsageError and str(failure).startswith(UNKNOWN_REQUEST):
            request.retry(instance, UsageError(TOO_OLD.format(name=request.name, program=program_name(instance.node))))
            return
        error = _error_for_caller(request, instance, failure)
        if isinstance(failure, DID_NOT_RUN):
            request.retry(instance, error)
            return
        if isinstance(failure, CallTimeout):
            self.timeouts.add(instance.node, request.name, ())
        request.finish(error)

    def timeout_error(self, request: PendingRequest, has_instances: bool) -> Exception:
        """Return the error of a request whose time is over before it is sent."""
        if has_instances:
            self.timeouts.add("", request.name, ())
            balancer = self.balancers.get(request.name)
            waiting_count = 0 if balancer is None else balancer.in_line_count + len(balancer.waiting)
            return Overloaded._of_unsent(request.name, request.timeout_s, waiting_count, ALL_BUSY)
        problem = f"nobody serves {request.name!r} on the Bus {self._scope!r}; the request did not run"
        return NoMember("; ".join([problem, *node().reasons_to_be_alone()]))


def _error_for_caller(request: PendingRequest, instance: Pid, failure: Any) -> BaseException:
    service = f"the service {request.name!r}"
    match failure:
        case Overloaded():
            return Overloaded(service, request.timeout_s, failure.queue_length, failure.cause)
        case CallTimeout():
            return CallTimeout(service, request.timeout_s)
        case UnsendableReply():
            return restored(remote_error(instance.node, request.name, failure))
        case BaseException():
            return failure
    return _raised_by_service(RemoteError(*failure), request.raises)


def _raised_by_service(received: RemoteError, raises: ErrorClasses) -> Exception:
    """Return the caller's exception for what the function of a service has raised. The caller declares ``raises``."""
    error = restored(received)
    match received.error:
        case (str() as code, tuple() as description) if code == DESCRIBED:
            return rebuild_for_request(description, error, raises)
    # An error of this package is about another call, so it stays wrapped unless the caller names its very class.
    is_named = type(error.error) in raises and not isinstance(error.error, CallTimeout | NoMember)
    return error.error if is_named else error
