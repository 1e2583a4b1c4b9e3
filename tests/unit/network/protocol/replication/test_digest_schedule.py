"""The intervals at which a replica sends its digest."""

from collections.abc import Iterable

from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule


def sent(sequences: Iterable[int], readers_count: int = 1) -> list[int]:
    """Return the intervals that end with a digest, given the replica's last change in each."""
    schedule = DigestSchedule()
    return [interval for interval, each in enumerate(sequences) if schedule.is_due(each, interval, 1, readers_count)]


def test_each_interval_with_a_change_ends_with_a_digest() -> None:
    assert sent([1, 1, 2, 3, 3, 3, 4]) == [0, 2, 3, 6]


def test_pause_doubles_until_the_next_change() -> None:
    assert sent([1] * 1_000 + [2] * 200) == [0, 120, 360, 840, 1_000, 1_120]


def test_pause_grows_with_the_readers() -> None:
    assert sent([1] * 2_000, readers_count=10) == [0, 1_200]


def test_intervals_end_together_only_in_a_large_cluster() -> None:
    schedule = DigestSchedule()
    assert schedule.interval_end_ms(1_230, 500) == 1_730
    schedule.set_pace(is_cluster_large=True)
    assert [schedule.interval_end_ms(now_ms, 500) for now_ms in (999, 1_000, 1_002, 1_230)] == [1_500] * 4
