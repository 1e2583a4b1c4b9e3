"""Restarts of the workers of shards, by the rules for a child of a cluster supervisor: see restart_policy.py."""

from __future__ import annotations

import logging

from zmqcluster import telemetry
from zmqcluster.cluster.supervisor.server import PREFIX
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.core import current_scheduler
from zmqcluster.exits import Superseded
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.protocol.restart_policy import restarts, with_restart

__all__ = ["WorkerRestarts"]

log = logging.getLogger("zmqcluster.cluster")

FAILED = "%s: child %r has failed, it exceeded its restart limit and will start again at the next call: %r"


class WorkerRestarts:
    """Remembers only the workers that have crashed recently."""

    def __init__(self, starter: WorkerStarter) -> None:
        self._name = PREFIX + starter.supervisor.scope
        self._restart = starter.restart
        self._max_restarts, self._window_s = starter.restart_limit
        self._backoff = starter.supervisor.backoff
        self._scheduler = current_scheduler()
        # By key, the least recent first: the times of its restarts, its last pause, and when that ended.
        self._recent: dict[str, tuple[tuple[int, ...], float | None, float]] = {}

    def pause_after(self, key: str, reason: object) -> float | None:
        """Return in how many seconds a worker that has exited starts again; None: when it gets a message."""
        if not restarts(self._restart, reason):
            return None
        now_s = self._scheduler.loop.time()
        self._forget_old(now_s)
        times_ms, pause_s, started_s = self._recent.pop(key, ((), None, now_s))
        if not isinstance(reason, Superseded | TimerFailed):
            times_ms = with_restart(times_ms, int(now_s * 1000), int(min(self._window_s, now_s + 1) * 1000) or 1)
        if len(times_ms) > self._max_restarts:
            log.error(FAILED, self._name, key, reason)
            telemetry.emit("zmqcluster.supervisor.child_failed", name=self._name, child=key, reason=reason)
            return None
        if self._backoff is not None:
            pause_s = self._backoff.after_s(None if self._backoff.is_over(now_s - started_s) else pause_s)
        self._recent[key] = (times_ms, pause_s, now_s + (pause_s or 0.0))
        return pause_s or 0.0

    def _forget_old(self, now_s: float) -> None:
        while self._recent:
            key = next(iter(self._recent))
            lived_s = now_s - self._recent[key][2]
            if lived_s <= self._window_s or not (self._backoff is None or self._backoff.is_over(lived_s)):
                return
            del self._recent[key]
