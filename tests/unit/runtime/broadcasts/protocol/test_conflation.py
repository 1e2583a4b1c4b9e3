"""What is held back for a node that wants only the latest broadcasts, and when it is sent."""

from __future__ import annotations

import pytest

from zmqcluster.runtime.broadcasts.protocol import conflation as conflation_module
from zmqcluster.runtime.broadcasts.protocol.conflation import BATCH_BYTES, ENTRY_BYTES, WINDOW_BYTES, Conflation, Held


def broadcast(topic: str, size_bytes: int = 1_000, *, scope: str = "plant", sender: int = 1) -> Held:
    """Return a broadcast that counts as ``size_bytes``."""
    return Held(scope, topic, bytes(size_bytes - ENTRY_BYTES), sender)


def holding(*broadcasts: Held) -> Conflation:
    conflation = Conflation()
    for each in broadcasts:
        assert conflation.hold(each)
    return conflation


def due_topics(conflation: Conflation) -> list[str]:
    return [each.topic for each in conflation.take_due()]


# --- the latest of each topic


def test_a_broadcast_is_due_at_once_and_only_once() -> None:
    conflation = holding(broadcast("speed"))
    assert conflation.holds("plant", "speed")
    assert conflation.take_due() == [broadcast("speed")]
    assert not conflation.holds("plant", "speed")
    assert conflation.take_due() == []


def test_a_newer_broadcast_takes_the_place_of_the_older_one() -> None:
    """It does not go to the end of the line, where a busy topic would never get its turn."""
    newer = broadcast("speed", sender=2)
    conflation = holding(broadcast("speed"), broadcast("heat"), newer)
    assert conflation.take_due() == [newer, broadcast("heat")]


def test_the_same_topic_in_another_scope_is_held_too() -> None:
    both = [broadcast("speed"), broadcast("speed", scope="lab")]
    assert holding(*both).take_due() == both


# --- the window


def test_a_full_window_holds_everything_until_the_mark_is_reached() -> None:
    conflation = holding(broadcast("image", WINDOW_BYTES - 1_000))
    assert due_topics(conflation) == ["image"]
    assert not conflation.is_window_full

    conflation.hold(broadcast("speed", 1_000))
    assert due_topics(conflation) == ["speed"]
    assert conflation.is_window_full
    assert conflation.unmarked_bytes == WINDOW_BYTES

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


def test_matching_broadcasts_are_taken_whatever_the_window() -> None:
    conflation = holding(broadcast("image", WINDOW_BYTES))
    conflation.take_due()
    conflation.hold(broadcast("speed"))
    conflation.hold(broadcast("heat"))
    assert conflation.take_matching(lambda scope, topic: (scope, topic) == ("plant", "heat")) == [broadcast("heat")]
    assert conflation.unmarked_bytes == WINDOW_BYTES
    conflation.on_mark_reached()
    assert due_topics(conflation) == ["speed"]


# --- the bound


@pytest.fixture
def full(monkeypatch) -> Conflation:
    """The last of its three broadcasts has passed the bound."""
    monkeypatch.setattr(conflation_module, "HELD_BYTES_MAX", 2_000)
    return holding(broadcast("a"), broadcast("b"), broadcast("c"))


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
