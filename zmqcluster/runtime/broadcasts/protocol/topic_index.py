"""An inverted index of topics, which finds those that a pattern may match. patterns.py answers the opposite question.

    ticks.gold.eur    (0, "ticks"), (1, "gold"), (2, "eur")        each token with its position

A topic is indexed at the first lookup after it was added, so a program whose patterns never change pays nothing.
"""

from __future__ import annotations

from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST

__all__ = ["TopicIndex"]

TOKENS_MAX = 6  # that are indexed of one topic


class TopicIndex:
    def __init__(self) -> None:
        self._topics: list[str] = []
        self._indexed_count = 0
        self._by_token: dict[tuple[int, str], list[str]] = {}

    def add(self, topic: str) -> None:
        self._topics.append(topic)

    def candidates(self, pattern: str) -> list[str]:
        """Return the topics that have the rarest token of ``pattern``. All that it matches are among them."""
        self._index_new_topics()
        tokens = pattern.split(".")
        candidates = self._topics
        for position, token in enumerate(tokens[:TOKENS_MAX]):
            if token not in (ONE, REST):
                candidates = min(candidates, self._by_token.get((position, token), []), key=len)
        return candidates

    def _index_new_topics(self) -> None:
        for topic in self._topics[self._indexed_count :]:
            for place in enumerate(topic.split(".")[:TOKENS_MAX]):
                self._by_token.setdefault(place, []).append(topic)
        self._indexed_count = len(self._topics)
