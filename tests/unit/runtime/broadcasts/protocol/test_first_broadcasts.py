"""What a starting node keeps for the peers that it has yet to meet, and which queues have a claim to it."""

from __future__ import annotations

import pytest

from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import (
    BYTES_MAX,
    ENTRY_BYTES,
    SCOPE_BYTES_MAX,
    FirstBroadcasts,
    KeptBroadcast,
)


def keep(first: FirstBroadcasts, number: int, scope="shop", *, size_bytes=ENTRY_BYTES, only_to=None) -> None:
    """Offer a broadcast that counts as ``size_bytes``."""
    first.keep((number, 0.0, 1, scope, "orders", bytes(size_bytes - ENTRY_BYTES), 0, only_to))


def numbers(broadcasts: list[KeptBroadcast]) -> list[int]:
    return [each.number for each in broadcasts]


@pytest.fixture
def first() -> FirstBroadcasts:
    return FirstBroadcasts()


# --- keeping


def test_a_broadcast_is_kept_as_it_was_for_each_peer(first: FirstBroadcasts) -> None:
    first.keep((7, 1.5, 3, "shop", "orders", b"headpayload", 4, None))
    kept = KeptBroadcast(
        number=7, time_s=1.5, sender=3, scope="shop", key="orders", content=b"headpayload", head_bytes=4, only_to=None
    )
    assert first.meant_for("a") == first.meant_for("b") == first.meant_for_all() == [kept]


def test_a_peer_gets_the_common_and_its_direct_broadcasts_in_order(first: FirstBroadcasts) -> None:
    keep(first, 1, "shop")
    keep(first, 2, "bank", only_to="a")
    keep(first, 3, "shop", only_to="b")
    keep(first, 4, "shop")
    assert numbers(first.meant_for("a")) == [1, 2, 4]
    assert numbers(first.meant_for("b")) == [1, 3, 4]
    assert numbers(first.meant_for_all()) == [1, 4]


def test_an_unused_scope_is_complete_and_empty(first: FirstBroadcasts) -> None:
    keep(first, 1, "shop")
    assert first.has_any("shop")
    assert not first.has_any("bank")
    assert first.is_complete("bank")


def test_after_the_close_nothing_is_kept_and_no_scope_is_complete(first: FirstBroadcasts) -> None:
    keep(first, 1)
    assert first.is_open
    first.close()
    assert not first.is_open
    assert first.meant_for("a") == first.meant_for_all() == []
    assert not first.has_any("shop")
    assert not first.is_complete("shop")


# --- bounds


def test_a_scope_beyond_its_bound_is_incomplete_and_keeps_its_beginning(first: FirstBroadcasts) -> None:
    keep(first, 1, size_bytes=SCOPE_BYTES_MAX - ENTRY_BYTES)
    keep(first, 2)
    assert first.is_complete("shop")
    keep(first, 3)  # even an empty broadcast takes memory
    assert not first.is_complete("shop")
    assert numbers(first.meant_for_all()) == [1, 2]


def test_a_flood_in_one_scope_leaves_room_for_another(first: FirstBroadcasts) -> None:
    keep(first, 1, "camera", size_bytes=SCOPE_BYTES_MAX)
    keep(first, 2, "camera", size_bytes=SCOPE_BYTES_MAX)
    keep(first, 3, "shop", size_bytes=SCOPE_BYTES_MAX)
    assert first.incomplete_scopes == {"camera"}
    assert numbers(first.meant_for_all()) == [1, 3]


def test_all_scopes_together_have_a_bound(first: FirstBroadcasts) -> None:
    for number in range(8):
        keep(first, number, f"scope {number}", size_bytes=BYTES_MAX // 8)
    keep(first, 8, "shop")
    assert first.incomplete_scopes == {"shop"}
    assert not first.has_any("shop")


# --- queues


def test_a_queue_that_is_met_later_claims_a_broadcast_once(first: FirstBroadcasts) -> None:
    assert first.claim(1, "packers", had_member=True)
    assert not first.claim(1, "packers", had_member=True)
    assert first.claim(1, "auditors", had_member=True)
    assert first.claim(2, "packers", had_member=True)


def test_a_queue_has_no_claim_to_a_broadcast_from_before_its_members(first: FirstBroadcasts) -> None:
    assert not first.claim(1, "packers", had_member=False)
    assert first.claim(1, "packers", had_member=True)  # an older member is met after all


def test_a_queue_that_got_a_broadcast_at_once_has_no_claim(first: FirstBroadcasts) -> None:
    first.note_queues(1, ["packers", "auditors"], is_assigned=True)
    assert not first.claim(1, "packers", had_member=True)
    assert not first.claim(1, "auditors", had_member=True)
    assert first.claim(1, "cashiers", had_member=True)


def test_a_known_queue_that_had_to_wait_claims_a_broadcast_once(first: FirstBroadcasts) -> None:
    first.note_queues(1, ["packers"], is_assigned=False)
    assert first.claim(1, "packers", had_member=False)
    assert not first.claim(1, "packers", had_member=False)
