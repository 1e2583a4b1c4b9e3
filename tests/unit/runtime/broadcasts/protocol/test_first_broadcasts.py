"""What a starting node keeps for the peers that it has yet to meet, and which queues have a claim to it."""

import pytest

from zmqcluster.core import Histories
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import (
    BYTES_MAX,
    SCOPE_BYTES_MAX,
    FirstBroadcasts,
    KeptBroadcast,
)

ENTRY_BYTES = 200


class First(FirstBroadcasts):
    def __init__(self) -> None:
        self.histories = Histories(0, SCOPE_BYTES_MAX, BYTES_MAX)
        super().__init__(self.histories)

    def keep(self, scope="shop", *, size_bytes=ENTRY_BYTES, only_to=None) -> None:
        """Offer a broadcast that counts as ``size_bytes``. They are numbered from 1."""
        self.histories.keep_first(scope, 0.0, 1, "orders", bytes(size_bytes - ENTRY_BYTES), 0, only_to)


def numbers(broadcasts: list[KeptBroadcast]) -> list[int]:
    return [each.number for each in broadcasts]


@pytest.fixture
def first() -> First:
    return First()


# --- keeping


def test_a_broadcast_is_kept_as_it_was_for_each_peer(first: First) -> None:
    first.histories.keep_first("shop", 1.5, 3, "orders", b"headpayload", 4, None)
    for (kept,) in (first.meant_for("a"), first.meant_for("b"), first.meant_for_all()):
        assert (kept.number, kept.time_s, kept.sender, kept.scope, kept.key) == (1, 1.5, 3, "shop", "orders")
        assert (kept.head, kept.message.topic, kept.message.payload) == (b"head", "orders", b"payload")


def test_a_peer_gets_the_common_and_its_direct_broadcasts_in_order(first: First) -> None:
    first.keep("shop")
    first.keep("bank", only_to="a")
    first.keep("shop", only_to="b")
    first.keep("shop")
    assert numbers(first.meant_for("a")) == [1, 2, 4]
    assert numbers(first.meant_for("b")) == [1, 3, 4]
    assert numbers(first.meant_for_all()) == [1, 4]


def test_an_unused_scope_is_complete_and_empty(first: First) -> None:
    first.keep("shop")
    assert first.has_any("shop")
    assert not first.has_any("bank")
    assert first.is_complete("bank")


def test_after_the_close_nothing_is_kept_and_no_scope_is_complete(first: First) -> None:
    first.keep()
    assert first.is_open
    first.close()
    assert not first.is_open
    assert first.meant_for("a") == first.meant_for_all() == []
    assert not first.has_any("shop")
    assert not first.is_complete("shop")


# --- bounds


def test_a_scope_beyond_its_bound_is_incomplete_and_keeps_its_beginning(first: First) -> None:
    first.keep(size_bytes=SCOPE_BYTES_MAX - ENTRY_BYTES)
    first.keep()
    assert first.is_complete("shop")
    first.keep()  # even an empty broadcast takes memory
    assert not first.is_complete("shop")
    assert numbers(first.meant_for_all()) == [1, 2]


def test_nothing_is_kept_behind_a_broadcast_that_did_not_fit(first: First) -> None:
    first.keep()
    first.keep(size_bytes=SCOPE_BYTES_MAX)
    first.keep()
    assert numbers(first.meant_for_all()) == [1]


def test_a_flood_in_one_scope_leaves_room_for_another(first: First) -> None:
    first.keep("camera", size_bytes=SCOPE_BYTES_MAX)
    first.keep("camera", size_bytes=SCOPE_BYTES_MAX)
    first.keep("shop", size_bytes=SCOPE_BYTES_MAX)
    assert not first.is_complete("camera") and first.is_complete("shop")
    assert numbers(first.meant_for_all()) == [1, 3]


def test_all_scopes_together_have_a_bound(first: First) -> None:
    for number in range(8):
        first.keep(f"scope {number}", size_bytes=BYTES_MAX // 8)
    first.keep("shop")
    assert not first.is_complete("shop")
    assert not first.has_any("shop")


# --- queues


def test_a_queue_that_is_met_later_claims_a_broadcast_once(first: First) -> None:
    assert first.claim(1, "packers", had_member=True)
    assert not first.claim(1, "packers", had_member=True)
    assert first.claim(1, "auditors", had_member=True)
    assert first.claim(2, "packers", had_member=True)


def test_a_queue_has_no_claim_to_a_broadcast_from_before_its_members(first: First) -> None:
    assert not first.claim(1, "packers", had_member=False)
    assert first.claim(1, "packers", had_member=True)  # an older member is met after all


def test_a_queue_that_got_a_broadcast_at_once_has_no_claim(first: First) -> None:
    first.histories.assigned_queues[1] = ["packers", "auditors"]
    assert not first.claim(1, "packers", had_member=True)
    assert not first.claim(1, "auditors", had_member=True)
    assert first.claim(1, "cashiers", had_member=True)


def test_a_known_queue_that_had_to_wait_claims_a_broadcast_once(first: First) -> None:
    first.defer(1, ["packers"])
    assert first.claim(1, "packers", had_member=False)
    assert not first.claim(1, "packers", had_member=False)
