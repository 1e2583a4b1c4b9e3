"""The publisher's side of back-pressure: ``Allowances`` for a plain ``publish``, and ``Windows`` for ``wait=True``.

A link is full where it would otherwise drop a message for a subscription that holds. The link then admits half of what
the peer acknowledges, until the link is half empty. No wait has a time limit: a subscription says when it holds nobody,
and the failure detector ends the session of a peer that hangs.

Invariant: credit is a total, and ``CreditWanted`` follows the messages that it counts. So a message that never reaches
a backlog cannot occupy its window forever.
"""

import asyncio
import logging
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from math import inf
from typing import NamedTuple
from weakref import WeakKeyDictionary

from zmqcluster.core import (
    BaseAllowance,
    BaseLimits,
    BaseOutbox,
    BaseWindow,
    BaseWindows,
    Delivery,
    Gate,
    ReentrantLock,
    Scheduler,
    running_sender,
)
from zmqcluster.network.discovery.meetings import MEETINGS
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.back_pressure.subscriber import Credits
from zmqcluster.runtime.broadcasts.link import PUBLISHER_BYTES_MAX, Link
from zmqcluster.runtime.broadcasts.protocol.notices import (
    CLOSED,
    FULL,
    LEFT,
    OPEN,
    OVERFULL,
    UNREAD,
    BacklogState,
    Credit,
    CreditWanted,
    Holding,
    PlainFilter,
    QueueMember,
    Room,
    WindowState,
    WindowsWanted,
)
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex, matches
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTable, QueueTableMember
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER

log = logging.getLogger("zmqcluster.bus")

REVIEW_S = 0.05  # between two reviews of the links that are full
CACHED_TOPICS_MAX = 65_536  # then the cache is emptied
ALLOWED_COUNTS = {OPEN: sys.maxsize, FULL: 0, UNREAD: -(2**50)}  # a member that is not read is the last choice

ASK_S = 0.05  # between two questions to one subscription, so that credit still comes in bulk

ENDED_BEFORE = "the subscriptions to %r have ended before a message with wait=True was sent to them"


class Allowance(BaseAllowance):
    """That of one subscription on ``node``, or of the link to that node if ``subscription`` is None."""

    def __init__(self, node: str, scope: str = "", subscription: int | None = None) -> None:
        self.node = node
        self.scope = scope
        self.subscription = subscription
        self.queue: str | None = None
        self.filters: list[PlainFilter] = []  # a member of a queue group has none
        self.state = OPEN
        self.is_overfull = False
        self.is_asked = False


class PeerBacklogs:
    """The subscriptions of one node that make publishers wait."""

    def __init__(self, node: str) -> None:
        self.node = node
        self.topics: dict[str, tuple[PlainFilter, ...]] = {}  # by scope, those of the ordinary subscriptions
        self.by_number: dict[int, Allowance] = {}  # the members of queue groups, and the others that are not open
        self.not_open: dict[Allowance, None] = {}
        self.link = Allowance(node)
        self.acked_bytes = 0

    def holds_topic(self, scope: str, topic: str) -> bool:
        filters = self.topics.get(scope, ())
        return any(matches(text, topic) if is_pattern else text == topic for text, is_pattern, _ in filters)

    def limit_of(self, backlog: Allowance) -> Allowance | None:
        """A full subscription also bounds its link, because each question follows the messages that wait there."""
        return next((each for each in (backlog, self.link) if each.state == FULL), None)


