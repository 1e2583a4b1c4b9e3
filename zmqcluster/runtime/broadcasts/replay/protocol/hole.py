"""``Hole``: what one subscription may lack of one publisher, and the seam between a replay and live messages.

      it has, or was too early for │ the hole: replayed, or a gap │ live, and held until the hole is closed
                 number, since_s ──┘               until_number ──┘

A held message may lie inside the hole too, such as a first broadcast. It is then taken in place of its replay, which
may lack its payload. A hole outlasts its session, with what it holds.

Invariant: the numbers that it returns rise, and a gap stands wherever one of the subscription's messages is missing.
"""

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Mapping
from enum import Enum, auto
from itertools import count
from math import inf
from typing import NamedTuple, Protocol

from zmqcluster.core import Delivery, Gap
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.replay.protocol.notices import HistoryPosition, ReplayWanted

JITTER_S = 0.02  # a smaller correction of a hole's beginning is not worth its exact counts


class HeldItem(NamedTuple):
    place: int  # among all arrivals from that publisher
    item: Delivery | Gap


class Lookback(NamedTuple):
    """The age of a subscription's block, and its options."""

    age_s: float
    past_s: float
    replay_s: float


class HeldRun(Enum):
    """Held messages between which none is missing."""

    FIRST = auto()  # the first broadcasts, which follow the opening of a session
    LIVE = auto()


