"""What another process of this machine uses, in all of its threads. Needs Linux."""

from __future__ import annotations

import os
import time
from pathlib import Path


def cpu_time_s(pid: int) -> float:
    return time.clock_gettime(~pid << 3 | 2)  # as clock_getcpuclockid, which Python lacks


def wakeups_count(pid: int) -> int:
    """Return how often its present threads have gone to sleep, which hardly depends on the machine's load."""
    return sum(_field(each / "status", "voluntary_ctxt_switches") for each in Path(f"/proc/{pid}/task").iterdir())


def memory_bytes(pid: int) -> int:
    """Return its proportional set size, in which a page that several processes share counts in part."""
    return _field(Path(f"/proc/{pid}/smaps_rollup"), "Pss") * 1024


def private_bytes(pid: int) -> int:
    """Return its anonymous resident memory, which does not depend on how many processes share its libraries."""
    return _field(Path(f"/proc/{pid}/status"), "RssAnon") * 1024


def descriptors_count(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


def _field(path: Path, name: str) -> int:
    (line,) = (each for each in path.read_text().splitlines() if each.startswith(f"{name}:"))
    return int(line.split()[1])
