"""The choice of the subscribers that lose their backlog when a node has no room for a healthier subscriber.

The *cost* of a backlog is its size, multiplied by the time for which its oldest message has waited. By size alone, a
burst for one healthy subscriber would look worse than each of a thousand stuck ones that share their messages.
"""

from collections.abc import Iterable

from zmqcluster.ids import Pid
from zmqcluster.support.frozen import frozen

SPARED_PERCENT = 20  # of the budget: the cheapest backlogs that fit into it are never evicted
COST_FACTOR = 4  # subscribers that are about equally far behind do not evict each other
BEHIND_S_MIN = 0.01  # below it, only the sizes are compared
STUCK_S = 1.0  # until then, a single message is no backlog


@frozen
class SubscriberBacklog:
    pid: Pid
    length: int
    size_bytes: int
    behind_for_s: float

    @property
    def cost(self) -> float:
        return self.size_bytes * max(self.behind_for_s, BEHIND_S_MIN)


def beyond_spared(backlogs: Iterable[SubscriberBacklog], budget_bytes: int) -> list[SubscriberBacklog]:
    """Return the backlogs that may be evicted, the costliest last."""
    room_bytes = budget_bytes * SPARED_PERCENT // 100
    evictable = []
    for backlog in sorted(backlogs, key=lambda each: each.cost):
        if backlog.length <= 1 and backlog.behind_for_s < STUCK_S:
            continue
        room_bytes -= backlog.size_bytes
        if room_bytes < 0:
            evictable.append(backlog)
    return evictable


def is_far_costlier(cost: float, other_cost: float) -> bool:
    return cost > COST_FACTOR * other_cost
