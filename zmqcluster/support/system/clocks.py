"""The clocks of the system. Compiled code reads the same ones: see ``c_library.pxd``.

                       while the host sleeps    Linux              macOS
    monotonic clock    it stands still          CLOCK_MONOTONIC    CLOCK_UPTIME_RAW       that of ``time.monotonic``
    lease clock        it counts                CLOCK_BOOTTIME     CLOCK_MONOTONIC_RAW

The CLOCK_MONOTONIC of macOS is neither: it counts during a sleep, and its rate is adjusted.
"""

import sys
import time
from time import clock_gettime

HAS_CPU_CLOCKS = hasattr(time, "pthread_getcpuclockid")

MONOTONIC_CLOCK: int = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)
if hasattr(time, "CLOCK_UPTIME_RAW"):
    LEASE_CLOCK = time.CLOCK_MONOTONIC_RAW
else:
    LEASE_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def real_monotonic_s() -> float:
    """Read the monotonic clock. freezegun replaces ``time.monotonic``, also in the modules that have imported it."""
    return clock_gettime(MONOTONIC_CLOCK)


def lease_clock_ms() -> int:
    return time.clock_gettime_ns(LEASE_CLOCK) // 1_000_000


def host_suspended_s() -> float:
    """Return for how long this host has slept since it was booted."""
    return clock_gettime(LEASE_CLOCK) - clock_gettime(MONOTONIC_CLOCK)


def cpu_clock_of(thread: int) -> int | None:
    """Return the clock of the CPU time of a running thread, which other threads can read too; None if there is none."""
    if sys.platform != "darwin" and HAS_CPU_CLOCKS:
        return time.pthread_getcpuclockid(thread)
    return None
