"""``Waiters``: detection of a cycle of publishers with ``wait=True``, by path pushing.

    script ──Stalled(script)──> worker ──Stalled(script, worker)──> script, which finds its own name

A node whose publisher makes no progress tells the awaited subscriptions so, and names itself and all nodes that wait
for it. A consumer that finds its own node among the names is part of a cycle, which its small window may have blocked.
The consumer then takes as much as an ordinary subscription. If that does not help, the names travel on to the next
consumer of the cycle. No window grows in a chain, however slow its last stage is.

Source: R. Obermarck, Distributed Deadlock Detection Algorithm, 1982.
"""

from __future__ import annotations

__all__ = ["REPEAT_S", "Waiters"]

REPEAT_S = 0.9  # a stalled publisher repeats its notice at each review, which comes at least once a second
VALID_S = 3.0  # so that waits at different times do not add up to a cycle
NAMES_MAX = 100  # a notice must be short, and one name of a cycle is enough


class Waiters:
    """The nodes that wait for ``node``, directly or through others."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._notices: dict[str, tuple[float, tuple[str, ...]]] = {}  # by sender, the time and the names; oldest first

    def on_stalled(self, sender: str, names: tuple[str, ...], now_s: float) -> None:
        self._notices.pop(sender, None)
        self._expire(now_s)
        self._notices[sender] = now_s, names

    def names(self, now_s: float) -> tuple[str, ...]:
        """Return the names for a notice of this node."""
        self._expire(now_s)
        others = {name for _, names in self._notices.values() for name in names} - {self._node}
        return self._node, *sorted(others)[: NAMES_MAX - 1]

    def _expire(self, now_s: float) -> None:
        while self._notices and self._notices[oldest := next(iter(self._notices))][0] < now_s - VALID_S:
            del self._notices[oldest]
