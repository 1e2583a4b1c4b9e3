"""``Recovery``: the holes that the subscriptions of this node have with one publisher, across its sessions.

A *hole* is the range of that publisher's messages that one subscription may lack. A *position* is the newest number of
the publisher's history, at which a hole ends. A *question* asks for a replay, and a *size query* only for its size.

    a hole begins ──> its filter is confirmed ──> it has a position ──> asked for ──> closed

A hole begins for each subscription at the start of a session, and for one whose block begins before the publisher has
confirmed it, or in the past. Any other has all messages up to the last number that has arrived, and needs no record.
In a first session, holes begin only with the first positions. These usually show that none is needed, as for a script.

A publisher answers one question of a scope at a time, so holes share questions. If their subscriptions differ, a size
query first finds their sizes, and the small ones have their turn before the large ones.
"""

import heapq
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable, Mapping
from math import inf
from operator import itemgetter
from typing import Any, NamedTuple, Protocol

from zmqcluster.core import Delivery, Gap
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.interest import Missed
from zmqcluster.runtime.broadcasts.protocol.ledger import PeerAccount
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.replay.protocol.hole import (
    ClockOffset,
    HeldItem,
    Hole,
    Lookback,
    UnconfirmedSubscribers,
    plan_turns,
)
from zmqcluster.runtime.broadcasts.replay.protocol.notices import (
    ANSWER,
    CONFIRMATION,
    FILTERS_MAX,
    OPENING,
    SIZE_QUERY,
    Item,
    Positions,
    PositionWanted,
    Replayed,
    ReplayKind,
    ReplayWanted,
)
from zmqcluster.support.frozen import mutable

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
    positions: Mapping[str, int] | None  # if it continues that of a server's earlier instance: see handovers.py
    earlier_s: float  # for so long before its own block
    holds: dict[str, Any]  # by publisher, the Recovery that holds its messages
    reader: Hashable  # subscriptions with the same reader keep the order between their topics

    def pass_on(self, item: Delivery | Gap) -> None:
        """Take a message or a gap without holding it."""

    def has_newer(self, message: Delivery) -> bool:
        """Return whether it wants only the latest, and has had this message or a newer one."""
        ...

    def forget_publisher(self, publisher: str) -> bool: ...

    def on_new_publisher(self, publisher: str) -> None: ...


class Beginning(NamedTuple):
    """When the block of a subscription began."""

    place: int  # among the beginnings and the ends of sessions on this node
    age_s: Callable[[], float]
    registration: int  # the newest of its filters


class Surroundings(Protocol):
    """What a Recovery needs to know of its node."""

    subscribers: dict[ReplayTarget, Beginning]  # without the members of queues

    def now_s(self) -> float: ...

    def has_started_after(self, account: PeerAccount) -> bool: ...

    def confirmed_number(self, node: str, scope: str) -> float: ...

    def sinks_of(self, scope: str, topic: str) -> Iterable[Any]: ...


@mutable
class ReplayQuestion:
    holes: dict[ReplayTarget, Hole]
    offset: ClockOffset
    sizes: Counter[Hashable] | None = None  # the bytes that each reader lacks
    has_answer: bool = False  # at least its first part
    needs_retry: bool = False  # so the answer is ignored


