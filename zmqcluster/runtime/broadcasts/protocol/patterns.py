"""Patterns of topics, with the syntax of NATS, and the indexes that match patterns with topics in both directions.

    ticks.*.eur     ``*`` stands for one token        root ── ticks ─┬─ * ──── eur ── "ticks.*.eur"
    ticks.>         ``>`` for one or more, at the end                └─ > ── "ticks.>"

Tokens are the parts between dots. In a topic, ``*`` and ``>`` are ordinary characters, and a token may be empty.
Cost: a lookup visits only the branches that match so far, so it does not depend on the other patterns.
"""

from collections.abc import Collection
from dataclasses import field

from zmqcluster.errors import ConfigError
from zmqcluster.support.frozen import mutable

ONE = "*"
REST = ">"
SYNTAX = "a pattern is tokens between dots, where '*' stands for one token and a final '>' for the rest"


def check_pattern(pattern: object) -> str:
    """Return ``pattern`` as a plain ``str``. Raises ConfigError if it is malformed."""
    if not isinstance(pattern, str):
        raise ConfigError(f"a pattern is a string, not {pattern!r:.100}")
    tokens = pattern.split(".")
    if (problem := _problem_of(tokens)) is not None:
        raise ConfigError(f"the pattern {pattern!r:.100} {problem}: {SYNTAX}, as in 'ticks.*.eur' or 'ticks.>'")
    return ".".join(tokens)


def matches(pattern: str, topic: str) -> bool:
    wanted = pattern.split(".")
    tokens = topic.split(".")
    if wanted[-1] == REST:
        wanted[-1] = ONE
        del tokens[len(wanted) :]
    return len(wanted) == len(tokens) and all(each in (ONE, token) for each, token in zip(wanted, tokens, strict=True))


def _problem_of(tokens: list[str]) -> str | None:
    if "" in tokens:
        return "has an empty token"
    if REST in tokens[:-1]:
        return "continues after '>'"
    for token in tokens:
        if len(token) > 1 and (ONE in token or REST in token):
            return f"has a wildcard inside the token {token!r:.40}"
    return None


@mutable
class PatternBranch:
    """The patterns that begin with the same tokens. ``pattern`` is the one that ends here, if any."""

    children: dict[str, PatternBranch] = field(default_factory=dict)
    pattern: str | None = None


class PatternIndex:
    """A set of well-formed patterns."""

    def __init__(self) -> None:
        self._root = PatternBranch()

    def __bool__(self) -> bool:
        return bool(self._root.children)

    def add(self, pattern: str) -> None:
        branch = self._root
        for token in pattern.split("."):
            branch = branch.children.setdefault(token, PatternBranch())
        branch.pattern = pattern

    def remove(self, pattern: str) -> None:
        """Remove a pattern that was added, and the branches that only it needed."""
        tokens = pattern.split(".")
        path = [self._root]
        for token in tokens:
            path.append(path[-1].children[token])
        path[-1].pattern = None
        while tokens and path[-1].pattern is None and not path[-1].children:
            path.pop()
            del path[-1].children[tokens.pop()]

    def matching(self, topic: str) -> list[str]:
        """Return the patterns that match ``topic``, each once. Another thread may change the index meanwhile."""
        found: list[PatternBranch] = []
        branches = [self._root]
        for token in topic.split("."):
            deeper = []
            for branch in branches:
                children = branch.children
                if (child := children.get(REST)) is not None:
                    found.append(child)
                if (child := children.get(ONE)) is not None:
                    deeper.append(child)
                if (child := children.get(token)) is not None and token != ONE and token != REST:
                    deeper.append(child)
            if not (branches := deeper):
                break
        return [branch.pattern for branch in found + branches if branch.pattern is not None]


# --- An inverted index of topics, which finds those that a pattern matches. ``PatternIndex`` does the opposite.
#
#     ticks.gold.eur    (0, "ticks"), (1, "gold"), (2, "eur")        each token with its position
#                       3                                            and its length, in tokens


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
