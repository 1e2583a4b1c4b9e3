"""Local health score."""

from zmqcluster.network.protocol.failure_detector.detector import LocalHealth


def test_score_then_it_rises_with_each_pause_and_falls_without() -> None:
    health = LocalHealth(tick_ms=25, beat_ms=100, silence_ms=600)
    assert [health.on_tick(now_ms) for now_ms in (0, 25, 60, 185, 310)] == [0, 0, 10, 100, 100]
    assert health.score == 0
    assert health.on_tick(436) == 101 and health.score == 1 and health.multiplier == 2
    assert health.on_tick(436 + 1_225) == 1_200 and health.score == 3
    assert health.on_tick(1_661 + 5_000) == 4_975 and health.score == 7
    scores = []
    for now_ms in range(6_686, 6_661 + 7 * 100 + 1, 25):
        health.on_tick(now_ms)
        scores.append(health.score)
    assert scores[3::4] == [6, 5, 4, 3, 2, 1, 0]


def test_long_pause_is_known_before_the_late_tick_and_for_a_while_after_it() -> None:
    health = LocalHealth(tick_ms=25, beat_ms=100, silence_ms=600)
    health.on_tick(0)
    health.on_tick(300)
    assert not health.was_paused(300)
    assert health.was_paused(1_000)
    for now_ms in range(1_000, 1_300, 25):
        health.on_tick(now_ms)
        assert health.was_paused(now_ms)
    assert not health.was_paused(1_300)
