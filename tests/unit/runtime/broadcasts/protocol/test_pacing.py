"""Which nodes that are behind may slow the publishers down, and when they are excused."""

from itertools import count

import pytest

from zmqcluster.runtime.broadcasts.protocol.pacing import (
    CALM_MS,
    DELAY_MS_MAX,
    REVIEW_MS,
    STALL_MS,
    ConnectionSample,
    Pacing,
)

IDLE = ConnectionSample(0, is_behind=False, has_paused_publishers=False, is_receiver=True, is_idle=True)
BUSY = IDLE._replace(is_idle=False)
BYSTANDER = IDLE._replace(is_receiver=False)
SLOW = ConnectionSample(1, is_behind=True, has_paused_publishers=True, is_receiver=True, is_idle=False)
SILENT = SLOW._replace(acked_bytes=0)

_reviews = count(1)


def review(pacing: Pacing, duration_ms: int, *, has_local_receiver: bool = False, **samples: ConnectionSample) -> None:
    """Review for a while. A node that has acknowledged anything continues to do so."""
    for _ in range(duration_ms // REVIEW_MS):
        number = next(_reviews)
        current = {node: each._replace(acked_bytes=each.acked_bytes * number) for node, each in samples.items()}
        pacing.review(current, has_local_receiver, REVIEW_MS)


@pytest.fixture
def pacing() -> Pacing:
    return Pacing()


def test_nodes_that_keep_up_pace_and_need_no_reviews(pacing: Pacing) -> None:
    review(pacing, REVIEW_MS, a=IDLE, b=BUSY)
    assert pacing.paces("a") and pacing.paces("b")
    assert not pacing.is_watching


# --- stalled


def test_a_silent_node_is_excused_until_it_acknowledges(pacing: Pacing) -> None:
    review(pacing, STALL_MS - REVIEW_MS, a=SILENT)
    assert pacing.paces("a") and not pacing.is_stalled("a")
    review(pacing, REVIEW_MS, a=SILENT)
    assert not pacing.paces("a") and pacing.is_stalled("a")
    review(pacing, REVIEW_MS, a=SLOW)
    assert pacing.paces("a") and not pacing.is_stalled("a")


def test_silence_counts_only_while_broadcasts_wait(pacing: Pacing) -> None:
    review(pacing, STALL_MS - REVIEW_MS, a=SILENT)
    review(pacing, STALL_MS, a=IDLE)
    review(pacing, STALL_MS - REVIEW_MS, a=SILENT)
    assert pacing.paces("a")


def test_a_blocked_loop_of_this_node_is_not_blamed_on_a_peer(pacing: Pacing) -> None:
    pacing.review({"a": SILENT, "b": IDLE}, has_local_receiver=False, elapsed_ms=60_000)
    assert pacing.paces("a")


# --- outpaced


@pytest.mark.parametrize("other", [{"b": IDLE}, {"has_local_receiver": True}], ids=["remote", "local"])
def test_a_node_that_keeps_another_receiver_waiting_is_excused(pacing: Pacing, other: dict) -> None:
    review(pacing, DELAY_MS_MAX - REVIEW_MS, a=SLOW, **other)
    assert pacing.paces("a")
    review(pacing, REVIEW_MS, a=SLOW, **other)
    assert not pacing.paces("a") and not pacing.is_stalled("a")


@pytest.mark.parametrize("other", [SLOW, BUSY, BYSTANDER], ids=["slow", "busy", "bystander"])
def test_a_delay_does_not_count_while_no_receiver_waits(pacing: Pacing, other: ConnectionSample) -> None:
    review(pacing, 10 * DELAY_MS_MAX, a=SLOW, b=other)
    review(pacing, REVIEW_MS, a=SLOW, b=IDLE)
    assert pacing.paces("a")


def test_a_node_that_is_behind_but_pauses_nobody_still_paces(pacing: Pacing) -> None:
    review(pacing, 10 * DELAY_MS_MAX, a=SLOW._replace(has_paused_publishers=False), b=IDLE)
    assert pacing.paces("a")


@pytest.mark.parametrize("between", [{"a": IDLE}, {}], ids=["caught up", "disconnected"])
def test_delays_add_up_across_short_calms(pacing: Pacing, between: dict) -> None:
    for _ in range(2):
        review(pacing, DELAY_MS_MAX // 2, a=SLOW, b=IDLE)
        review(pacing, CALM_MS - REVIEW_MS, b=IDLE, **between)
    assert not pacing.paces("a")


def test_a_delay_is_forgotten_after_a_long_calm(pacing: Pacing) -> None:
    review(pacing, DELAY_MS_MAX, a=SLOW, b=IDLE)
    assert pacing.is_watching
    review(pacing, CALM_MS, a=IDLE, b=IDLE)
    assert pacing.paces("a")
    assert not pacing.is_watching


def test_an_outpaced_node_paces_again_as_the_only_receiver(pacing: Pacing) -> None:
    review(pacing, DELAY_MS_MAX, a=SLOW, b=IDLE)
    review(pacing, REVIEW_MS, a=SLOW, b=BYSTANDER)
    assert pacing.paces("a")


def test_if_all_receivers_are_outpaced_the_fastest_paces_again(pacing: Pacing) -> None:
    review(pacing, DELAY_MS_MAX, a=SLOW, b=SLOW, has_local_receiver=True)
    assert not pacing.paces("a") and not pacing.paces("b")
    review(pacing, REVIEW_MS, a=SLOW, b=IDLE)
    assert not pacing.paces("a") and pacing.paces("b")