class ScopeLimits(BaseLimits):
    """What is full in one scope. It is complete before callers see it, and each change replaces it."""

    def __init__(self, lock: ReentrantLock) -> None:
        super().__init__(lock)
        self.of_topics: dict[str, list[Allowance]] = {}
        self.of_patterns: dict[str, list[Allowance]] = {}
        self.of_links: list[tuple[Callable[[str], bool], Allowance]] = []  # each with a test of the topic
        self.of_queues: dict[str, list[tuple[QueueTableMember, Allowance | None]]] = {}

    def groups_for(self, topic: str) -> tuple[tuple[Allowance, ...], ...]:
        ordinary = [*self.of_topics.get(topic, ())]
        ordinary += [each for text, found in self.of_patterns.items() if matches(text, topic) for each in found]
        ordinary += [limit for is_held, limit in self.of_links if is_held(topic)]
        groups: list[tuple[Allowance, ...]] = [(each,) for each in ordinary]
        for members in self.of_queues.values():
            limits = [limit for member, limit in members if member.matches(topic)]
            full = tuple(each for each in limits if each is not None)
            if overfull := tuple(each for each in full if each.is_overfull):
                groups.append(overfull)
            elif full and None not in limits:
                groups.append(full)
        if len(self.by_topic) >= CACHED_TOPICS_MAX:
            self.by_topic.clear()
        needed = self.by_topic[topic] = tuple(dict.fromkeys(groups))
        return needed


