"""Load shedding: limits the requests that wait for a child to start while states are being loaded."""

from collections import Counter
from collections.abc import Callable
from typing import Protocol

LATE_MAX = 5_000  # limit while the store is slow; a request takes about 2 KB, and its worker 4 KB once it starts
WAITING_MAX = 25_000  # limit while the store answers in time
RECOUNT_MS = 100  # minimum time between two recounts, which remove the children that have started


class StateLoads(Protocol):
    """The loads of durable states on this node."""

    @property
    def has_loads(self) -> bool:
        """Whether any state is being loaded."""
        ...

    @property
    def is_late(self) -> bool:
        """Whether the store is slow to answer."""
        ...


class WaitingStarts:
    """Counts requests by child. Finished ones are removed lazily, which adds no cost to a start.

    Args:
        is_starting: whether the child with this id has been requested, and does not run yet.
    """

    def __init__(self, is_starting: Callable[[str], bool]) -> None:
        self.count = 0
        self._is_starting = is_starting
        self._counts: Counter[str] = Counter()
        self._recount_ms = 0

    def admit(self, child_id: str, loads: StateLoads, now_ms: int) -> bool:
        """Count a request; False if there is no room for it."""
        if not loads.has_loads:
            self._counts.clear()
            self.count = 0
            return True
        count_max = LATE_MAX if loads.is_late else WAITING_MAX
        if self.count >= count_max and now_ms >= self._recount_ms:
            self._counts = Counter({each: count for each, count in self._counts.items() if self._is_starting(each)})
            self.count, self._recount_ms = self._counts.total(), now_ms + RECOUNT_MS
        if self.count >= count_max:
            return False
        self._counts[child_id] += 1
        self.count += 1
        return True
