"""``max_awake``: LRU eviction of the durable servers of one kind on a node.

The limit is soft. No start waits for it, and a server that cannot sleep is passed over, so the node is above the limit
for as long as too many are busy.
"""

from __future__ import annotations

import asyncio
import logging
import math

from zmqcluster.core import current_scheduler
from zmqcluster.node_log import RateLimit
from zmqcluster.otp.durable.awake_servers import awake_servers
from zmqcluster.otp.durable.idle_round import IdleRound
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["AwakeLimit"]

log = logging.getLogger("zmqcluster.durable")

DELAY_S = 0.01  # the starts of this time share one step
STEP_MAX = 1_000  # servers that one step looks at
REWIND_S = 5.0  # how long it takes until those that were passed over are looked at again, while others can sleep
RETRY_S = 0.05  # the same if none can, plus RETRY_EACH_S for each awake server
RETRY_EACH_S = 0.0005
FIRST_MESSAGE_S = 1.0  # how long a new server may wait for the message for which it was started
BUSY_S_MAX = 10.0  # a longer excess is logged
ALL_BUSY = (
    "%d workers of %s are awake on this node, and max_awake is %d. None of them can sleep: each has messages, an "
    "uncommitted change, a job or a task"
)


class AwakeLimit:
    """Keeps the servers of ``kind`` at ``count_max``, until it is closed."""

    def __init__(self, kind: str, count_max: int) -> None:
        self._kind = kind
        self._count_max = count_max
        self._scheduler = current_scheduler()
        self._servers = awake_servers(kind)
        self._cursor = self._servers.over_limit
        self._rewound_s = -math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._busy_since_s = math.inf  # since when no server could sleep
        self._logged = RateLimit()
        self._servers.on_added = self._step_later

    def close(self, _: object = None) -> None:
        self._servers.on_added = None
        if self._timer is not None:
            self._timer.cancel()

    def _count_excess(self) -> int:
        return self._servers.count - len(self._servers.falling_asleep) - self._count_max

    def _step_later(self, delay_s: float = DELAY_S) -> None:
        if self._count_excess() <= 0:
            self._busy_since_s = math.inf
        elif self._timer is None:
            self._timer = self._scheduler.loop.call_later(delay_s, self._step, context=self._scheduler.context)

    def _step(self) -> None:
        servers, now_s = self._servers, self._scheduler.loop.time()
        self._timer = None
        if is_first := now_s - self._rewound_s > REWIND_S:
            servers.rewind(self._cursor)
            self._rewound_s = now_s
        idle_round = IdleRound(servers, now_s, warns_of_sleep=is_first)
        wanted = min(self._count_excess(), STEP_MAX)
        states = servers.advance(self._cursor, math.inf, wanted)
        for state in states:
            if _has_had_its_turn(state, now_s) and idle_round.sleep_if_idle(state):
                servers.evicted_count += 1
                self._busy_since_s = math.inf
        if len(states) < wanted:
            self._on_all_busy(now_s)
        else:
            self._step_later(0.0)

    def _on_all_busy(self, now_s: float) -> None:
        self._servers.rewind(self._cursor)
        self._busy_since_s = min(self._busy_since_s, now_s)
        if now_s - self._busy_since_s > BUSY_S_MAX and self._logged.allows("", int(now_s * 1000)):
            log.warning(ALL_BUSY, self._servers.count, self._kind, self._count_max)
        self._step_later(RETRY_S + RETRY_EACH_S * self._servers.count)


def _has_had_its_turn(state: SavedState, now_s: float) -> bool:
    return state.has_served or now_s - state.used_s >= FIRST_MESSAGE_S
