"""What a node tells its peers that it wants, when that is in effect, and what its subscribers have missed."""

import pytest

from zmqcluster.runtime.broadcasts.protocol.interest import (
    EARLY_FILTERS_MAX,
    FILTER_LENGTH_MAX,
    GREETED_SCOPES_MAX,
    LINGER_S,
    UNCONFIRMED_MAX,
    Missed,
    OwnInterest,
)
from zmqcluster.runtime.broadcasts.protocol.notices import EVERYTHING, LISTED, NOTHING, Confirmed, Filter, Interest


def topic(text: str) -> Filter:
    return Filter(text)


ORDERS = topic("orders.new")
REFUNDS = topic("refunds.new")


def connect(own: OwnInterest, node: str, *, is_hidden: bool = False) -> tuple[str, ...] | None:
    return own.on_up(node, lambda _: True, is_hidden=is_hidden)


def flush(own: OwnInterest, now_s: float = 0.0) -> list[Interest]:
    return [notice for _, notice in own.flush(now_s)]


def confirm(own: OwnInterest, node: str = "a", now_s: float = 0.0, *, skipped=()) -> list[Missed]:
    return own.on_confirmed(node, Confirmed("shop", tuple(skipped)), now_s)


def settle(own: OwnInterest) -> list[Interest]:
    """Send and confirm notices until there are no more, and return them."""
    sent = []
    while notices := own.flush(0.0):
        for node, notice in notices:
            sent.append(notice)
            confirm(own, node)
    return sent


def is_in_effect(own: OwnInterest, wanted: Filter | None) -> bool:
    return own.number_of("shop", wanted) <= own.number_in_effect("shop")


@pytest.fixture
def alone() -> OwnInterest:
    """It runs the routed scope "shop"."""
    own = OwnInterest()
    own.start("shop", 0.0, is_routed=True)
    return own


@pytest.fixture
def own(alone: OwnInterest) -> OwnInterest:
    """It also has the peer "a", which publishes in that scope, and has confirmed an empty list of filters."""
    connect(alone, "a")
    alone.on_publishes("a", "shop")
    settle(alone)
    return alone


# --- scopes


def test_a_peer_is_told_when_a_scope_starts_and_stops() -> None:
    own = OwnInterest()
    assert connect(own, "a") == ()
    own.start("shop", 0.0, is_routed=False)
    assert not is_in_effect(own, None)
    assert settle(own) == [Interest("shop", EVERYTHING, (), ())]
    assert is_in_effect(own, None)
    own.stop("shop")
    assert settle(own) == [Interest("shop", NOTHING, (), ())]
    assert connect(own, "b") == ()


def test_a_greeting_names_the_scopes_unless_they_are_too_many(alone: OwnInterest) -> None:
    assert connect(alone, "a") == ("shop",)
    for number in range(GREETED_SCOPES_MAX):
        alone.start(f"scope {number}", 0.0, is_routed=False)
    assert connect(alone, "b") is None


# --- filters


def test_a_new_peer_gets_a_few_filters_at_once_and_is_not_awaited(alone: OwnInterest) -> None:
    alone.want("shop", ORDERS, 0.0)
    connect(alone, "a")
    assert alone.flush(0.0) == [("a", Interest("shop", LISTED, (ORDERS,), ()))]
    assert is_in_effect(alone, ORDERS)


def test_many_filters_go_only_to_a_publisher(alone: OwnInterest) -> None:
    filters = tuple(topic(str(number)) for number in range(EARLY_FILTERS_MAX + 1))
    for each in filters:
        alone.want("shop", each, 0.0)
    connect(alone, "a")
    assert flush(alone) == []
    alone.on_publishes("a", "shop")
    assert flush(alone) == [Interest("shop", LISTED, filters, ())]


def test_a_long_list_goes_in_parts_and_applies_with_the_last(alone: OwnInterest) -> None:
    filters = [topic(letter * FILTER_LENGTH_MAX) for letter in "abcdefghijklmno"]
    for each in filters:
        alone.want("shop", each, 0.0)
    connect(alone, "a")
    parts = flush(alone)
    assert [part.extent for part in parts] == [EVERYTHING, EVERYTHING, LISTED]
    assert [each for part in parts for each in part.added] == filters


def test_a_filter_is_told_once(own: OwnInterest) -> None:
    assert own.want("shop", ORDERS, 0.0)
    assert flush(own) == [Interest("shop", LISTED, (ORDERS,), ())]
    assert not own.want("shop", ORDERS, 0.0)
    assert flush(own) == []


def test_a_released_filter_lingers_before_it_is_withdrawn(own: OwnInterest) -> None:
    own.want("shop", ORDERS, 0.0)
    settle(own)
    own.release("shop", ORDERS, 1.0)
    own.on_tick(0.9 + LINGER_S)
    assert flush(own) == [] and own.has_lingering
    own.on_tick(1.0 + LINGER_S)
    assert flush(own) == [Interest("shop", LISTED, (), (ORDERS,))] and not own.has_lingering


def test_a_lingering_filter_that_is_wanted_again_stays_in_effect(own: OwnInterest) -> None:
    own.want("shop", ORDERS, 0.0)
    settle(own)
    own.release("shop", ORDERS, 1.0)
    assert not own.want("shop", ORDERS, 2.0)
    own.on_tick(100.0)
    assert flush(own) == []
    assert is_in_effect(own, ORDERS)


