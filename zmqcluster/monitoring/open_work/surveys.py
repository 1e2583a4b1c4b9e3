"""Surveys: the last Survey of each kind that a node hosts.

There is no timer. A scrape or an open dashboard asks for the next one, so a node that nobody watches reads nothing.
"""

from __future__ import annotations

import asyncio
import logging
import math
from contextlib import suppress

from zmqcluster.core import Scheduler
from zmqcluster.durable.indexes.hosts import HOSTED
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.monitoring.open_work.survey import Survey
from zmqcluster.monitoring.readable_state import is_internal
from zmqcluster.node_local import NodeKey
from zmqcluster.runtime.lifecycle.first_process import is_stopping

__all__ = ["Surveys", "surveys_of"]

log = logging.getLogger("zmqcluster.node")

SURVEYS: NodeKey[dict[str, Surveys]] = NodeKey("monitoring.surveys")
PAUSE_FACTOR = 50  # times the duration of a survey, after it
PAUSE_S_MIN, PAUSE_S_MAX, SCAN_PAUSE_S_MAX = 2.0, 30.0, 600.0
NEED_REPAIR = ("failed", "held", "parked")
FAILED = "the jobs and the parked mail of %r cannot be counted"


def surveys_of(scheduler: Scheduler) -> dict[str, Surveys]:
    """Return those of each kind. Any thread may call it."""
    kinds = sorted(kind for kind in scheduler.node_local.get(HOSTED, {}).copy() if not is_internal(kind))
    known = scheduler.node_local.setdefault(SURVEYS, {})
    return {kind: known.get(kind) or known.setdefault(kind, Surveys(scheduler, kind)) for kind in kinds}


class Surveys:
    """Those of one kind. ``last`` is None before the first, and after one that has failed with ``problem``."""

    def __init__(self, scheduler: Scheduler, kind: str) -> None:
        self.last: Survey | None = None
        self.problem = ""
        self._scheduler, self._kind = scheduler, kind
        self._read_s = self._next_s = -math.inf
        self._running: asyncio.Event | None = None
        self._incidents = self._surveyed_incidents = 0

    @property
    def age_s(self) -> float:
        return self._scheduler.loop.time() - self._read_s

    @property
    def is_outdated(self) -> bool:
        """Whether the last survey has found nothing to repair, and there was an incident after it began."""
        is_clean = self.last is not None and not any(self.last.counts.get(each) for each in NEED_REPAIR)
        return is_clean and self._incidents != self._surveyed_incidents

    def on_incidents(self, count: int) -> None:
        """Take the sum of ``incidents_count`` over all nodes."""
        self._incidents = count
        if self.is_outdated:
            self._next_s = -math.inf

    def refresh_soon(self) -> None:
        """Begin the next survey if it is due. Any thread may call it."""
        with suppress(RuntimeError):  # the loop has just been closed
            self._scheduler.loop.call_soon_threadsafe(self._start)

    async def refresh(self, wait_s: float) -> None:
        """As ``refresh_soon``, and wait for its end for a while."""
        self._start()
        if self._running is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._running.wait()

    def _start(self) -> None:
        if self._running is None and self._scheduler.loop.time() >= self._next_s and not self._scheduler.has_left:
            self._running = asyncio.Event()
            self._scheduler.spawn(self._run(self._running))

    async def _run(self, ended: asyncio.Event) -> None:
        try:
            if not is_stopping():
                await self._survey()
        finally:
            self._running = None
            ended.set()

    async def _survey(self) -> None:
        writer, now_s = current_writer(), self._scheduler.loop.time
        began_s, incidents, survey = now_s(), self._incidents, Survey(self._kind, writer.clock.unix_ms())
        try:
            await survey.read(writer.store)
        except Exception as error:
            self.last, self.problem = None, f"reading the store failed with {type(error).__name__}"
            self._next_s = now_s() + PAUSE_S_MIN
            if not isinstance(error, OSError) and not is_stopping() and writer.may_log(FAILED):
                log.exception(FAILED, self._kind)  # commits report an outage
        else:
            self.last, self.problem, self._read_s = survey, "", now_s()
            self._surveyed_incidents = incidents
            pause_s = min(PAUSE_FACTOR * (now_s() - began_s), SCAN_PAUSE_S_MAX if survey.has_scanned else PAUSE_S_MAX)
            self._next_s = now_s() + max(PAUSE_S_MIN, pause_s)
