"""Acquisition and release of permits by an attempt."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import islice
from typing import Any

from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.jobs.attempt import ASK, RELEASE, Attempt, Pause, held
from zmqcluster.otp.durable.jobs.awaited_tasks import awaits_only
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.permits.node_limits import node_limits, why_unusable
from zmqcluster.otp.durable.jobs.permits.terms import Terms
from zmqcluster.otp.durable.jobs.record import NEVER_MS, PERMITS, WHOLE_JOB
from zmqcluster.otp.durable.jobs.sequencer import Sequencer
from zmqcluster.runtime.process import spawn

__all__ = ["AttemptPermits", "begin_whole_job"]

# The requests of one job in the backlog of a limit: for each group and priority, and in all. Its server saves each.
ASKED_MAX, ASKED_IN_ALL_MAX = 16, 128
STRAY_MS = 1_000  # a resumed job has so long to reach the steps for which it had asked


async def begin_whole_job(attempt: Attempt, terms: Terms) -> None:
    """Use the attempt's grant for its whole job. Without one, end the attempt."""
    if problem := why_unusable(terms.limit, attempt.kind):
        attempt.pause(held(problem))
    if not _is_granted(attempt, WHOLE_JOB, terms):
        recheck_ms = await attempt.call(ASK, (WHOLE_JOB, tuple(terms)))
        if not _is_granted(attempt, WHOLE_JOB, terms):
            attempt.pause(Pause("suspended", recheck_ms, permits=(WHOLE_JOB,)))
    await _keep_pace(attempt, WHOLE_JOB)
    attempt.grants.pop(WHOLE_JOB, None)


