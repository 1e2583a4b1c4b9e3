"""How an attempt waits for its permits, and gives them back."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import islice
from typing import Any

from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.jobs.attempt import ASK, RELEASE, Attempt, Pause, held
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.permits.node_limits import node_limits, why_unusable
from zmqcluster.otp.durable.jobs.permits.terms import WHOLE_JOB, Terms
from zmqcluster.otp.durable.jobs.sequencer import Sequencer
from zmqcluster.otp.durable.jobs.stored_format import NEVER_MS, PERMITS
from zmqcluster.runtime.process import spawn

__all__ = ["AttemptPermits", "begin_whole_job"]

LINGER_MS = 1_000  # a longer wait ends the attempt
ASKED_MAX = 16  # steps of a job in the backlog, for each group and priority. Each is in its server's state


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
        self._retrying: set[str] = set()
        self._lines: dict[tuple[Any, ...], dict[str, None]] = {}  # steps with the same terms; the first ones ask
        self._inherited = {*order.details.get(PERMITS, ())} - {WHOLE_JOB}  # and not asked for by this attempt

    async def take(self, step: OpenStep, terms: Terms | None) -> None:
        """Wait for what a try needs. Call ``on_begun`` as it begins."""
        self._retrying.discard(step.name)
        if self._whole is not None and terms is not None:
            node_limits().check_order(self._whole.limit, step.name, terms.limit)
        if self._whole is not None and self._lacks_whole:
            await self._take_in_line(step, WHOLE_JOB, self._whole)
        if terms is not None:
            await self._take_in_line(step, step.name, terms)

    def on_begun(self, step: OpenStep) -> None:
        self._attempt.grants.pop(step.name, None)

    async def before_retry(self, step: OpenStep, retry_ms: int) -> None:
        """The commit of the failed try has released the step's own permit."""
        has_failed_now, is_due = step.tries_count > 0, retry_ms <= self._attempt.writer.clock.unix_ms()
        if self._whole is not None and (has_failed_now or not is_due):
            self._retrying.add(step.name)
            if not self._lacks_whole and self._order.open.keys() <= self._retrying:
                self._lacks_whole = True
                await self._attempt.call(RELEASE, ([WHOLE_JOB],))

    def on_cancelled(self, step: OpenStep) -> None:
        """The record of that is committed later, and the step's own task may be cancelled again."""
        if not self._order.is_exiting():
            spawn(self._release, step.name)

    async def _release(self, step: str) -> None:
        with suppress(UsageError):  # the attempt is over, and so its server decides
            if not self._attempt.is_over:
                await self._attempt.call(RELEASE, ([step],))

    async def _take_in_line(self, step: OpenStep, name: str, terms: Terms) -> None:
        line, width = self._lines.setdefault(terms[:3], {}), 1 if name == WHOLE_JOB else ASKED_MAX
        line[step.name], step.status, step.permit = None, "suspended", name
        is_inherited = name in self._inherited
        self._inherited.discard(name)
        try:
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
            del line[step.name]
            for following in islice(line, width - 1, width):
                self._order.wake(following)

    async def _wait_for_grant(self, step: OpenStep, name: str, terms: Terms) -> None:
        attempt, order, clock = self._attempt, self._order, self._attempt.writer.clock
        while not _is_granted(attempt, name, terms):
            if order.ending is not None:
                await order.wait_for_end(step)
            if problem := why_unusable(terms.limit, attempt.kind):
                order.working.discard(step)
                await order.hold(problem)
            recheck_ms = await attempt.call(ASK, (name, tuple(terms)))
            if not _is_granted(attempt, name, terms):
                await order.rest(step, clock.unix_ms() + LINGER_MS)
            if self._inherited and not _is_granted(attempt, name, terms):  # a release has removed or renamed the steps
                strays, self._inherited = sorted(self._inherited), set()
                for each in strays:
                    attempt.grants.pop(each, None)
                await attempt.call(RELEASE, (strays,))
            if not _is_granted(attempt, name, terms):
                await order.rest(step, recheck_ms)


def _is_granted(attempt: Attempt, name: str, terms: Terms) -> bool:
    grant = attempt.grants.get(name)
    return grant is not None and grant.is_committed and grant.limit == terms.limit


async def _keep_pace(attempt: Attempt, name: str) -> None:
    grant = attempt.grants[name]
    if grant.pace.interval_ms and (delay_s := node_limits().delay_s(grant.limit, grant.pace)) > 0:
        await asyncio.sleep(delay_s)
