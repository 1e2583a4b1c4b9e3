"""Timer coalescing: periodic timers fire at multiples of their interval on the wall clock, as heartbeats do.

Most of an idle node's CPU time is the cost of waking up with cold caches. Timers that fire together share one wakeup.
"""

SHORTEST = 0.25  # part of the interval; a timer that fires early, or very late, skips the next multiple


def until_multiple(now: float, interval: float) -> float:
    """Return the time from ``now`` to the next multiple of ``interval``, in the unit of both."""
    left = interval - now % interval
    return left if left > SHORTEST * interval else left + interval
