"""Lost casts: those that no durable server has handled, or none has confirmed. They are counted and logged."""

from __future__ import annotations

import logging

from zmqcluster import _core
from zmqcluster.runtime.node_log import RateLimit

__all__ = ["report_lost_casts"]

log = logging.getLogger("zmqcluster.durable")

LOGGED = "durable.lost_casts"  # key in ``node_local``


def report_lost_casts(kind: str, name: str, count: int, why: str, *, is_certain: bool = True) -> None:
    """Count the casts in the metric of dropped messages. Log them, once a minute for each server and reason."""
    scheduler = _core.current_scheduler()
    _core.count_dropped(count)
    logged: RateLimit = scheduler.node_local.setdefault(LOGGED, RateLimit())
    if logged.allows((kind, name, why), int(scheduler.loop.time() * 1000)):
        log.warning("%d casts to %s %r %s: %s", count, kind, name, "are lost" if is_certain else "may be lost", why)
