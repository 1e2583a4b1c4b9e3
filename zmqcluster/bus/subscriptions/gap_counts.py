"""``GapCounts``: the gaps that one subscription has had, by their cause, for tools/monitoring/traffic."""

from __future__ import annotations

from zmqcluster.core import Gap

__all__ = ["GapCounts", "GapsOfCause"]

SAME_GAP_S = 1.0  # a full backlog drops one message at a time; a pause of this length ends its gap


class GapsOfCause:
    """``lost_count`` are the messages that are known to be lost. ``publisher`` and ``last_s`` are of the latest gap."""

    def __init__(self) -> None:
        self.count = 0
        self.unknown_count = 0  # the gaps whose size is unknown
        self.lost_count = 0
        self.publisher: str | None = None
        self.last_s = float("-inf")


class GapCounts:
    """The node's loop writes it, and any thread may read a copy of ``by_cause``. Times are of the node's clock."""

    def __init__(self) -> None:
        self.by_cause: dict[str, GapsOfCause] = {}

    def add(self, gap: Gap, now_s: float) -> None:
        """Count messages that did not arrive."""
        gaps = self._of(gap.cause)
        gaps.count += 1
        gaps.unknown_count += gap.count == 0
        gaps.lost_count += gap.count
        gaps.publisher = gap.publisher
        gaps.last_s = now_s

    def add_dropped(self, count: int, now_s: float) -> None:
        """Count messages for which the backlog had no room."""
        gaps = self._of("slow")
        gaps.count += now_s - gaps.last_s >= SAME_GAP_S
        gaps.lost_count += count
        gaps.publisher = None
        gaps.last_s = now_s

    def _of(self, cause: str) -> GapsOfCause:
        if cause not in self.by_cause:
            self.by_cause[cause] = GapsOfCause()
        return self.by_cause[cause]
