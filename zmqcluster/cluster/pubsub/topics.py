"""The routes of one PubSub on one node: for each topic, its own subscribers and those of the patterns that match it.

The subscriptions are the entries of a Registry with duplicate keys, which removes those of a process that exits. All
else here is derived from those entries. A change invalidates only the routes that it affects.
"""

from __future__ import annotations

import logging
from typing import Any

from zmqcluster.cluster.pubsub.protocol.patterns import PatternIndex
from zmqcluster.cluster.pubsub.protocol.topic_index import TopicIndex
from zmqcluster.cluster.pubsub.subscription import Subscription, check_topic, text_of
from zmqcluster.core import Route, Scheduler
from zmqcluster.otp.registry_table import PartitionTable
from zmqcluster.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.broadcasts.routes import ScopeRoutes
from zmqcluster.runtime.subscribers import Pattern, Subscribers

__all__ = ["Topics"]

log = logging.getLogger("zmqcluster.cluster")

INVALIDATED_MAX = 256  # with more, the cache is emptied, so that many changes of a broad pattern stay cheap
WARNINGS_MAX = 100  # about different topics


class Topics(ScopeRoutes):
    """The routes of the PubSub ``name``, whose subscriptions are in ``table``."""

    def __init__(self, scheduler: Scheduler, name: str, table: PartitionTable) -> None:
        super().__init__(scheduler, name)
        self.table = table
        self._shown_scope = name.partition(":")[2]
        self._patterns = PatternIndex()
        self._pattern_keys: dict[str, Key] = {}  # by the text of each pattern in the index
        self._enum_keys: dict[str, set[Key]] = {}  # by their text, the members of enums that have subscribers
        self._subscribers: dict[Key, Subscribers] = {}  # by key in the registry; made when they are first needed
        self._cached_topics = TopicIndex()
        self._warnings: set[str] = set()

    # --- routes

    def add_route(self, key: Any) -> Route:
        """Raises ConfigError if ``key`` is not a string."""
        topic = check_topic(key)
        if type(topic) is str and topic in self.cache:  # the key is of a subclass, such as numpy's
            return self.cache[topic]
        route = super().add_route(topic)
        if self.cache.get(topic) is route:
            self._cached_topics.add(topic)
        return route

    def clear_cache(self) -> None:
        super().clear_cache()
        self._cached_topics = TopicIndex()

    def find_receivers(self, key: Any) -> tuple[Subscribers, ...]:
        keys = []
        own_key = encode_key(key)
        if own_key in self.table.bags:
            keys.append(own_key)
        if self._patterns:
            keys += [self._pattern_keys[pattern] for pattern in self._patterns.matching(key)]
        if self._enum_keys or type(key) is not str:
            self._warn_of_near_miss(key, own_key)
        return tuple(map(self._subscribers_of, keys))

    def choose_links(self, route: Route, publishing: Publishing) -> None:
        links = [link for link in publishing.links.values() if link.account.gets_broadcasts]
        route.set_links(tuple(links), must_encode=publishing.has_visible_peer, version=publishing.links_version)

    def all_subscribers(self) -> list[Subscribers]:
        return [self._subscribers_of(key) for key in self.table.bags]

    def _subscribers_of(self, key: Key) -> Subscribers:
        subscribers = self._subscribers.get(key)
        if subscribers is None:
            entries = self.table.entries_of(key)
            first: Subscription = entries[0].value
            topic = Pattern(first.topic) if first.is_pattern else first.topic
            subscribers = self._subscribers[key] = Subscribers(
                ("pubsub", self._shown_scope, topic),
                [pid for pid, _ in entries],
                {pid: each.backlog_max for pid, each in entries if each.backlog_max is not None},
            )
        return subscribers

    # --- subscriptions

    def on_change(self, key: Key) -> None:
        """A subscription with this key has begun or ended."""
        self._subscribers.pop(key, None)
        decoded = decode_key(key)
        if type(decoded) is tuple:
            self._on_pattern_change(decoded[1], key)
        elif type(decoded) is str:
            self.invalidate(decoded)
        else:
            self._on_enum_change(text_of(decoded), key)

    def _on_pattern_change(self, pattern: str, key: Key) -> None:
        if key in self.table.bags:
            self._patterns.add(pattern)
            self._pattern_keys[pattern] = key
        else:
            self._patterns.remove(pattern)
            del self._pattern_keys[pattern]
        self._invalidate_matches(pattern)

    def _invalidate_matches(self, pattern: str) -> None:
        topics = self._cached_topics.candidates(pattern)
        if len(topics) > INVALIDATED_MAX:
            self.clear_cache()
            return
        for topic in topics:
            self.invalidate(topic)

    def _on_enum_change(self, text: str, key: Key) -> None:
        keys = self._enum_keys.setdefault(text, set())
        if key in self.table.bags:
            keys.add(key)
        else:
            keys.discard(key)
        if not keys:
            del self._enum_keys[text]
        self.invalidate(text)  # for the warning: the route of a member is not cached

    # --- warnings

    def warn_of_mistake(self, subscription: Subscription) -> None:
        advice = subscription.likely_mistake()
        if advice is not None:
            self._warn_once(f"the subscription to {subscription.topic!r:.100} is taken literally: {advice}")

    def _warn_of_near_miss(self, topic: str, own_key: Key) -> None:
        text = text_of(topic)
        for key in (text, *self._enum_keys.get(text, ())):
            if key != own_key and key in self.table.bags:
                self._warn_once(
                    f"a broadcast to {topic!r:.100} does not reach the subscribers of {decode_key(key)!r:.100}, "
                    "because the member of an enum is a topic of its own. Use the member or its value on both sides"
                )

    def _warn_once(self, warning: str) -> None:
        if warning not in self._warnings and len(self._warnings) < WARNINGS_MAX:
            self._warnings.add(warning)
            log.warning("PubSub(%r): %s", self._shown_scope, warning)
