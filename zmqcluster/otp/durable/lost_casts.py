"""Lost casts: those that no durable server has handled, or none has confirmed. They are counted and logged."""

from __future__ import annotations

import logging
from collections import Counter

from zmqcluster import _core
from zmqcluster.runtime.node_log import RateLimit

__all__ = ["LostCasts", "lost_casts"]

log = logging.getLogger("zmqcluster.durable")

LOST = "durable.lost_casts"  # key in ``node_local``
SUM_S = 5.0  # between two lines with the sum of those that had none of their own


def lost_casts() -> LostCasts:
    """Return those of the running node."""
    lost: LostCasts = _core.current_scheduler().node_local.setdefault(LOST, LostCasts())
    return lost


class LostCasts:
    """Each server and reason has a line once a minute; the others are summed up by kind."""

    def __init__(self) -> None:
        self._logged = RateLimit()
        self._unlogged: Counter[str] = Counter()

    def report(self, kind: str, name: str, count: int, why: str, *, is_certain: bool = True) -> None:
        """Count the casts in the metric of dropped messages, and log them."""
        loop = _core.current_scheduler().loop
        _core.count_dropped(count)
        if self._logged.allows((kind, name, why), int(loop.time() * 1000)):
            log.warning("%d casts to %s %r %s: %s", count, kind, name, "are lost" if is_certain else "may be lost", why)
            return
        if not self._unlogged and not loop.is_closed():
            loop.call_later(SUM_S, self.log_sums)
        self._unlogged[kind] += count

    def log_sums(self) -> None:
        """Also called when the node stops."""
        unlogged, self._unlogged = self._unlogged, Counter()
        for kind, count in unlogged.items():
            log.warning("%d more casts to %s are lost, or may be", count, kind)
