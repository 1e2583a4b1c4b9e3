"""What is held back for a node that wants only the latest broadcasts, and when it is sent."""

import pytest

from zmqcluster.core import Conflation, Delivery, Held

QUOTA_BYTES = 64 * 1024
BATCH_BYTES = 256 * 1024
ENTRY_BYTES = 300


def broadcast(topic: str, size_bytes: int = 1_000, *, scope: str = "plant", sender: int = 1) -> Held:
    """Return a broadcast that counts as ``size_bytes``."""
    return Held.of(scope, Delivery(topic, bytes(size_bytes - ENTRY_BYTES)), sender)


def holding(*broadcasts: Held, bytes_max: int = 2**20) -> Conflation:
    conflation = Conflation(bytes_max)
    for each in broadcasts:
        assert conflation.hold(each)
    return conflation


def due_topics(conflation: Conflation) -> list[str]:
    return [each.message.topic for each in conflation.take_due()]


# --- the latest of each topic


def test_a_broadcast_is_due_at_once_and_only_once() -> None:
    conflation = holding(broadcast("speed"))
    assert conflation.holds(broadcast("speed"))
    assert due_topics(conflation) == ["speed"]
    assert not conflation.holds(broadcast("speed"))
    assert conflation.take_due() == []


def test_a_newer_broadcast_takes_the_place_of_the_older_one() -> None:
    """It does not go to the end of the line, where a busy topic would never get its turn."""
    newer, heat = broadcast("speed", sender=2), broadcast("heat")
    conflation = holding(broadcast("speed"), heat, newer)
    assert conflation.take_due() == [newer, heat]


def test_the_same_topic_in_another_scope_is_held_too() -> None:
    both = [broadcast("speed"), broadcast("speed", scope="lab")]
    assert holding(*both).take_due() == both


# --- the quota


def test_a_full_quota_holds_everything_until_the_mark_is_reached() -> None:
    conflation = holding(broadcast("image", QUOTA_BYTES - 1_000))
    assert due_topics(conflation) == ["image"]
    assert not conflation.is_quota_used

    conflation.hold(broadcast("speed", 1_000))
    assert due_topics(conflation) == ["speed"]
    assert conflation.is_quota_used
    assert conflation.unmarked_bytes == QUOTA_BYTES

    conflation.hold(broadcast("heat"))
    assert due_topics(conflation) == []
    conflation.on_mark_reached()
    assert due_topics(conflation) == ["heat"]


def test_each_mark_releases_one_batch_and_topics_take_turns() -> None:
    conflation = holding(*(broadcast(topic, BATCH_BYTES // 2) for topic in "abc"))
    assert due_topics(conflation) == ["a", "b"]
    conflation.hold(broadcast("a"))
    conflation.on_mark_reached()
    assert due_topics(conflation) == ["c", "a"]


def test_a_broadcast_that_is_longer_than_a_batch_is_sent() -> None:
    assert due_topics(holding(broadcast("image", 2 * BATCH_BYTES), broadcast("speed"))) == ["image"]


def test_matching_broadcasts_are_taken_whatever_the_quota() -> None:
    conflation = holding(broadcast("image", QUOTA_BYTES))
    conflation.take_due()
    conflation.hold(broadcast("speed"))
    heat = broadcast("heat")
    conflation.hold(heat)
    assert conflation.take_matching(lambda scope, topic: (scope, topic) == ("plant", "heat")) == [heat]
    assert conflation.unmarked_bytes == QUOTA_BYTES
    conflation.on_mark_reached()
    assert due_topics(conflation) == ["speed"]


def test_a_broadcast_passes_through_only_if_none_is_held_and_the_quota_has_room() -> None:
    conflation = holding(broadcast("speed"))
    assert not conflation.pass_through(broadcast("heat"))
    conflation.take_due()
    assert conflation.pass_through(broadcast("image", QUOTA_BYTES))
    assert not conflation.pass_through(broadcast("heat"))
    assert conflation.unmarked_bytes == QUOTA_BYTES + 1_000


# --- the bound


@pytest.fixture
def full() -> Conflation:
    """The last of its three broadcasts has passed the bound."""
    return holding(broadcast("a"), broadcast("b"), broadcast("c"), bytes_max=2_000)


def test_beyond_the_bound_a_new_topic_is_refused(full: Conflation) -> None:
    assert not full.hold(broadcast("d"))
    assert due_topics(full) == ["a", "b", "c"]


def test_a_replaced_broadcast_makes_room_for_its_successor(full: Conflation) -> None:
    assert all(full.hold(broadcast("a")) for _ in range(10))


def test_a_refused_broadcast_takes_the_older_one_with_it(full: Conflation) -> None:
    """The caller sends the refused one at once, so the older one would arrive after it."""
    assert full.hold(broadcast("c", 5_000))
    assert not full.hold(broadcast("a"))
    assert due_topics(full) == ["b", "c"]


def test_what_is_taken_makes_room(full: Conflation) -> None:
    full.take_matching(lambda _, topic: topic == "a")
    assert full.hold(broadcast("d"))
    full.take_due()
    assert [full.hold(broadcast(topic)) for topic in "efgh"] == [True, True, True, False]
