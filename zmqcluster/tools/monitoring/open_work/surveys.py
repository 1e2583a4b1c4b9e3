"""Surveys: the last Survey of each kind that a node hosts, or has found in the store.

There is no timer. A scrape or an open dashboard asks for the next one, so a node that nobody watches reads nothing.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from zmqcluster.core import Scheduler
from zmqcluster.durable.indexes.maintenance import HOSTED
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.support.node_local import NodeKey
from zmqcluster.tools.monitoring.open_work.overdue_work import OverdueSearch
from zmqcluster.tools.monitoring.open_work.survey import KindList, Survey
from zmqcluster.tools.monitoring.readable_state import is_internal

log = logging.getLogger("zmqcluster.node")


SURVEYS: NodeKey[dict[str, Surveys]] = NodeKey("monitoring.surveys")
KIND_LISTS: NodeKey[Readings[KindList]] = NodeKey("monitoring.kind_lists")
PAUSE_FACTOR = 50  # times the duration of a survey, after it
PAUSE_S_MIN, PAUSE_S_MAX, SCAN_PAUSE_S_MAX = 2.0, 30.0, 600.0
NEED_REPAIR = ("failed", "held", "parked")
FAILED = "the jobs and the mail of %s cannot be counted"


def hosted_kinds(scheduler: Scheduler) -> list[str]:
    """Any thread may call it, and the next two functions."""
    return sorted(kind for kind in scheduler.node_local.get(HOSTED, {}).copy() if not is_internal(kind))


def kind_lists_of(scheduler: Scheduler) -> Readings[KindList]:
    known = scheduler.node_local.get(KIND_LISTS)
    return known or scheduler.node_local.setdefault(KIND_LISTS, Readings(scheduler, "the store", lambda _: KindList()))


def surveys_of(scheduler: Scheduler, kind: str) -> Surveys:
    known = scheduler.node_local.setdefault(SURVEYS, {})
    return known.get(kind) or known.setdefault(kind, Surveys(scheduler, kind))


class Readings[R: (Survey, KindList)]:
    """Repeated readings of the store. ``last`` is None before the first, and after one has failed with ``problem``.

    Args:
        subject: for the log.
        new: makes a reading for a Unix time in ms.
    """

    def __init__(self, scheduler: Scheduler, subject: str, new: Callable[[int], R]) -> None:
        self.last: R | None = None
        self.problem = ""
        self._scheduler = scheduler
        self._subject = subject
        self._new: Callable[[int], R] = new
        self._read_s = self._next_s = -math.inf
        self._wanted_s = math.inf  # the beginning of the first reading since the last one that has succeeded
        self._running: asyncio.Event | None = None

    @property
    def age_s(self) -> float:
        return self._scheduler.loop.time() - self._read_s

    @property
    def late_s(self) -> float:
        """For how long the next reading has been running or failing."""
        return max(0.0, self._scheduler.loop.time() - self._wanted_s)

    def refresh_soon(self) -> None:
        """Begin the next reading if it is due. Any thread may call it."""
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
                await self._read()
        finally:
            self._running = None
            ended.set()

    async def _read(self) -> None:
        writer, now_s = current_writer(), self._scheduler.loop.time
        began_s = now_s()
        self._wanted_s = min(self._wanted_s, began_s)
        reading = self._new(writer.clock.unix_ms())
        try:
            await reading.read(writer.store)
        except Exception as error:
            self.last, self.problem = None, f"reading the store failed with {type(error).__name__}"
            self._next_s = now_s() + PAUSE_S_MIN
            if not isinstance(error, OSError) and not is_stopping() and writer.may_log(FAILED):
                log.exception(FAILED, self._subject)  # commits report an outage
        else:
            self.last, self.problem, self._read_s = reading, "", now_s()
            self._wanted_s = math.inf
            pause_s = min(PAUSE_FACTOR * (now_s() - began_s), SCAN_PAUSE_S_MAX if reading.has_scanned else PAUSE_S_MAX)
            self._next_s = now_s() + max(PAUSE_S_MIN, pause_s)


class Surveys(Readings[Survey]):
    """Those of one kind."""

    def __init__(self, scheduler: Scheduler, kind: str) -> None:
        super().__init__(scheduler, repr(kind), partial(Survey, kind, search=OverdueSearch(kind)))
        self._incidents = self._surveyed_incidents = 0

    @property
    def is_outdated(self) -> bool:
        """Whether the last survey has found nothing to repair, and there was an incident after it began."""
        is_clean = self.last is not None and not any(self.last.counts.get(each) for each in NEED_REPAIR)
        return is_clean and self._incidents != self._surveyed_incidents

    def on_incidents(self, count: int) -> None:
        """Take the sum of ``incidents_count`` over all nodes. It is negative if the reader does not know it."""
        if count >= 0:
            self._incidents = count
        if self.is_outdated:
            self._next_s = -math.inf

    async def _read(self) -> None:
        incidents = self._incidents
        await super()._read()
        self._surveyed_incidents = incidents
