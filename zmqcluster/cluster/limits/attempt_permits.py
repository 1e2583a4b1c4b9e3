"""The permits of one attempt of a job: how its steps ask for them, wait for them, and give them back.

An *attempt* is one run of a job's function. A *permit* is a limit's permission for one try of a step, or for a whole
job. The attempt never talks to a limit. It calls its own server, which commits the request with a letter to the limit,
and puts the limit's answer, the *grant*, into ``Attempt.grants``.

Rules:

- The commit of a try's end frees the step's permit. Only a cancelled step needs a call for that.
- A job gives its own permit back while all its steps wait for a retry, and takes it again before the next try.
- Only the first few steps with the same terms ask. The others wait in a *line* within the attempt.
- A permit that an earlier attempt has asked for is *inherited*. If the job does not reach that step, a deploy has
  removed it, and its permit is a *stray*, which is given back.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Any

from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.jobs.attempt import ASK, RELEASE, Attempt, Pause, Permits, Step, Terms, held
from zmqcluster.otp.durable.jobs.functions import current_steps
from zmqcluster.otp.durable.jobs.permits.grants import STRAY_MS
from zmqcluster.otp.durable.jobs.permits.node_limits import node_limits, why_unusable
from zmqcluster.otp.durable.jobs.record import PERMITS, WHOLE_JOB
from zmqcluster.otp.durable.jobs.replay import awaits_only_steps
from zmqcluster.otp.durable.jobs.steps import Steps
from zmqcluster.otp.durable.state_format import NEVER_MS
from zmqcluster.runtime.process import spawn

__all__ = ["AttemptPermits", "LimitTerms"]

# The requests of one job in the backlog of a limit. They are few, because the job's server saves each.
ASKED_MAX = 16  # for each group and priority
ASKED_IN_ALL_MAX = 128


class LimitTerms(Terms):
    """The terms that a ``Limit`` returns. Through them a job gets its implementation of ``Permits``."""

    __slots__ = ()

    def new_permits(self, attempt: Attempt, details: dict[str, Any]) -> Permits:
        return AttemptPermits(attempt, details)


class AttemptPermits:
    """Implements ``Permits`` for one attempt. ``details`` are those of the job's record."""

    def __init__(self, attempt: Attempt, details: dict[str, Any]) -> None:
        self._attempt = attempt
        self._job_terms: Terms | None = None  # if the whole job runs under a permit
        self._lacks_job_permit = False  # it has given that permit back
        self._releasing = asyncio.Lock()  # a request must not overtake a release that is being repeated
        self._retrying: dict[str, None] = {}  # the steps that wait for a retry
        self._lines: dict[tuple[Any, ...], dict[str, None]] = {}  # the names of steps, by a part of their terms
        self._inherited = {*details.get(PERMITS, ())} - {WHOLE_JOB}  # and not yet asked for by this attempt

    @cached_property
    def _steps(self) -> Steps:
        """The attempt's steps. They do not exist until the job has its own permit."""
        return current_steps()

    # --- acquire

    async def acquire(self, step: Step | None, terms: Terms | None) -> None:
        if step is None:
            assert terms is not None
            await self._acquire_for_job(terms)
            return
        self._steps.open.stop_work(step)
        if self._job_terms is not None and terms is not None:
            node_limits().check_order(self._job_terms.limit, step.name, terms.limit)
        if self._job_terms is not None and self._lacks_job_permit:
            await self._acquire_in_line(step, WHOLE_JOB, self._job_terms)
        if terms is not None:
            await self._acquire_in_line(step, step.name, terms)

    async def _acquire_for_job(self, terms: Terms) -> None:
        """Spend the attempt's grant for its whole job. Without one, suspend the job."""
        attempt = self._attempt
        problem = why_unusable(terms.limit, attempt.kind)
        if problem:
            attempt.pause(held(problem))
        if not self._is_granted(WHOLE_JOB, terms):
            recheck_ms = await attempt.call(ASK, (WHOLE_JOB, tuple(terms)))
            if not self._is_granted(WHOLE_JOB, terms):
                attempt.pause(Pause("suspended", recheck_ms, permits=(WHOLE_JOB,)))
        await self._keep_pace(WHOLE_JOB)
        attempt.take_grant(WHOLE_JOB)
        self._job_terms = terms

    async def _acquire_in_line(self, step: Step, permit: str, terms: Terms) -> None:
        """Wait until the step is among the first of its two lines, and then for the grant of ``permit``."""
        widths = {  # how many steps of each line may ask
            (terms.limit, terms.group, terms.priority): 1 if permit == WHOLE_JOB else ASKED_MAX,
            (terms.limit,): ASKED_IN_ALL_MAX,
        }
        is_inherited = permit in self._inherited  # then the limit has its request already
        self._inherited.discard(permit)
        try:
            for key, width in widths.items():
                line = self._lines.setdefault(key, {})
                line[step.name] = None
                while not is_inherited and step.name not in islice(line, width):
                    await self._steps.waits.wait(step, "permit", NEVER_MS)
            if permit != WHOLE_JOB or self._lacks_job_permit:  # else a step before this one has taken it again
                step.ask_for(permit)
                await self._wait_for_grant(step, permit, terms)
                await self._keep_pace(permit)
            if permit == WHOLE_JOB:
                self._lacks_job_permit = False
                self._attempt.take_grant(WHOLE_JOB)
        finally:
            step.ask_for(None)
            for key, width in widths.items():
                self._leave_line(self._lines.get(key, {}), width, step)

    def _leave_line(self, line: dict[str, None], width: int, step: Step) -> None:
        """Remove a step from a line, and wake the step that may ask in its place."""
        line.pop(step.name, None)
        for following in islice(line, width - 1, width):
            if self._steps.open[following].permit is None:
                self._steps.waits.wake(following)

    async def _wait_for_grant(self, step: Step, permit: str, terms: Terms) -> None:
        """Ask for a permit, and again after each wait: a handler that was rolled back may have taken the grant."""
        attempt = self._attempt
        steps = self._steps
        if self._releasing.locked():
            async with self._releasing:
                pass
        while not self._is_granted(permit, terms):
            if attempt.closing is not None:
                await steps.wait_for_end(step)
            problem = why_unusable(terms.limit, attempt.kind)
            if problem:
                await steps.hold(problem)
            recheck_ms = await attempt.call(ASK, (permit, tuple(terms)))
            steps.waits.on_permit_asked()
            if not self._is_granted(permit, terms):
                due_ms = attempt.writer.clock.unix_ms() + STRAY_MS if self._inherited else recheck_ms
                await steps.waits.wait(step, "permit", due_ms)
            if self._inherited and not self._is_granted(permit, terms):
                await self._release_strays()

    def _is_granted(self, permit: str, terms: Terms) -> bool:
        grant = self._attempt.grants.get(permit)
        return grant is not None and grant.is_committed and grant.limit == terms.limit

    async def _keep_pace(self, permit: str) -> None:
        """Wait so that grants of a rate which have arrived together begin one by one."""
        grant = self._attempt.grants[permit]
        if grant.pace.interval_ms:
            delay_s = node_limits().delay_s(grant.limit, grant.pace)
            if delay_s > 0:
                await asyncio.sleep(delay_s)

    # --- release

    def release(self, step: Step) -> None:
        """Free a cancelled step's permit now, in a separate process that a second cancellation cannot interrupt."""
        if not self._steps.order.is_exiting():
            spawn(self._release_cancelled, step.name)

    async def _release_cancelled(self, step: str) -> None:
        with suppress(UsageError):  # the attempt is over, and so its server decides
            if not self._attempt.is_over:
                await self._attempt.call(RELEASE, ([step],))

    async def _release_strays(self) -> None:
        """Free the permits of steps that a deploy has removed or renamed: the job may be waiting for just those."""
        strays = sorted(self._inherited)
        self._inherited = set()
        for name in strays:
            self._attempt.take_grant(name)
        async with self._releasing:
            await self._attempt.call(RELEASE, (strays,))

    # --- on_pause

    async def on_pause(self, step: Step, retry_ms: int) -> None:
        steps = self._steps
        if self._job_terms is None:
            await steps.waits.wait(step, "retry", retry_ms)
            return
        self._retrying[step.name] = None
        steps.call_when_step_closes(self._on_step_closed)
        steps.open.stop_work(step)
        try:
            while True:
                await steps.order.may_begin()  # the job may be about to ask for other steps
                # The timeouts of a running task cannot be seen, so another task has to look.
                if self._only_retries() and await asyncio.create_task(self._is_idle()) and self._only_retries():
                    self._lacks_job_permit = True
                    async with self._releasing:
                        await self._attempt.call(RELEASE, ([WHOLE_JOB],))
                await steps.waits.wait(step, "retry", retry_ms)
                if retry_ms <= self._attempt.writer.clock.unix_ms():
                    return
        finally:
            del self._retrying[step.name]

    def _only_retries(self) -> bool:
        """Return whether the job has its permit although all its open steps wait for a retry."""
        return not self._lacks_job_permit and len(self._steps.open) == len(self._retrying)

    async def _is_idle(self) -> bool:
        """Return False if a timeout or another task could make the job's code continue, which needs the permit."""
        return awaits_only_steps(self._steps.open)

    def _on_step_closed(self) -> None:
        """If the last step that needed the job's permit has ended, wake a retrying step to give that permit back."""
        if self._retrying and self._only_retries():
            self._steps.waits.wake(next(iter(self._retrying)))
