"""The retained values of one node: what a subscription finds among them, and at what cost."""

import cProfile
import pstats

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zmqcluster.bus.retained import RetainedValues
from zmqcluster.core import Delivery
from zmqcluster.runtime.broadcasts.protocol.patterns import TOKENS_MAX, matches

TOPICS = st.lists(st.sampled_from(["a", "b", "", "*", ">"]), min_size=1, max_size=3).map(".".join)
PATTERNS = st.builds(
    lambda tokens, last: ".".join([*tokens, last]),
    st.lists(st.sampled_from("ab*"), max_size=2),
    st.sampled_from("ab*>"),
)
CHANGES = st.lists(st.tuples(TOPICS, st.none() | st.binary(max_size=2)), max_size=30)


def calls_to_find(pattern: str, wanted: str, others: list[str], others_count: int) -> int:
    values = RetainedValues()
    values.put(Delivery(wanted, b"value"), 0, None)
    for number in range(others_count):
        for other in others:
            values.put(Delivery(other.format(number), b"value"), 0, None)
    with cProfile.Profile() as profile:
        found = values.matching(pattern, is_pattern=True)
    assert list(found) == [wanted]
    return pstats.Stats(profile).total_calls


@pytest.mark.parametrize(
    ("pattern", "wanted", "others"),
    [
        pytest.param("oven.>", "oven.heat", ["kiln.{}"], id="other beginning"),
        pytest.param("*.alarm", "oven.alarm", ["{}.heat"], id="other end"),
        pytest.param("oven.*", "oven.heat", ["oven.{}.heat"], id="longer"),
        pytest.param("*.*.>", "oven.top.heat", ["oven.{}"], id="shorter"),
        pytest.param("oven.*.alarm", "oven.top.alarm", ["oven.{}.heat", "kiln.{}.alarm"], id="one token each"),
    ],
)
def test_values_that_a_pattern_does_not_match_cost_it_no_calls(pattern: str, wanted: str, others: list[str]) -> None:
    assert calls_to_find(pattern, wanted, others, 500) <= calls_to_find(pattern, wanted, others, 5)


@pytest.mark.parametrize("beginning", ["", "deep." * (TOKENS_MAX - 1)], ids=["short", "beyond the index"])
@given(changes=CHANGES, pattern=PATTERNS)
def test_pattern_finds_what_a_scan_finds_the_oldest_first(
    beginning: str, changes: list[tuple[str, bytes | None]], pattern: str
) -> None:
    values = RetainedValues()
    model: dict[str, bytes] = {}
    for number, (end, payload) in enumerate(changes, 1):
        topic = beginning + end
        model.pop(topic, None)
        if payload is None:
            values.remove(topic)
        else:
            model[topic] = payload
            values.put(Delivery(topic, payload, number=number), 0, None)
    expected = [(topic, value) for topic, value in model.items() if matches(beginning + pattern, topic)]
    found = values.matching(beginning + pattern, is_pattern=True)
    assert [(topic, value.message.payload) for topic, value in found.items()] == expected


def test_value_ends_with_the_owner_that_has_published_it_last() -> None:
    values = RetainedValues()
    for topic, owner in [("own", "first"), ("shared", "first"), ("shared", "second")]:
        values.put(Delivery(topic, b"value"), 0, owner)
    values.remove_those_of("first")
    assert list(values.matching("*", is_pattern=True)) == ["shared"]
    values.remove_those_of("second")
    assert "shared" not in values


def test_replaced_values_are_kept_within_a_bound():
    values = RetainedValues()

    def numbers_at(number):
        return [each.message.number for each in values.with_earlier(values.matching("t", is_pattern=False), number)]

    for number in range(10, 210, 10):
        values.put(Delivery("t", bytes(2**20), "p", number=number), 0, None)
    assert [numbers_at(each) for each in (200, 199, 190, 135)] == [[200], [190, 200], [190, 200], [130, 200]]
    assert numbers_at(125) == [200]
