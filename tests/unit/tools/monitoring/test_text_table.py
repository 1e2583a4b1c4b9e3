"""Text tables and the formats of their values."""

import pytest

from zmqcluster.tools.monitoring.text_table import columns, count, duration, listed, size


def test_columns_fit_the_longest_value_without_trailing_blanks() -> None:
    assert columns(("A", "LONG"), [("abc", "x"), ("", "")]) == ["A    LONG", "abc  x", ""]


@pytest.mark.parametrize(("seconds", "text"), [(None, ""), (0.0, "0m 00s"), (61.9, "1m 01s"), (3_720, "1h 02m")])
def test_duration_as_text(seconds: float | None, text: str) -> None:
    assert duration(seconds) == text


def test_names_are_listed_and_abbreviated_above_the_limit() -> None:
    assert [listed(each, 3) for each in ("a", "ab", "abc", "abcd")] == ["a", "a and b", "a, b and c", "a, b and 2 more"]


def test_count_as_text() -> None:
    assert [count(number) for number in (None, 0, 12_345)] == ["", "0", "12,345"]


@pytest.mark.parametrize(
    ("count_bytes", "text"), [(None, ""), (0, "0 B"), (999, "999 B"), (3_210, "3.2 kB"), (41_000_000, "41.0 MB")]
)
def test_size_as_text(count_bytes: int | None, text: str) -> None:
    assert size(count_bytes) == text
