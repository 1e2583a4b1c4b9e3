"""Who is told of missed broadcasts, and who reports them. The ledger is that of the node "m", which starts at 0."""

from math import inf
from unittest.mock import ANY

import pytest

from zmqcluster.core import Histories
from zmqcluster.runtime.broadcasts.protocol import ledger as ledger_module
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import SCOPE_BYTES_MAX, STARTING_S, FirstBroadcasts
from zmqcluster.runtime.broadcasts.protocol.ledger import (
    RETURN_S,
    Effect,
    EndOfKept,
    Ledger,
    PeerIncarnation,
    ReportGap,
    SendKept,
    Tell,
)
from zmqcluster.runtime.broadcasts.protocol.notices import FIRST_USE, Departed, Dropped, Greeting, Total


def gap(publisher="a", scope="shop", cause="unreachable"):
    return ReportGap(publisher, scope, None, 0, cause, ANY, ANY, ANY, ANY)


GAP = gap(cause=ANY)


class KeepingLedger(Ledger):
    def __init__(self) -> None:
        self.histories = Histories(0, SCOPE_BYTES_MAX, SCOPE_BYTES_MAX)
        super().__init__("m", 0.0, FirstBroadcasts(self.histories))


@pytest.fixture
def ledger() -> Ledger:
    return KeepingLedger()


def connect(ledger: Ledger, node: str, now_s: float, *, incarnation=1, started_s=0.0, **traits: bool) -> list[Effect]:
    return ledger.on_up(PeerIncarnation(node, incarnation, **traits), started_s, now_s)


def greet(ledger: Ledger, node: str, now_s: float, *, started_s=0.0, is_listening=False) -> list[Effect]:
    return ledger.on_greeting(node, Greeting(int((now_s - started_s) * 1000), None, (), is_listening), now_s)


def publish(ledger: Ledger, now_s: float, content: bytes = b"order") -> None:
    """Record a broadcast in the scope "shop", as the core does."""
    ledger.on_scope_used("shop")
    ledger.latest_s["shop"] = now_s
    ledger.histories.keep_first("shop", now_s, 1, "orders", content, 0, None)
    for account in ledger.up.values():
        account.sent["shop"] += 1


def meet_publisher(ledger: Ledger, **traits: bool) -> None:
    """Connect to the node "a", and receive three of its broadcasts in the scope "shop"."""
    connect(ledger, "a", 1.0, **traits)
    ledger.on_total("a", Total("shop", 0, FIRST_USE), 1.0)
    ledger.up["a"].received["shop"] += 3


def departed(*, node="a", scopes=("shop",), started_ago_s=100, ended_ago_s=0, is_final=True) -> Departed:
    return Departed(node, 1, scopes, int(started_ago_s * 1000), int(ended_ago_s * 1000), is_final)


# --- a publisher's first sessions


def test_a_scope_is_named_to_all_peers_at_its_first_use(ledger: Ledger) -> None:
    connect(ledger, "a", 1.0)
    connect(ledger, "b", 1.0)
    assert ledger.on_scope_used("shop") == [Tell(node, Total("shop", 0, FIRST_USE)) for node in "ab"]
    assert ledger.on_scope_used("shop") == []


def test_kept_broadcasts_are_sent_for_a_peer_that_was_running(ledger: Ledger) -> None:
    publish(ledger, 1.0)
    publish(ledger, 2.0)
    older, newer = ledger.first.meant_for_all()
    assert connect(ledger, "a", 3.0) == [
        Tell("a", Total("shop", 0, 0)),
        SendKept("a", older, uptime_ms=2_000),
        SendKept("a", newer, uptime_ms=1_000),
    ]


def test_the_gap_of_a_flood_follows_its_kept_beginning(ledger: Ledger) -> None:
    publish(ledger, 1.0)
    publish(ledger, 2.0, bytes(SCOPE_BYTES_MAX))
    [kept] = ledger.first.meant_for_all()
    assert connect(ledger, "a", 3.0) == [
        Tell("a", Total("shop", 0, 0)),
        SendKept("a", kept, uptime_ms=3_000),
        EndOfKept("a", "shop", uptime_ms=3_000),
    ]


def test_a_flood_is_not_sent_to_a_peer_that_seems_too_young(ledger: Ledger) -> None:
    publish(ledger, 1.0)
    publish(ledger, 2.0, bytes(SCOPE_BYTES_MAX))
    assert connect(ledger, "a", 3.0, started_s=2.5) == [Tell("a", Total("shop", 1, uptime_ms=3_000))]


@pytest.mark.parametrize(("published_s", "uptime_s"), [(40.0, 60), (99.0, STARTING_S)], ids=["old", "recent"])
def test_what_is_not_kept_is_a_gap_except_in_the_grace_period(ledger: Ledger, published_s, uptime_s) -> None:
    ledger.first.close()
    publish(ledger, published_s)
    assert connect(ledger, "a", 100.0) == [Tell("a", Total("shop", 1, int(uptime_s * 1000)))]


