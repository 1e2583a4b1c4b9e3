"""Estimates from the starts that have completed lately. They err on the short side, like the service time of a handler.

Starts run side by side, so a long one may have waited for others, or be slow by itself. The quickest start tells
which. It is measured again when a start has run alone, or when the number of running starts makes no difference.
"""

from __future__ import annotations

import math
from collections import deque

__all__ = ["StartTimes"]

SAMPLES_COUNT = 4
WAITING_FACTOR = 2.5  # of the quickest start; one that has just missed a batch of the store takes twice as long
ALONE_MAX = 4  # starts that may run beside one that counts as alone
CROWD_MIN, CROWD_FACTOR, SAME_SHARE = 8, 3, 0.1  # the same time within a tenth, with three times as many starts


class StartTimes:
    """The attributes are those of the last ``update``.

    Attributes:
        service_s: how long a start takes that waits for no other.
        took_s: how long the recent ones have run.
        waited_s: by how much they took longer than ``service_s``, with the time for which they were held.
        interval_s: between two completions.
    """

    def __init__(self) -> None:
        self.service_s = self.took_s = self.waited_s = self.interval_s = 0.0
        self._samples: deque[tuple[float, float, int]] = deque(maxlen=SAMPLES_COUNT)
        self._quickest_s = math.inf
        self._compared = 0.0, 0  # a ``took_s``, and the starts that shared that time

    @property
    def has_samples(self) -> bool:
        return bool(self._samples)

    @property
    def shows_waiting(self) -> bool:
        """Whether the recent starts have waited for each other."""
        return len(self._samples) == SAMPLES_COUNT and self.took_s > WAITING_FACTOR * self.service_s

    def add(self, took_s: float, held_s: float, shared_count: int, running_count: int) -> None:
        """A start has completed. ``shared_count`` have done so in its time, and ``running_count`` still run."""
        self._samples.append((took_s, held_s, shared_count))
        if took_s < self._quickest_s or (shared_count == 1 and running_count <= ALONE_MAX):
            self._quickest_s = took_s

    def update(self) -> bool:
        """Return True if what seemed to be waiting has turned out to be the time that each start takes."""
        took_s, _, count = min(self._samples)
        before_s, before_count = self._compared
        fewer, more = sorted((count, before_count))
        is_own_time = False
        if abs(took_s - before_s) >= SAME_SHARE * before_s:
            self._compared = took_s, count
        elif more >= max(CROWD_MIN, CROWD_FACTOR * fewer) and took_s > 2 * self._quickest_s:
            self._quickest_s, is_own_time = took_s, True
        self.service_s, self.took_s = min(self._quickest_s, took_s), took_s
        self.waited_s = min(each_s + held_s for each_s, held_s, _ in self._samples) - self.service_s
        self.interval_s = min(each_s / count for each_s, _, count in self._samples)
        return is_own_time
