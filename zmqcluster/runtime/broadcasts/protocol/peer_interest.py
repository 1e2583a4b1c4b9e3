"""The interest of one peer, as a publisher knows it. It ends with the session. See own_interest.py for the terms.

A peer gets everything until it has said what it wants, so ignorance costs traffic, and never a message. Long broadcasts
wait for its greeting instead: see ../greeting.py.
"""

from collections.abc import Iterable
from dataclasses import field
from math import inf

from zmqcluster.runtime.broadcasts.protocol.notices import EVERYTHING, LISTED, NOTHING, Filter, Interest
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex
from zmqcluster.support.frozen import mutable


@mutable
class Filters:
    """Topics and patterns, each with the time since when nothing of it has been skipped."""

    topics: dict[str, float] = field(default_factory=dict)
    patterns: dict[str, float] = field(default_factory=dict)
    index: PatternIndex = field(default_factory=PatternIndex)

    def add(self, wanted: Filter, since_s: float) -> None:
        if wanted.is_pattern:
            self.patterns.setdefault(wanted.text, since_s)
            self.index.add(wanted.text)
        else:
            self.topics.setdefault(wanted.text, since_s)

    def remove(self, wanted: Filter) -> None:
        if not wanted.is_pattern:
            self.topics.pop(wanted.text, None)
        elif self.patterns.pop(wanted.text, None) is not None:
            self.index.remove(wanted.text)

    def since_s(self, topic: str) -> float:
        since_s = self.topics.get(topic, inf)
        if self.patterns:
            for pattern in self.index.matching(topic):
                since_s = min(since_s, self.patterns.get(pattern, inf))
        return since_s

    def matches(self, topic: str) -> bool:
        return self.count(topic) > 0

    def count(self, topic: str) -> int:
        return (topic in self.topics) + len(self.index.matching(topic))


@mutable
class Wanted:
    """What the peer wants of one scope."""

    extent: str
    everything_since_s: float = -inf
    complete: Filters = field(default_factory=Filters)
    latest: Filters = field(default_factory=Filters)

    def filters_for(self, wanted: Filter) -> Filters:
        return self.latest if wanted.is_latest else self.complete


class PeerInterest:
    def __init__(self) -> None:
        self._default_extent = EVERYTHING
        self._scopes: dict[str, Wanted] = {}

    def on_greeting(self, scopes: Iterable[str] | None) -> None:
        if scopes is not None:
            self._default_extent = NOTHING
            self._scopes = {scope: Wanted(EVERYTHING) for scope in scopes}

    def on_interest(self, interest: Interest, now_s: float) -> None:
        wanted = self._scopes.pop(interest.scope, None) or Wanted(self._default_extent)
        if interest.extent == NOTHING:
            return
        if interest.extent == EVERYTHING and wanted.extent != EVERYTHING:
            wanted = Wanted(EVERYTHING, everything_since_s=now_s)
        since_s = wanted.everything_since_s if wanted.extent == EVERYTHING else now_s
        for each in map(Filter._make, interest.removed):
            wanted.filters_for(each).remove(each)
        for each in map(Filter._make, interest.added):
            wanted.filters_for(each).add(each, since_s)
        wanted.extent = interest.extent
        self._scopes[interest.scope] = wanted

    def extent_of(self, scope: str) -> str:
        wanted = self._scopes.get(scope)
        if wanted is None:
            return self._default_extent
        return wanted.extent

    def may_run(self, scope: str) -> bool:
        return self.extent_of(scope) != NOTHING

    def has_named(self, scope: str) -> bool:
        """Return whether the peer has said that it runs a scope."""
        return scope in self._scopes

    def filters_count(self, scope: str, topic: str) -> int:
        """Return how many of the filters that the peer has listed match ``topic``."""
        wanted = self._scopes.get(scope)
        return 0 if wanted is None else wanted.complete.count(topic) + wanted.latest.count(topic)

    def has_listed(self, scope: str, topic: str) -> bool:
        """Return whether the peer has listed a filter for all broadcasts to ``topic``."""
        return scope in self._scopes and self._scopes[scope].complete.matches(topic)

    def wants(self, scope: str, topic: str) -> bool:
        return self.wanted_since_s(scope, topic) < inf

    def wanted_since_s(self, scope: str, topic: str) -> float:
        """Return since when the peer gets all broadcasts to ``topic``; infinite if it gets none."""
        wanted = self._scopes.get(scope)
        if wanted is None:
            return -inf if self._default_extent == EVERYTHING else inf
        if wanted.extent != LISTED:
            return wanted.everything_since_s
        return wanted.complete.since_s(topic)

    def resumed_s(self, scope: str, topic: str, wanted: Filter) -> float:
        """Return since when the peer gets what a listed filter needs of ``topic``, through any of its filters."""
        since_s = self.wanted_since_s(scope, topic)
        return min(since_s, self._scopes[scope].latest.since_s(topic)) if wanted.is_latest else since_s

    def wants_latest(self, scope: str, topic: str) -> bool:
        return scope in self._scopes and self._scopes[scope].latest.since_s(topic) < inf

    def may_want(self, scope: str, topic: str | None) -> bool:
        """Return whether the peer wants all or the latest broadcasts to ``topic``; with None, to any topic."""
        if topic is not None:
            return self.wants(scope, topic) or self.wants_latest(scope, topic)
        if self.extent_of(scope) != LISTED:
            return self.may_run(scope)
        wanted = self._scopes[scope]
        return any(each.topics or each.patterns for each in (wanted.complete, wanted.latest))

    def is_not_conflated(self, scope: str, topic: str) -> bool:
        return self.wants(scope, topic) or not self.wants_latest(scope, topic)