def test_a_hidden_peer_gets_the_kept_broadcasts_only_if_it_listens(ledger: Ledger) -> None:
    publish(ledger, 1.0)
    [kept] = ledger.first.meant_for_all()
    assert connect(ledger, "tool", 2.0, is_hidden=True) == [Tell("tool", Total("shop", 0, 0))]
    assert SendKept("tool", kept, 1_000) in greet(ledger, "tool", 2.0, is_listening=True)
    assert ledger.up["tool"].gets_broadcasts


# --- a publisher's later sessions


def test_a_resumed_session_begins_with_the_totals(ledger: Ledger) -> None:
    connect(ledger, "a", 1.0)
    publish(ledger, 2.0)
    ledger.on_lost("a", 3.0)
    assert connect(ledger, "a", 4.0) == [Tell("a", Total("shop", 1, 0))]


def test_all_broadcasts_during_a_cut_count_as_one(ledger: Ledger) -> None:
    connect(ledger, "a", 1.0)
    ledger.on_lost("a", 2.0)
    publish(ledger, 2.0)  # the clock need not have advanced
    publish(ledger, 2.0)
    assert connect(ledger, "a", 3.0) == [Tell("a", Total("shop", 1, 0))]


def test_a_missed_direct_broadcast_is_a_gap_only_for_its_node(ledger: Ledger) -> None:
    for node in "ab":
        connect(ledger, node, 1.0)
        ledger.on_lost(node, 2.0)
    ledger.on_missed("a", "shop", 3.0)
    assert ledger.absent_receivers() == ["a"]
    assert connect(ledger, "b", 4.0) == []
    assert connect(ledger, "a", 4.0) == [Tell("a", Total("shop", 1, 0))]
    assert ledger.absent_receivers() == []


def test_only_the_latest_lost_nodes_are_remembered(ledger: Ledger, monkeypatch) -> None:
    monkeypatch.setattr(ledger_module, "LOST_NODES_MAX", 1)
    for node in "ab":
        connect(ledger, node, 1.0)
        ledger.up[node].sent["shop"] = 5
        ledger.on_lost(node, 2.0)
    assert connect(ledger, "a", 3.0) == []
    assert connect(ledger, "b", 3.0) == [Tell("b", Total("shop", 5, 0))]


# --- a receiver


@pytest.mark.parametrize(("count", "effects"), [(3, []), (4, [GAP]), (0, [GAP])], ids=["equal", "more", "forgotten"])
def test_a_total_that_differs_is_reported_once(ledger: Ledger, count: int, effects: list[Effect]) -> None:
    meet_publisher(ledger)
    assert ledger.on_total("a", Total("shop", count, 0), 2.0) == effects
    assert ledger.on_total("a", Total("shop", count, 0), 2.0) == []


@pytest.mark.parametrize(("now_s", "effects"), [(4.5, []), (5.0, [GAP])], ids=["too young", "old enough"])
def test_a_gap_concerns_only_a_node_that_was_running(ledger: Ledger, now_s: float, effects: list[Effect]) -> None:
    connect(ledger, "a", now_s)
    assert ledger.on_total("a", Total("shop", 1, uptime_ms=5_000), now_s) == effects


def test_dropped_broadcasts_are_not_reported_again_with_the_total(ledger: Ledger) -> None:
    meet_publisher(ledger)
    dropped = Dropped("shop", "orders", 2)
    assert ledger.on_dropped("a", dropped, was_running=False) == []
    report = ReportGap("a", "shop", "orders", 2, "slow", ledger.up["a"])
    assert ledger.on_dropped("a", dropped, was_running=True) == [report]
    assert ledger.on_total("a", Total("shop", 3 + 2 + 2, 0), 2.0) == []


def test_a_publisher_that_returns_with_the_same_total_is_no_gap(ledger: Ledger) -> None:
    meet_publisher(ledger)
    ledger.on_lost("a", 2.0)
    assert connect(ledger, "a", 3.0) == []
    assert ledger.on_total("a", Total("shop", 3, 0), 3.0) == []
    assert ledger.on_tick(2.0 + RETURN_S) == []


def test_a_publisher_that_stays_away_is_reported_once(ledger: Ledger) -> None:
    meet_publisher(ledger)
    ledger.on_lost("a", 2.0)
    assert ledger.deadline_s() == 2.0 + RETURN_S
    assert ledger.on_tick(1.9 + RETURN_S) == []
    assert ledger.on_tick(2.0 + RETURN_S) == [GAP]
    assert ledger.deadline_s() == inf


def test_a_session_without_a_total_does_not_postpone_the_report(ledger: Ledger) -> None:
    meet_publisher(ledger)
    ledger.on_lost("a", 2.0)
    connect(ledger, "a", 3.0)
    ledger.on_lost("a", 4.0)
    assert ledger.on_tick(2.0 + RETURN_S) == [GAP]


def test_a_publisher_that_restarts_is_reported_at_once(ledger: Ledger) -> None:
    meet_publisher(ledger)
    ledger.on_lost("a", 2.0)
    assert connect(ledger, "a", 3.0, incarnation=2) == [GAP]
    assert ledger.on_total("a", Total("shop", 0, 0), 3.0) == []
    assert ledger.deadline_s() == inf


