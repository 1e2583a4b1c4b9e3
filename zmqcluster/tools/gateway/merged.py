"""One subscription to a changing set of patterns, which may overlap.

Separate subscriptions would repeat a message, and lose the order between topics. So each message moves to one shared
backlog at its arrival, from the *owner* of its topic: the oldest pattern that matches. A newer one may get live
messages while the owner is still being replayed. Retained values come from any, because each pattern asks for them.
"""

import asyncio
from collections.abc import Set
from functools import lru_cache, partial
from itertools import count
from math import inf

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.core import Delivery, Gap, TaskWaiter
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, PatternIndex
from zmqcluster.support.constants import REPLAY_S

BATCH_COUNT_MAX = 128
BATCH_BYTES_MAX = 128 * 1024
CACHED_TOPICS_MAX = 4_096


class MergedSubscription:
    """``receive`` returns each message once, in the order of arrival."""

    def __init__(self, attachment: BusAttachment, scope: str, replay_s: float = REPLAY_S) -> None:
        self._replay_s = replay_s
        self._attachment = attachment
        self._merged = Backlog(scope, REST, is_pattern=True)
        self._ages: dict[str, int] = {}  # by pattern of a source; the oldest has the least
        self._next_ages = count()
        self._wildcards = PatternIndex()
        self._owner_of = lru_cache(CACHED_TOPICS_MAX)(self._find_owner)
        self.sources: dict[str, Backlog] = {}

    async def receive(self) -> list[Delivery | Gap]:
        """Wait for messages or gaps, and return some; at the end, none. Other tasks run first."""
        await asyncio.sleep(0)
        waiter = TaskWaiter()
        item = self._merged.take(waiter.wake)
        if item is None and not self._merged.is_closed:
            await waiter.wait(inf, None)
            item = self._merged.take()
        if item is None and self._merged.error is not None:
            raise self._merged.error
        batch = []
        until_bytes = self._merged.size_bytes - BATCH_BYTES_MAX
        while item is not None:
            batch.append(item)
            if len(batch) >= BATCH_COUNT_MAX or self._merged.size_bytes <= until_bytes:
                break
            item = self._merged.take()
        return batch

    async def change_to(self, patterns: Set[str]) -> None:
        """Subscribe before unsubscribing, so that a topic of both the old and the new patterns has no gap.

        During a cut it has one, because the new pattern is not replayed from where the old one had got.
        """
        portal = self._attachment.portal
        subscriptions = self._attachment.endpoint.subscriptions
        changes = []
        for pattern in patterns - self.sources.keys():
            changes.append(portal.submit(partial(subscriptions.subscribe, self._add_source(pattern))))
        while changes:
            await portal.outcome(changes.pop())
        if patterns and self.sources.keys() - patterns:
            may_lack = portal.submit(partial(subscriptions.may_lack_messages, list(self.sources.values())))
            if await portal.outcome(may_lack):
                self._merged.put_gap(Gap(0, "lost"))
        for pattern in self.sources.keys() - patterns:
            changes.append(portal.clean_up(partial(subscriptions.unsubscribe, self._remove_source(pattern))))
        while changes:
            await portal.outcome(changes.pop())

    def _add_source(self, pattern: str) -> Backlog:
        is_pattern = ONE in pattern or REST in pattern
        merged = self._merged
        source = Backlog(merged.scope, pattern, is_pattern=is_pattern, replay_s=self._replay_s, merged_into=merged)
        self.sources[pattern] = source
        self._ages[pattern] = next(self._next_ages)
        if is_pattern:
            self._wildcards.add(pattern)
        self._owner_of.cache_clear()
        if len(self.sources) > 1:
            self._merged.remember()
        self._move_from(source)
        return source

    def _remove_source(self, pattern: str) -> Backlog:
        source = self.sources.pop(pattern)
        del self._ages[pattern]
        if source.is_pattern:
            self._wildcards.remove(pattern)
        self._owner_of.cache_clear()
        return source

    def close(self) -> None:
        """End ``receive`` after the messages that have arrived."""
        self._merged.close()

    def _move_from(self, source: Backlog) -> None:
        wake = partial(self._move_from, source)
        while not self._merged.is_closed:
            item = source.take(wake)
            if item is None:
                break
            if isinstance(item, Gap):
                self._merged.put_gap(item)
            elif item.is_retained:  # without its number, which would make a replay of earlier messages seem a repeat
                self._merged.put(Delivery(item.topic, item.payload, item.publisher, is_retained=True))
            elif self._owner_of(item.topic) == source.topic and not self._is_repeated(item):
                self._merged.put(item)
        if source.error is not None:
            self._merged.close(source.error)

    def _find_owner(self, topic: str) -> str | None:
        patterns = [each for each in (topic, *self._wildcards.matching(topic)) if each in self._ages]
        return min(patterns, key=self._ages.__getitem__, default=None)

    def _is_repeated(self, message: Delivery) -> bool:
        """A new owner may be replayed what the last one has had."""
        last_messages = self._merged.last_messages
        return last_messages is not None and message.number > 0 and last_messages.has_arrived(message, None)