class Recovery:
    """The recovery from one incarnation of ``node``.

    Attributes:
        link: None between two sessions.
        is_open: the present session has brought its first positions.
        replayable_scopes: in which a replay accounts for all that this node has missed.
        positions: the last known one of each scope.
        heard_by: the subscriptions that have had a message in an earlier session.
        offset_s: how far the publisher's clock is ahead of this node's, at least.
    """

    def __init__(self, node: str, surroundings: Surroundings) -> None:
        self.link: Link | None = None
        self.is_open = False
        self.replayable_scopes: set[str] = set()
        self.positions: dict[str, int] = {}
        self.heard_by: set[ReplayTarget] = set()
        self.holes: dict[ReplayTarget, Hole] = {}
        self.offset_s = -inf
        self._node = node
        self._surroundings = surroundings
        self._number = 0  # a subscription without a hole has all messages up to this one
        self._lost_place = 0  # of the end of the last session
        self._unconfirmed: UnconfirmedSubscribers[ReplayTarget] = UnconfirmedSubscribers()
        self._locating: deque[list[ReplayTarget]] = deque()  # by unanswered PositionWanted
        self._located: dict[ReplayKind, dict[ReplayTarget, Hole]] = {}  # the holes that have a position
        self._asked: dict[ReplayKind, ReplayQuestion] = {}
        self._turns: dict[ReplayKind, deque[list[ReplayTarget]]] = {}  # that follow a size query
        self._confirmation: Positions | None = None  # until the Confirmed that follows it
        self._arrivals_count = 0
        self._holders: Counter[int] = Counter()  # by the id of an item, how many holes hold it
        self._held_bytes = 0

    @property
    def has_unconfirmed(self) -> bool:
        return bool(self._unconfirmed)

    # --- sessions and subscriptions

    def on_up(self, link: Link) -> None:
        self.link = link
        if not self._lost_place:  # see ``_add_first_holes``
            return
        for subscriber, beginning in self._surroundings.subscribers.items():
            if subscriber not in self.holes and beginning.place < self._lost_place:
                self.holes[subscriber] = Hole(self._node, self._number)
            self.add_hole(subscriber)

    def _add_first_holes(self, opening: Positions) -> None:
        """No message precedes the opening of the first session, so there was nothing to hold until now."""
        has_earlier_past = self.link is not None and self._surroundings.has_started_after(self.link.account)
        scopes = {each.scope for each in opening.positions if has_earlier_past or not each.is_sent}
        if not opening.positions:
            return
        for subscriber in self._surroundings.subscribers:
            may_lack = subscriber.scope in scopes or self._node in (subscriber.positions or ())
            if may_lack and subscriber not in self.holes:
                self.add_hole(subscriber)

    def on_down(self, place: int, last_number: int) -> None:
        self.link = None
        self.is_open = False
        self._lost_place = place
        self._number = max(self._number, last_number)
        self._unconfirmed = UnconfirmedSubscribers()
        self._locating.clear()
        self._located.clear()
        self._confirmation = None
        self._asked.clear()
        self._turns.clear()
        for subscriber in self.holes:
            subscriber.holds.pop(self._node, None)

    def add_hole(self, subscriber: ReplayTarget) -> None:
        """A subscription may lack messages from before the present moment."""
        if subscriber not in self.holes:
            self.holes[subscriber] = first_hole(subscriber, self._node)
        self.holes[subscriber].on_new_session()
        registration = self._surroundings.subscribers[subscriber].registration
        self._unconfirmed.add(subscriber, registration, is_complete=self.is_open and not begins_in_past(subscriber))
        if not _wants_latest(subscriber):  # a newer message makes the replay needless for it
            subscriber.holds[self._node] = self

    def remove(self, subscriber: ReplayTarget) -> None:
        self.heard_by.discard(subscriber)
        self._drop_hole(subscriber)

    def _drop_hole(self, subscriber: ReplayTarget) -> None:
        hole = self.holes.pop(subscriber, None)
        if hole is not None:
            self._discount_held(hole)
            subscriber.holds.pop(self._node, None)
            self._unconfirmed.discard(subscriber)
            self._located.get(_kind_of(subscriber), {}).pop(subscriber, None)
            for question in self._asked.values():
                question.holes.pop(subscriber, None)

    # --- positions

    def on_positions(self, notice: Positions) -> None:
        self.offset_s = notice.now_s - self._surroundings.now_s()
        self._number = max(self._number, notice.sent_number)
        if notice.occasion == OPENING:
            self.replayable_scopes.clear()
            self.positions.clear()
        for position in notice.positions:
            self.positions[position.scope] = position.number
            if position.is_replayable:
                self.replayable_scopes.add(position.scope)
            else:
                self.replayable_scopes.discard(position.scope)
        if notice.occasion == OPENING and not self.is_open:
            if not self._lost_place:
                self._add_first_holes(notice)
            self.is_open = True
            self._locate(self._take_confirmed(self._unconfirmed.scopes()), notice)
        elif notice.occasion == ANSWER and self._locating:
            self._locate(self._locating.popleft(), notice)
        elif notice.occasion == CONFIRMATION and notice.positions:
            self._confirmation = notice
        else:
            for question in self._asked.values():
                question.offset.on_time(notice.now_s, self._surroundings.now_s())

    def on_confirmed(self, missed: Iterable[Missed]) -> None:
        """The position before a confirmation is the end of the holes that have waited for that."""
        for scope, wanted in missed:
            self._unconfirmed.on_missed(scope, wanted)
        notice = self._confirmation
        self._confirmation = None
        if notice is not None and self.is_open and self._unconfirmed:
            self._locate(self._take_confirmed([each.scope for each in notice.positions]), notice)
        self.review()

    def review(self) -> None:
        """Ask for a position for the holes whose filters the publisher has now confirmed."""
        if self.link is None or not self.is_open or not self._unconfirmed:
            return
        link = self.link
        by_scope: dict[str, list[ReplayTarget]] = {}
        for subscriber in self._take_confirmed(self._unconfirmed.scopes()):
            by_scope.setdefault(subscriber.scope, []).append(subscriber)
        for scope, subscribers in by_scope.items():
            if scope in link.account.received:
                for subscriber in subscribers:
                    self.holes[subscriber].on_confirmed()
                self._locating.append(subscribers)
                link.notify(PositionWanted(scope))
            else:  # it has never published there
                self._end(subscribers, Hole.release)

    def _take_confirmed(self, scopes: list[str]) -> list[ReplayTarget]:
        """Return the newly confirmed subscriptions that may have missed a message. The holes of the others end."""
        confirmed: dict[ReplayTarget, bool] = {}
        for scope in scopes:
            confirmed |= self._unconfirmed.take(scope, self._surroundings.confirmed_number(self._node, scope))
        complete = [each for each, is_complete in confirmed.items() if is_complete]
        if complete:
            self._end(complete, Hole.release)
        return [each for each in confirmed if each in self.holes]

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
            hole.locate(position, notice.now_s, self._lookback_of(subscriber))
            if notice.occasion == OPENING:
                hole.on_opening(begins_with_first=is_first)
            if hole.is_empty or (is_first and position is not None and position.is_sent):
                complete.append(subscriber)
            else:
                self._located.setdefault(_kind_of(subscriber), {})[subscriber] = hole
        self._end(complete, Hole.release)
        self._ask()

    def _lookback_of(self, subscriber: ReplayTarget) -> Lookback:
        return Lookback(self._surroundings.subscribers[subscriber].age_s(), subscriber.past_s, subscriber.replay_s)

    def _has_earlier_past(self, subscriber: ReplayTarget) -> bool:
        """Return whether it may want messages from before this node's start, which no first broadcasts bring."""
        assert self.link is not None
        return begins_in_past(subscriber) and self._surroundings.has_started_after(self.link.account)

    # --- the replay

    def _ask(self) -> None:
        """Ask for the holes that have a position, unless an earlier question of their kind is being answered."""
        due = {kind: dict(holes) for kind, holes in self._located.items() if holes and kind not in self._asked}
        for kind, holes in due.items():
            turn = self._next_turn(kind, holes)
            needs_sizes = not turn and not kind.latest and _may_delay_each_other(holes)
            self._send(kind, ReplayQuestion(turn or holes, ClockOffset(), Counter() if needs_sizes else None))

    def _send(self, kind: ReplayKind, question: ReplayQuestion) -> None:
        if self.link is not None:  # an earlier question may have found the connection broken
            self._asked[kind] = question
            question.offset.on_asked(self._surroundings.now_s())
            self.link.notify(question_for(question.holes, is_size_query=question.sizes is not None))

    def _next_turn(self, kind: ReplayKind, due: dict[ReplayTarget, Hole]) -> dict[ReplayTarget, Hole]:
        turn: dict[ReplayTarget, Hole] = {}
        while not turn and self._turns.get(kind):
            turn = {each: due[each] for each in self._turns[kind].popleft() if each in due}
        return turn

    def on_replayed(self, notice: Replayed) -> None:
        kind = ReplayKind(notice.scope, notice.latest)
        question = self._asked.get(kind)
        if question is None:
            return
        if not question.has_answer:
            self._begin_answer(question, has_items=bool(notice.items))
        if not question.needs_retry:
            self._take_items(question, notice)
        if notice.is_last:
            self._end_answer(kind)

    def _begin_answer(self, question: ReplayQuestion, *, has_items: bool) -> None:
        """Correct where the holes begin. If that is still in doubt, the answer may precede their blocks."""
        offset = question.offset
        question.has_answer = True
        offset.on_answer()
        for subscriber, hole in question.holes.items():
            hole.on_time(self._surroundings.now_s() + offset.lower_s, self._lookback_of(subscriber))
        if offset.needs_retry and has_items and question.sizes is None:
            # Any other answer may be long, and its messages evicted before a retry.
            question.needs_retry = all(hole.number == 0 and not each.past_s for each, hole in question.holes.items())

    def _take_items(self, question: ReplayQuestion, notice: Replayed) -> None:
        holes = question.holes
        sizes = question.sizes
        by_topic: dict[str, list[ReplayTarget]] = {"": list(holes)}
        for item in notice.items:
            topic, _, _, routed_s, content = item
            if topic not in by_topic:
                by_topic[topic] = [each for each in self._surroundings.sinks_of(notice.scope, topic) if each in holes]
            if sizes is None:
                take_item(item, self._node, by_topic[topic], holes)
            elif isinstance(content, int):
                sizes.update({each.reader: content for each in by_topic[topic] if routed_s > holes[each].wanted_s})

    def _end_answer(self, kind: ReplayKind) -> None:
        question = self._asked.pop(kind)
        holes = question.holes
        sizes = question.sizes
        if question.needs_retry and holes:
            self._send(kind, ReplayQuestion(holes, question.offset))
        elif sizes is None:
            self._number = max([self._number, *(hole.until_number or 0 for hole in holes.values())])
            self._end(holes, Hole.close)
        else:
            turns = plan_turns({each: sizes[each.reader] for each in holes})
            self._turns[kind] = deque(part for turn in turns for part in _split_by_beginning(turn, holes))
        self._ask()
        if kind not in self._asked:  # the subscriptions of any further turns have ended
            self._turns.pop(kind, None)

    # --- held messages

    def hold(self, subscriber: ReplayTarget, item: Delivery | Gap) -> None:
        if id(item) not in self._holders:  # all subscriptions get a message in a row
            if self._held_bytes > HELD_BYTES_MAX:
                self._stop_holding()
            if subscriber not in self.holes:
                subscriber.pass_on(item)
                return
            self._held_bytes += _size_bytes(item)
        self._holders[id(item)] += 1
        self._held_bytes += HELD_REFERENCE_BYTES
        self._arrivals_count += 1
        self.holes[subscriber].hold(self._arrivals_count, item)

    def _stop_holding(self) -> None:
        """A hole without a position may still grow, so it remains."""
        holding = [each for each, hole in self.holes.items() if hole.held]
        self.give_up(holding, Gap(0, "lost", self._node))
        self._end([each for each in holding if self.lacks_messages(each)], Hole.release)

    def may_replay_to(self, subscriber: ReplayTarget) -> bool:
        """Return whether the present session may still bring a replay for a subscription."""
        awaits_opening = not self.is_open and subscriber in self._surroundings.subscribers
        return self.link is not None and (awaits_opening or subscriber in self.holes)

    def lacks_messages(self, subscriber: ReplayTarget) -> bool:
        """Return whether the publisher has said that it has published during the hole of a subscription."""
        return subscriber in self.holes and self.holes[subscriber].until_number is not None

    def give_up(self, subscribers: Iterable[ReplayTarget], gap: Gap) -> None:
        """Report the holes of these subscriptions, and let them have what is held."""
        self._release(subscribers, lambda hole: hole.give_up(gap))

    def release_all(self) -> None:
        """The publisher has ended."""
        self._end(self.holes, Hole.release)
        self.heard_by.clear()

    def _end(self, subscribers: Iterable[ReplayTarget], take: Callable[[Hole], list[HeldItem]]) -> None:
        ended = list(subscribers)
        self._release(ended, take)
        for subscriber in ended:
            self._drop_hole(subscriber)

    def _release(self, subscribers: Iterable[ReplayTarget], take: Callable[[Hole], list[HeldItem]]) -> None:
        """They get the held messages in the order of their arrival, as they would have got live ones."""
        subscribers = list(subscribers)
        for subscriber in subscribers:
            self._discount_held(self.holes[subscriber])
        released = [[(place, item, each) for place, item in take(self.holes[each])] for each in subscribers]
        for _, item, subscriber in heapq.merge(*filter(None, released), key=itemgetter(0)):
            subscriber.pass_on(item)

    def _discount_held(self, hole: Hole) -> None:
        for _, item in hole.held:
            self._held_bytes -= HELD_REFERENCE_BYTES
            self._holders[id(item)] -= 1
            if not self._holders[id(item)]:
                del self._holders[id(item)]
                self._held_bytes -= _size_bytes(item)


