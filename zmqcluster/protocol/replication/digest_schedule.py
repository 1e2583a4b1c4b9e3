"""When a replica publishes its digest: at each interval in a small cluster, with exponential backoff in a large one.

    intervals since the last change    0  1  2  3  4  5  6  7  8 ... 16 ...
    digest                                x  x     x           x      x         then one in ``intervals_max``

``intervals_max`` grows with the number of nodes, so each of them receives the same number of digests in any cluster.
A cluster supervisor takes only its intervals from here: its replicas publish in turn, see its ``digest_exchange``.
"""

from __future__ import annotations

from collections.abc import Collection

from zmqcluster.protocol.aligned_timers import until_multiple

__all__ = ["DigestSchedule"]

BACKOFF = frozenset((1, 2, 4, 8, 16))


class DigestSchedule:
    """The schedule of one replica. Its driver sets the attributes.

    Attributes:
        intervals_max: the most intervals between two digests, of this replica and of the others.
        unheard: peers whose gossip does not arrive, so there is no point in waiting that long for their digests.
    """

    def __init__(self) -> None:
        self.intervals_max = 1
        self.unheard: Collection[str] = ()
        self._digest: object = None
        self._unchanged = self._unsent = 0  # intervals

    def interval_end_ms(self, now_ms: int, interval_ms: int) -> int:
        """Return when the interval that begins now ends. In a large cluster, those of all replicas end together."""
        return now_ms + (interval_ms if self.intervals_max == 1 else int(until_multiple(now_ms, interval_ms)))

    def is_due(self, digest: object) -> bool:
        """Count an interval at whose end the replica has ``digest``; return whether to publish it."""
        self._unchanged = self._unchanged + 1 if digest == self._digest else 0
        self._digest = digest
        self._unsent += 1
        if self._unsent < self.intervals_max and self._unchanged not in BACKOFF:
            return False
        self._unsent = 0
        return True
