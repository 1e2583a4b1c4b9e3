"""The routes of one PubSub on one node: for each topic, its own subscribers and those of the patterns that match it.

The subscriptions are the entries of a Registry with duplicate keys, which removes those of a process that exits. Its
key is the topic, or the pair ``("pattern", text)``; its value is the subscriber's ``backlog_max``, or None. All else
here is derived from those entries, and is forgotten when one of them changes.
"""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.pubsub.protocol.patterns import PatternIndex
from zmqcluster.core import Scheduler, at_end
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Pid
from zmqcluster.otp.registry_table import PartitionTable
from zmqcluster.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.runtime.broadcasts.delivery import Route, ScopeRoutes, Subscribers
from zmqcluster.runtime.subscribers import Pattern

__all__ = ["Topics", "check_topic", "pattern_key"]

CACHED_ROUTES_MAX = 65_536  # then the cache begins anew
CACHED_TOPIC_LENGTH_MAX = 256


def check_topic(topic: Any) -> str:
    if not isinstance(topic, str):
        raise ConfigError(f"a topic is a string, not {topic!r}")
    return topic


def pattern_key(pattern: str) -> tuple[str, str]:
    """Return the key in the registry of the subscriptions to a pattern. No topic equals it."""
    return "pattern", pattern


class Topics(ScopeRoutes):
    """The routes of the PubSub ``name``, whose subscriptions are in ``table``. They end with that table's process."""

    def __init__(self, scheduler: Scheduler, name: str, table: PartitionTable) -> None:
        super().__init__(scheduler, name)
        self._scheduler = scheduler
        self.table = table
        self._patterns = PatternIndex()
        self._pattern_keys: dict[str, Key] = {}  # by the text of each pattern in the index
        self._subscribers: dict[Key, Subscribers] = {}  # by key in the registry; made when they are first needed
        if at_end(table.pid, Topics, self._on_table_ended):  # else the PubSub is restarting, and nobody can subscribe
            table.on_change = self._on_change
            scheduler.routes[name] = self

    def find(self, key: Any) -> Route:
        """Return the route of the topic ``key``. Raises ConfigError if that is not a string."""
        topic = check_topic(key)
        own_key = encode_key(topic)
        route: Route = (self._subscribers_of(own_key),) if own_key in self.table.bags else ()
        if self._patterns:
            route += tuple([self._subscribers_of(self._pattern_keys[each]) for each in self._patterns.matching(topic)])
        if type(topic) is str and len(topic) <= CACHED_TOPIC_LENGTH_MAX:
            if len(self.cache) >= CACHED_ROUTES_MAX:
                self.cache.clear()
            self.cache[topic] = route
        return route

    def all_subscribers(self) -> list[Subscribers]:
        return [self._subscribers_of(key) for key in self.table.bags]

    def _subscribers_of(self, key: Key) -> Subscribers:
        subscribers = self._subscribers.get(key)
        if subscribers is None:
            entries = self.table.entries_of(key)
            pattern = _pattern_in(key)
            topic = decode_key(key) if pattern is None else Pattern(pattern)
            subscribers = self._subscribers[key] = Subscribers(
                ("pubsub", self.scope.partition(":")[2], topic),
                [pid for pid, _ in entries],
                {pid: backlog_max for pid, backlog_max in entries if backlog_max is not None},
            )
        return subscribers

    def _on_change(self, key: Key) -> None:
        """A subscription with this key has begun or ended."""
        self._subscribers.pop(key, None)
        pattern = _pattern_in(key)
        if pattern is None:
            self.cache.pop(key, None)
            return
        self.cache.clear()
        if key in self.table.bags:
            self._patterns.add(pattern)
            self._pattern_keys[pattern] = key
        else:
            self._patterns.remove(pattern)
            del self._pattern_keys[pattern]

    def _on_table_ended(self, _: Pid) -> None:
        if self._scheduler.routes.get(self.scope) is self:  # the table of a killed PubSub may outlive the restart
            del self._scheduler.routes[self.scope]


def _pattern_in(key: Key) -> str | None:
    """Return the pattern of a key in the registry; None if the key is a topic."""
    decoded = decode_key(key)
    return decoded[1] if type(decoded) is tuple else None
