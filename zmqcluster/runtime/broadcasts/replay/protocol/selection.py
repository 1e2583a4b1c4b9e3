"""Selection for a replay: the messages of a history that a subscriber has asked for.

    evicted │ too old │ sent again                 │ live
    └── a count for each topic ──┘    until_number ┘

The answer is chosen at once, as references to the messages. So a replay that has begun loses nothing to a later
eviction, and takes at most the memory of the history.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from operator import itemgetter

from zmqcluster.core import Delivery, History
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.protocol.peer_interest import Filters
from zmqcluster.runtime.broadcasts.replay.protocol.notices import SURVEY, Item, ReplayWanted

__all__ = ["STAMP_BYTES", "matcher_of", "select_items"]

CACHED_TOPICS_MAX = 1_024
STAMP_BYTES = 30  # of an item on the wire, without its topic and its payload
by_number = itemgetter(1)


def matcher_of(filters: Iterable[tuple[str, bool]]) -> Callable[[str], bool]:
    """Return a function that says whether a topic matches one of these texts and patterns."""
    known = Filters()
    for text, is_pattern in filters:
        known.add(Filter(text, is_pattern), since_s=0.0)
    return lambda topic: known.since_s(topic) == 0.0


def select_items(history: History, wanted: ReplayWanted, is_wanted: Callable[[str], bool]) -> Iterator[Item | None]:
    """Return the answer. It has None for each message that yields no item, so that the caller can pause."""
    evicted = history.evicted_after(wanted.number, wanted.since_s)
    messages = history.messages_after(wanted.number, wanted.since_s)
    return _items(evicted, messages, wanted, lru_cache(CACHED_TOPICS_MAX)(is_wanted))


def _items(
    evicted: list[Delivery], messages: list[Delivery], wanted: ReplayWanted, is_wanted: Callable[[str], bool]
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
            count = STAMP_BYTES + len(message.topic) + len(message.payload) if wanted.oldest_s == SURVEY else 1
            last[message.topic] = _item(message, count + _count_of(last.get(message.topic)))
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
