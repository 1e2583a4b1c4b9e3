"""The rule for when a slow node stops slowing down its writers."""

import pytest

from zmqcluster.network.protocol.patience import Patience, PatienceLimits

LIMITS = PatienceLimits(stall_ms=100, delay_ms_max=70, calm_ms=1_000, stall_lasts_until_forgiven=False)


def test_a_node_that_is_behind_without_progress_is_excused() -> None:
    patience = Patience(LIMITS, now_ms=500)
    patience.on_behind(599)
    assert not patience.is_excused and not patience.is_stalled(599)
    patience.on_behind(600)
    assert patience.is_excused and patience.is_stalled(600)


def test_the_only_receiver_is_waited_for_as_long_as_it_makes_progress() -> None:
    patience = Patience(LIMITS)
    for now_ms in range(99, 5_000, 99):
        patience.on_behind(now_ms)
        assert not patience.is_excused
        patience.on_progress(now_ms)


@pytest.mark.parametrize("lasts", [False, True])
def test_progress_ends_the_excuse_of_a_stall_unless_that_lasts(lasts: bool) -> None:
    patience = Patience(LIMITS._replace(stall_lasts_until_forgiven=lasts))
    patience.on_behind(100)
    patience.on_progress(110)
    assert not patience.is_stalled(110)
    assert patience.is_excused == lasts


def test_delays_add_up_until_the_node_is_outpaced_despite_progress() -> None:
    patience = Patience(LIMITS)
    patience.on_slower_than_others(69)
    assert not patience.is_excused
    patience.on_slower_than_others(1)
    patience.on_progress(70)
    assert patience.is_excused


def test_the_fastest_node_is_waited_for_until_another_is_faster() -> None:
    patience = Patience(LIMITS)
    patience.on_slower_than_others(70)
    patience.on_fastest()
    assert not patience.is_excused
    patience.on_slower_than_others(0)
    assert patience.is_excused


def test_the_calm_counts_from_when_the_node_was_last_behind() -> None:
    patience = Patience(LIMITS)
    patience.on_behind(50)
    assert not patience.is_forgiven(1_049)
    assert patience.is_forgiven(1_050)


def test_forgiving_ends_both_excuses_and_forgets_the_delay() -> None:
    patience = Patience(LIMITS._replace(stall_lasts_until_forgiven=True))
    patience.on_slower_than_others(70)
    patience.on_behind(100)
    patience.forgive()
    patience.on_slower_than_others(69)
    assert not patience.is_excused


def test_the_wait_that_is_left_ends_at_the_nearer_limit() -> None:
    patience = Patience(LIMITS)
    patience.on_slower_than_others(20)
    assert patience.wait_left_ms(20) == 50
    assert patience.wait_left_ms(90) == 10