class Allowances:
    """Those of one node. It keeps ``limits`` up to date, which the callers read.

    ``call_when_room`` is that of ``Publishing``.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        table: QueueTable,
        links: Mapping[str, Link],
        limits: dict[str, ScopeLimits],
        call_when_room: Callable[[Callable[[], None]], None],
    ) -> None:
        self._on_room: Callable[[Allowance | None], None] = lambda _: None
        self._scheduler = scheduler
        self._table = table
        self._call_when_room = call_when_room
        self._links = links
        self._limits = limits
        self._lock = ReentrantLock()
        self._peers: dict[str, PeerBacklogs] = {}
        self._limited: dict[PeerBacklogs, None] = {}  # those whose link or any subscription is not open
        self._timer: asyncio.TimerHandle | None = None

    def call_on_room(self, on_room: Callable[[Allowance | None], None]) -> None:
        """``on_room`` gets an allowance that has grown, or None if the limits have changed."""
        self._on_room = on_room

    # --- subscriptions

    def on_notice(self, node: str, notice: Holding | BacklogState | Room) -> None:
        peer = self._peers.get(node) or self._peers.setdefault(node, PeerBacklogs(node))
        if isinstance(notice, Holding):
            peer.topics[notice.scope] = notice.filters
            if not notice.filters:
                del peer.topics[notice.scope]
            if peer.link.state == FULL:
                self._update(peer)
            return
        backlog = peer.by_number.get(notice.subscription)
        if isinstance(notice, BacklogState):
            self._on_state(peer, backlog or Allowance(node, notice.scope, notice.subscription), notice)
        elif backlog is not None and backlog.state == FULL and notice.count > 0:
            self._on_granted(backlog, notice)

    def _on_granted(self, backlog: Allowance, room: Room) -> None:
        backlog.is_asked = False
        with self._lock:
            backlog.left_count, backlog.left_bytes = room.count, room.size_bytes
        if (member := self._table.find(backlog.node, room.subscription)) is not None:
            member.set_allowed(max(0, member.allowed_count) + room.count)
        self._on_room(backlog)

    def _on_state(self, peer: PeerBacklogs, backlog: Allowance, notice: BacklogState) -> None:
        backlog.filters += notice.filters
        backlog.is_overfull = notice.state == OVERFULL
        backlog.state = FULL if backlog.is_overfull else notice.state
        backlog.is_asked = False
        with self._lock:
            backlog.left_count = backlog.left_bytes = 0
        peer.by_number[notice.subscription] = backlog
        peer.not_open.pop(backlog, None)
        if notice.state == CLOSED:
            del peer.by_number[notice.subscription]
        elif notice.state != OPEN:
            peer.not_open[backlog] = None
        if (member := self._table.find(peer.node, notice.subscription)) is not None:
            backlog.queue = member.notice.queue
            member.set_allowed(ALLOWED_COUNTS.get(backlog.state, 0))
        if peer.not_open or peer in self._limited:
            self._update(peer)

    def begin_question(self, allowance: Allowance) -> bool:
        """A caller waits. Return whether the subscription has yet to be asked for room."""
        if allowance.subscription is None or allowance.is_asked or allowance.state != FULL or allowance.has_room:
            return False
        allowance.is_asked = True
        return True

    def overfull(self) -> list[tuple[Allowance, list[str]]]:
        """Return the subscriptions of other nodes that hold far more than their limit, each with its patterns."""
        found = []
        for peer in [each for each in self._limited if each.node in self._links]:
            for number, backlog in peer.by_number.items():
                if backlog.is_overfull:
                    member = self._table.find(peer.node, number)
                    found.append((backlog, [member.notice.topic] if member else [each[0] for each in backlog.filters]))
        return found

    def on_members_changed(self) -> None:
        if self._limited:
            self._update(None)

    def on_down(self, node: str) -> None:
        peer = self._peers.pop(node, None)
        if peer is not None:
            peer.link.state = CLOSED
            peer.not_open.clear()
        if self._limited:
            self._update(peer)

    # --- links

    def has_backlogs_on(self, node: str) -> bool:
        return node in self._peers and bool(self._peers[node].topics or self._peers[node].by_number)

    def waits_for_topic(self, link: Link, scope: str, topic: str) -> bool:
        """The link may be full. Return whether it takes the message anyway, and makes the next callers wait."""
        peer = self._peers.get(link.node)
        if peer is None or not peer.holds_topic(scope, topic):
            return False
        self._limit_link(peer, link)
        return True

    def waits_for_member(self, member: QueueTableMember) -> bool:
        """``waits_for_topic`` for a message to a member of a queue group on another node."""
        peer = self._peers.get(member.node)
        if peer is None or member.address not in peer.by_number or peer.by_number[member.address].state == UNREAD:
            return False
        self._limit_link(peer, self._links[member.node])
        return True

    def _limit_link(self, peer: PeerBacklogs, link: Link) -> None:
        if peer.link.state == OPEN and link.is_full_for(running_sender()):
            peer.link.state = FULL
            peer.acked_bytes = link.connection.acked_bytes
            with self._lock:
                peer.link.left_count, peer.link.left_bytes = sys.maxsize, 0
            self._update(peer)
            self._watch_link(peer, link)
            self._review_later()

    def _watch_link(self, peer: PeerBacklogs, link: Link) -> None:
        """A fast link would run empty between two reviews."""
        if peer.link.state != FULL:
            return
        if link.connection.broadcast_memory_bytes > PUBLISHER_BYTES_MAX // 2:
            self._call_when_room(partial(self._watch_link, peer, link))
        else:
            peer.link.state = OPEN
            self._update(peer)

    def _review_later(self) -> None:
        if self._timer is None:
            context = self._scheduler.context.copy()
            self._timer = self._scheduler.loop.call_later(REVIEW_S, self._review, context=context)

    def _review(self) -> None:
        self._timer = None
        for limits in self._limits.values():
            if limits.of_links:  # the peers may want other topics by now
                limits.by_topic.clear()
        for peer in [each for each in self._limited if each.link.state == FULL and each.node in self._links]:
            self._review_later()
            connection = self._links[peer.node].connection
            sent_bytes, peer.acked_bytes = connection.acked_bytes - peer.acked_bytes, connection.acked_bytes
            if sent_bytes > 0 and connection.broadcast_memory_bytes < 2 * PUBLISHER_BYTES_MAX:
                with self._lock:
                    peer.link.left_bytes += sent_bytes // 2
                self._on_room(peer.link)

    # --- what the callers see

    def _update(self, changed: PeerBacklogs | None) -> None:
        if changed is not None and (changed.not_open or changed.link.state == FULL):
            self._limited[changed] = None
        elif changed is not None:
            self._limited.pop(changed, None)
        found: defaultdict[str, ScopeLimits] = defaultdict(partial(ScopeLimits, self._lock))
        for peer in self._limited:
            for scope in peer.topics if peer.link.state == FULL and peer.node in self._links else ():
                found[scope].of_links.append((partial(_is_held, peer, self._links[peer.node], scope), peer.link))
            for backlog in peer.by_number.values() if peer.link.state == FULL else peer.not_open:
                if backlog.state != UNREAD and (limit := peer.limit_of(backlog)) is not None:
                    self._add(found[backlog.scope], backlog, limit)
        self._limits.update(found)
        for scope in self._limits.keys() - found.keys():
            del self._limits[scope]
        self._on_room(None)

    def _add(self, limits: ScopeLimits, backlog: Allowance, limit: Allowance) -> None:
        for text, is_pattern, _ in backlog.filters:
            (limits.of_patterns if is_pattern else limits.of_topics).setdefault(text, []).append(limit)
        member = None if backlog.subscription is None else self._table.find(backlog.node, backlog.subscription)
        if member is not None and member.notice.queue not in limits.of_queues:
            members = self._table.members_of(backlog.scope, member.notice.queue)
            limits.of_queues[member.notice.queue] = list(self._limits_of(members))

    def _limits_of(self, members: list[QueueTableMember]) -> Iterable[tuple[QueueTableMember, Allowance | None]]:
        """A member that may drop always has room. One that is not read is left out, so that the others set the pace."""
        for member in members:
            peer = self._peers.get(member.node)
            if peer is None or member.address not in peer.by_number:
                yield member, None
            elif (backlog := peer.by_number[member.address]).state != UNREAD:
                yield member, peer.limit_of(backlog)


def _is_held(peer: PeerBacklogs, link: Link, scope: str, topic: str) -> bool:
    """In any thread. A summary of many topics is a pattern that matches all."""
    return link.interest.wants(scope, topic) and peer.holds_topic(scope, topic)


class CreditWindow(BaseWindow):
    """The room that one subscription has for the messages of this node."""

    def __init__(self, node: str, scope: str, subscription: int, count_max: int) -> None:
        super().__init__(count_max)
        self.node = node
        self.scope = scope
        self.subscription = subscription
        self.state = OPEN
        self.filters: list[PlainFilter] = []
        self.asked_count: int | None = None  # its ``sent_count`` at the question that has no answer yet
        self.asked_s = -inf
        self.has_reported_loss = False


class Obstacle(NamedTuple):
    """Why a topic has no gate. If it ``is_brief``, it usually lasts only for a round trip."""

    awaited: str
    is_brief: bool = False
    is_of_group: bool = False


class NodeWindows:
    """The windows of one node in one scope."""

    def __init__(self) -> None:
        self.has_answered = False
        self.by_number: dict[int, CreditWindow] = {}
        self._by_filter: dict[tuple[str, bool], dict[CreditWindow, None]] = {}
        self._patterns = PatternIndex()

    def add_filters(self, window: CreditWindow, filters: Iterable[PlainFilter]) -> None:
        for text, is_pattern, _ in filters:
            window.filters.append((text, is_pattern, False))
            self._by_filter.setdefault((text, is_pattern), {})[window] = None
            if is_pattern:
                self._patterns.add(text)

    def remove(self, window: CreditWindow) -> None:
        window.state = CLOSED
        del self.by_number[window.subscription]
        for text, is_pattern, _ in set(window.filters):
            del self._by_filter[text, is_pattern][window]
            if not self._by_filter[text, is_pattern]:
                del self._by_filter[text, is_pattern]
                if is_pattern:
                    self._patterns.remove(text)

    def matching(self, topic: str) -> list[CreditWindow]:
        """Return the windows of the ordinary subscriptions to a topic."""
        keys = [(topic, False), *((pattern, True) for pattern in self._patterns.matching(topic))]
        return list({window: None for key in keys for window in self._by_filter.get(key, ())})


class Windows(BaseWindows):
    """The windows of all subscriptions that this node has asked for.

    ``on_room`` is called with a window that has got credit, or with None if any wait may be over.

    Attributes:
        outboxes: those that may hold bookings.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        table: QueueTable,
        links: Mapping[str, Link],
        own_credits: Credits,
        report_lost_work: Callable[[str, QueueMember], None],
        on_room: Callable[[CreditWindow | None], None],
    ) -> None:
        self.outboxes: WeakKeyDictionary[BaseOutbox, None] = WeakKeyDictionary()
        self._node = scheduler.node
        self._now_s = scheduler.loop.time
        self._table = table
        self._links = links
        self._credits = own_credits
        self._report_lost_work = report_lost_work
        self._on_room = on_room
        self._by_node: dict[str, dict[str, NodeWindows]] = {}  # and then by scope
        self._is_changing = False  # a waiting call in the outbox must not get a gate that lacks the change
        self._meetings = scheduler.node_local.get(MEETINGS)
        if self._meetings is not None:
            self._meetings.followers.append(self.on_change)

    # --- gates

    def gate_for(self, scope: str, topic: str, required_queues: Collection[str]) -> Gate | Obstacle:
        """Return the windows that a message needs now. This asks the nodes whose windows are not known yet."""
        if self._is_changing:
            return Obstacle("a subscription to begin or end", is_brief=True)
        if self._meetings is not None and (unmet := self._meetings.late_subscriber(scope, topic)) is not None:
            return Obstacle(f"the connection to {program_name(unmet)}", is_brief=True)
        queues = self._table.queues_of(scope, topic)
        member_nodes = {member.node for members in queues.values() for member in members}
        windows = self._windows_on(None, scope).matching(topic)
        visible = [link for link in self._links.values() if not link.is_hidden]
        peers = [link for link in visible if link.node in member_nodes or link.interest.wants(scope, topic)]
        for link, known in [(link, self._windows_on(link, scope)) for link in peers]:  # all are asked at once
            if known.has_answered:
                windows += known.matching(topic)
            elif link.interest.has_listed(scope, topic) or not link.marks.is_overdue:
                return Obstacle(f"{program_name(link.node)} to answer", is_brief=True)
        for window in windows:
            if window.state != OPEN or not self._reaches(window, topic):
                return Obstacle(f"{program_name(window.node)} to finish subscribing", is_brief=True)
        groups = {queue: self._group_of(members) for queue, members in queues.items()}
        for queue in sorted({*required_queues, *groups}):
            if not groups.get(queue) and (queue in required_queues or any(map(self._is_unanswered, queues[queue]))):
                return Obstacle(f"a consumer of the queue group {queue!r}", is_of_group=True)
        if not windows and not any(groups.values()):
            return Obstacle("a first subscriber")
        links = [self._links[window.node] for window in windows if window.node in self._links]
        return Gate(self, windows, filter(None, groups.values()), links)

    def awaited_peers(self, scope: str) -> list[str]:
        """Return the peers that ``gate_for`` has asked, and that have neither answered nor become overdue."""
        asked = {node: self._known(node, scope) for node, link in self._links.items() if not link.marks.is_overdue}
        return [node for node, known in asked.items() if known is not None and not known.has_answered]

    def ask(self, node: str, scope: str) -> None:
        """Ask a peer for its windows, unless that has been done."""
        if (link := self._links.get(node)) is not None and not link.is_hidden:
            self._windows_on(link, scope)

    def _windows_on(self, link: Link | None, scope: str) -> NodeWindows:
        """Return the windows of a peer, or with None those of this node. The first call asks for them."""
        by_scope = self._by_node.setdefault(self._node if link is None else link.node, {})
        if scope not in by_scope:
            known = by_scope[scope] = NodeWindows()
            if link is None:
                known.has_answered = True
                self._credits.on_notice(self._node, WindowsWanted(scope))
            else:
                link.notify(WindowsWanted(scope))
                link.marks.send(partial(self._on_answered, known))
        return by_scope[scope]

    def _group_of(self, members: list[QueueTableMember]) -> list[CreditWindow]:
        """Return the windows of a queue group. A tool has none."""
        group = []
        for member in members:
            known = self._known(member.node, member.notice.scope)
            if known is not None and (window := known.by_number.get(member.address)) is not None:
                window.member = member
                window.queue = member.notice.queue
                group.append(window)
        return group

    def _is_unanswered(self, member: QueueTableMember) -> bool:
        known = self._known(member.node, member.notice.scope)
        return known is not None and not known.has_answered

    def _reaches(self, window: CreditWindow, topic: str) -> bool:
        link = self._links.get(window.node)
        return window.node == self._node or (link is not None and link.interest.wants(window.scope, topic))

    def _known(self, node: str, scope: str) -> NodeWindows | None:
        return self._by_node.get(node, {}).get(scope)

    # --- credit

    def ask_for_credit(self, window: CreditWindow, *, at_once: bool) -> None:
        """A caller waits for this window."""
        is_too_soon = not at_once and self._now_s() < window.asked_s + ASK_S
        if window.asked_count == window.sent_count or is_too_soon:
            return
        window.asked_count = window.sent_count
        window.asked_s = self._now_s()
        wanted = CreditWanted(window.scope, window.subscription, window.sent_count, window.sent_bytes)
        link = self._links.get(window.node)
        if window.node == self._node:
            self._credits.on_notice(self._node, wanted)
        elif link is not None:
            link.notify(wanted, BUS_SENDER)

    # --- events

    def on_notice(self, node: str, notice: WindowState | Credit) -> None:
        known = self._known(node, notice.scope)
        if known is None:
            return
        window = known.by_number.get(notice.subscription)
        if isinstance(notice, Credit):
            if window is not None:
                window.asked_count = None
                self.set_freed(window, notice.freed_count, notice.freed_bytes)
                self._on_room(window)
            return
        self.send_bookings()
        if notice.state == CLOSED:
            if window is not None and window.state != CLOSED:
                known.remove(window)
            return
        if window is None:
            window = CreditWindow(node, notice.scope, notice.subscription, notice.count_max)
            known.by_number[notice.subscription] = window
        window.state = notice.state
        known.add_filters(window, notice.filters)

    def _on_answered(self, known: NodeWindows) -> None:
        known.has_answered = True
        self.on_change()

    def on_change(self) -> None:
        """The subscriptions to some topic may have changed."""
        self.invalidate()
        self._on_room(None)

    def send_bookings(self) -> None:
        """A subscription is about to begin or end. First route the messages that were booked before that."""
        self.invalidate()
        if running_sender() == BUS_SENDER and not self._is_changing:  # a process has its own queue in each link
            self._is_changing = True
            try:
                for outbox in list(self.outboxes):
                    outbox.flush()
            finally:
                self._is_changing = False
        self._on_room(None)

    def on_member_changing(self, node: str, member: QueueMember) -> None:
        """The table of members is about to get this notice."""
        known = self._known(node, member.scope)
        if member.state != LEFT:
            self.send_bookings()
        elif known is not None and member.subscription in known.by_number:  # its WindowState arrives only later
            known.remove(known.by_number[member.subscription])
            self.on_change()

    def on_down(self, node: str) -> None:
        for known in self._by_node.pop(node, {}).values():
            for window in known.by_number.values():
                window.state = CLOSED
        self.on_change()

    def on_stale_booking(
        self, message: Delivery, gate: Gate, chosen: list[CreditWindow], queues: Collection[str] | None
    ) -> None:
        """The core has routed a message whose subscriptions changed while it was in the outbox."""
        for window in chosen:
            if window.queue not in (queues or ()) and not window.has_reported_loss:
                window.has_reported_loss = True
                self._report_lost_work(window.node, window.member.notice)
        is_lost = not chosen and all(window.state == CLOSED for window in gate.windows)
        if is_lost and not gate.windows[0].has_reported_loss:
            gate.windows[0].has_reported_loss = True
            log.warning(ENDED_BEFORE, message.topic)
