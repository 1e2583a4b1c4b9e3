"""SweepTime: a reading of the clock by which the rows of a kind expire. sweep_record.py advances that clock.

Its *running time* is a sum of disjoint intervals of monotonic clocks, so it is never fast, whatever the wall clocks
show. *Downtime*, in which no node ran the kind, can only be taken from wall clocks, and is counted separately.
"""

from __future__ import annotations

import asyncio
import math
from typing import NamedTuple

__all__ = ["Mark", "SweepTime"]

Mark = list[int]  # a stored moment: the first three fields of a SweepTime


class SweepTime(NamedTuple):
    """``clock`` tells the clocks of two stores apart. ``read_s`` is the time of the event loop at the reading."""

    clock: int
    running_ms: int
    down_ms: int
    read_s: float

    def mark(self) -> Mark:
        """Return the present moment. The stored clock cannot be ahead of it."""
        since_s = asyncio.get_running_loop().time() - self.read_s
        return [self.clock, self.running_ms + math.ceil(since_s * 1000), self.down_ms]

    def knows(self, mark: Mark) -> bool:
        """Whether the mark is of this clock. An imported state may have one of another store."""
        return mark[0] == self.clock

    def running_s_since(self, mark: Mark) -> float:
        """Return how much time has certainly passed since a mark of this clock."""
        return (self.running_ms - mark[1]) / 1000

    def elapsed_s_since(self, mark: Mark) -> float:
        """As ``running_s_since``, with downtime. It is too high if all nodes have restarted with a wrong clock."""
        return self.running_s_since(mark) + (self.down_ms - mark[2]) / 1000
