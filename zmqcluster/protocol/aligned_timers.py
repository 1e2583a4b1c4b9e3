"""Timer coalescing: periodic timers fire at multiples of their interval on the wall clock, as heartbeats do.

Most of an idle node's CPU time is the cost of waking up with cold caches. Timers that fire together share one wakeup.
"""

from __future__ import annotations

__all__ = ["until_multiple"]

EARLY = 0.05  # a timer that fires early by this part of its interval does not fire again for the same multiple


def until_multiple(now: float, interval: float) -> float:
    """Return the time from ``now`` to the next multiple of ``interval``, in the unit of both."""
    left = interval - now % interval
    return left if left > EARLY * interval else left + interval
