"""``Recovery``: the holes that the subscriptions of this node have with one publisher, across its sessions.

    a hole begins ──> its filter is confirmed ──> it has a position ──> asked for ──> closed

A hole begins for each subscription at the start of a session, and for one whose block begins before the publisher has
confirmed it, or in the past. Any other has all messages up to the last number that has arrived, and needs no record.
The holes of a scope share one question, so each message crosses the connection once.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping
from math import inf
from operator import itemgetter
from typing import Any, NamedTuple, Protocol

from zmqcluster.core import Delivery, Gap
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.ledger import PeerAccount
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.replay.protocol.hole import HeldItem, Hole, Window
from zmqcluster.runtime.broadcasts.replay.protocol.notices import (
    ANSWER,
    CONFIRMATION,
    FILTERS_MAX,
    OPENING,
    Item,
    Positions,
    PositionWanted,
    Replayed,
    ReplayKind,
    ReplayWanted,
)

__all__ = ["Beginning", "Recovery", "ReplayTarget", "Surroundings", "question_for", "take_item"]

HELD_BYTES_MAX = 64 * 1024 * 1024  # of one publisher. Above it, its holes are gaps
HELD_MESSAGE_BYTES = 120  # the memory of a message, without its payload
HELD_REFERENCE_BYTES = 100  # what each hole needs for it


class ReplayTarget(Protocol):
    """A subscription of a Bus: see bus/subscriptions/receiver.py."""

    scope: str
    filters: tuple[Filter, ...]
    is_member: bool
    replay_s: float
    past_s: float
    holds: dict[str, Any]  # by publisher, the Recovery that holds its messages

    def pass_on(self, item: Delivery | Gap) -> None:
        """Take a message or a gap without holding it."""

    def has_newer(self, message: Delivery) -> bool:
        """Return whether it wants only the latest, and has had this message or a newer one."""
        ...

    def forget_publisher(self, publisher: str) -> bool: ...


class Beginning(NamedTuple):
    """When the block of a subscription began."""

    place: int  # among the beginnings and the ends of sessions on this node
    age_s: Callable[[], float]


class Surroundings(Protocol):
    """What a Recovery needs to know of its node."""

    subscribers: dict[ReplayTarget, Beginning]

    def has_started_after(self, account: PeerAccount) -> bool: ...

    def is_confirmed(self, node: str, subscriber: ReplayTarget) -> bool: ...

    def sinks_of(self, scope: str, topic: str) -> Iterable[Any]: ...


class Recovery:
    """The recovery from one incarnation of ``node``.

    Attributes:
        link: None between two sessions.
        is_open: the present session has brought its first positions.
        replayable_scopes: in which a replay accounts for all that this node has missed.
        heard_by: the subscriptions that have had a message in an earlier session.
    """

    def __init__(self, node: str, surroundings: Surroundings) -> None:
        self.link: Link | None = None
        self.is_open = False
        self.replayable_scopes: set[str] = set()
        self.heard_by: set[ReplayTarget] = set()
        self.holes: dict[ReplayTarget, Hole] = {}
        self._node = node
        self._surroundings = surroundings
        self._number = 0  # a subscription without a hole has all messages up to this one
        self._lost_place = 0  # of the end of the last session
        self._unconfirmed: dict[ReplayTarget, None] = {}
        self._locating: deque[list[ReplayTarget]] = deque()  # by unanswered PositionWanted
        self._asked: dict[ReplayKind, dict[ReplayTarget, Hole]] = {}
        self._confirmation: Positions | None = None  # until the Confirmed that follows it
        self._arrivals_count = 0
        self._last_held: object = None
        self._held_bytes = 0

    @property
    def has_unconfirmed(self) -> bool:
        return bool(self._unconfirmed)

    # --- sessions and subscriptions

    def on_up(self, link: Link) -> None:
        self.link = link
        for subscriber, beginning in self._surroundings.subscribers.items():
            if subscriber.is_member:
                continue
            if subscriber not in self.holes and beginning.place < self._lost_place:
                self.holes[subscriber] = Hole(self._node, self._number)
            self.add_hole(subscriber)

    def on_down(self, place: int, last_number: int) -> None:
        self.link = None
        self.is_open = False
        self._lost_place = place
        self._number = max(self._number, last_number)
        self._unconfirmed.clear()
        self._locating.clear()
        self._confirmation = None
        self._asked.clear()
        for subscriber in self.holes:
            subscriber.holds.pop(self._node, None)

    def add_hole(self, subscriber: ReplayTarget) -> None:
        """A subscription may lack messages from before the present moment."""
        if subscriber not in self.holes:
            self.holes[subscriber] = Hole(self._node)
        self.holes[subscriber].on_new_session()
        self._unconfirmed[subscriber] = None
        if not _wants_latest(subscriber):  # a newer message makes the replay needless for it
            subscriber.holds[self._node] = self

    def remove(self, subscriber: ReplayTarget) -> None:
        self.heard_by.discard(subscriber)
        has_held = subscriber in self.holes and bool(self.holes[subscriber].held)
        self._drop_hole(subscriber)
        if has_held:
            self._count_held()

    def _drop_hole(self, subscriber: ReplayTarget) -> None:
        if self.holes.pop(subscriber, None) is not None:
            subscriber.holds.pop(self._node, None)
            self._unconfirmed.pop(subscriber, None)
            self._asked.get(ReplayKind(subscriber.scope, _wants_latest(subscriber)), {}).pop(subscriber, None)

    # --- positions

    def on_positions(self, notice: Positions) -> None:
        self._number = max(self._number, notice.sent_number)
        if notice.occasion == OPENING:
            self.replayable_scopes.clear()
        for position in notice.positions:
            if position.is_replayable:
                self.replayable_scopes.add(position.scope)
            else:
                self.replayable_scopes.discard(position.scope)
        if notice.occasion == OPENING and not self.is_open:
            self.is_open = True
            self._locate(self._take_confirmed(), notice)
        elif notice.occasion == ANSWER and self._locating:
            self._locate(self._locating.popleft(), notice)
        elif notice.occasion == CONFIRMATION:
            self._confirmation = notice

    def on_confirmed(self) -> None:
        """The position before a confirmation is the end of the holes that have waited for that."""
        notice = self._confirmation
        self._confirmation = None
        if notice is not None and self.is_open and self._unconfirmed:
            self._locate(self._take_confirmed({each.scope for each in notice.positions}), notice)
        self.review()

    def review(self) -> None:
        """Ask for a position for the holes whose filters the publisher has now confirmed."""
        if self.link is None or not self.is_open or not self._unconfirmed:
            return
        link = self.link
        by_scope: dict[str, list[ReplayTarget]] = {}
        for subscriber in self._take_confirmed():
            by_scope.setdefault(subscriber.scope, []).append(subscriber)
        for scope, subscribers in by_scope.items():
            if scope in link.account.received:
                for subscriber in subscribers:
                    self.holes[subscriber].on_confirmed()
                self._locating.append(subscribers)
                link.notify(PositionWanted(scope))
            else:  # it has never published there
                self._end(subscribers, Hole.release)

    def _take_confirmed(self, scopes: Container[str] | None = None) -> list[ReplayTarget]:
        candidates = [each for each in self._unconfirmed if scopes is None or each.scope in scopes]
        confirmed = [each for each in candidates if self._surroundings.is_confirmed(self._node, each)]
        for subscriber in confirmed:
            del self._unconfirmed[subscriber]
        return confirmed

    def _locate(self, subscribers: list[ReplayTarget], notice: Positions) -> None:
        positions = {each.scope: each for each in notice.positions}
        complete = []
        for subscriber in subscribers:
            hole = self.holes.get(subscriber)
            if hole is None:
                continue
            position = positions.get(subscriber.scope)
            is_first = notice.occasion == OPENING and hole.is_new and not self._has_earlier_past(subscriber)
            if _wants_latest(subscriber) and notice.held_number:
                hole.reach_back_to(notice.held_number)
            window = Window(self._surroundings.subscribers[subscriber].age_s(), subscriber.past_s, subscriber.replay_s)
            hole.locate(position, notice.now_s, window)
            if notice.occasion == OPENING:
                hole.on_opening(begins_with_first=is_first)
            if hole.is_empty or (is_first and position is not None and position.is_sent):
                complete.append(subscriber)
        self._end(complete, Hole.release)
        self._ask()

    def _has_earlier_past(self, subscriber: ReplayTarget) -> bool:
        """Return whether it may want messages from before this node's start, which no first broadcasts bring."""
        assert self.link is not None
        return subscriber.past_s > 0 and self._surroundings.has_started_after(self.link.account)

    # --- the replay

    def _ask(self) -> None:
        """Ask for the holes that have a position, unless an earlier question of their kind is being answered."""
        due: dict[ReplayKind, dict[ReplayTarget, Hole]] = {}
        for subscriber, hole in self.holes.items():
            kind = ReplayKind(subscriber.scope, _wants_latest(subscriber))
            if hole.until_number is not None and kind not in self._asked:
                due.setdefault(kind, {})[subscriber] = hole
        for kind, holes in due.items():
            if self.link is not None:  # an earlier question may have found the connection broken
                self._asked[kind] = holes
                self.link.notify(question_for(holes))

    def on_replayed(self, notice: Replayed) -> None:
        kind = ReplayKind(notice.scope, notice.latest)
        holes = self._asked.get(kind)
        if holes is None:
            return
        by_topic: dict[str, list[ReplayTarget]] = {"": list(holes)}
        for item in notice.items:
            topic, _, _, _, _ = item
            if topic not in by_topic:
                by_topic[topic] = [each for each in self._surroundings.sinks_of(notice.scope, topic) if each in holes]
            take_item(item, self._node, by_topic[topic], holes)
        if notice.is_last:
            del self._asked[kind]
            self._number = max([self._number, *(hole.until_number or 0 for hole in holes.values())])
            self._end(holes, Hole.close)
            self._ask()

    # --- held messages

    def hold(self, subscriber: ReplayTarget, item: Delivery | Gap) -> None:
        if item is not self._last_held:  # all subscriptions get a message in a row
            if self._held_bytes > HELD_BYTES_MAX:
                self._stop_holding()
            if subscriber not in self.holes:
                subscriber.pass_on(item)
                return
            self._last_held = item
            self._held_bytes += _size_bytes(item)
        self._held_bytes += HELD_REFERENCE_BYTES
        self._arrivals_count += 1
        self.holes[subscriber].hold(self._arrivals_count, item)

    def _stop_holding(self) -> None:
        """A hole without a position may still grow, so it remains."""
        holding = [each for each, hole in self.holes.items() if hole.held]
        self.give_up(holding, Gap(0, "lost", self._node))
        self._end([each for each in holding if self.lacks_messages(each)], Hole.release)

    def lacks_messages(self, subscriber: ReplayTarget) -> bool:
        """Return whether the publisher has said that it has published during the hole of a subscription."""
        return subscriber in self.holes and self.holes[subscriber].until_number is not None

    def give_up(self, subscribers: Iterable[ReplayTarget], gap: Gap) -> None:
        """Report the holes of these subscriptions, and let them have what is held."""
        self._release(subscribers, lambda hole: hole.give_up(gap))

    def release_all(self) -> None:
        """The publisher has ended."""
        self._end(self.holes, Hole.release)

    def _end(self, subscribers: Iterable[ReplayTarget], take: Callable[[Hole], list[HeldItem]]) -> None:
        ended = list(subscribers)
        self._release(ended, take)
        for subscriber in ended:
            self._drop_hole(subscriber)

    def _release(self, subscribers: Iterable[ReplayTarget], take: Callable[[Hole], list[HeldItem]]) -> None:
        """They get the held messages in the order of their arrival, as they would have got live ones."""
        subscribers = list(subscribers)
        has_held = any(self.holes[each].held for each in subscribers)
        released = [[(place, item, each) for place, item in take(self.holes[each])] for each in subscribers]
        for _, item, subscriber in heapq.merge(*filter(None, released), key=itemgetter(0)):
            subscriber.pass_on(item)
        if has_held:
            self._count_held()

    def _count_held(self) -> None:
        held = [item for hole in self.holes.values() for _, item in hole.held]
        distinct = {id(item): item for item in held}
        self._held_bytes = sum(map(_size_bytes, distinct.values())) + HELD_REFERENCE_BYTES * len(held)
        self._last_held = None


