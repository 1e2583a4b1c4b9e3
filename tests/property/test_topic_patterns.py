"""The index of patterns against a plain reading of NATS's rules, and the parser against any text."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zmqcluster import ConfigError
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex, check_pattern

topics = st.lists(st.sampled_from(["a", "b", "", "*", ">", "é"]), min_size=1, max_size=4).map(".".join)
tokens = st.lists(st.sampled_from(["a", "b", "*", "é"]), max_size=3)
patterns = st.tuples(tokens, st.sampled_from(["a", "*", ">"])).map(lambda parts: ".".join([*parts[0], parts[1]]))


def matches(pattern, topic):
    wanted, given = pattern.split("."), topic.split(".")
    if wanted[-1] == ">" and len(given) >= len(wanted):
        wanted = wanted[:-1] + ["*"] * (len(given) - len(wanted) + 1)
    elif wanted[-1] == ">":
        return False
    return len(wanted) == len(given) and all(each in ("*", token) for each, token in zip(wanted, given, strict=True))


@given(st.lists(patterns, max_size=20), st.lists(topics, min_size=1, max_size=5))
def test_index_finds_what_each_pattern_alone_matches(toggled, asked):
    index, present = PatternIndex(), set()
    for pattern in toggled:
        (index.remove if pattern in present else index.add)(check_pattern(pattern))
        present ^= {pattern}
        for topic in asked:
            assert sorted(index.matching(topic)) == sorted(each for each in present if matches(each, topic))
    for pattern in present:
        index.remove(pattern)
    assert not index


@given(st.text(".*>ab \ud800", max_size=8))
def test_any_text_is_refused_or_matches_a_topic_of_its_own_form(text):
    try:
        pattern = check_pattern(text)
    except ConfigError:
        return
    index = PatternIndex()
    index.add(pattern)
    assert index.matching(pattern.replace("*", "x").replace(">", "x.y")) == [pattern]


@pytest.mark.parametrize(
    ("pattern", "problem"),
    [
        ("", "empty token"),
        ("ticks.", "empty token"),
        ("ticks..eur", "empty token"),
        ("ticks.>.eur", "continues after '>'"),
        ("tick*", "inside the token 'tick\\*'"),
        ("ticks.**", "inside the token"),
        ("room:>", "inside the token"),
        (b"ticks", "is a string"),
    ],
)
def test_bad_pattern_is_refused_with_its_problem(pattern, problem):
    with pytest.raises(ConfigError, match=problem):
        check_pattern(pattern)
