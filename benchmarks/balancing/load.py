"""The load of both contenders: the same seeded Poisson arrivals of short and long requests.

The *wait* of a request lasts from its planned arrival to the start of its function, by the clock of the host.
"""

from __future__ import annotations

import os
import random
import statistics
import time
from typing import NamedTuple

from benchmarks.harness.contender import Figures, percentile

SERVERS_COUNT = 3
CALLERS_COUNT = 3
UTILISATION = 0.7
TEN_DURATIONS_S = [0.02] * 9 + [1.0]


class Arrival(NamedTuple):
    due_s: float
    caller: int
    work_s: float


def arrivals() -> list[Arrival]:
    """Return those of about 22 s from now, in their order."""
    draw = random.Random(0)
    durations_s = TEN_DURATIONS_S * (1 if os.environ.get("BENCH_QUICK") == "1" else 40)
    span_s = sum(durations_s) / (SERVERS_COUNT * UTILISATION)
    now_s = time.monotonic()
    return sorted(Arrival(now_s + draw.uniform(0, span_s), draw.randrange(CALLERS_COUNT), each) for each in durations_s)


def work(due_s: float, work_s: float) -> float:
    """The served function. It returns the wait."""
    wait_s = time.monotonic() - due_s
    time.sleep(work_s)
    return wait_s


def figures(waits_s: list[float]) -> Figures:
    return {
        "balancing.wait_mean_ms": statistics.mean(waits_s) * 1e3,
        "balancing.wait_p99_ms": percentile(waits_s, 99) * 1e3,
    }
