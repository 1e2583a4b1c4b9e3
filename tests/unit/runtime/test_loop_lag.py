"""Lag of the event loop: whether it was blocked until just now."""

from zmqcluster.runtime.metrics import LoopLag


def test_a_loop_that_was_blocked_is_told_as_such_for_as_long_as_the_limit() -> None:
    lag = LoopLag(0.05, 10.0)
    assert not lag.was_blocked(10.1, 0.3)
    assert lag.was_blocked(12.0, 0.3)  # it has not ticked yet
    lag.ticked(12.0)
    lag.ticked(12.05)
    assert lag.was_blocked(12.2, 0.3)
    assert not lag.was_blocked(12.2, 3.0)
    lag.ticked(12.35)
    assert not lag.was_blocked(12.36, 0.3)


def test_lag_counts_from_the_time_for_which_the_tick_was_set() -> None:
    lag = LoopLag(0.125, 10.0)
    lag.ticked(10.1875, 0.0625)
    lag.ticked(10.3125, 0.0625)
    assert lag.total_s == 2 * 0.0625