class AttemptPermits:
    """``whole`` are the terms of the job's own limit. It gives that permit back while all its steps await a retry."""

    def __init__(self, order: Sequencer, whole: Terms | None = None) -> None:
        self._order, self._attempt, self._whole = order, order.attempt, whole
        self._lacks_whole = False
        self._releasing = asyncio.Lock()  # a request must not overtake a release that is repeated
        self._retrying: dict[str, None] = {}
        self._lines: dict[tuple[Any, ...], dict[str, None]] = {}  # steps with the same terms; the first ones ask
        self._inherited = {*order.details.get(PERMITS, ())} - {WHOLE_JOB}  # and not asked for by this attempt

    async def take(self, step: OpenStep, terms: Terms | None) -> None:
        """Wait for what a try needs. Then call ``begin``."""
        self._order.working.discard(step)
        if self._whole is not None and terms is not None:
            node_limits().check_order(self._whole.limit, step.name, terms.limit)
        if self._whole is not None and self._lacks_whole:
            await self._take_in_line(step, WHOLE_JOB, self._whole)
        if terms is not None:
            await self._take_in_line(step, step.name, terms)

    def begin(self, step: OpenStep, terms: Terms | None) -> bool:
        """Spend the grant. Return False if the server has given it back meanwhile, to cancel the job."""
        return self._attempt.grants.pop(step.name, None) is not None or terms is None

    def covers(self, terms: Terms | None) -> bool:
        """Whether a permit stands for the try that begins. That of a whole job stands for one at a time."""
        return terms is not None or (self._whole is not None and len(self._order.working) == 1)

    async def wait_for_retry(self, step: OpenStep, retry_ms: int) -> None:
        """The commit of the failed try has released the step's own permit."""
        order, clock = self._order, self._attempt.writer.clock
        if self._whole is None or (not step.tries_count and retry_ms <= clock.unix_ms()):  # it has resumed for this
            await order.rest(step, retry_ms)
            return
        self._retrying[step.name], order.on_removed = None, self._on_step_removed
        order.working.discard(step)
        try:
            while True:
                await order.may_begin()  # the job may be about to ask for other steps
                if self._only_retries() and await asyncio.create_task(self._is_idle()) and self._only_retries():
                    self._lacks_whole = True
                    async with self._releasing:
                        await self._attempt.call(RELEASE, ([WHOLE_JOB],))
                await order.rest(step, retry_ms)
                if retry_ms <= clock.unix_ms():
                    return
        finally:
            del self._retrying[step.name]

    def _only_retries(self) -> bool:
        return not self._lacks_whole and len(self._order.open) == len(self._retrying)

    async def _is_idle(self) -> bool:
        """Else a timeout or another task could make the job's code continue, which needs the permit.

        It needs a task of its own, because the timeouts of a running task cannot be seen.
        """
        return awaits_only(self._order.process, {each.task for each in self._order.open.values()})

    def _on_step_removed(self) -> None:
        if self._retrying and self._only_retries():
            self._order.wake(next(iter(self._retrying)))

    def on_cancelled(self, step: OpenStep) -> None:
        """The record of that is committed later, and the step's own task may be cancelled again."""
        if not self._order.is_exiting():
            spawn(self._release, step.name)

    async def _release(self, step: str) -> None:
        with suppress(UsageError):  # the attempt is over, and so its server decides
            if not self._attempt.is_over:
                await self._attempt.call(RELEASE, ([step],))

    async def _take_in_line(self, step: OpenStep, name: str, terms: Terms) -> None:
        widths = {terms[:3]: 1 if name == WHOLE_JOB else ASKED_MAX, terms[:1]: ASKED_IN_ALL_MAX}
        is_inherited, step.status = name in self._inherited, "suspended"
        self._inherited.discard(name)
        try:
            for key, width in widths.items():
                line = self._lines.setdefault(key, {})
                line[step.name] = None
                while not is_inherited and step.name not in islice(line, width):
                    await self._order.rest(step, NEVER_MS)
            if name != WHOLE_JOB or self._lacks_whole:
                await self._wait_for_grant(step, name, terms)
                await _keep_pace(self._attempt, name)
            if name == WHOLE_JOB:
                self._lacks_whole = False
                self._attempt.grants.pop(WHOLE_JOB, None)
        finally:
            step.status, step.permit = "sleeping", None
            for key, width in widths.items():
                self._leave(self._lines.get(key, {}), width, step)

    def _leave(self, line: dict[str, None], width: int, step: OpenStep) -> None:
        line.pop(step.name, None)
        for following in islice(line, width - 1, width):
            if self._order.open[following].permit is None:
                self._order.wake(following)

    async def _wait_for_grant(self, step: OpenStep, name: str, terms: Terms) -> None:
        """It asks again after each rest: a handler that was rolled back may have taken the grant."""
        attempt, order, step.permit = self._attempt, self._order, name
        if self._releasing.locked():
            async with self._releasing:
                pass
        while not _is_granted(attempt, name, terms):
            if order.ending is not None:
                await order.wait_for_end(step)
            if problem := why_unusable(terms.limit, attempt.kind):
                await order.hold(problem)
            recheck_ms = await attempt.call(ASK, (name, tuple(terms)))
            order.permit_asked_s = order.loop.time()
            if not _is_granted(attempt, name, terms):
                await order.rest(step, attempt.writer.clock.unix_ms() + STRAY_MS if self._inherited else recheck_ms)
            if self._inherited and not _is_granted(attempt, name, terms):
                await self._release_strays()

    async def _release_strays(self) -> None:
        """A release has removed or renamed these steps, whose permits may be the ones that the job waits for."""
        strays, self._inherited = sorted(self._inherited), set()
        for each in strays:
            self._attempt.grants.pop(each, None)
        async with self._releasing:
            await self._attempt.call(RELEASE, (strays,))


def _is_granted(attempt: Attempt, name: str, terms: Terms) -> bool:
    grant = attempt.grants.get(name)
    return grant is not None and grant.is_committed and grant.limit == terms.limit


async def _keep_pace(attempt: Attempt, name: str) -> None:
    grant = attempt.grants[name]
    if grant.pace.interval_ms and (delay_s := node_limits().delay_s(grant.limit, grant.pace)) > 0:
        await asyncio.sleep(delay_s)
