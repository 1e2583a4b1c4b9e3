"""``Windows``: the subscriptions that a waiting publisher knows, and the room that each has for its messages.

    publisher                                   subscriber
    first needs a peer in a scope ──WindowsWanted──>
                                  <──WindowState─── for each subscription, and after each change
    sends protected messages      ─────────────────>
                                  <──Credit──────── when the reader has freed a part of the window
    has to wait                   ──CreditWanted───>  credit at once, or as soon as one message is freed
    makes no progress             ──Stalled────────>  see protocol/wait_cycles.py

credit.py is the subscriber's side, and native/bus/windows.pxi has what each message needs. The subscriptions of this
node take part in the same way, without a link. A node imports this module at its first ``publish(wait=True)``.

Invariant: credit is a total, and ``CreditWanted`` follows the messages that it counts. So a message that never reaches
a backlog cannot occupy its window forever.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable
from functools import partial
from math import inf
from typing import NamedTuple
from weakref import WeakKeyDictionary

from zmqcluster.core import BaseOutbox, BaseWindow, BaseWindows, Delivery, Gate, Scheduler, running_sender
from zmqcluster.network.discovery.meetings import MEETINGS
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import (
    CLOSED,
    LEFT,
    OPEN,
    Credit,
    CreditWanted,
    PlainFilter,
    QueueMember,
    Stalled,
    WindowState,
    WindowsWanted,
)
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTableMember
from zmqcluster.runtime.broadcasts.protocol.wait_cycles import REPEAT_S
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER

__all__ = ["CreditWindow", "Obstacle", "Windows"]

log = logging.getLogger("zmqcluster.bus")

ASK_S = 0.05  # between two questions to one subscription, so that credit still comes in bulk

ENDED_BEFORE = "the subscriptions to %r have ended before a message with wait=True was sent to them"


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
        self.stalled_nodes: tuple[str, ...] = ()  # of the latest ``Stalled``
        self.stalled_s = -inf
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

    def __init__(self, scheduler: Scheduler, on_room: Callable[[CreditWindow | None], None]) -> None:
        self.outboxes: WeakKeyDictionary[BaseOutbox, None] = WeakKeyDictionary()
        self._node = scheduler.node
        self._now_s = scheduler.loop.time
        self._addressing = addressing_of(scheduler)
        self._addressing.use_windows(self)
        self._links = self._addressing.links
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
        queues = self._addressing.table.queues_of(scope, topic)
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
                self._addressing.credits.on_notice(self._node, WindowsWanted(scope))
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
            self._addressing.credits.on_notice(self._node, wanted)
        elif link is not None:
            link.notify(wanted, BUS_SENDER)

    def tell_of_stall(self, windows: Iterable[CreditWindow]) -> None:
        """A caller has waited for one of these windows for a while."""
        now_s = self._now_s()
        nodes = self._addressing.credits.waiters.names(now_s)
        for window in windows:
            if window.stalled_nodes == nodes and now_s < window.stalled_s + REPEAT_S:
                continue
            window.stalled_nodes = nodes
            window.stalled_s = now_s
            link = self._links.get(window.node)
            if link is not None:
                link.notify(Stalled(window.scope, window.subscription, nodes), BUS_SENDER)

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
                self._addressing.report_lost_work(window.node, window.member.notice)
        is_lost = not chosen and all(window.state == CLOSED for window in gate.windows)
        if is_lost and not gate.windows[0].has_reported_loss:
            gate.windows[0].has_reported_loss = True
            log.warning(ENDED_BEFORE, message.topic)
