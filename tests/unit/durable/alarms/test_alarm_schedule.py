"""The times at which a repeating alarm rings."""

from datetime import datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

import pytest

import zmqcluster as zc
from zmqcluster.durable.alarms import DAY_MS, Schedule, time_of, unix_ms_of

BERLIN = ZoneInfo("Europe/Berlin")


def times(first: datetime, every_ms: int, count: int = 3) -> list[str]:
    schedule, found = Schedule.starting(first, every_ms), [unix_ms_of(first) - 1]
    for _ in range(count):
        found.append(schedule.next_after(found[-1]))
    return [f"{time_of(each).astimezone(BERLIN):%d. %H:%M %Z}" for each in found[1:]]


@pytest.mark.parametrize(
    ("first", "expected"),
    [
        ((2027, 3, 27, 9, 0), ["27. 09:00 CET", "28. 09:00 CEST", "29. 09:00 CEST"]),
        ((2027, 10, 30, 9, 0), ["30. 09:00 CEST", "31. 09:00 CET", "01. 09:00 CET"]),
        ((2027, 3, 27, 2, 30), ["27. 02:30 CET", "28. 03:30 CEST", "29. 02:30 CEST"]),
        ((2027, 3, 28, 2, 30), ["28. 03:30 CEST", "29. 02:30 CEST", "30. 02:30 CEST"]),
        ((2027, 10, 30, 2, 30), ["30. 02:30 CEST", "31. 02:30 CEST", "01. 02:30 CET"]),
    ],
)
def test_a_daily_alarm_keeps_its_local_time(first: tuple[int, int, int, int, int], expected: list[str]) -> None:
    assert times(datetime(*first, tzinfo=BERLIN), DAY_MS) == expected


def test_other_periods_and_fixed_offsets_are_elapsed_time() -> None:
    hourly = times(datetime(2027, 10, 31, 1, tzinfo=BERLIN), 3_600_000)
    assert hourly == ["31. 01:00 CEST", "31. 02:00 CEST", "31. 02:00 CET"]
    fixed = datetime(2027, 3, 27, 9, tzinfo=timezone(timedelta(hours=1)))
    assert times(fixed, DAY_MS, 2) == ["27. 09:00 CET", "28. 10:00 CEST"]


@pytest.mark.parametrize("first_month", [1, 7])
@pytest.mark.parametrize("month", [1, 7])
def test_the_next_time_is_found_from_any_time_years_later(first_month: int, month: int) -> None:
    schedule = Schedule.starting(datetime(2020, first_month, 1, 9, tzinfo=BERLIN), DAY_MS)
    nine_ms = unix_ms_of(datetime(2031, month, 15, 9, tzinfo=BERLIN))
    assert {schedule.next_after(nine_ms - before_ms) for before_ms in (1, 1_800_000, DAY_MS - 1, DAY_MS)} == {nine_ms}


def test_a_time_zone_without_a_name_is_refused() -> None:
    class Summery(tzinfo):
        def utcoffset(self, time: datetime | None) -> timedelta | None:
            return None if time is None else timedelta(hours=1 + (4 <= time.month <= 10))

        def dst(self, _: datetime | None) -> None:
            return None

        def tzname(self, _: datetime | None) -> None:
            return None

    first = datetime(2027, 1, 1, 9, tzinfo=Summery())
    with pytest.raises(zc.ConfigError, match="astimezone"):
        Schedule.starting(first, DAY_MS)
    assert times(first.astimezone(BERLIN), DAY_MS, 1) == ["01. 09:00 CET"]


def test_a_host_without_the_time_zone_rings_by_elapsed_time(caplog: pytest.LogCaptureFixture) -> None:
    assert Schedule(DAY_MS, 5, "Nowhere/Land", 3_600_000).next_after(5) == DAY_MS + 5
    assert "install tzdata" in caplog.text
