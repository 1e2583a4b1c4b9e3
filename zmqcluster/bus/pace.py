"""``Pace``: finds out who slows a publisher down, for the log and the tools, even if each single wait is short."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from math import inf

__all__ = ["PERIOD_S", "Pace"]


PERIOD_S = 10.0  # a publisher is slowed down if it waits for most of this time
RECENT_S = 0.3  # the tools name a cause until its last wait is this old


class Pace[K: Hashable]:
    """The waits of one scope on one node, by their cause.

    Attributes:
        topics: by cause, the topic that has waited last.
    """

    def __init__(self) -> None:
        self.topics: dict[K, str] = {}
        self._waiting: Counter[K] = Counter()
        self._ended_s: dict[K, float] = {}
        self._waited_s: dict[K, float] = {}  # in this period
        self._slow_s: dict[K, float] = {}  # in the periods before, while the cause has set the pace
        self._any_waited_s = 0.0
        self._period_s = self._counted_s = -inf
        self._changed_s: dict[K, float] = {}

    def begin_wait(self, cause: K, topic: str, now_s: float) -> None:
        if not self._waiting and now_s > self._counted_s + PERIOD_S / 2:
            self._slow_s = {}
            self._begin_period(now_s)
        self._count(cause, now_s)
        self._waiting[cause] += 1
        self.topics[cause] = topic

    def end_wait(self, cause: K, now_s: float) -> None:
        self._count(cause, now_s)
        self._ended_s[cause] = now_s
        self._waiting[cause] -= 1
        if not self._waiting[cause]:
            del self._waiting[cause]

    def review(self, now_s: float) -> K | None:
        """At the end of a period in which the publisher has mostly waited, return the main cause."""
        if now_s < self._period_s + PERIOD_S:
            return None
        for cause in self._waiting:
            self._count(cause, now_s)
        longest_s = max(self._waited_s.values(), default=0.0)
        is_slow = 2 * self._any_waited_s > now_s - self._period_s
        causes = {cause: each_s for cause, each_s in self._waited_s.items() if is_slow and 2 * each_s >= longest_s}
        self._slow_s = {cause: self._slow_s.get(cause, 0.0) + each_s for cause, each_s in causes.items()}
        self._begin_period(now_s)
        return max(causes, key=causes.__getitem__, default=None)

    def causes(self, now_s: float) -> dict[K, float]:
        """Return those that set the pace, each with the time for which the publisher has waited for it."""
        return {
            cause: each_s + self._waited_s.get(cause, 0.0) + (now_s - self._changed_s[cause] if is_waiting else 0.0)
            for cause, each_s in self._slow_s.items()
            if (is_waiting := cause in self._waiting) or now_s < self._ended_s[cause] + RECENT_S
        }

    def _count(self, cause: K, now_s: float) -> None:
        if self._waiting:
            self._any_waited_s += now_s - self._counted_s
        if cause in self._waiting:
            self._waited_s[cause] = self._waited_s.get(cause, 0.0) + now_s - self._changed_s[cause]
        self._counted_s = self._changed_s[cause] = now_s

    def _begin_period(self, now_s: float) -> None:
        self._period_s = now_s
        self._any_waited_s = 0.0
        self._waited_s = {}
        for ended in self.topics.keys() - self._slow_s.keys() - self._waiting.keys():
            del self.topics[ended], self._changed_s[ended], self._ended_s[ended]
