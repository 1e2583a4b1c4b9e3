"""The routes of one PubSub on one node: for each topic, its own subscribers and those of the patterns that match it.

The subscriptions are the entries of a Registry with duplicate keys, which removes those of a process that exits. All
else here is derived from those entries. A change invalidates only the routes that it affects.
"""

from __future__ import annotations

import logging
from math import inf
from typing import Any

from zmqcluster.cluster.pubsub.subscription import Subscription, check_topic, text_of
from zmqcluster.core import Route, Scheduler
from zmqcluster.otp.registry_table import PartitionTable
from zmqcluster.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex
from zmqcluster.runtime.broadcasts.protocol.topic_index import TopicIndex
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.broadcasts.routes import ScopeRoutes
from zmqcluster.runtime.subscribers import Pattern, Subscribers

__all__ = ["Topics"]

log = logging.getLogger("zmqcluster.cluster")

INVALIDATED_MAX = 256  # with more, the cache is emptied, so that many changes of a broad pattern stay cheap
WARNINGS_MAX = 100  # about different topics


class Topics(ScopeRoutes):
    """The routes of the PubSub ``name``, whose subscriptions are in ``table``."""

    def __init__(self, scheduler: Scheduler, name: str, table: PartitionTable, *, is_routed: bool) -> None:
        super().__init__(scheduler, name)
        self.table = table
        self._shown_scope = name.partition(":")[2]
        self._patterns = PatternIndex()
        self._pattern_keys: dict[str, Key] = {}  # by the text of each pattern in the index
        self._enum_keys: dict[str, set[Key]] = {}  # by their text, the members of enums that have subscribers
        self._subscribers: dict[Key, Subscribers] = {}  # by key in the registry; made when they are first needed
        self._cached_topics = TopicIndex()
        self._warnings: set[str] = set()
        self._scheduler = scheduler
        self._is_routed = is_routed
        self._uncached_s = self._latest_s()  # no broadcast whose route is not in the cache was later

    # --- the interest of this node

    async def start(self) -> None:
        """Become the routes of the scope, and wait until the peers know that it runs here."""
        self._scheduler.routes[self.scope] = self
        if self.driver is None:
            return
        if self._is_routed:
            self.driver.ask_for_broadcasts()
        self.driver.interest.start(self.scope, is_routed=self._is_routed)
        await self.driver.interest.take_effect(self.scope)

    def stop(self) -> None:
        self._is_routed = False
        if self.driver is not None and self._is_current():
            self.driver.interest.stop(self.scope)

    async def take_effect(self, subscription: Subscription) -> None:
        """Wait until the publishers know of a subscription."""
        if self.driver is not None:
            await self.driver.interest.take_effect(self.scope, subscription.filter)

    def _is_current(self) -> bool:
        """The table of a killed PubSub may outlive the restart."""
        return self._scheduler.routes.get(self.scope) is self

    def _update_interest(self, wanted: Filter) -> None:
        if not self._is_routed or self.driver is None or not self._is_current():
            return
        if self._keys_of(wanted):
            self.driver.interest.want(self.scope, wanted)
        else:
            self.driver.interest.release(self.scope, wanted)

    def _keys_of(self, wanted: Filter) -> list[Key]:
        """Return the keys in the registry of the subscriptions that a filter stands for."""
        text, is_pattern = wanted
        if not is_pattern:
            return [key for key in (text, *self._enum_keys.get(text, ())) if key in self.table.bags]
        if text in self._pattern_keys:
            return [self._pattern_keys[text]]
        return []

    def report_skipped(self, wanted: Filter | None) -> None:
        keys = list(self.table.bags) if wanted is None else self._keys_of(wanted)
        for key in keys:
            self._subscribers_of(key).report_gap(0)

    # --- the interest of the peers

    def on_peer_filter_changed(self, changed: Filter) -> None:
        assert self.driver is not None
        topics = self._cached_candidates(changed)
        if len(topics) > INVALIDATED_MAX:
            self.driver.publishing.on_links_changed()
            return
        for topic in topics:
            self.invalidate(topic)

    def latest_broadcasts(self, wanted: Filter) -> dict[str | None, float]:
        text, is_pattern = wanted
        topics = self._cached_candidates(wanted)
        if len(topics) > INVALIDATED_MAX:
            return {None: self._latest_s()}
        if is_pattern:
            pattern = PatternIndex()
            pattern.add(text)
            topics = [topic for topic in topics if pattern.matching(topic)]
        latest_s: dict[str | None, float] = {topic: self.cache[topic].published_s for topic in topics}
        latest_s[None] = self._uncached_s
        return latest_s

    def _cached_candidates(self, wanted: Filter) -> list[str]:
        text, is_pattern = wanted
        if is_pattern:
            return self._cached_topics.candidates(text)
        if text in self.cache:
            return [text]
        return []

    def _latest_s(self) -> float:
        if self.driver is None:
            return -inf
        return self.driver.publishing.latest_s.get(self.scope, -inf)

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
        self._uncached_s = self._latest_s()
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
        topic = text_of(route.key)
        if self.cache.get(topic) is not route:
            self._uncached_s = publishing.now_s()
        listening = [link for link in publishing.links.values() if link.account.gets_broadcasts]
        links = [link for link in listening if link.interest.wants(self.scope, topic)]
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
            self._update_interest((decoded[1], True))
            return
        if type(decoded) is str:
            self.invalidate(decoded)
        else:
            self._on_enum_change(text_of(decoded), key)
        self._update_interest((text_of(decoded), False))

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
        for key in self._keys_of((text_of(topic), False)):
            if key != own_key:
                self._warn_once(
                    f"a broadcast to {topic!r:.100} does not reach the subscribers of {decode_key(key)!r:.100}, "
                    "because the member of an enum is a topic of its own. Use the member or its value on both sides"
                )

    def _warn_once(self, warning: str) -> None:
        if warning not in self._warnings and len(self._warnings) < WARNINGS_MAX:
            self._warnings.add(warning)
            log.warning("PubSub(%r): %s", self._shown_scope, warning)
