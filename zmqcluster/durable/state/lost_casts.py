"""Lost casts: those that no durable server has handled, or none has confirmed. They are counted and logged.

So are the other messages that a stale server takes along, such as broadcasts. They cannot be passed to the next
instance, because that may have got its own copy.
"""

import logging

from zmqcluster.core import count_dropped, current_scheduler
from zmqcluster.runtime.overload import report_overload
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.durable")

LOGGED: NodeKey[RateLimit] = NodeKey("durable.lost_casts")
STALE = (
    "%d broadcasts or plain messages to %s %r may be lost: they have reached a stale instance, whose changes the store "
    "has refused. The methods of a worker's handle are retried in that case"
)


def report_lost_casts(kind: str, name: str, count: int, why: str, *, is_certain: bool = True) -> None:
    """Log one line a minute per server and reason. The rest appears in the totals of runtime/overload.py."""
    if _count(kind, name, count, why):
        log.warning("%d casts to %s %r %s: %s", count, kind, name, "are lost" if is_certain else "may be lost", why)


def report_lost_messages(kind: str, name: str, count: int) -> None:
    """As ``report_lost_casts``, for the messages of a stale instance."""
    if _count(kind, name, count, STALE):
        log.warning(STALE, count, kind, name)


def _count(kind: str, name: str, count: int, why: str) -> bool:
    """Return whether the loss is to be logged."""
    scheduler = current_scheduler()
    count_dropped(count)
    logged = scheduler.node_local.setdefault(LOGGED, RateLimit())
    is_logged = logged.allows((kind, name, why), int(scheduler.loop.time() * 1000))
    report_overload(scheduler, "cast_lost", kind, count, is_logged=is_logged)
    return is_logged
