"""Lost casts: those that no durable server has handled, or none has confirmed. They are counted and logged."""

from __future__ import annotations

import logging

from zmqcluster.core import count_dropped, current_scheduler
from zmqcluster.runtime.overload import report_overload
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import RateLimit

__all__ = ["report_lost_casts"]

log = logging.getLogger("zmqcluster.durable")

LOGGED: NodeKey[RateLimit] = NodeKey("durable.lost_casts")


def report_lost_casts(kind: str, name: str, count: int, why: str, *, is_certain: bool = True) -> None:
    """Log one line a minute per server and reason. The rest appears in the totals of runtime/overload.py."""
    scheduler = current_scheduler()
    count_dropped(count)
    logged = scheduler.node_local.setdefault(LOGGED, RateLimit())
    is_logged = logged.allows((kind, name, why), int(scheduler.loop.time() * 1000))
    report_overload(scheduler, "cast_lost", kind, count, is_logged=is_logged)
    if is_logged:
        log.warning("%d casts to %s %r %s: %s", count, kind, name, "are lost" if is_certain else "may be lost", why)
