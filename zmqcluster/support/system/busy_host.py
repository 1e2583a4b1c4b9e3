"""CPU load of this host: warns if other programs use so much that a measurement is distorted."""

import os
import time
from pathlib import Path

BUSY_SHARE = 0.2  # of all cores
SAMPLE_S = 0.25
CPU_TIMES = Path("/proc/stat")


def busy_host_warning() -> str | None:
    """Return a warning if the host is busy. Call this while none of the measured programs runs."""
    share = _used_share()
    if share < BUSY_SHARE:
        return None
    return f"the host is busy: other programs use {min(share, 1):.0%} of its CPU time, which distorts the figures"


def _used_share() -> float:
    if not CPU_TIMES.exists():  # the load average is the second choice, because it includes the last measurement
        return os.getloadavg()[0] / (os.cpu_count() or 1)
    used_before, all_before = _ticks()
    time.sleep(SAMPLE_S)
    used_after, all_after = _ticks()
    return (used_after - used_before) / max(1, all_after - all_before)


def _ticks() -> tuple[int, int]:
    """Return the time that all cores have worked since the boot, and their whole time."""
    user, nice, system, idle, iowait, irq, softirq, steal = map(int, CPU_TIMES.read_bytes().split()[1:9])
    used = user + nice + system + irq + softirq + steal
    return used, used + idle + iowait
