"""Histogram of the event loop's lag: how late it ran the ticks of the node."""

from bisect import bisect_left

LAGS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)  # limits of the buckets; the last has none
LATE_S = 0.1


class LoopLag:
    """Lags since the start of the node.

    Args:
        tick_s: the time between two ticks of a loop that is never late.
        now_s: the time of the first tick.
    """

    __slots__ = ("_due_s", "_late_s", "_late_until_s", "_tick_s", "counts", "total_s")

    def __init__(self, tick_s: float, now_s: float) -> None:
        self.counts = [0] * (len(LAGS_S) + 1)
        self.total_s = 0.0
        self._tick_s = tick_s
        self._due_s = now_s + tick_s
        self._late_s = self._late_until_s = 0.0  # the last tick that was late by more than LATE_S

    def ticked(self, now_s: float, delay_s: float | None = None) -> None:
        """Record a tick. The next one is due after ``delay_s``, by default a whole interval."""
        lag_s = now_s - self._due_s
        self._due_s = now_s + (delay_s or self._tick_s)
        self.counts[bisect_left(LAGS_S, lag_s)] += 1
        if lag_s > 0:
            self.total_s += lag_s
        if lag_s > LATE_S:
            self._late_s, self._late_until_s = lag_s, now_s

    def rest(self, rest_s: float) -> None:
        """Record that the next tick is postponed by ``rest_s``."""
        self._due_s += rest_s

    def wake(self, now_s: float) -> None:
        """Record that a rest has ended early."""
        self._due_s = now_s + self._tick_s

    def was_blocked(self, now_s: float, limit_s: float) -> bool:
        """Whether the event loop was blocked for longer than ``limit_s``, and resumed less than ``limit_s`` ago."""
        if now_s - self._due_s > limit_s:
            return True
        return self._late_s > limit_s and now_s - self._late_until_s < limit_s

    def blocked_s(self, now_s: float) -> float:
        """Return how late the next tick is; 0 while it is not due."""
        return max(0.0, now_s - self._due_s)
