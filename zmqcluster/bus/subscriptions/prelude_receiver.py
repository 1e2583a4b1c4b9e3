"""``PreludeReceiver``: a brief subscription that fetches the *prelude* of a server's next instance.

    what earlier instances have read │ what they have left: the kept messages
                           position ─┘

The prelude is what a subscription would have begun with at that position: the values that were retained then, and the
messages of ``past_s`` until then. A value that has been retained since is among the kept messages, in its place.
"""

import asyncio
import heapq
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from zmqcluster.bus.checks import TopicFilter
from zmqcluster.bus.retained import Retainer
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.topic_receiver import TopicReceiver
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery, Gap
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import EarlierValuesWanted, ValuesWanted


class Prelude(NamedTuple):
    items: list[Delivery | Gap]
    has_newer_values: bool  # among the kept messages


class PreludeReceiver(TopicReceiver):
    """It never holds a publisher.

    Args:
        read: by publisher, the greatest number that earlier instances have read.
        got: by publisher, the greatest number of a retained value that their subscription has got. That value may be
            unread, and the subscription has not seen the values that it has replaced.
    """

    def __init__(
        self, topics: Topics, backlog: Backlog, own: Retainer, read: Mapping[str, int], got: Mapping[str, int]
    ) -> None:
        super().__init__(topics, backlog, own, 0.0)
        self._read = read
        self._got = got
        self._values: list[Delivery] = []

    async def fetch(self, *, is_patient: bool) -> Prelude:
        """If it ``is_patient``, wait for each publisher of a message that was read, until that counts as down."""
        self.attach()
        try:
            await self.begin()
            await self.until_answered()
            if is_patient and (late := [each for link, each in self._answers.items() if link.node in self._read]):
                await asyncio.wait(late)
            await self.until_replayed()
        finally:
            self.backlog.observe(None)
            self.detach()
        return self._prelude()

    def _prelude(self) -> Prelude:
        past = [each for each in self.backlog.take_all() if isinstance(each, Gap) or self._was_read(each)]
        messages = [*filter(self._was_read, self._values), *(each for each in past if isinstance(each, Delivery))]
        newest = {each.topic: each for each in sorted(messages, key=_publication_order)}
        values = sorted((each for each in newest.values() if each.is_retained), key=_publication_order)
        items = list(heapq.merge(values, past, key=_publication_order))
        return Prelude(items, has_newer_values=not all(map(self._was_read, self._values)))

    def _was_read(self, message: Delivery) -> bool:
        return 0 < message.number <= self._read.get(message.publisher, 0)

    def _position_of(self, publisher: str) -> int:
        return max(self._read.get(publisher, 0), self._got.get(publisher, 0))

    def _is_due(self, value: Delivery) -> bool:
        """In the backlog, a newer message of its topic would make the value stale."""
        self._values.append(value)
        return False

    def _question(self, link: Link, wanted: TopicFilter) -> ValuesWanted:
        if not link.has_earlier_values:
            return super()._question(link, wanted)
        position = self._position_of(link.node)
        return EarlierValuesWanted(self.scope, self.number, wanted.text, wanted.is_pattern, position)

    def _own_values(self, wanted: TopicFilter) -> Iterable[Delivery]:
        current = self._own.matching(wanted.text, is_pattern=wanted.is_pattern)
        return [each.message for each in self._own.with_earlier(current, self._position_of(self._scheduler.node))]


def _publication_order(item: Delivery | Gap) -> tuple[int, int]:
    """In a merge, a gap stays directly behind the message before it."""
    return (0, 0) if isinstance(item, Gap) else (item.time_ns, item.number)
