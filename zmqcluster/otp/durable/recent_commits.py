"""RecentCommits: how long the last transactions of a node took, for the dashboard."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

__all__ = ["CommitSummary", "RecentCommits"]

COMMITS_MAX = 200
SPAN_S = 60.0


class CommitSummary(NamedTuple):
    """The times are None without a recent commit."""

    changes_per_s: float
    median_s: float | None
    slowest_s: float | None


class RecentCommits:
    """The last COMMITS_MAX transactions; those older than SPAN_S do not count."""

    def __init__(self) -> None:
        self._commits: deque[tuple[float, float, int]] = deque(maxlen=COMMITS_MAX)

    def add(self, began_s: float, ended_s: float, changes_count: int) -> None:
        self._commits.append((began_s, ended_s, changes_count))

    def summary(self, now_s: float) -> CommitSummary:
        recent = [commit for commit in self._commits if now_s - commit[1] < SPAN_S]
        if not recent:
            return CommitSummary(0.0, None, None)
        times_s = sorted(ended_s - began_s for began_s, ended_s, _ in recent)
        span_s = now_s - recent[0][0] if len(recent) == COMMITS_MAX else SPAN_S
        changes_count = sum(count for _, _, count in recent)
        return CommitSummary(changes_count / max(span_s, 0.001), times_s[len(times_s) // 2], times_s[-1])
