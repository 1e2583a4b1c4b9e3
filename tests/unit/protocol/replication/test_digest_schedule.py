"""The intervals at which a replica publishes its digest."""

from __future__ import annotations

from collections.abc import Iterable

from zmqcluster.protocol.replication.digest_schedule import DigestSchedule


def published(digests: Iterable[int], intervals_max: int) -> list[int]:
    schedule = DigestSchedule()
    schedule.intervals_max = intervals_max
    return [interval for interval, digest in enumerate(digests) if schedule.is_due(digest)]


def test_small_cluster_gets_every_digest() -> None:
    assert published([1, 1, 2, 3, 3, 3, 3], 1) == list(range(7))


def test_large_cluster_gets_them_with_backoff_after_each_change() -> None:
    assert published([1] * 30 + [2] * 5, 10) == [1, 2, 4, 8, 16, 26, 31, 32, 34]


def test_backoff_ends_after_five_digests() -> None:
    assert published([1] * 250, 100) == [1, 2, 4, 8, 16, 116, 216]


def test_replica_that_always_changes_still_publishes() -> None:
    assert published(range(25), 10) == [9, 19]


def test_intervals_end_together_only_in_a_large_cluster() -> None:
    schedule = DigestSchedule()
    assert schedule.interval_end_ms(1_230, 500) == 1_730
    schedule.intervals_max = 60
    assert [schedule.interval_end_ms(now_ms, 500) for now_ms in (999, 1_000, 1_002, 1_230)] == [1_500] * 4
