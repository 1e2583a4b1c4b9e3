"""Size of a request that loads states. Commits wait for it, so it must not take long on a store that is slow per row.

A request may take twice as long as the quickest one, which stands for the latency, plus ROWS_S. Only one that takes
over twice as long makes the next ones smaller, so a store that is only far away gets full batches. At the smallest
size the latency is measured again.
"""

from __future__ import annotations

import math

__all__ = ["LoadBatches"]

COUNT_MIN = 16
ROWS_S = 0.1


class LoadBatches:
    """``count`` is the number of states for the next request."""

    def __init__(self, count_max: int) -> None:
        self.count = self._count_max = count_max
        self._quickest_s = math.inf

    def on_loaded(self, count: int, took_s: float) -> None:
        self._quickest_s = took_s if self.count == COUNT_MIN else min(self._quickest_s, took_s)
        fitting = count * (2 * self._quickest_s + ROWS_S) / took_s if took_s else math.inf
        at_least = COUNT_MIN if took_s > 2 * self._quickest_s else self.count
        self.count = int(min(max(fitting, at_least), self._count_max))
