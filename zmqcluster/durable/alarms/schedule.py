"""Schedule of a repeating alarm: the times at which it fires.

A period of whole days that begins at a time in a ``ZoneInfo`` keeps that local time when daylight saving time begins or
ends. A local time that does not exist on a day is an hour later; one that exists twice counts the first time. All other
periods are elapsed time.
"""

import logging
from datetime import UTC, datetime, timedelta, timezone
from functools import cache
from typing import NamedTuple
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from zmqcluster.errors import ConfigError

log = logging.getLogger("zmqcluster.durable")

DAY_MS = 86_400_000
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)


def unix_ms_of(time: datetime) -> int:
    """Return an aware ``time`` as Unix time, rounded up."""
    return -((EPOCH - time) // MILLISECOND)


def time_of(unix_ms: int) -> datetime:
    return EPOCH + unix_ms * MILLISECOND


class Schedule(NamedTuple):
    """``first_ms`` and every ``every_ms`` after it. ``offset_ms`` is the UTC offset of ``zone`` at ``first_ms``."""

    every_ms: int
    first_ms: int
    zone: str = ""  # of the IANA database; "": the period is elapsed time
    offset_ms: int = 0

    @classmethod
    def starting(cls, first: datetime, every_ms: int) -> Schedule:
        """Return the schedule that begins at an aware time. Raises ConfigError if its time zone cannot be saved."""
        if every_ms % DAY_MS or isinstance(first.tzinfo, timezone):
            return cls(every_ms, unix_ms_of(first))
        offset = first.utcoffset() or timedelta()
        if isinstance(first.tzinfo, ZoneInfo) and first.tzinfo.key:
            return cls(every_ms, unix_ms_of(first), first.tzinfo.key, offset // MILLISECOND)
        if first.tzinfo is not None and first.tzinfo.utcoffset(None) is not None:  # a fixed offset of another library
            return cls(every_ms, unix_ms_of(first))
        raise ConfigError(
            f"a daily alarm saves the name of its time zone, and cannot get it from {first.tzinfo!r}: "
            'write at.astimezone(zoneinfo.ZoneInfo("Europe/Berlin")), with the name of yours'
        )

    def next_after(self, after_ms: int) -> int:
        """Return the first time of the schedule that is later than ``after_ms``."""
        if after_ms < self.first_ms:
            return self.first_ms
        count = max(1, (after_ms - self.first_ms) // self.every_ms)  # an offset changes by less than a period
        while (next_ms := self._time_ms(count)) <= after_ms:
            count += 1
        return next_ms

    def _time_ms(self, count: int) -> int:
        elapsed_ms = self.first_ms + count * self.every_ms
        zone = _find_zone(self.zone) if self.zone else None
        return elapsed_ms if zone is None else unix_ms_of(time_of(elapsed_ms + self.offset_ms).replace(tzinfo=zone))


@cache
def _find_zone(key: str) -> ZoneInfo | None:
    try:
        return ZoneInfo(key)
    except ZoneInfoNotFoundError:
        log.error("this host lacks the time zone %s, so its alarms ignore daylight saving time: install tzdata", key)
        return None
