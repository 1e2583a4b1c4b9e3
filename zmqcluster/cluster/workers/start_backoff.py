"""Backoff of the scans for workers that fail to start, as when ``init`` raises.

Such a worker commits nothing, so each node counts in its memory. Calls and letters have no backoff: an inbox that
stays full refuses its senders.
"""

from __future__ import annotations

from collections.abc import Callable

from zmqcluster.otp.durable.agenda import BACKOFF_MS_MAX, backoff_ms

__all__ = ["StartBackoff"]

FAILING_MAX = 100_000  # further workers are tried at each scan


class StartBackoff:
    """The failed starts of one kind on one node. ``now_s`` is a monotonic clock."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._failures: dict[str, tuple[int, float]] = {}  # by key: their number, and the end of the pause

    def allows(self, key: str) -> bool:
        return key not in self._failures or self._failures[key][1] <= self._now_s()

    def on_failed(self, key: str) -> None:
        if key in self._failures or len(self._failures) < FAILING_MAX:
            count = self._failures.get(key, (0, 0.0))[0] + 1
            self._failures[key] = count, self._now_s() + backoff_ms(count) / 1000

    def on_started(self, key: str) -> None:
        self._failures.pop(key, None)

    def prune(self, is_running: Callable[[str], object]) -> None:
        """Drop the workers that a call has started, and those that are no longer tried."""
        oldest_s = self._now_s() - BACKOFF_MS_MAX / 1000
        self._failures = {
            key: failure for key, failure in self._failures.items() if failure[1] > oldest_s and not is_running(key)
        }

    def clear(self) -> None:
        self._failures.clear()
