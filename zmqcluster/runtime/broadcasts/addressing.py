"""Broadcasts that are addressed to one subscription of a Bus: those of a queue, and retained values.

They travel on the links, with the same bounds and the same ledger as all others. Each publisher assigns its own
broadcasts to the members of queues, also one that has only a PubSub: see protocol/queue_table.py. So each node tells
all peers of its members.

A starting node meets its peers one by one. It assigns its first broadcasts when it has met them all, or the first
member would get everything.

Invariant: a broadcast that no member finishes is a gap for a member that had joined, however late this node meets that:
see protocol/queue_table.py.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from itertools import count
from math import inf
from typing import NamedTuple, Protocol

from zmqcluster.core import BaseAddressing, Delivery, Scheduler, running_sender
from zmqcluster.errors import LinkBusy
from zmqcluster.network.discovery.local_nodes import announce_subscription
from zmqcluster.network.discovery.meetings import is_meeting, join_pool, leave_pool, meet, need, refill_pools
from zmqcluster.network.discovery.protocol.needs import SEND
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.runtime.broadcasts.back_pressure.publisher import Allowance, Allowances, CreditWindow, Windows
from zmqcluster.runtime.broadcasts.back_pressure.subscriber import Credits, Holders
from zmqcluster.runtime.broadcasts.handovers import Handovers
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import (
    JOINED,
    LEAVING,
    LEFT,
    BacklogState,
    Credit,
    CreditWanted,
    DeadlockProbe,
    EarlierValuesWanted,
    Filter,
    GivenBack,
    Handled,
    Holding,
    Notice,
    QueueMember,
    RetainedWanted,
    Retaining,
    Room,
    RoomWanted,
    ServerHandover,
    Stalled,
    ValuesWanted,
    WindowState,
    WindowsWanted,
)
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueLosses, QueueTable, QueueTableMember
from zmqcluster.runtime.broadcasts.protocol.wait_cycles import Waiters
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.support.constants import MESSAGE_BYTES_MAX
from zmqcluster.support.node_local import NodeKey
lazy from zmqcluster.runtime.broadcasts.attendance import Inquiries
lazy from zmqcluster.runtime.broadcasts.returns import Returns

log = logging.getLogger("zmqcluster.bus")

ADDRESSING: NodeKey[Addressing] = NodeKey("runtime.addressing")
GROUP_START_S_MAX = 1.0  # the first broadcasts wait this long for the other members, and a member for the publishers
POLL_S = 0.01
NOTICE_BYTES_MAX = 4_096  # of a GivenBack, without its payloads
SILENT_REASONS = (nodedown_reasons.SILENCE, nodedown_reasons.CUT_OFF, nodedown_reasons.HUNG)


class Stall(NamedTuple):
    """A topic for which ``publish`` has long been waiting, or waits much of the time. The tools show it."""

    scope: str
    topic: str
    awaited: str
    has_subscribers: bool  # so it waits only for room
    waited_s: float


class AddressedScope(Protocol):
    """The Buses of one scope on this node: see bus/scope.py."""

    @property
    def subscriptions_count(self) -> int: ...

    @property
    def is_retaining(self) -> bool: ...

    def on_retaining(self, link: Link) -> None: ...

    def on_retained_wanted(self, link: Link, wanted: ValuesWanted) -> None: ...

    def on_member_lost(self, queue: str, cause: str) -> None: ...

    def attendees(self, topic: str | None) -> list[str]: ...


class WaitingCalls(Protocol):
    """The calls of ``publish`` that wait on this node: see bus/waiting_calls.py."""

    def stalls(self) -> list[Stall]: ...

    def on_awaited(self, subscription: int) -> None: ...

    def on_probe(self, node: str, probe: DeadlockProbe) -> None: ...


def addressing_of(scheduler: Scheduler) -> Addressing:
    """Return that of a node. One without a name has no peers, and gets it at the first use."""
    if ADDRESSING not in scheduler.node_local:
        scheduler.node_local[ADDRESSING] = Addressing(scheduler, None, lambda: False)
    return scheduler.node_local[ADDRESSING]


class Addressing(BaseAddressing):
    """The addressed broadcasts of one node. ``is_joining`` returns whether it has yet to meet some peers."""

    table: QueueTable
    links: dict[str, Link]

    def __init__(self, scheduler: Scheduler, publishing: Publishing | None, is_joining: Callable[[], bool]) -> None:
        table = QueueTable(f"{scheduler.node} {scheduler.incarnation}")
        super().__init__(scheduler, table, {} if publishing is None else publishing.links)
        self.addressees: dict[str, AddressedScope] = {}  # by scope
        self.subscription_numbers = count(1)
        self.inquiries: Inquiries | None = None  # until this node asks who is there, or is asked
        self.windows: Windows | None = None  # until a ``publish`` waits, as ``waiting_calls``
        self.waiting_calls: WaitingCalls | None = None
        self.waiters = Waiters(scheduler.node)
        self.credits = Credits(scheduler, self.tell_publisher)
        call_when_room = (lambda _: None) if publishing is None else publishing.call_when_room
        self.allowances = Allowances(scheduler, table, self.links, self.limits, call_when_room)
        if publishing is not None:
            publishing.use_allowances(self.allowances)
        self.holders = Holders(scheduler.node, self.links, self.tell_publisher)
        self.handovers = Handovers(scheduler, self.links)
        self._returns: Returns | None = None  # until a member leaves, or a Bus waits for its messages
        self._scheduler = scheduler
        self._publishing = publishing
        self._is_joining = is_joining
        self._joining: set[int] = set()  # the subscriptions of the members that wait for this node's peers
        self._losses = QueueLosses()
        self._due_gaps: list[QueueTableMember] = []  # these get one after the first broadcasts

    def _now_s(self) -> float:
        return 0.0 if self._publishing is None else self._publishing.now_s()

    # --- who is there

    def start_inquiries(self) -> Inquiries:
        if self.inquiries is None:
            self.inquiries = Inquiries(self._scheduler, self.links, self.table, self.addressees.get)
        return self.inquiries

    def start_returns(self) -> Returns:
        if self._returns is None:
            self._returns = Returns(self.table, self._assign_returned, self.addressees.__contains__)
        return self._returns

    def _assign_returned(self, scope: str, members: list[QueueTableMember], message: Delivery, sender: int) -> None:
        """A member returns messages only to a node that has asked for its windows, and it may be new since then."""
        if self.windows is not None:
            for member in members:
                self.windows.ask(member.node, scope)
        self.assign(scope, members, message, sender)

    def start_windows(self, waiting_calls: WaitingCalls, on_room: Callable[[CreditWindow | None], None]) -> Windows:
        self.waiting_calls = waiting_calls
        self.windows = Windows(self._scheduler, self.table, self.links, self.credits, self.report_lost_work, on_room)
        return self.windows

    def on_overdue(self, link: Link) -> None:
        link.marks.on_overdue()
        if self.inquiries is not None:
            self.inquiries.on_peer_changed(link)

    def on_attendance_changed(self, scope: str) -> None:
        """A Bus or a subscription of this node has begun or ended."""
        if self.inquiries is not None:
            self.inquiries.on_own_change(scope)

    # --- what this node tells its peers

    async def join(self, notice: QueueMember) -> None:
        """Announce a new member, and wait while this node meets its peers, so that a normal start is no gap."""
        announce_subscription(self._scheduler, notice.scope, notice.topic)
        join_pool(self._scheduler, notice.subscription, f"{notice.scope} {notice.queue}", notice.topic)
        self.announce(notice)
        self._joining.add(notice.subscription)
        try:
            await wait_until(lambda: not self._is_joining(), GROUP_START_S_MAX)
            await meet(self._scheduler)
        finally:
            self._joining.remove(notice.subscription)

    def announce(self, notice: QueueMember) -> None:
        """A member on this node has joined, is leaving, or has left."""
        if self.windows is not None:
            self.windows.on_member_changing(self._scheduler.node, notice)
        if notice.state == LEFT:
            leave_pool(self._scheduler, notice.subscription)
        self._update_member(self._scheduler.node, notice, self._now_s())
        self.tell_all(notice)

    def tell_all(self, notice: QueueMember | Retaining) -> None:
        for link in list(self.links.values()):
            link.notify(notice)

    def greet(self, link: Link) -> None:
        """A member whose block has not begun is first named without an age, as if it had joined in this session."""
        for member in self.table.members_on(self._scheduler.node):
            if member.notice.subscription in self._joining:
                link.notify(member.notice)
        self.tell_ages(link, link.up_s)
        for scope, addressee in self.addressees.items():
            if addressee.is_retaining:
                link.notify(Retaining(scope))
        self.holders.greet(link)
        self.handovers.greet(link)

    def ask_for_room(self, allowance: Allowance) -> None:
        """A caller waits. The question follows the messages that this node has sent."""
        if allowance.subscription is None or not self.allowances.begin_question(allowance):
            return
        if allowance.node in self.links:
            self.links[allowance.node].notify(RoomWanted(allowance.scope, allowance.subscription), BUS_SENDER)
        elif allowance.node == self._scheduler.node:
            self.holders.on_room_wanted(allowance.node, allowance.subscription)

    def tell_ages(self, link: Link, now_s: float) -> None:
        """Name the members that are older than the session.

        The peer counts their ages back from its own start of the session, which may be later. So its greeting gets
        them again.
        """
        for member in self.table.members_on(self._scheduler.node):
            if member.since_s <= link.up_s:
                link.notify(replace(member.notice, age_ms=int((now_s - member.since_s) * 1000) + 1))

    def tell_handled(self, publisher: str, subscription: int, handled_count: int) -> None:
        if publisher == self._scheduler.node:
            self.table.on_handled(publisher, subscription, handled_count)
        elif publisher in self.links:
            self.links[publisher].notify(Handled(subscription, handled_count))

    def tell_publisher(self, publisher: str, notice: WindowState | Credit | BacklogState | Room) -> None:
        if publisher in self.links:
            self.links[publisher].notify(notice)
        elif publisher != self._scheduler.node:
            return
        elif isinstance(notice, BacklogState | Room):
            self.allowances.on_notice(publisher, notice)
        elif self.windows is not None:
            self.windows.on_notice(publisher, notice)

    # --- what its peers tell it

    def on_notice(self, link: Link, notice: Notice) -> None:
        match notice:
            case Handled(subscription, handled_count):
                self.table.on_handled(link.node, subscription, handled_count)
            case WindowState() | Credit() if self.windows is not None:
                self.windows.on_notice(link.node, notice)
            case WindowsWanted() | CreditWanted():
                self.credits.on_notice(link.node, notice)
            case Stalled():
                self.on_stalled(link.node, notice)
            case DeadlockProbe() if self.waiting_calls is not None:
                self.waiting_calls.on_probe(link.node, notice)
            case Holding() | BacklogState() | Room():
                self.allowances.on_notice(link.node, notice)
            case RoomWanted(_, subscription):
                self.holders.on_room_wanted(link.node, subscription)
            case GivenBack():
                self.start_returns().on_returned(link.node, notice)
            case ServerHandover():
                self.handovers.on_notice(link, notice)
            case QueueMember():
                self._on_member(link, notice)
            case Retaining(scope):
                link.retained.scopes.add(scope)
                if scope in self.addressees:
                    self.addressees[scope].on_retaining(link)
            case RetainedWanted(scope) | EarlierValuesWanted(scope) if scope in self.addressees:
                self.addressees[scope].on_retained_wanted(link, notice)

    def on_stalled(self, node: str, notice: Stalled) -> None:
        """See protocol/wait_cycles.py. The notice is outdated if room for its sender is on its way."""
        is_in_cycle = node != self._scheduler.node and self._scheduler.node in notice.nodes
        if is_in_cycle and self.credits.widen_window(notice.scope, notice.subscription):
            return
        lacks_credit = self.credits.withholds_credit(node, notice.subscription, even_if_widened=False)
        if lacks_credit or self.holders.withholds_room(node, notice.subscription):
            if node != self._scheduler.node:
                self.waiters.on_stalled(node, notice.nodes, self._scheduler.loop.time())
            if self.waiting_calls is not None:
                self.waiting_calls.on_awaited(notice.subscription)

    def _on_member(self, link: Link, notice: QueueMember) -> None:
        if self.windows is not None:
            self.windows.on_member_changing(link.node, notice)
            if self.links.get(link.node) is not link:  # a booked message has found the connection broken
                return
        has_lost_work = notice.state == LEFT and self.table.is_owed_work(link.node, notice.subscription)
        if has_lost_work and (member := self.table.member(link.node, notice.subscription)).protected_count:
            self.start_returns().on_member_lost(member)
        since_s = inf if notice.age_ms is None else link.up_s - notice.age_ms / 1000
        self._update_member(link.node, notice, since_s)
        if has_lost_work:  # it could not hand that over, or this node was blocked and has assigned it too late
            self.report_lost_work(link.node, notice)
        if notice.state == LEFT:
            refill_pools(self._scheduler)
        if notice.state == JOINED and since_s < inf:
            self._catch_up(self.table.member(link.node, notice.subscription), since_s)

    def _update_member(self, node: str, notice: QueueMember, since_s: float) -> None:
        if notice.state == LEAVING:
            self.assign_first_broadcasts()  # while it can still hand them over
        was_covered = self.table.is_covered(notice)
        self.table.on_notice(node, notice, since_s)
        self.allowances.on_members_changed()
        if notice.state == JOINED and not was_covered:
            self._losses.on_first_member(notice, self._published_s(notice))
        elif notice.state != JOINED and was_covered:
            self._losses.on_member_gone(notice, self._now_s())
        if notice.state == JOINED and self._returns is not None:
            self._returns.on_member_joined(notice.scope, notice.queue)

    def _published_s(self, member: QueueMember) -> float:
        """Return when this node last broadcast to the topic or pattern of a member. The result is never too early."""
        if self._publishing is None:
            return -inf
        routes = self._scheduler.routes.get(member.scope)
        if routes is None:
            return self._publishing.latest_of_closed_s(member.scope, Filter(member.topic, member.is_pattern))
        return max(routes.latest_broadcasts(Filter(member.topic, member.is_pattern)).values(), default=-inf)

    def _catch_up(self, member: QueueTableMember, since_s: float) -> None:
        """A member is older than its session. Its queue gets the first broadcasts that it lacks, and then a gap."""
        assert self._publishing is not None
        notice = member.notice
        first = self._publishing.ledger.first
        if member.was_reading:
            has_skipped = self._losses.claim_skipped(notice, since_s) and not first.is_complete(notice.scope)
            if self._losses.claim_unreported(notice, since_s) or has_skipped:
                self._due_gaps.append(member)
                self.links[member.node].on_loss_reported(notice.scope, Filter(notice.topic, notice.is_pattern))
        if first.has_any(notice.scope) and not self.has_unassigned:
            self.has_unassigned = True
            self._poll_later(round(GROUP_START_S_MAX / POLL_S))
        if not self.has_unassigned:
            self._tell_due_gaps()

    def on_down(self, node: str, reason: str, *, is_leaving: bool) -> None:
        """A member that leaves gracefully says so before its session ends. Any other may have had unread messages."""
        members = self.table.remove_node(node)
        self.credits.on_down(node)
        self.allowances.on_down(node)
        if self.windows is not None:
            self.windows.on_down(node)
        for member in members:
            if member.notice.state == JOINED:
                self._losses.on_member_gone(member.notice, self._now_s())
            is_owed_work = member.has_unfinished_work or self.has_unassigned
            if is_owed_work and not is_leaving:  # the other members may not have lost that node
                self.report_lost_work(node, member.notice)
            if member.protected_count and not is_leaving:
                self.start_returns().on_member_lost(member)
        cause = "unreachable" if reason in SILENT_REASONS else "lost"  # whether it has died is not known yet
        for scope, queue in sorted({(each.notice.scope, each.notice.queue) for each in members}):
            if scope in self.addressees:
                self.addressees[scope].on_member_lost(queue, cause)

    def report_lost_work(self, node: str, member: QueueMember) -> None:
        if not self.tell_queue_of_gap(member.scope, member.queue):
            log.warning("messages of the queue %r may be lost with %s, and no member is left", member.queue, node)

    # --- sending

    def review_if_behind(self, link: Link) -> None:
        assert self._publishing is not None
        self._publishing.review_if_behind(link)

    def check_room(self, members: list[QueueTableMember], can_wait: bool) -> None:
        """Raise LinkBusy if the links to all of these members are full, and one of them is making progress."""
        if self.with_room(members, running_sender()):
            return
        if can_wait and [each for each in members if self.waits_for_member(each)]:
            return
        for member in members:
            connection = self.links[member.node].connection
            if connection.paces_publishers:
                self.links[member.node].pace.on_refused()
                raise LinkBusy(member.node, f"{connection.broadcast_bytes} bytes of broadcasts wait")

    def candidates(self, members: list[QueueTableMember], sender: int, can_wait: bool) -> list[QueueTableMember]:
        """Return those among which to choose. A member behind a full link is better than one that is full itself."""
        with_room = self.with_room(members, sender)
        awaited = [each for each in members if can_wait and each not in with_room and self.waits_for_member(each)]
        if any(each.allowed_count > 0 for each in with_room):
            return with_room
        return with_room + awaited or members

    def waits_for_member(self, member: QueueTableMember) -> bool:
        return self.allowances.waits_for_member(member)

    def with_room(self, members: list[QueueTableMember], sender: int) -> list[QueueTableMember]:
        if self._publishing is None or not self._publishing.is_reviewing:
            return members
        return [each for each in members if each.node not in self.links or self.links[each.node].has_room_for(sender)]

    def may_meet_member(self, scope: str, queue: str) -> bool:
        """Return whether a queue has no member so far, and this node has yet to meet some peers."""
        return not self.table.members_of(scope, queue) and self._is_joining()

    def seeks_member(self, notice: QueueMember) -> bool:
        """A member that leaves knows no heir. Dial those beyond its nearest ones, and return whether to wait."""
        need(self._scheduler, SEND, notice.scope, notice.topic)
        return is_meeting(self._scheduler)

    def hand_over(self, scope: str, queue: str, message: Delivery) -> bool:
        """Assign a message of a member that leaves. Return whether there is another. Raises LinkBusy."""
        members = self.table.queues_of(scope, message.topic).get(queue)
        if not members:
            self._losses.on_unreported_gap(scope, queue, self._now_s())
            return False
        if not message.is_protected:
            self.check_room(members, False)
        if self._publishing is not None:
            self._publishing.use_scope(scope)
            self._publishing.handed_over_s[scope] = self._now_s()
        is_protected = message.is_protected
        passed_on = Delivery(message.topic, message.payload, is_protected=is_protected, can_wait=message.can_wait)
        self.assign(scope, members, passed_on, running_sender())
        return True

    def takes_back(self, scope: str, message: Delivery) -> bool:
        """Return whether a member that leaves can return an unread message to its publisher."""
        is_connected = message.publisher == self._scheduler.node or message.publisher in self.links
        fits = len(message.payload) < MESSAGE_BYTES_MAX - NOTICE_BYTES_MAX
        has_waited = bool(message.is_protected) and message.publisher in self.credits.publishers_in(scope)
        return has_waited and is_connected and fits

    def give_back(self, publisher: str, notice: GivenBack) -> None:
        if publisher in self.links:
            self.links[publisher].notify(notice, BUS_SENDER)
        else:
            self.start_returns().on_returned(publisher, notice)

    def tell_queue_of_gap(self, scope: str, queue: str, *, is_publisher: bool = True) -> bool:
        """Return whether a member is known. If that one leaves before the gap has arrived, another gets it.

        The gap names this node if it ``is_publisher`` of what was lost.
        """
        members = self.table.members_of(scope, queue)
        if not members:
            self._losses.on_unreported_gap(scope, queue, self._now_s())
            return False
        with_room = self.with_room(members, running_sender())
        member = min(with_room or members, key=lambda each: each.outstanding_count)
        self._send_gap(member, is_publisher=is_publisher)
        return True

    def _send_gap(self, member: QueueTableMember, *, is_publisher: bool = True) -> None:
        gap = Delivery(member.notice.topic if is_publisher else "", b"")  # see deliver_to_address in the core
        member.on_gap_sent()
        self._use_scope(member.notice.scope)
        self.assign(member.notice.scope, [member], gap, running_sender())
        if member.node in self.links:
            self.links[member.node].marks.send(member.on_gap_arrived, after=running_sender())
        else:
            member.on_gap_arrived()

    def _tell_due_gaps(self) -> None:
        while self._due_gaps:
            member = self._due_gaps.pop()
            scope = member.notice.scope
            if member in self.table.members_of(scope, member.notice.queue):
                self._send_gap(member)
            else:
                self.tell_queue_of_gap(scope, member.notice.queue)

    def _use_scope(self, scope: str) -> None:
        if self._publishing is not None:
            self._publishing.use_scope(scope)

    # --- first broadcasts

    def defers_first(self, scope: str, queues: Iterable[str]) -> bool:
        """Called while ``has_unassigned``. Return whether the newest broadcast waits for its queues too."""
        assert self._publishing is not None
        first = self._publishing.ledger.first
        if not first.is_complete(scope):
            self.assign_first_broadcasts()
            return False
        first.defer(self._publishing.histories.last_number, queues)
        return True

    def _poll_later(self, polls_left: int) -> None:
        self._scheduler.loop.call_later(POLL_S, self._poll, polls_left, context=self._scheduler.context.copy())

    def _poll(self, polls_left: int) -> None:
        if self.has_unassigned and polls_left > 0 and self._is_joining():
            self._poll_later(polls_left - 1)
        else:
            self.assign_first_broadcasts()

    def assign_first_broadcasts(self) -> None:
        """Give each queue the kept broadcasts that it lacks, if it had a member at the time."""
        if self._publishing is None or not self.has_unassigned:
            return
        self.has_unassigned = False
        first = self._publishing.ledger.first
        for kept in first.meant_for_all():
            if not isinstance(kept.key, str):
                continue
            message = kept.message
            for queue, members in self.table.queues_of(kept.scope, message.topic).items():
                had_member = any(each.since_s <= kept.time_s and each.node in self.links for each in members)
                if first.claim(kept.number, queue, had_member=had_member):
                    self.assign(kept.scope, members, message, kept.sender)
        self._tell_due_gaps()