class Hole:
    """The subscription lacks no message up to ``number``, and none that was routed before ``since_s``.

    Attributes:
        since_s: None until the first position, from which the age of the subscription gives it.
        until_number: None until the position of the present session.
        oldest_s: an earlier message is too old, and is a gap, unless it is of the past before ``began_s``.
    """

    def __init__(self, publisher: str, number: int = 0) -> None:
        self.number = number
        self.since_s: float | None = None
        self.until_number: int | None = None
        self.oldest_s = -inf
        self.began_s = -inf
        self.is_empty = False
        self.held: list[HeldItem] = []
        self._publisher = publisher
        self._numbered: deque[Delivery] = deque()  # of the held ones
        self._after_unknown: set[int] = set()  # the numbers of those before which a message may be missing
        self._live_after: float = inf  # the messages with greater numbers all arrive live
        self._is_opening = False
        self._run: HeldRun | None = None  # of the last held message
        self._has_exact_counts = False
        self._gap: Gap | None = None  # is returned before the next message, so that adjacent ones are one

    # --- where it begins and ends

    @property
    def is_new(self) -> bool:
        """Whether the subscription has had nothing of this publisher, not even a position."""
        return self.since_s is None and self.number == 0

    def on_new_session(self) -> None:
        self.until_number = None
        self._live_after = inf
        self._is_opening = False
        self._run = None

    def on_confirmed(self) -> None:
        """All later messages arrive live, although the position is yet to come."""
        self._live_after = self._numbered[-1].number if self._numbered else 0

    def on_opening(self, *, begins_with_first: bool) -> None:
        """A session has begun, so a live message inside the hole is one of the publisher's first broadcasts.

        With ``begins_with_first``, the subscription is owed nothing before the earliest of those.
        """
        self._is_opening = True
        self._run = HeldRun.FIRST if begins_with_first else None

    def reach_back_to(self, number: int) -> None:
        """The subscription may lack the message ``number``, although it has had later ones."""
        self.number = min(self.number, number - 1)

    def locate(self, position: HistoryPosition | None, now_s: float, lookback: Lookback) -> None:
        """Set both ends of the hole. It ends at ``position``.

        ``now_s`` is the publisher's clock when it sent that. The subscription's age is measured later, so the hole may
        begin too early, but never too late. ``on_time`` corrects that.
        """
        if self.is_new and lookback.past_s:
            self.began_s = now_s - lookback.age_s
        if self.since_s is None:
            self.since_s = now_s - lookback.age_s - lookback.past_s
        self.oldest_s = now_s - lookback.replay_s
        self.until_number = 0 if position is None else position.number
        self.is_empty = position is None or not self._lacks(position.number, position.routed_s)
        self._live_after = min(self._live_after, self.until_number)

    def on_time(self, now_s: float, lookback: Lookback) -> None:
        """The publisher's clock is at least ``now_s``. If the position was read late, the hole begins later."""
        began_s = now_s - lookback.age_s
        if self.since_s is not None and began_s - lookback.past_s > self.since_s + JITTER_S:
            self.since_s = began_s - lookback.past_s
            self._has_exact_counts = False
            if self.began_s > -inf:
                self.began_s = began_s

    @property
    def wanted_s(self) -> float:
        """The time of the earliest message whose payload it may take."""
        return -inf if self.began_s > -inf else self.oldest_s

    def on_asked(self, wanted: ReplayWanted) -> None:
        """A question for several holes may count messages that are not in this one."""
        own = (self.number, self.since_s, self.until_number)
        self._has_exact_counts = own == (wanted.number, wanted.since_s, wanted.until_number)

    def _lacks(self, number: int, routed_s: float) -> bool:
        return number > self.number and (self.since_s is None or routed_s >= self.since_s)

    def contains(self, message: Delivery) -> bool:
        return self._lacks(message.number, message.routed_s) and message.number <= (self.until_number or 0)

    # --- arrivals. These return what the subscription gets now

    def hold(self, place: int, item: Delivery | Gap) -> None:
        self.held.append(HeldItem(place, item))
        if isinstance(item, Gap) or not _number_of(item):
            return
        self._numbered.append(item)
        run = HeldRun.FIRST if self._is_opening else None
        if item.number > self._live_after:
            run = HeldRun.LIVE
        if run is None or run is not self._run:
            self._after_unknown.add(item.number)
        self._run = run

    def on_message(self, message: Delivery) -> list[Delivery | Gap]:
        """Take a message of the replay. Held messages that the replay skips are from before the subscription."""
        if not self.contains(message):
            return []
        self.number = message.number
        if self._numbered and self._numbered[0].number <= message.number:
            held = self._take_numbered()[-1]
            if held.number == message.number:
                return self._after_gap([held])
        if not message.payload or self.began_s <= message.routed_s < self.oldest_s:
            self._add_gap(1)
            return []
        return self._after_gap([message])

    def on_loss(self, last: Delivery, count: int) -> list[Delivery | Gap]:
        """The replay has no message of a topic up to ``last``. That may lie behind the hole, if much was evicted."""
        until_number = self.until_number or 0
        if not self._lacks(last.number, last.routed_s):
            return []
        self.number = max(self.number, min(last.number, until_number))
        held = self._take_numbered()
        if not held:
            known_count = count if self._has_exact_counts else min(count, 1)
            self._add_gap(known_count if last.number <= until_number else 0)
            return []
        self._has_exact_counts = False
        items = []
        for message in held:
            if message.number in self._after_unknown:
                self._add_gap(0)
            items += self._after_gap([message])
        if held[-1].number != last.number and held[-1].number <= self._live_after:
            self._add_gap(0)
        return items

    def _take_numbered(self) -> list[Delivery]:
        taken = []
        while self._numbered and self._numbered[0].number <= self.number:
            taken.append(self._numbered.popleft())
        return taken

    def _add_gap(self, count: int) -> None:
        self._gap = Gap(count, "lost", self._publisher).merged(self._gap)

    def _after_gap(self, messages: list[Delivery]) -> list[Delivery | Gap]:
        gap = self._gap
        self._gap = None
        return [*messages] if gap is None else [gap, *messages]

    # --- closing. These return what the subscription gets now, with the places by which several holes are merged

    def close(self) -> list[HeldItem]:
        """The replay has ended, or none is needed."""
        self.number = max(self.number, self.until_number or 0)
        return self.release()

    def release(self) -> list[HeldItem]:
        """Return all that it holds, apart from the messages that the subscription has had."""
        items: list[HeldItem] = [HeldItem(0, gap) for gap in self._after_gap([])]
        items += [each for each in self.held if not 0 < _number_of(each.item) <= self.number]
        if self._numbered:
            self.number = max(self.number, self._numbered[-1].number)
        self.held = []
        self._numbered.clear()
        self._after_unknown = set()
        return items

    def give_up(self, gap: Gap) -> list[HeldItem]:
        """No replay will come in time. Return what it holds, with a gap wherever a message may be missing."""
        after_unknown = self._after_unknown
        has_open_end = self._run is not HeldRun.LIVE or not self._numbered
        items: list[HeldItem] = []
        for place, item in self.release():
            if _number_of(item) in after_unknown:
                items.append(HeldItem(place, gap))
            items.append(HeldItem(place, item))
        if has_open_end:
            items.append(HeldItem(items[-1].place if items else 0, gap))
        self.number = max(self.number, self.until_number or 0)
        self._run = None
        return items


def _number_of(item: Delivery | Gap) -> int:
    """A retained value has no place in the order of the messages."""
    return 0 if isinstance(item, Gap) or item.is_retained else item.number


# --- Clock offset: how far a publisher's clock is ahead of this node's. Source: Cristian's algorithm.
#
# A new subscription needs it to find its own beginning in the publisher's history. The publisher sends its time in
# notices. Each was sent before this node reads it, which gives a lower bound. The one that precedes a replay was sent
# after this node asked for that, which gives an upper bound. Only the lower bound is applied, because a replay that
# began too late would lose messages silently.

ERROR_S_MAX = 0.25
ATTEMPTS_MAX = 6


