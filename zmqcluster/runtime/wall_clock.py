"""The wall clock of a node, by which alarms, letters and jobs are due. It follows virtual time in tests."""

import asyncio
import time
from contextlib import suppress
from datetime import UTC, datetime, tzinfo

from zmqcluster.core import Scheduler, current_scheduler
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.support.node_local import NodeKey

CLOCK: NodeKey[WallClock] = NodeKey("runtime.wall_clock")
DELAY_S_MAX = 100 * 365 * 86_400.0  # so that a store can save the time


class WallClock:
    """``offset_s`` is how far this node's clock is ahead of virtual time. A real node ignores it."""

    __slots__ = ("_is_virtual", "_loop_s", "offset_s")

    def __init__(self, scheduler: Scheduler) -> None:
        self._loop_s = scheduler.loop.time
        self._is_virtual = scheduler.virtual
        self.offset_s = 0.0

    def set_ahead(self, offset_s: float) -> None:
        """Let the clock of a simulated node jump to ``offset_s`` after virtual time."""
        self.offset_s = offset_s

    def epoch_s(self) -> float:
        """Return the Unix time at which the clock of the event loop was 0.

        It changes when the wall clock is set, and when the host is suspended, which stops the loop's clock.
        """
        return self.offset_s if self._is_virtual else time.time() - self._loop_s()

    def unix_ms(self) -> int:
        return int((self.epoch_s() + self._loop_s() if self._is_virtual else time.time()) * 1000)

    def unix_ms_after(self, delay_s: float) -> int:
        """Return the time after ``delay_s``, which counts as 0 to DELAY_S_MAX."""
        return self.unix_ms() + int(min(max(delay_s, 0.0), DELAY_S_MAX) * 1000)


def wall_clock() -> WallClock:
    """Return the clock of the running node."""
    scheduler = current_scheduler()
    return scheduler.node_local.get(CLOCK) or scheduler.node_local.setdefault(CLOCK, WallClock(scheduler))


def now(tz: tzinfo = UTC) -> datetime:
    """Return the current time by the clock that alarms use.

    This equals ``datetime.now(tz)``, except in the virtual time of tests, which begins on 1 January 1970 at 0:00 UTC.

    Args:
        tz: The time zone of the result. Defaults to UTC.
    Raises:
        ConfigError: ``tz`` is not a time zone.
    """
    if not isinstance(tz, tzinfo):
        raise ConfigError(f'now() takes a time zone, such as zoneinfo.ZoneInfo("Europe/Berlin"), not {tz!r}')
    loop = asyncio._get_running_loop()
    if loop is not None and getattr(loop, "is_virtual", False):
        with suppress(UsageError):  # the caller is on no node
            return datetime.fromtimestamp(wall_clock().epoch_s() + loop.time(), tz)
        return datetime.fromtimestamp(loop.time(), tz)
    return datetime.now(tz)
