"""Restart intensity: a supervisor exits after more than ``max_restarts`` restarts within ``max_seconds``.

Source: supervisor:add_restart/1.
"""

from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Any

from zmqcluster.core import current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError
from zmqcluster.network.protocol.restart_policy import counts_towards_limit
from zmqcluster.runtime.process import is_duration, now_s
from zmqcluster.support.node_local import NodeKey

# For metrics: the restarts by the class of the supervisor.
RESTARTS: NodeKey[Counter[str]] = NodeKey("zmqcluster.restarts")


@dataclass(slots=True)
class RestartIntensity:
    """The limit of one supervisor, and the times of its latest restarts. Raises ConfigError for an invalid limit."""

    max_restarts: int
    max_seconds: float
    restarted_s: deque[float] = field(default_factory=deque)

    def __post_init__(self) -> None:
        if type(self.max_restarts) is not int or self.max_restarts < 0:
            raise ConfigError(f"max_restarts is an int of at least 0, not {self.max_restarts!r}")
        if not is_duration(self.max_seconds) or self.max_seconds == 0:
            raise ConfigError(f"max_seconds is more than 0, not {self.max_seconds!r}")
        _count_restarts(0)

    def add_restart(self, reason: Any = None) -> bool:
        """Count one restart by the running supervisor; return whether it is within the limit."""
        _count_restarts(1)
        if not counts_towards_limit(reason, self.max_restarts):
            return True
        self.restarted_s.append(now_s())
        while self.restarted_s[0] < self.restarted_s[-1] - self.max_seconds:
            self.restarted_s.popleft()
        return len(self.restarted_s) <= self.max_restarts


def _count_restarts(count: int) -> None:
    """Add to the running supervisor's metric. It exists from the start, so the first restarts show as an increase."""
    scheduler = current_scheduler()
    counts = scheduler.node_local.setdefault(RESTARTS, Counter())
    counts[type(scheduler.server_of(current_pid())).__name__] += count