class ClockOffset:
    """It is measured anew for each replay, because two clocks drift apart."""

    def __init__(self) -> None:
        self.lower_s = -inf
        self._upper_s = inf
        self._worst_s = inf  # the least of the lower bounds
        self._told_s = inf
        self._asked_s = 0.0
        self._attempts_count = 0

    def on_asked(self, now_s: float) -> None:
        self._asked_s = now_s
        self._attempts_count += 1

    def on_time(self, told_s: float, now_s: float) -> None:
        self._told_s = told_s
        self.lower_s = max(self.lower_s, told_s - now_s)
        self._worst_s = min(self._worst_s, told_s - now_s)

    def on_answer(self) -> None:
        self._upper_s = min(self._upper_s, self._told_s - self._asked_s)

    @property
    def needs_retry(self) -> bool:
        """Whether a busy loop has read all times late. A constant delay is the network's, which no retry shortens."""
        is_inexact = self._upper_s - self.lower_s > ERROR_S_MAX
        has_varying_delay = self.lower_s - self._worst_s > ERROR_S_MAX
        return is_inexact and has_varying_delay and self._attempts_count < ATTEMPTS_MAX


# --- Shortest job first: the order in which the holes of a scope are filled.
#
# The holes of one *turn* share a replay,
# and hold their live messages until it has ended. So a hole shares its turn only with those of a similar size.

SINGLE_TURN_BYTES = 32 * 1024  # so little is not worth a further round trip
SIZE_RATIO_MAX = 4  # within a turn


def plan_turns[Key](sizes_bytes: Mapping[Key, int]) -> list[list[Key]]:
    """Return the keys of each turn, those with the smallest sizes first."""
    if sum(sizes_bytes.values()) <= SINGLE_TURN_BYTES:
        return [list(sizes_bytes)]
    turns: list[list[Key]] = []
    for key in sorted(sizes_bytes, key=sizes_bytes.__getitem__):
        if not turns or sizes_bytes[key] > SIZE_RATIO_MAX * sizes_bytes[turns[-1][0]]:
            turns.append([])
        turns[-1].append(key)
    return turns


# --- The subscriptions whose filters one publisher has yet to confirm.
#
#     registrations of a scope    3  4  4  7 │ 8  9
#                         confirmed up to 7 ─┘
#
# A publisher confirms the numbered registrations of a scope in order: see ../../protocol/interest.py. The
# subscriptions are kept in that order, so a confirmation visits only those that it concerns.


class FilteredSubscriber(Protocol):
    scope: str
    filters: tuple[Filter, ...]


class UnconfirmedSubscribers[S: FilteredSubscriber]:
    """A subscription is *complete* as long as it cannot have missed a message."""

    def __init__(self) -> None:
        self._ranks: dict[S, tuple[int, int]] = {}  # its registration, and a number that breaks ties
        self._by_scope: dict[str, list[S]] = {}  # sorted by rank
        self._complete: dict[tuple[str, Filter | None], set[S]] = {}  # by scope and filter
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._ranks)

    def scopes(self) -> list[str]:
        return list(self._by_scope)

    def add(self, subscriber: S, registration: int, *, is_complete: bool) -> None:
        self.discard(subscriber)
        self._ranks[subscriber] = (registration, next(self._numbers))
        insort(self._by_scope.setdefault(subscriber.scope, []), subscriber, key=self._ranks.__getitem__)
        if is_complete:
            for wanted in subscriber.filters:
                self._complete.setdefault((subscriber.scope, wanted), set()).add(subscriber)

    def discard(self, subscriber: S) -> None:
        if subscriber not in self._ranks:
            return
        waiting = self._by_scope[subscriber.scope]
        del waiting[bisect_left(waiting, self._ranks[subscriber], key=self._ranks.__getitem__)]
        del self._ranks[subscriber]
        if not waiting:
            del self._by_scope[subscriber.scope]
        for wanted in subscriber.filters:
            complete = self._complete.get((subscriber.scope, wanted), set())
            complete.discard(subscriber)
            if not complete:
                self._complete.pop((subscriber.scope, wanted), None)

    def on_missed(self, scope: str, wanted: Filter | None) -> None:
        """The publisher has skipped a message of a filter."""
        self._complete.pop((scope, wanted), None)

    def take(self, scope: str, confirmed: float) -> dict[S, bool]:
        """Remove those up to the registration ``confirmed``, and return whether each is complete."""
        waiting = self._by_scope.get(scope, [])
        end = bisect_right(waiting, (confirmed, inf), key=self._ranks.__getitem__)
        taken = {each: self._is_complete(each) for each in waiting[:end]}
        for subscriber in reversed(taken):  # so that the list has little to move
            self.discard(subscriber)
        return taken

    def _is_complete(self, subscriber: S) -> bool:
        return all(subscriber in self._complete.get((subscriber.scope, wanted), ()) for wanted in subscriber.filters)
