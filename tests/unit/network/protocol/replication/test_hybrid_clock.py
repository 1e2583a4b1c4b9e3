from zmqcluster.network.protocol.replication.hybrid_clock import COUNT_BITS, TIME_MAX, HybridClock


def test_next_when_the_wall_clock_advances_then_time_carries_it() -> None:
    clock = HybridClock()

    assert clock.next(5) >> COUNT_BITS == 5
    assert clock.next(7) >> COUNT_BITS == 7


def test_next_when_the_wall_clock_stands_or_goes_back_then_times_still_grow() -> None:
    clock = HybridClock()

    times = [clock.next(now_ms) for now_ms in (9, 9, 3, 0, 9)]

    assert times == sorted(set(times))
    assert times[-1] >> COUNT_BITS == 9


def test_next_when_more_events_than_counts_fall_in_one_ms_then_times_still_grow() -> None:
    clock = HybridClock()
    clock.last = (4 << COUNT_BITS) + (1 << COUNT_BITS) - 1

    assert clock.next(4) == 5 << COUNT_BITS


def test_observe_when_a_peer_is_ahead_then_we_keep_up_with_its_clock() -> None:
    ahead, behind = HybridClock(), HybridClock()
    behind.observe(ahead.next(3_600_000), now_ms=0)

    first, second, third = ahead.next(3_600_100), behind.next(200), ahead.next(3_600_300)

    assert first < second < third


def test_clocks_that_answer_each_other_at_once_do_not_run_ahead() -> None:
    one, other = HybridClock(), HybridClock()

    for number in range(10_000):
        now_ms = number // 3
        other.observe(one.next(now_ms), now_ms)
        one.observe(other.next(now_ms), now_ms)

    assert one.last >> COUNT_BITS == now_ms


def test_observe_when_a_peer_is_behind_then_nothing_changes() -> None:
    clock = HybridClock()
    ours = clock.next(10_000)

    clock.observe(3 << COUNT_BITS, now_ms=10_000)

    assert clock.last == ours


def test_observe_when_it_is_no_time_then_it_is_not_followed() -> None:
    clock = HybridClock()

    clock.observe(TIME_MAX, now_ms=0)

    assert clock.last == 0
