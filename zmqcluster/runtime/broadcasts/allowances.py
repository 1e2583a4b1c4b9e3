"""``Allowances``: what a plain ``publish`` may still send to the subscriptions and links that are full.

    publisher                                subscriber
                               <──Holding───────  the topics whose subscriptions make their publishers wait
    sends without counting     ────────────────>
                               <──BacklogState──  one subscription is full
    a caller has to wait       ──RoomWanted────>
                               <──Room──────────  as the reader takes messages
                               <──BacklogState──  it has room again, or is unread, or has ended

A link is full where it would otherwise drop a message for such a subscription. The link then admits half of what the
peer acknowledges, until it is half empty. The subscriptions of this node take part without a link.
bus/subscriptions/back_pressure.py and holders.py are the subscriber's side, and native/bus/allowances.pxi is the
caller's.

Invariant: no caller waits for ever. A subscriber says when it is no longer read, and a peer that says nothing at all
holds nobody after the same time.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from math import inf

from zmqcluster.core import BaseAllowance, BaseLimits, ReentrantLock, Scheduler, running_sender
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.link import PUBLISHER_BYTES_MAX, Link
from zmqcluster.runtime.broadcasts.protocol.notices import (
    CLOSED,
    FULL,
    OPEN,
    OVERFULL,
    UNREAD,
    BacklogState,
    Holding,
    PlainFilter,
    Room,
)
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTable, QueueTableMember

__all__ = ["GROUP_UNREAD_S", "STEP_S_MAX", "UNREAD_S", "Allowance", "Allowances"]

log = logging.getLogger("zmqcluster.bus")

UNREAD_S = 10.0  # a subscription that has not been read for so long holds nobody
GROUP_UNREAD_S = 60.0  # the same in a queue group, whose tasks are often long
REVIEW_S = 0.05  # between two reviews, while a caller may be waiting for a peer
STEP_S_MAX = 0.25  # if a review is later, this node's own loop was blocked, and that time does not count
CACHED_TOPICS_MAX = 65_536  # then the cache is emptied
ALLOWED_COUNTS = {OPEN: sys.maxsize, FULL: 0, UNREAD: -(2**50)}  # a member that is not read is the last choice

SILENT = "%s has read nothing for %g s, so publishers no longer wait for it; above a bound, its subscribers get a gap"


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
        self.moved_s = -inf  # the latest progress of its reader, as far as a ``Room`` has told


class PeerBacklogs:
    """The subscriptions of one node that make publishers wait."""

    def __init__(self, node: str) -> None:
        self.node = node
        self.topics: dict[str, tuple[PlainFilter, ...]] = {}  # by scope, those of the ordinary subscriptions
        self.by_number: dict[int, Allowance] = {}  # the members of queue groups, and the others that are not open
        self.not_open: dict[Allowance, None] = {}
        self.link = Allowance(node)
        self.silent_s = 0.0  # for how long it has owed an answer or an acknowledgement
        self.acked_bytes = 0

    @property
    def is_awaited(self) -> bool:
        return self.link.state == FULL or any(each.is_asked for each in self.not_open)

    def holds_topic(self, scope: str, topic: str) -> bool:
        filters = self.topics.get(scope, ()) if self.silent_s < UNREAD_S else ()
        return any(matches(text, topic) if is_pattern else text == topic for text, is_pattern, _ in filters)

    def holds(self, backlog: Allowance) -> bool:
        return backlog.state != UNREAD and self.silent_s < (UNREAD_S if backlog.filters else GROUP_UNREAD_S)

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
        self._on_heard(peer)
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
        elif backlog is not None and backlog.state == FULL:
            self._on_granted(backlog, notice)

    def _on_granted(self, backlog: Allowance, room: Room) -> None:
        """The time in transit counts as idle, or the readers of a cycle would keep each other's progress recent."""
        link = self._links.get(backlog.node)
        transit_s = 0.0 if link is None else link.connection.round_trip_s
        backlog.moved_s = self._scheduler.loop.time() - room.idle_ms / 1000 - transit_s
        if room.count > 0:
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
        self._rank_member(peer, backlog)
        if peer.not_open or peer in self._limited:
            self._update(peer)

    def _rank_member(self, peer: PeerBacklogs, backlog: Allowance) -> None:
        member = None if backlog.subscription is None else self._table.find(peer.node, backlog.subscription)
        if member is not None:
            backlog.queue = member.notice.queue
            member.set_allowed(ALLOWED_COUNTS.get(backlog.state if peer.holds(backlog) else UNREAD, 0))

    def begin_question(self, allowance: Allowance) -> bool:
        """A caller waits. Return whether the subscription has yet to be asked for room."""
        if allowance.subscription is None or allowance.is_asked or allowance.state != FULL or allowance.has_room:
            return False
        allowance.is_asked = True
        self._review_later()
        return True

    def overfull(self) -> list[tuple[Allowance, list[str]]]:
        """Return the subscriptions of other nodes that hold far more than their limit, each with its patterns."""
        found = []
        for peer in [each for each in self._limited if each.node in self._links]:
            for number, backlog in peer.by_number.items():
                if backlog.is_overfull and peer.holds(backlog):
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
        if peer is None or member.address not in peer.by_number or not peer.holds(peer.by_number[member.address]):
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
            self._on_heard(peer)
            self._update(peer)

    def _review_later(self) -> None:
        if self._timer is None:
            loop = self._scheduler.loop
            self._timer = loop.call_later(REVIEW_S, self._review, loop.time(), context=self._scheduler.context.copy())

    def _review(self, since_s: float) -> None:
        self._timer = None
        elapsed_s = min(self._scheduler.loop.time() - since_s, STEP_S_MAX)
        for limits in self._limits.values():
            if limits.of_links:  # the peers may want other topics by now
                limits.by_topic.clear()
        for peer in [each for each in self._limited if each.is_awaited and each.node in self._links]:
            self._review_later()
            connection = self._links[peer.node].connection
            sent_bytes, peer.acked_bytes = connection.acked_bytes - peer.acked_bytes, connection.acked_bytes
            if sent_bytes == 0:
                self._set_silence(peer, peer.silent_s + elapsed_s)
                continue
            self._on_heard(peer)
            if peer.link.state == FULL and connection.broadcast_memory_bytes < 2 * PUBLISHER_BYTES_MAX:
                with self._lock:
                    peer.link.left_bytes += sent_bytes // 2
                self._on_room(peer.link)

    def _on_heard(self, peer: PeerBacklogs) -> None:
        if peer.silent_s:
            self._set_silence(peer, 0.0)

    def _set_silence(self, peer: PeerBacklogs, silent_s: float) -> None:
        before_s, peer.silent_s = peer.silent_s, silent_s
        if all((before_s < each_s) == (silent_s < each_s) for each_s in (UNREAD_S, GROUP_UNREAD_S)):
            return
        for backlog in peer.by_number.values():
            self._rank_member(peer, backlog)
        limit_s = GROUP_UNREAD_S if silent_s >= GROUP_UNREAD_S else UNREAD_S
        if silent_s and (peer.topics if limit_s == UNREAD_S else any(each.queue for each in peer.by_number.values())):
            log.warning(SILENT, program_name(peer.node), limit_s)
        self._update(peer)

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
                if peer.holds(backlog) and (limit := peer.limit_of(backlog)) is not None:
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
            elif peer.holds(backlog := peer.by_number[member.address]):
                yield member, peer.limit_of(backlog)


def _is_held(peer: PeerBacklogs, link: Link, scope: str, topic: str) -> bool:
    """In any thread. A summary of many topics is a pattern that matches all."""
    return link.interest.wants(scope, topic) and peer.holds_topic(scope, topic)
