"""Selection for a replay: the messages of a history that a subscriber has asked for, and how many at a time.

    evicted │ too old │ sent again                 │ live
    └── a count for each topic ──┘    until_number ┘

The answer is chosen at once, as references to the messages. So a replay that has begun loses nothing to a later
eviction, and takes at most the memory of the history. A replay in several turns begins with its size query.
"""

from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Iterator
from functools import lru_cache
from itertools import chain
from math import inf
from operator import itemgetter

from zmqcluster.core import Delivery, History
from zmqcluster.runtime.broadcasts.protocol.interest import Filters
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.replay.protocol.notices import Item, ReplayWanted

CACHED_TOPICS_MAX = 1_024
STAMP_BYTES = 30  # of an item on the wire, without its topic and its payload
by_number = itemgetter(1)

# Its result is false for an unwanted topic. Topics with equal results have the same subscriptions.
Matcher = Callable[[str], Hashable]


class HistorySnapshot:
    """The part of a history that a size query has measured. It stands in for the history in the following turns."""

    def __init__(self, history: History, query: ReplayWanted) -> None:
        self.query = query
        self.evicted = history.evicted_after(query.number, query.since_s)
        self.messages = history.messages_after(query.number, query.since_s)

    def covers(self, wanted: ReplayWanted) -> bool:
        query = self.query
        begins_inside = wanted.number >= query.number and wanted.since_s >= query.since_s
        return begins_inside and wanted.until_number <= query.until_number

    def evicted_after(self, number: int, since_s: float) -> list[Delivery]:
        return [each for each in self.evicted if each.number > number and each.routed_s >= since_s]

    def messages_after(self, number: int, since_s: float) -> list[Delivery]:
        first = bisect_left(self.messages, True, key=lambda each: each.number > number and each.routed_s >= since_s)
        return self.messages[first:]


def matcher_of(filters: Iterable[tuple[str, bool]]) -> Matcher:
    """Return a function that says which of these texts and patterns a topic matches."""
    known = Filters()
    for text, is_pattern in filters:
        known.add(Filter(text, is_pattern), since_s=0.0)
    return lambda topic: topic if topic in known.topics else frozenset(known.index.matching(topic))


def size_items(snapshot: HistorySnapshot, matcher: Matcher) -> Iterator[Item | None]:
    """Answer a size query. All subscriptions wait for it, so one item stands for the topics of a pattern."""
    matcher = lru_cache(CACHED_TOPICS_MAX)(matcher)
    totals: dict[Hashable, Item] = {}
    for message in chain(snapshot.evicted, snapshot.messages):
        if message.topic and message.number <= snapshot.query.until_number and (key := matcher(message.topic)):
            size_bytes = STAMP_BYTES + len(message.topic) + len(message.payload)
            totals[key] = _item(message, size_bytes + _count_of(totals.get(key)))
        yield None
    yield from sorted(totals.values(), key=by_number)


def select_items(history: History | HistorySnapshot, wanted: ReplayWanted, is_wanted: Matcher) -> Iterator[Item | None]:
    """Return the answer. It has None for each message that yields no item, so that the caller can pause."""
    evicted = history.evicted_after(wanted.number, wanted.since_s)
    messages = history.messages_after(wanted.number, wanted.since_s)
    return _items(evicted, messages, wanted, lru_cache(CACHED_TOPICS_MAX)(is_wanted))


def _items(
    evicted: list[Delivery], messages: list[Delivery], wanted: ReplayWanted, is_wanted: Matcher
) -> Iterator[Item | None]:
    last: dict[str, Item] = {}  # by topic, the item that a later one may still replace
    for message in evicted:
        if not message.topic:
            last[""] = _item(message, 0)
        elif is_wanted(message.topic):
            last[message.topic] = _item(message, 1)
        yield None
    for message in messages:
        if message.number > wanted.until_number:
            break
        if not is_wanted(message.topic):
            yield None
        elif message.routed_s < wanted.oldest_s:
            last[message.topic] = _item(message, 1 + _count_of(last.get(message.topic)))
            yield None
        elif wanted.latest:
            last[message.topic] = _item(message, bytes(message.payload))
            yield None
        else:
            if last:
                yield from sorted(last.values(), key=by_number)
                last.clear()
            yield _item(message, bytes(message.payload))
    yield from sorted(last.values(), key=by_number)


def _item(message: Delivery, content: bytes | int) -> Item:
    return message.topic, message.number, message.time_ns, message.routed_s, content


def _count_of(item: Item | None) -> int:
    if item is None:
        return 0
    _topic, _number, _time_ns, _routed_s, content = item
    return 0 if isinstance(content, bytes) else content


# --- Delay-based congestion control: how much a replay sends in one *round*, before it waits for the subscriber.
#
# Live messages queue behind a round, and so wait until it ends. The size begins small, and is scaled so that a round
# takes twice as long as the fastest one, plus JITTER_S. Source: Vegas, LEDBAT.
#
# A round of the smallest size replaces the fastest one. If that is slow too, the cause is not the replay, but a busy
# subscriber or a link that live messages fill. The size then grows again, so that these do not starve the replay.

SIZE_BYTES_MIN = 8 * 1024  # 65 ms at 1 Mbit/s
JITTER_S = 0.05


class RoundSize:
    def __init__(self) -> None:
        self.size_bytes = SIZE_BYTES_MIN
        self._fastest_s = inf

    def on_round(self, round_s: float, size_bytes_max: int) -> None:
        """Adapt the size, by a factor of at most two: a short burst or a single pause says little about a link."""
        if round_s < self._fastest_s or self.size_bytes == SIZE_BYTES_MIN:
            self._fastest_s = round_s
        target_s = 2 * self._fastest_s + JITTER_S
        bounded_s = min(max(round_s, target_s / 2), target_s * 2)
        fitting_bytes = round(self.size_bytes * target_s / bounded_s)
        self.size_bytes = max(SIZE_BYTES_MIN, min(fitting_bytes, size_bytes_max))