def question_for(holes: Mapping[ReplayTarget, Hole]) -> ReplayWanted:
    """Return the question that covers these holes, which are of one scope and kind."""
    first = next(iter(holes))
    filters = tuple(dict.fromkeys((wanted.text, wanted.is_pattern) for each in holes for wanted in each.filters))
    wanted = ReplayWanted(
        first.scope,
        _wants_latest(first),
        filters if len(filters) <= FILTERS_MAX else None,
        min(hole.number for hole in holes.values()),
        min(-inf if hole.since_s is None else hole.since_s for hole in holes.values()),
        min(hole.wanted_s for hole in holes.values()),
        max(hole.until_number or 0 for hole in holes.values()),
    )
    for hole in holes.values():
        hole.on_asked(wanted)
    return wanted


def take_item(
    item: Item, publisher: str, subscribers: Iterable[ReplayTarget], holes: Mapping[ReplayTarget, Hole]
) -> None:
    """Give an item of a replay to the subscriptions of its topic."""
    topic, number, time_ns, routed_s, content = item
    payload = content if isinstance(content, bytes) else b""
    message = Delivery(topic, payload, publisher, number=number, time_ns=time_ns, routed_s=routed_s)
    for subscriber in subscribers:
        hole = holes[subscriber]
        if topic and _wants_latest(subscriber) and (subscriber.has_newer(message) or not hole.contains(message)):
            continue
        for each in hole.on_message(message) if isinstance(content, bytes) else hole.on_loss(message, content):
            subscriber.pass_on(each)


def _wants_latest(subscriber: ReplayTarget) -> bool:
    return subscriber.filters[0].is_latest


def _size_bytes(item: Delivery | Gap) -> int:
    return HELD_MESSAGE_BYTES + (0 if isinstance(item, Gap) else len(item.payload))