def test_while_the_filters_exceed_their_bound_everything_is_wanted(own: OwnInterest) -> None:
    too_long = topic("x" * (FILTER_LENGTH_MAX + 1))
    own.want("shop", ORDERS, 0.0)
    own.want("shop", too_long, 0.0)
    assert settle(own) == [Interest("shop", EVERYTHING, (), ())]
    own.release("shop", too_long, 0.0)
    own.on_tick(LINGER_S)
    assert settle(own) == [Interest("shop", LISTED, (ORDERS,), ())]


def test_changes_for_a_blocked_peer_are_merged(own: OwnInterest) -> None:
    for number in range(UNCONFIRMED_MAX):
        own.want("shop", topic(str(number)), 0.0)
        assert len(flush(own)) == 1
    for each in (ORDERS, topic("passing"), REFUNDS):
        own.want("shop", each, 0.0)
        assert flush(own) == []
    own.release("shop", topic("passing"), 0.0)
    own.on_tick(LINGER_S)
    confirm(own)
    assert flush(own) == [Interest("shop", LISTED, (ORDERS, REFUNDS), ())]


# --- waiting


def test_a_filter_is_in_effect_once_all_peers_have_confirmed_it(own: OwnInterest) -> None:
    connect(own, "b")
    settle(own)
    for each in (ORDERS, REFUNDS):
        own.want("shop", each, 0.0)
        flush(own)
    confirm(own, "a")
    assert not is_in_effect(own, ORDERS)
    confirm(own, "b")
    assert is_in_effect(own, ORDERS)
    assert not is_in_effect(own, REFUNDS)


def test_a_filter_that_comes_after_the_first_list_is_awaited(alone: OwnInterest) -> None:
    """The peer still sends everything, but is about to apply a list without that filter."""
    connect(alone, "a")
    flush(alone)
    alone.want("shop", ORDERS, 0.0)
    assert not is_in_effect(alone, ORDERS)


def test_an_update_in_parts_is_in_effect_with_its_last_answer(own: OwnInterest) -> None:
    filters = [topic(letter * FILTER_LENGTH_MAX) for letter in "abcdefghij"]
    for each in filters:
        own.want("shop", each, 0.0)
    assert len(flush(own)) == 2
    confirm(own)
    assert not is_in_effect(own, filters[-1])
    confirm(own)
    assert is_in_effect(own, filters[-1])


def test_a_hidden_peer_is_awaited_only_if_it_publishes() -> None:
    own = OwnInterest()
    connect(own, "tool", is_hidden=True)
    own.start("shop", 0.0, is_routed=False)
    assert is_in_effect(own, None)
    own.on_publishes("tool", "shop")
    assert not is_in_effect(own, None)


def test_an_overdue_peer_is_not_awaited_until_it_answers(own: OwnInterest) -> None:
    own.want("shop", ORDERS, 0.0)
    flush(own)
    own.give_up("shop", own.number_of("shop", ORDERS))
    own.want("shop", REFUNDS, 0.0)
    assert is_in_effect(own, REFUNDS)
    confirm(own)
    assert not is_in_effect(own, REFUNDS)


def test_an_answer_to_no_notice_is_ignored(own: OwnInterest) -> None:
    own.want("shop", ORDERS, 0.0)
    assert confirm(own, skipped=[(ORDERS, 0)]) == []
    assert own.on_confirmed("a", Confirmed("bank", ()), 0.0) == []
    assert not is_in_effect(own, ORDERS)


# --- missed broadcasts


@pytest.mark.parametrize(("ago_ms", "missed"), [(1_001, []), (1_000, [Missed("shop", ORDERS)])], ids=["before", "at"])
def test_a_skipped_broadcast_is_missed_from_the_time_of_the_registration(own: OwnInterest, ago_ms: int, missed) -> None:
    own.want("shop", ORDERS, 5.0)
    flush(own, 5.0)
    assert confirm(own, now_s=6.0, skipped=[(ORDERS, ago_ms)]) == missed


def test_a_broadcast_that_was_skipped_after_the_start_of_a_scope_is_missed() -> None:
    own = OwnInterest()
    connect(own, "a")
    own.start("shop", 5.0, is_routed=False)
    flush(own, 5.0)
    assert confirm(own, now_s=6.0, skipped=[(None, 500)]) == [Missed("shop", None)]


def test_a_later_filter_has_its_gap_where_its_broadcasts_resume(own: OwnInterest) -> None:
    all_orders = Filter("orders.*", is_pattern=True)
    for each in (all_orders, ORDERS, REFUNDS):
        own.want("shop", each, 5.0)
        flush(own, 5.0)
    assert confirm(own, now_s=6.0, skipped=[(all_orders, 0)]) == [Missed("shop", all_orders), Missed("shop", ORDERS)]


def test_a_registration_dates_back_to_an_unconfirmed_withdrawal(own: OwnInterest) -> None:
    """A broadcast from before the withdrawal may still reach the new subscriber, and one after it is then a gap."""
    own.want("shop", ORDERS, 0.0)
    settle(own)
    own.release("shop", ORDERS, 0.0)
    own.on_tick(10.0)
    flush(own, 10.0)
    own.want("shop", ORDERS, 12.0)
    flush(own, 12.0)
    assert confirm(own, now_s=13.0) == []
    assert confirm(own, now_s=13.0, skipped=[(ORDERS, 2_000)]) == [Missed("shop", ORDERS)]


def test_the_end_of_a_session_returns_the_unconfirmed_registrations(own: OwnInterest) -> None:
    own.want("shop", ORDERS, 0.0)
    settle(own)
    own.want("shop", REFUNDS, 1.0)
    flush(own, 1.0)
    assert own.on_down("a") == [Missed("shop", REFUNDS)]
    assert is_in_effect(own, REFUNDS)
