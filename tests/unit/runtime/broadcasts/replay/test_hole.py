"""A history, its selection and a hole together: a subscription gets each message once and in order, or a gap there."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from zmqcluster.core import Delivery, Gap
from zmqcluster.runtime.broadcasts.replay.protocol.hole import Hole, Lookback
from zmqcluster.runtime.broadcasts.replay.protocol.notices import HistoryPosition, ReplayWanted
from zmqcluster.runtime.broadcasts.replay.protocol.selection import matcher_of, select_items

COUNT = 12
NOW_S = 100.0


def message(number: int, topic: str = "t", payload: bytes = b"x") -> Delivery:
    """It was routed at the second of its number."""
    return Delivery(topic, payload, "a", number=number, time_ns=number, routed_s=float(number))


class ListHistory:
    def __init__(self, messages: list[Delivery], evicted_count: int) -> None:
        self._kept = messages[evicted_count:]
        self._evicted = {each.topic: message(each.number, each.topic, b"") for each in messages[:evicted_count]}

    def messages_after(self, number: int, since_s: float) -> list[Delivery]:
        return [each for each in self._kept if each.number > number and each.routed_s >= since_s]

    def evicted_after(self, number: int, since_s: float) -> list[Delivery]:
        return [each for each in self._evicted.values() if each.number > number and each.routed_s >= since_s]


def located(number: int, until_number: int, oldest_s: float = 0.0) -> Hole:
    hole = Hole("a", number)
    position = HistoryPosition("s", until_number, float(until_number), True, False)
    hole.locate(position, NOW_S, Lookback(NOW_S, 0.0, NOW_S - oldest_s))
    return hole


def replay(hole: Hole, history: ListHistory) -> list[Delivery | Gap]:
    wanted = ReplayWanted("s", False, None, hole.number, hole.since_s, hole.wanted_s, hole.until_number)
    hole.on_asked(wanted)
    got = []
    for item in filter(None, select_items(history, wanted, matcher_of([("t", False), ("u.*", True)]))):
        topic, number, _, _, content = item
        if isinstance(content, bytes):
            got += hole.on_message(message(number, topic, content))
        else:
            got += hole.on_loss(message(number, topic, b""), content)
    return got + [item for _, item in hole.close()]


def shown(items: list[Delivery | Gap]) -> list[int | str]:
    return [each.cause if isinstance(each, Gap) else each.number for each in items]


numbers = st.integers(0, COUNT)


@settings(max_examples=400, deadline=None, derandomize=True)
@given(
    topics=st.lists(st.sampled_from(["t", "u.1", "other"]), min_size=COUNT, max_size=COUNT),
    long=st.sets(numbers, max_size=3),
    overlap=st.sets(numbers, max_size=3),
    ends=st.tuples(numbers, numbers).map(sorted),
    evicted_count=numbers,
    oldest=numbers,
)
def test_each_message_arrives_once_or_has_a_gap_at_its_place(topics, long, overlap, ends, evicted_count, oldest):
    after, until = ends
    kept = [message(number, topic, b"" if number in long else b"x") for number, topic in enumerate(topics, 1)]
    owed = [each for each in kept if each.number > after and each.topic != "other"]
    live = [each.number for each in owed if each.number > until or each.number in overlap]
    hole = located(after, until, float(oldest))
    for place, number in enumerate(live, 1):
        hole.hold(place, message(number))

    got = replay(hole, ListHistory(kept, evicted_count))

    is_sendable = [each.number for each in owed if each.payload and each.number > max(evicted_count, oldest - 1)]
    arrived = [each.number for each in got if isinstance(each, Delivery)]
    assert arrived == sorted({*live, *is_sendable})
    missing = [each.number for each in owed if each.number not in arrived]
    for number in missing:
        before = max((shown(got).index(each) + 1 for each in arrived if each < number), default=0)
        assert shown(got)[before] == "lost"
    assert sum(each.count for each in got if isinstance(each, Gap)) <= len(missing)
    if not missing and not overlap and evicted_count <= until:
        assert "lost" not in shown(got)


@pytest.mark.parametrize(("evicted_count", "expected"), [(2, [1, 2, 3, 4]), (3, [1, 2, "lost", 4])])
def test_first_broadcasts_have_no_gap_before_them(evicted_count, expected):
    hole = located(0, 4)
    hole.on_opening(begins_with_first=True)
    hole.hold(1, message(1))
    hole.hold(2, message(2))
    assert shown(replay(hole, ListHistory([message(number) for number in range(1, 5)], evicted_count))) == expected


def test_retained_value_and_gap_wait_for_the_end_of_the_replay():
    hole = located(0, 2)
    hole.hold(1, Delivery("t", b"x", "a", is_retained=True, number=1))
    hole.hold(2, Gap(1, "slow", "a"))
    assert shown(replay(hole, ListHistory([message(1), message(2)], 0))) == [1, 2, 1, "slow"]


def test_hole_that_is_given_up_has_a_gap_on_both_sides_of_what_it_holds_of_itself():
    hole = located(0, 5)
    hole.hold(1, message(3))
    hole.hold(2, message(6))
    assert shown([item for _, item in hole.give_up(Gap(0, "crashed", "a"))]) == ["crashed", 3, "crashed", 6]
    assert hole.on_message(message(4)) == []
