"""Suspension of a job that waits for the results of other jobs.

    it has waited for a minute ──> each awaited job commits it as a waiter ──> its attempt ends, with a wake time
    an awaited job ends ──> a wake-up (host.py) ──> it resumes, and asks again

A wake-up may be lost, and a forgotten worker sends none. The wake time covers both, and grows with the awaited job's
age. A job stays in memory unless its next attempt would come to the same wait without repeating a step's work.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.otp.durable.jobs.attempt import Attempt, Pause
from zmqcluster.otp.durable.jobs.host import WATCH
from zmqcluster.otp.durable.jobs.listing import job_rows
from zmqcluster.otp.durable.jobs.node_jobs import node_jobs
from zmqcluster.otp.durable.jobs.record import WHOLE_JOB, record_of
from zmqcluster.otp.durable.jobs.running_step import STEP
from zmqcluster.otp.durable.jobs.sequencer import AWAKE_S_MAX, Sequencer
from zmqcluster.otp.durable.jobs.steps import Steps
from zmqcluster.otp.durable.rows.collection import reader_of
from zmqcluster.runtime.process import spawn

__all__ = ["waiting_for_result"]

log = logging.getLogger("zmqcluster.durable")

RECHECK_MS_MIN, RECHECK_MS_MAX = 300_000, 3_600_000
CHECK_S = AWAKE_S_MAX + 1  # not at the moment at which ``result`` asks again


class Awaited(NamedTuple):
    job_id: str
    bind: Callable[[str], Any]  # returns a call of its server


@contextmanager
def waiting_for_result(steps: Steps, job_id: str, bind: Callable[[str], Any], result: object) -> Generator[None]:
    """Surrounds the wait in the bound method ``result``."""
    attempt, running, task = steps.attempt, STEP.get(), asyncio.current_task()
    function = None if running is None else getattr(steps.order.open.get(running.name), "function", None)
    if running is not None and (function.func if isinstance(function, partial) else function) != result:
        yield
        return
    waits = attempt.result_waits = attempt.result_waits or ResultWaits(attempt)
    waits.add(task, Awaited(job_id, bind))
    try:
        yield
    finally:
        waits.remove(task, is_saved=running is not None)


class ResultWaits:
    """The waits of one attempt, by task. ``has_changed`` aborts a suspension that is under way."""

    def __init__(self, attempt: Attempt) -> None:
        self.has_changed = False
        self._attempt = attempt
        self._awaited: dict[object, Awaited] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._is_suspending = False
        self._is_resumable = node_jobs().drain.has_workers(attempt.kind)  # only a worker can be woken

    def add(self, task: object, awaited: Awaited) -> None:
        self._awaited[task], self.has_changed = awaited, True
        self._check_later()

    def remove(self, task: object, *, is_saved: bool) -> None:
        """A result that no step has saved may have expired when the next attempt asks for it."""
        del self._awaited[task]
        self.has_changed = True
        self._is_resumable &= is_saved
        if not self._awaited and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check_later(self) -> None:
        if self._timer is None and self._awaited and self._is_resumable and not self._is_suspending:
            scheduler = current_scheduler()  # its context has no job, so the calls are not those of a step
            self._timer = scheduler.loop.call_later(CHECK_S, self._check, context=scheduler.context.copy())

    def _check(self) -> None:
        self._timer, order = None, self._attempt.order
        if self._attempt.is_over or not isinstance(order, Sequencer):
            return
        is_idle = self._is_resumable and order.idle_until_ms(self._awaited) is not None
        if is_idle and not self._has_step_permit():
            self._is_suspending, self.has_changed = True, False
            spawn(self._suspend, order, list(self._awaited.values()))
        self._check_later()

    def _has_step_permit(self) -> bool:
        """A suspension would give it to another job in the middle of the step."""
        attempt = self._attempt
        record = None if attempt.state is None else record_of(attempt.state.extra_fields, attempt.id)
        permits = {} if record is None else record.permits
        return any(step != WHOLE_JOB and each.status == "granted" for step, each in permits.items())

    async def _suspend(self, order: Sequencer, awaited: list[Awaited]) -> None:
        attempt = self._attempt
        try:
            wake_ms = await self._watch(awaited) if await self._are_saved(awaited) else None
        except (ClusterError, OSError) as error:
            log.debug("%s %r: the job %s stays in memory for now: %s", *attempt.key, attempt.id, error)
            wake_ms = None
        self._is_suspending = False
        if wake_ms is None or self.has_changed or (due_ms := order.idle_until_ms(self._awaited)) is None:
            self._check_later()
        elif order.ending is None:
            order.end_attempt(Pause("suspended", min(wake_ms, due_ms)))

    async def _are_saved(self, awaited: list[Awaited]) -> bool:
        """Whether the ids are in the job's rows. A job that was started outside of a step would be started again."""
        attempt, missing = self._attempt, [each.job_id.encode(errors="replace") for each in awaited]
        if (state := attempt.state) is None or (record := record_of(state.extra_fields, attempt.id)) is None:
            return False
        async for _, row in job_rows(reader_of(state), attempt.id, record):
            missing = [each for each in missing if each not in row]
        self._is_resumable &= not missing
        return not missing

    async def _watch(self, awaited: list[Awaited]) -> int | None:
        """Return the wake time; None if one of the jobs will send no wake-up."""
        attempt, delay_ms = self._attempt, RECHECK_MS_MAX
        for job_id, bind in awaited:
            if self.has_changed or (age_ms := await bind(WATCH)(job_id, [*attempt.key, attempt.id])) is None:
                return None
            delay_ms = min(delay_ms, max(age_ms, RECHECK_MS_MIN))
        return attempt.writer.clock.unix_ms() + delay_ms
