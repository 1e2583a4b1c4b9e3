"""An inverted index of topics, which finds those that a pattern matches. patterns.py answers the opposite question.

    ticks.gold.eur    (0, "ticks"), (1, "gold"), (2, "eur")        each token with its position
                      3                                            and its length, in tokens
"""

from collections.abc import Collection

from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, matches

TopicSet = dict[str, None]  # unlike a set, it has the same order in every process

TOKENS_MAX = 16  # that are indexed of one topic


class TopicIndex:
    """A set of topics."""

    def __init__(self) -> None:
        self._topics: TopicSet = {}
        self._by_token: dict[tuple[int, str], TopicSet] = {}
        self._by_length: dict[int, TopicSet] = {}

    def add(self, topic: str) -> None:
        tokens = topic.split(".")
        self._topics[topic] = None
        self._by_length.setdefault(len(tokens), {})[topic] = None
        for place in enumerate(tokens[:TOKENS_MAX]):
            self._by_token.setdefault(place, {})[topic] = None

    def remove(self, topic: str) -> None:
        """Remove a topic that was added."""
        tokens = topic.split(".")
        del self._topics[topic]
        _remove(self._by_length, len(tokens), topic)
        for place in enumerate(tokens[:TOKENS_MAX]):
            _remove(self._by_token, place, topic)

    def candidates(self, pattern: str) -> Collection[str]:
        """Return the topics that have the rarest token of ``pattern``. All that it matches are among them."""
        return min([self._topics, *self._with_each_token(pattern)], key=len)

    def matching(self, pattern: str) -> list[str]:
        """Return the topics that ``pattern`` matches, sorted.

        Cost: one intersection of sets for each length that it allows. That begins with the smallest set.
        """
        tokens = pattern.split(".")
        with_each_token = self._with_each_token(pattern)
        found: list[str] = []
        for length, with_length in self._by_length.items():
            if length == len(tokens) or (length > len(tokens) and tokens[-1] == REST):
                found += _intersection([with_length, *with_each_token])
        return sorted(topic for topic in found if matches(pattern, topic))  # it may have more than TOKENS_MAX

    def _with_each_token(self, pattern: str) -> list[TopicSet]:
        places = enumerate(pattern.split(".")[:TOKENS_MAX])
        return [self._by_token.get((position, token), {}) for position, token in places if token not in (ONE, REST)]


class LazyTopicIndex:
    """Indexes a topic at the first lookup after it was added, so a program whose patterns never change pays nothing."""

    def __init__(self) -> None:
        self._index = TopicIndex()
        self._new_topics: list[str] = []

    def add(self, topic: str) -> None:
        self._new_topics.append(topic)

    def candidates(self, pattern: str) -> Collection[str]:
        for topic in self._new_topics:
            self._index.add(topic)
        self._new_topics.clear()
        return self._index.candidates(pattern)


def _remove[K](sets: dict[K, TopicSet], key: K, topic: str) -> None:
    del sets[key][topic]
    if not sets[key]:
        del sets[key]


def _intersection(sets: list[TopicSet]) -> set[str]:
    smallest, *others = sorted(sets, key=len)
    common = set(smallest)
    for other in others:
        common = other.keys() & common
    return common
