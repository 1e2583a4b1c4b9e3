"""``ConsumerWindow``: how many messages with ``wait=True`` a consumer without ``backlog_max`` holds.

The window covers ``WORK_S`` of work and one round trip. So slow tasks stay with their publisher, which can give them to
whoever becomes free, and a consumer of quick tasks never waits for the next one.
"""

WORK_S = 0.25
COUNT_MIN = 2  # one that is being handled, and the next
GROWTH = 4  # messages of the window for each that was handled: a quick first task says little about the others


class ConsumerWindow:
    """The pace of one consumer. Only the time for which it was busy counts, so a window that is too small grows."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._total_count = 0
        self._total_s = 0.0
        self._recent_count = self._recent_s = 0.0

    def on_progress(self, handled_count: int, busy_s: float) -> None:
        """Both are totals."""
        if handled_count <= self._total_count:
            return
        weight = min(1.0, WORK_S / self._recent_s) if self._recent_s else 1.0
        self._recent_count = weight * self._recent_count + handled_count - self._total_count
        self._recent_s = weight * self._recent_s + busy_s - self._total_s
        self._total_count, self._total_s = handled_count, busy_s

    def count_for(self, round_trip_s: float, publishers_count: int) -> int:
        """Return the window of one of the publishers that share the consumer."""
        count = float(min(self._count_max, GROWTH * self._total_count))
        if self._recent_s > 0:
            count = min(count, (WORK_S + round_trip_s) * self._recent_count / self._recent_s)
        return max(COUNT_MIN, int(count) // publishers_count)
