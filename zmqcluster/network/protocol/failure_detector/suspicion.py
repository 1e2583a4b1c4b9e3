"""Suspicion of a peer, and its timeout.

The more helpers confirm a suspicion, the shorter it lasts:

    timeout = max - (max - min) × log(c + 1) / log(k + 1)         c of k helpers have confirmed
      c = 0     max ────────────────────────────┐
      c = 1          ───────────────────┐       │                 the first confirmation shortens it most
      c = k     min ───────────┐        │       │
    suspected ─────────────────┴────────┴───────┴──> down

Invariant: the timeout lies between min and max. Without a helper (k = 0) it is min.
Source: Lifeguard (arXiv 1707.00788), memberlist suspicion.go.
"""

from collections.abc import Callable, Iterable
from math import log


def suspicion_timeout_ms(confirmations: int, needed: int, *, min_ms: int, max_ms: int) -> int:
    """Return how long a suspicion lasts after ``confirmations`` of the ``needed``. This node's own does not count."""
    if needed <= 0 or confirmations >= needed:
        return min_ms
    share = log(confirmations + 1) / log(needed + 1)
    return max(min_ms, round(max_ms - (max_ms - min_ms) * share))


class Suspicion:
    """The suspicion of one peer, and the last answer of each helper.

        helper ──> when it reported a heartbeat that was new to us | None: it suspects the peer too | absent: no answer

    Args:
        helpers: the nodes that are asked.
        number: the last heartbeat of the peer that this node received.
        fresh_ms: how long a report that the peer is alive stays valid.
    """

    def __init__(self, helpers: Iterable[str], number: int, fresh_ms: int) -> None:
        self.helpers = tuple(helpers)
        self.number = number  # the last heartbeat that any node is known to have received
        self.next_probe_ms = 0
        self._fresh_ms = fresh_ms
        self._alive_ms: dict[str, int | None] = {}

    def on_probed(self, now_ms: int, interval_ms: int) -> None:
        self.next_probe_ms = now_ms + interval_ms

    def on_alive(self, helper: str, number: int, now_ms: int) -> None:
        """Record that ``helper`` received the heartbeat ``number``. A stale one has no effect."""
        if helper in self.helpers and number > self.number:
            self.number = number
            self._alive_ms[helper] = now_ms

    def on_suspect(self, helper: str) -> None:
        """Record that ``helper`` suspects the peer too."""
        if helper in self.helpers:
            self._alive_ms[helper] = None

    def heard_by(self, now_ms: int) -> tuple[str, ...]:
        """Return the helpers that heard the peer within ``fresh_ms``."""
        return tuple(
            helper for helper, at_ms in self._alive_ms.items() if at_ms is not None and now_ms - at_ms <= self._fresh_ms
        )

    def timeout_ms(self, now_ms: int, is_reliable: Callable[[str], bool], *, min_ms: int, max_ms: int) -> int:
        """Return how long this suspicion lasts, given the answers so far.

        Args:
            is_reliable: whether a helper counts; one that is suspected or stalled itself does not.
        """
        if self.heard_by(now_ms):
            return max_ms
        reliable = [helper for helper in self.helpers if is_reliable(helper)]
        confirmations = sum(self._alive_ms.get(helper, 0) is None for helper in reliable)
        return suspicion_timeout_ms(confirmations, len(reliable), min_ms=min_ms, max_ms=max_ms)
