"""Timers in virtual time: order, long delays, cancelling."""

import pytest

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork


def test_timers_fire_by_time_and_those_of_one_tick_in_order(network: SchedulerNetwork) -> None:
    recorder = Recorder(network["a"])
    for number, delay_s in enumerate([0.5, 0.1, 0.5, 0.1, 0.064, 0.065, 4.096, 0.0]):
        network["a"].send_after(delay_s, recorder.pid, number)
    network.sleep(10.0)
    assert recorder.messages == [7, 4, 5, 1, 3, 0, 2, 6]


@pytest.mark.parametrize("days", [30, 365, 796, 800, 1600, 3000])
def test_timers_of_months_and_years_fire_on_time(network: SchedulerNetwork, days: int) -> None:
    recorder, delay_s = Recorder(network["a"]), days * 86_400.0
    network["a"].send_after(delay_s, recorder.pid, "far")
    network["a"].send_after(0.005, recorder.pid, "near")
    network.sleep(1.0)
    assert recorder.messages == ["near"]
    network.sleep(delay_s - 2.0)
    assert recorder.messages == ["near"]
    network.sleep(2.0)
    assert recorder.messages == ["near", "far"]


@pytest.mark.parametrize("delay_s", [float("inf"), 1e300, 2.0**31])
def test_infinite_delay_is_a_very_long_one(network: SchedulerNetwork, delay_s: float) -> None:
    recorder = Recorder(network["a"])
    ref = network["a"].send_after(delay_s, recorder.pid, "never")
    network.sleep(1e6)
    assert recorder.messages == []
    left_s = network["a"].cancel_timer(ref)
    assert left_s is not None and left_s > 1e8


def test_timer_cancelled_by_another_of_the_same_tick_does_not_fire(network: SchedulerNetwork) -> None:
    node, recorder = network["a"], Recorder(network["a"])
    calls = [node.promise(None, 0.005) for _ in range(3)]
    ref = node.send_after(0.005, recorder.pid, "late")
    calls[0].add_done_callback(lambda call: calls[2].reply("in time"))
    assert node.cancel_timer(ref) is not None
    assert node.cancel_timer(ref) is None
    network.sleep(0.1)
    assert recorder.messages == []
    assert all(call.done() for call in calls)
