"""The rate limit of log records."""

from zmqcluster.support.node_log import RateLimit


def test_one_key_then_allowed_once_per_interval() -> None:
    limit = RateLimit(interval_ms=100)
    assert [limit.allows("a", now_ms) for now_ms in (0, 50, 99, 100, 150, 200)] == [1, 0, 0, 1, 0, 1]


def test_two_keys_then_each_has_its_own_interval() -> None:
    limit = RateLimit(interval_ms=100)
    assert limit.allows("a", 0) and limit.allows("b", 50)
    assert limit.allows("a", 100) and not limit.allows("b", 100)


def test_many_keys_then_at_most_keys_max_per_interval() -> None:
    """A peer with a new name for each attempt must not fill the log."""
    limit = RateLimit(interval_ms=100, keys_max=3)
    assert [limit.allows(key, now_ms) for now_ms, key in enumerate("abcde")] == [1, 1, 1, 0, 0]
    assert limit.allows("d", 100) and not limit.allows("e", 100)
