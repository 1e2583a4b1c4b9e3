"""Rate limiter: a sliding window, which is the guarantee, and an even pace (GCRA), which keeps bursts small.

A grant is *unspent* until the limit knows that its try has begun, and counts for a whole period from then. So no window
has more than the rate of grants, or of tries, however late a grant arrives, and no two clocks are compared.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil

__all__ = ["RateWindow"]

BUCKETS_COUNT = 100  # of a period
BURST_SHARE = 0.05  # of a period's grants may be made at once
ROUNDING = 1e-9  # of a sum of costs


class RateWindow:
    """A view of two saved lists: ``spent`` has ``[Unix time in ms, cost]``, ``paced`` the time of the next grant."""

    def __init__(self, rate: Sequence[float], spent: list[list[float]], paced: list[float]) -> None:
        self._count, self.period_ms = rate[0], rate[1] * 1000
        self._spent, self._paced = spent, paced
        self.burst_ms = self.period_ms * BURST_SHARE

    def interval_ms(self, cost: float) -> float:
        return min(cost / self._count, 1) * self.period_ms

    def due_ms(self, cost: float, unspent: float, now_ms: int) -> float | None:
        """Return when a grant may be made; None if others must be spent first. One above the rate goes alone."""
        self._expire(now_ms)
        due_ms = self._paced[0] - self.burst_ms
        excess = unspent + sum(each[1] for each in self._spent) + min(cost, self._count) - self._count * (1 + ROUNDING)
        for time_ms, spent_cost in self._spent:
            if excess <= 0:
                break
            excess, due_ms = excess - spent_cost, max(due_ms, time_ms + self.period_ms)
        return due_ms if excess <= 0 else None

    def on_granted(self, cost: float, now_ms: int) -> None:
        self._paced[0] = max(self._paced[0], now_ms) + self.interval_ms(cost)

    def on_unused(self, cost: float) -> None:
        self._paced[0] -= self.interval_ms(cost)

    def on_spent(self, cost: float, now_ms: int) -> None:
        """A bucket has the time of its last entry."""
        self._expire(now_ms)
        spent, bucket_ms = self._spent, ceil(self.period_ms / BUCKETS_COUNT)
        if spent and spent[-1][0] // bucket_ms == (now_ms + 1) // bucket_ms:
            cost += spent.pop()[1]
        spent.append([now_ms + 1, cost])

    def _expire(self, now_ms: int) -> None:
        """Times in the future are those of a clock that was ahead."""
        spent = self._spent
        while spent and spent[0][0] + self.period_ms <= now_ms:
            del spent[0]
        if spent and spent[-1][0] > now_ms + 1:
            spent[:] = [[min(time_ms, now_ms + 1), cost] for time_ms, cost in spent]
        self._paced[0] = min(self._paced[0], now_ms + self.period_ms + self.burst_ms)
