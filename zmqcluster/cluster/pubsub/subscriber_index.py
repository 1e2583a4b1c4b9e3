"""The processes that subscribe to one PubSub on one node, by topic and pattern.

The subscriptions are the entries of a Registry with duplicate keys, which removes those of a process that exits. The
registry's table has a *bag* of entries for each key, and a key stands for one topic or pattern. The index derives
everything from the bags, and ``on_change`` keeps it current. A ``Filter`` is the text of a topic or a pattern.

A member of an enum is a topic of its own, although its filter has the same text as its value. A broadcast to one of the
two, while processes subscribe to the other, is a *near miss*, and is logged once.
"""

import logging
from itertools import islice
from typing import NamedTuple

from zmqcluster.cluster.pubsub.subscription import MailboxSubscription, text_of
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.otp.registry_table import PartitionTable
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex
from zmqcluster.runtime.subscribers import Pattern, Subscribers

log = logging.getLogger("zmqcluster.cluster")

WARNINGS_MAX = 100  # about different topics


class SubscribedTopic(NamedTuple):
    subscription: MailboxSubscription  # that of the first subscriber
    subscribers: list[Pid]


class SubscriberIndex:
    """The subscribers of the PubSub ``scope``, whose subscriptions are in ``table``.

    Attributes:
        is_routed: the PubSub has ``routed=True``, so this node receives only the topics that it subscribes to.
    """

    def __init__(self, scope: str, table: PartitionTable, *, is_routed: bool) -> None:
        self.is_routed = is_routed
        self._scope = scope
        self._table = table
        self._patterns = PatternIndex()
        self._pattern_keys: dict[str, Key] = {}  # by the text of each pattern in the index
        self._enum_keys: dict[str, set[Key]] = {}  # by their text, the members of enums that have subscribers
        self._subscribers: dict[Key, Subscribers] = {}  # by key in the registry; made when they are first needed
        self._warnings: set[str] = set()

    # --- lookups

    @property
    def is_empty(self) -> bool:
        return not self._table.bags

    def matching(self, topic: str) -> tuple[Subscribers, ...]:
        keys = []
        own_key = encode_key(topic)
        if own_key in self._table.bags:
            keys.append(own_key)
        if self._patterns:
            keys += [self._pattern_keys[pattern] for pattern in self._patterns.matching(topic)]
        if self._enum_keys or type(topic) is not str:
            self._warn_of_near_miss(topic, own_key)
        return tuple(map(self._subscribers_of, keys))

    def all(self) -> list[Subscribers]:
        return [self._subscribers_of(key) for key in self._table.bags]

    def filters(self) -> list[Filter]:
        return [next(iter(bag.values())).value.filter for bag in self._table.bags.values()]

    def oldest(self, count: int) -> list[SubscribedTopic]:
        """Return at most ``count`` topics and patterns, each with at most as many subscribers. Thread-safe."""
        found = []
        for bag in list(islice(self._table.bags.values(), count)):
            entries = list(islice(bag.values(), count))
            if entries:
                found.append(SubscribedTopic(entries[0].value, [pid for pid, _ in entries]))
        return found

    def topics_count(self) -> int:
        return len(self._table.bags)

    def has(self, wanted: Filter) -> bool:
        return bool(self._keys_of(wanted))

    def asking_for(self, wanted: Filter) -> list[Subscribers]:
        return [self._subscribers_of(key) for key in self._keys_of(wanted)]

    def _keys_of(self, wanted: Filter) -> list[Key]:
        text = wanted.text
        if wanted.is_latest:
            return []
        if not wanted.is_pattern:
            return [key for key in (text, *self._enum_keys.get(text, ())) if key in self._table.bags]
        if text in self._pattern_keys:
            return [self._pattern_keys[text]]
        return []

    def _subscribers_of(self, key: Key) -> Subscribers:
        subscribers = self._subscribers.get(key)
        if subscribers is None:
            entries = self._table.entries_of(key)
            first: MailboxSubscription = entries[0].value
            topic = Pattern(first.topic) if first.is_pattern else first.topic
            subscribers = self._subscribers[key] = Subscribers(
                ("pubsub", self._scope, topic),
                [pid for pid, _ in entries],
                {pid: each.backlog_max for pid, each in entries if each.backlog_max is not None},
            )
        return subscribers

    # --- changes

    def on_change(self, key: Key) -> Filter:
        """Update the index after a subscription with this key has begun or ended. Return the filter of the key."""
        self._subscribers.pop(key, None)
        decoded = decode_key(key)
        if type(decoded) is tuple:
            _, pattern = decoded  # see ``MailboxSubscription.key``
            self._on_pattern_change(pattern, key)
            return Filter(pattern, is_pattern=True)
        if type(decoded) is not str:
            self._on_enum_change(text_of(decoded), key)
        return Filter(text_of(decoded))

    def _on_pattern_change(self, pattern: str, key: Key) -> None:
        if key in self._table.bags:
            self._patterns.add(pattern)
            self._pattern_keys[pattern] = key
        else:
            self._patterns.remove(pattern)
            del self._pattern_keys[pattern]

    def _on_enum_change(self, text: str, key: Key) -> None:
        keys = self._enum_keys.setdefault(text, set())
        if key in self._table.bags:
            keys.add(key)
        else:
            keys.discard(key)
        if not keys:
            del self._enum_keys[text]

    # --- warnings

    def warn_of_mistake(self, subscription: MailboxSubscription) -> None:
        advice = subscription.likely_mistake()
        if advice is not None:
            self._warn_once(f"the subscription to {subscription.topic!r:.100} is taken literally: {advice}")

    def _warn_of_near_miss(self, topic: str, own_key: Key) -> None:
        for key in self._keys_of(Filter(text_of(topic))):
            if key != own_key:
                self._warn_once(
                    f"a broadcast to {topic!r:.100} does not reach the subscribers of {decode_key(key)!r:.100}, "
                    "because the member of an enum is a topic of its own. Use the member or its value on both sides"
                )

    def _warn_once(self, warning: str) -> None:
        if warning not in self._warnings and len(self._warnings) < WARNINGS_MAX:
            self._warnings.add(warning)
            log.warning("PubSub(%r): %s", self._scope, warning)