def begins_in_past(subscriber: ReplayTarget) -> bool:
    return subscriber.past_s > 0 or subscriber.positions is not None


def first_hole(subscriber: ReplayTarget, publisher: str) -> Hole:
    return Hole(publisher, (subscriber.positions or {}).get(publisher, 0))


def _may_delay_each_other(holes: Mapping[ReplayTarget, Hole]) -> bool:
    needs = {(each.filters, each.replay_s, hole.number > 0) for each, hole in holes.items()}
    return len({each.reader for each in holes}) > 1 and len(needs) > 1


def _split_by_beginning(turn: list[ReplayTarget], holes: Mapping[ReplayTarget, Hole]) -> list[list[ReplayTarget]]:
    """Separate the readers whose holes begin at a time from those that resume after a number.

    A question for both would cover all that the latter have had, and the publisher would take its evictions for a loss.
    """
    resuming_readers = {each.reader for each in turn if holes[each].number > 0}
    new = [each for each in turn if each.reader not in resuming_readers]
    resuming = [each for each in turn if each.reader in resuming_readers]
    return [part for part in (new, resuming) if part]


def question_for(holes: Mapping[ReplayTarget, Hole], *, is_size_query: bool = False) -> ReplayWanted:
    """Return the question that covers these holes, which are of one scope and kind."""
    first = next(iter(holes))
    filters = tuple(dict.fromkeys((wanted.text, wanted.is_pattern) for each in holes for wanted in each.filters))
    wanted = ReplayWanted(
        first.scope,
        _wants_latest(first),
        filters if len(filters) <= FILTERS_MAX else None,
        min(hole.number for hole in holes.values()),
        min(-inf if hole.since_s is None else hole.since_s for hole in holes.values()),
        SIZE_QUERY if is_size_query else min(hole.wanted_s for hole in holes.values()),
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


def _kind_of(subscriber: ReplayTarget) -> ReplayKind:
    return ReplayKind(subscriber.scope, _wants_latest(subscriber))


def _wants_latest(subscriber: ReplayTarget) -> bool:
    return subscriber.filters[0].is_latest


def _size_bytes(item: Delivery | Gap) -> int:
    return HELD_MESSAGE_BYTES + (0 if isinstance(item, Gap) else len(item.payload))
