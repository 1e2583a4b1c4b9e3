"""Sequence numbers. Each topic has its own, because a SUB may receive only some topics.

Rule: after a possible loss, a topic's number is not the successor of its last one.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable

from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex

__all__ = ["Sequences"]

TOPICS_MAX = 65_536  # beyond that, the least recently used topic starts again at 1


class Sequences:
    def __init__(self) -> None:
        self._last: OrderedDict[str, int] = OrderedDict()
        self._offset = 0  # is added to all of them

    def next(self, topic: str) -> int:
        number = self._last.pop(topic, -self._offset) + 1
        self._last[topic] = number
        if len(self._last) > TOPICS_MAX:
            self._last.popitem(last=False)
        return number + self._offset

    def skip_all(self) -> None:
        self._offset += 1

    def skip_outside(self, patterns: Iterable[str]) -> None:
        index = PatternIndex()
        for pattern in patterns:
            index.add(pattern)
        for topic in list(self._last):
            if not index.matching(topic):
                self._last[topic] += 1