def test_a_goodbye_is_no_gap(ledger: Ledger) -> None:
    meet_publisher(ledger)
    assert ledger.on_goodbye("a", 2.0) == []


def test_a_goodbye_before_the_total_of_a_resumed_session_is_a_gap(ledger: Ledger) -> None:
    meet_publisher(ledger)
    ledger.on_lost("a", 2.0)
    connect(ledger, "a", 3.0)
    assert ledger.on_goodbye("a", 3.0) == [GAP]


@pytest.mark.parametrize(("widened_s", "effects"), [(1.5, []), (2.5, [GAP])], ids=["before", "during"])
def test_a_subscription_during_a_cut_is_a_gap_whatever_the_total(ledger: Ledger, widened_s, effects) -> None:
    """The publisher has not counted what it believed to be unwanted."""
    meet_publisher(ledger)
    ledger.on_lost("a", 2.0)
    ledger.on_widened("shop", widened_s)
    connect(ledger, "a", 3.0)
    assert ledger.on_total("a", Total("shop", 3, 0), 3.0) == effects


# --- departures


def test_a_departure_is_told_to_the_next_three_meshed_peers(ledger: Ledger) -> None:
    meet_publisher(ledger)
    for node in "cbzy":
        connect(ledger, node, 1.0)
    connect(ledger, "x", 1.0, is_meshed=False)
    assert ledger.on_goodbye("a", 100.0) == [Tell(node, departed()) for node in "yzb"]


def test_a_peer_that_never_published_departs_unmentioned(ledger: Ledger) -> None:
    connect(ledger, "a", 1.0)
    connect(ledger, "b", 1.0)
    assert ledger.on_goodbye("a", 2.0) == []


def test_a_publisher_that_stays_away_departs_until_it_returns(ledger: Ledger) -> None:
    meet_publisher(ledger)
    connect(ledger, "b", 1.0)
    ledger.on_lost("a", 100.0 - RETURN_S)
    assert ledger.on_tick(100.0) == [GAP, Tell("b", departed(ended_ago_s=RETURN_S, is_final=False))]
    connect(ledger, "a", 101.0)
    assert greet(ledger, "b", 101.0) == []


def test_a_new_peer_hears_of_the_departures_since_its_start(ledger: Ledger) -> None:
    meet_publisher(ledger)
    ledger.on_goodbye("a", 80.0)
    connect(ledger, "older", 100.0)
    connect(ledger, "younger", 100.0)
    assert greet(ledger, "older", 100.0, started_s=79.0) == [Tell("older", departed(ended_ago_s=20))]
    assert greet(ledger, "younger", 100.0, started_s=81.0) == []


def test_a_departure_is_reported_and_passed_on_only_if_it_is_news(ledger: Ledger) -> None:
    connect(ledger, "b", 1.0)
    assert ledger.on_departed(departed(), 100.0) == [GAP, Tell("b", departed())]
    assert ledger.on_departed(departed(), 101.0) == []
    assert gap(scope="bank") in ledger.on_departed(departed(scopes=("bank",)), 102.0)


def test_the_grace_period_reports_no_departure_of_an_older_publisher(ledger: Ledger) -> None:
    assert ledger.on_departed(departed(node="older", started_ago_s=100), 5.0) == []
    assert ledger.on_departed(departed(node="younger", started_ago_s=4), 5.0) == [gap("younger")]


def test_news_of_this_node_or_of_a_connected_publisher_is_no_gap(ledger: Ledger) -> None:
    meet_publisher(ledger)
    assert ledger.on_departed(departed(node="m", is_final=False), 100.0) == []
    assert ledger.on_departed(departed(node="a", is_final=False), 100.0) == []


def test_a_departure_adds_its_scopes_to_those_of_a_lost_publisher(ledger: Ledger) -> None:
    meet_publisher(ledger)
    ledger.on_lost("a", 100.0)
    assert ledger.on_departed(departed(scopes=("shop", "bank")), 101.0) == []
    assert ledger.on_tick(100.0 + RETURN_S) == [gap(scope="bank"), gap()]


def test_a_lost_peer_outside_the_mesh_gets_a_gap_for_a_departure(ledger: Ledger) -> None:
    meet_publisher(ledger)
    connect(ledger, "b", 1.0, is_meshed=False)
    ledger.on_lost("b", 2.0)
    ledger.on_goodbye("a", 3.0)
    assert connect(ledger, "b", 4.0, is_meshed=False) == [Tell("b", Total("shop", 1, 0))]
    assert greet(ledger, "b", 4.0) == []


def test_a_lost_peer_gets_a_gap_for_a_forgotten_departure(ledger: Ledger, monkeypatch) -> None:
    monkeypatch.setattr(ledger_module, "DEPARTURES_MAX", 1)
    connect(ledger, "b", 1.0)
    ledger.on_lost("b", 2.0)
    ledger.on_departed(departed(node="x", scopes=("bank",)), 100.0)
    ledger.on_departed(departed(node="y"), 100.0)
    assert connect(ledger, "b", 100.0) == [Tell("b", Total("bank", 1, 0))]
    assert greet(ledger, "b", 100.0) == [Tell("b", departed(node="y"))]
