"""Similarity of names, by which a finding suggests the one that a typing error has missed."""

import re
from difflib import SequenceMatcher
from functools import lru_cache

from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST
from zmqcluster.tools.monitoring.traffic.checks.finding import FINDINGS_MAX

COMPARED_MAX = 200  # the busiest names, among which a similar one is sought
COMPARED_LENGTH_MAX = 80
SIMILAR = 0.6  # the ratio of difflib from which a name is suggested
MISTYPED = 0.75  # and from which, in each token, one slip is taken for a typing error


def filled(pattern: str, topic: str) -> str:
    """Return ``pattern`` with the tokens of ``topic`` in place of its wildcards."""
    tokens = topic.split(".")
    filled = pattern.split(".")
    for index, token in enumerate(filled[: len(tokens)]):
        if token == ONE:
            filled[index] = tokens[index]
        elif token == REST:
            filled[index] = ".".join(tokens[index:])
    return ".".join(filled)


def is_mistyped(first: str, second: str) -> bool:
    """Names with different numbers, such as those of two rooms, are meant to differ."""
    if re.findall(r"\d+", first) != re.findall(r"\d+", second):
        return False
    first_words = re.split(r"[\W_]+", first)
    second_words = re.split(r"[\W_]+", second)
    if len(first_words) != len(second_words):
        return "".join(first_words).lower() == "".join(second_words).lower()
    pairs = zip(first_words, second_words, strict=True)
    return all(_is_one_slip(one.lower(), other.lower()) and similarity(one, other) >= MISTYPED for one, other in pairs)


def _is_one_slip(first: str, second: str) -> bool:
    """At most one letter is wrong, missing, added or swapped. So ``unlocked`` is no slip for ``locked``."""
    while first and first[0] == second[:1]:
        first = first[1:]
        second = second[1:]
    is_swapped = first[:2] == second[1::-1] and first[2:] == second[2:]
    return is_swapped or first[1:] in (second, second[1:]) or first == second[1:]


@lru_cache(maxsize=4 * FINDINGS_MAX * COMPARED_MAX)  # the dashboard compares the same names at each poll
def similarity(first: str, second: str) -> float:
    if first == second:
        return 1.0
    return SequenceMatcher(None, first[-COMPARED_LENGTH_MAX:].lower(), second[-COMPARED_LENGTH_MAX:].lower()).ratio()
