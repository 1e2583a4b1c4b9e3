"""Replay protection: a nonce is accepted once, within a time window; the memory is bounded."""

from zmqcluster.network.transport.security.login import ReplayGuard

WINDOW_MS = 1_000


def nonce(value: int) -> bytes:
    return value.to_bytes(16, "big")


def test_second_use_of_a_nonce_is_a_replay() -> None:
    guard = ReplayGuard(WINDOW_MS, 10)
    assert guard.refusal(nonce(1), 5_000, 5_000) is None
    assert guard.refusal(nonce(1), 5_000, 5_000) == "a replay"
    assert guard.refusal(nonce(2), 5_000, 5_000) is None


def test_replay_is_refused_at_any_later_time() -> None:
    guard = ReplayGuard(WINDOW_MS, 10)
    assert guard.refusal(nonce(1), 5_900, 5_000) is None  # the clock of the sender is ahead
    assert all(guard.refusal(nonce(1), 5_900, now_ms) for now_ms in range(5_000, 20_000, 100))


def test_stamp_outside_of_the_window_is_refused() -> None:
    guard = ReplayGuard(WINDOW_MS, 10)
    assert guard.refusal(nonce(1), 4_000, 5_000) is None
    assert guard.refusal(nonce(2), 6_000, 5_000) is None
    assert guard.refusal(nonce(3), 3_999, 5_000) == "its clock and ours differ by -1 s, or it is a replay"
    assert guard.refusal(nonce(4), 6_001, 5_000) == "its clock and ours differ by +1 s, or it is a replay"


def test_count_of_nonces_is_limited_and_expired_ones_are_forgotten() -> None:
    guard = ReplayGuard(WINDOW_MS, 10)
    assert [guard.refusal(nonce(value), 5_000, 5_000) for value in range(10)] == [None] * 10
    assert guard.refusal(nonce(10), 5_000, 5_000) == "too many at once"
    assert len(guard) == 10
    later_ms = 5_000 + 2 * WINDOW_MS
    assert guard.refusal(nonce(11), later_ms, later_ms) is None
    assert len(guard) == 1


def test_clock_set_back_then_old_nonces_are_forgotten_at_the_limit() -> None:
    guard = ReplayGuard(WINDOW_MS, 10)
    ahead_ms, now_ms = 10**12, 5_000
    assert guard.refusal(nonce(0), ahead_ms, ahead_ms) is None
    assert [guard.refusal(nonce(value), now_ms, now_ms) for value in range(1, 10)] == [None] * 9
    assert guard.refusal(nonce(10), now_ms, now_ms) is None
    assert len(guard) == 10
    assert guard.refusal(nonce(11), now_ms, now_ms) == "too many at once"
    assert guard.refusal(nonce(1), now_ms, now_ms) == "a replay"
