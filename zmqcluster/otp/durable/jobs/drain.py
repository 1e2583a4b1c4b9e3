"""Drain of the jobs of a node, or of one kind, before a graceful stop.

    begin ──> no step begins ──> the running ones are saved, or their time is over ──> the attempts end as interrupted

It precedes the exit signals, so the servers handle the calls of the steps and of everybody else as usual.
A job continues if cleanup code then awaits its result, because the node could not stop otherwise.
A voluntary move drains one server: see cluster/supervisor/departures.py.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Collection

from zmqcluster.core import current_scheduler
from zmqcluster.otp.durable.jobs.attempt import Attempt

__all__ = ["Drain"]

log = logging.getLogger("zmqcluster.durable")

SHUTDOWN_S = 5.0  # for a kind without ``Workers``: the default of a supervised child
POLL_S = 0.01
INTERRUPTED = (
    "%s %r: a step of the job %s (%s) has not finished within shutdown_s, and runs again when the job resumes. "
    "Jobs that are affected: %d"
)


class Drain:
    """``attempts`` is a live view of those of the node."""

    def __init__(self, attempts: Collection[Attempt]) -> None:
        self._attempts = attempts
        self._scheduler = current_scheduler()
        self._limits_s: dict[str, float] = {}
        self._closed: set[str | None] = set()  # kinds; None stands for all
        self.awaited: set[str] = set()  # the ids of those jobs
        self._deadlines_s: dict[Attempt, float] = {}

    @property
    def attempts_count(self) -> int:
        return len(self._deadlines_s)

    def open(self, kind: str, shutdown_s: float) -> None:
        """Let the jobs of a kind run, unless the node stops. Their steps get ``shutdown_s`` in the next drain."""
        self._limits_s[kind] = shutdown_s
        self._closed.discard(kind)

    def has_workers(self, kind: str) -> bool:
        return kind in self._limits_s

    def is_closed(self, kind: str) -> bool:
        return None in self._closed or kind in self._closed

    def on_awaited(self, job_id: str) -> None:
        """Code of a node that stops asks for a result. Until the drain has ended, that is no cleanup code."""
        if not self._deadlines_s:
            self.awaited.add(job_id)

    def begin(self, limit_s: float = math.inf, kind: str | None = None) -> asyncio.Future[None]:
        """Drain one kind, or all; return a future of the end. A further call extends no deadline."""
        loop = self._scheduler.loop
        self._closed.add(kind)
        self.awaited.clear()
        attempts = [each for each in self._attempts if kind in (None, each.kind)]
        for attempt in reversed(attempts):  # the queued ones first, or they would get the places of the others
            if not attempt.is_over:
                deadline_s = loop.time() + min(limit_s, self._limits_s.get(attempt.kind, SHUTDOWN_S))
                self._deadlines_s[attempt] = min(deadline_s, self._deadlines_s.get(attempt, math.inf))
                attempt.drain()
        drained: asyncio.Future[None] = loop.create_future()
        self._poll(attempts, drained)
        return drained

    def _poll(self, attempts: list[Attempt], drained: asyncio.Future[None]) -> None:
        self._remove_ended()
        if left := [each for each in attempts if each in self._deadlines_s]:
            self._scheduler.loop.call_later(POLL_S, self._poll, left, drained, context=self._scheduler.context.copy())
        elif not drained.done():
            drained.set_result(None)

    def _remove_ended(self) -> None:
        now_s = self._scheduler.loop.time()
        ended = [each for each, deadline_s in self._deadlines_s.items() if each.has_exited or deadline_s <= now_s]
        if late := [each for each in ended if each.has_place and not each.is_over]:
            log.warning(INTERRUPTED, *late[0].key, late[0].function.name, late[0].id, len(late))
        for attempt in ended:
            del self._deadlines_s[attempt]
            attempt.drain(at_once=True)
