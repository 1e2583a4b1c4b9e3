"""Alarms of a durable server: timers that are saved with its state. Its handlers call these functions."""

from __future__ import annotations

import math
from datetime import datetime
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable.alarm_schedule import Schedule, time_of, unix_ms_of
from zmqcluster.otp.durable.alarm_timers import Alarm, Alarms
from zmqcluster.otp.durable.own_state import own_state
from zmqcluster.runtime.wall_clock import DELAY_S_MAX, wall_clock

__all__ = ["Alarm", "cancel_alarm", "get_alarm", "set_alarm"]

EVERY_S_MIN = 0.001


def set_alarm(
    name: str, after_s: float | None = None, *, at: datetime | None = None, every_s: float | None = None
) -> None:
    """Schedule ``Alarm(name)`` for the running server's ``handle_info``, on whichever node the server runs by then.

    A sleeping worker of ``Workers`` is started for its alarm, at most 5 s late. If the handler raises, or the server
    exits before it returns, the alarm rings again. An alarm replaces an earlier one of the same name. In ``init`` it
    does not move an alarm that is due or being retried, or, unless ``at`` is given, one that repeats with the same
    ``every_s``.

    Args:
        after_s: seconds until the alarm first rings. If negative, the alarm rings at once.
        at: the first time, as an aware datetime. If it is in the past, a repeating alarm starts with its next scheduled
            time, and any other alarm rings at once.
        every_s: repeat with this period until cancelled, by default starting after one period. Missed times ring only
            once. A period of whole days keeps the local time of ``at`` across daylight saving time.
    Raises:
        ConfigError: no time is given, or both ``after_s`` and ``at``, or one is invalid. The alarm stays as it was.
        CommitTooLarge: the alarms alone would exceed the limit of a state. This one is not set.
    """
    alarms, clock = own_state("set_alarm()").feature(Alarms), wall_clock()
    _check_time(after_s, at, every_s)
    every_ms = None if every_s is None else round(min(every_s, DELAY_S_MAX) * 1000)
    if at is None:
        wake_ms = clock.unix_ms_after((every_ms or 0) / 1000 if after_s is None else after_s)
        schedule = None if every_ms is None else Schedule(every_ms, wake_ms)
    else:
        schedule = None if every_ms is None else Schedule.starting(at, every_ms)
        wake_ms = max(0, unix_ms_of(at)) if schedule is None else schedule.next_after(clock.unix_ms())
        wake_ms = min(wake_ms, clock.unix_ms_after(DELAY_S_MAX))
    alarms.arm(name, wake_ms, schedule, is_relative=at is None)


def cancel_alarm(name: str) -> None:
    """Cancel an alarm of the running server, if it is set. A repeating alarm stops repeating."""
    own_state("cancel_alarm()").feature(Alarms).cancel(name)


def get_alarm(name: str) -> datetime | None:
    """Return when an alarm of the running server rings next, in UTC; None if it is not set.

    In the alarm's own handler, the result is the time after the current ring.
    """
    wake_ms = own_state("get_alarm()").feature(Alarms).next_ms(name)
    return None if wake_ms is None else time_of(wake_ms)


def _check_time(after_s: Any, at: Any, every_s: Any) -> None:
    if after_s is not None and at is not None:
        raise ConfigError("an alarm rings after_s= or at=, not both")
    if not _is_number(after_s) and (after_s is not None or (at is None and every_s is None)):
        hint = ": write at=..." if isinstance(after_s, datetime) else ""
        raise ConfigError(f"an alarm rings after a number of seconds, not {after_s!r}{hint}")
    if at is not None and (not isinstance(at, datetime) or at.utcoffset() is None):
        raise ConfigError(
            f'at= is a datetime with a time zone, such as zc.now(zoneinfo.ZoneInfo("Europe/Berlin")), not {at!r}'
        )
    if every_s is not None and not (_is_number(every_s) and every_s >= EVERY_S_MIN):
        raise ConfigError(f"every_s= is a number of seconds of at least {EVERY_S_MIN}, not {every_s!r}")


def _is_number(value: Any) -> bool:
    return not math.isnan(value) if isinstance(value, float) else isinstance(value, int) and not isinstance(value, bool)
