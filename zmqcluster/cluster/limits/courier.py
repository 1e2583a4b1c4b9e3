"""Delivery of a committed grant to its job.

A grant is a call, not a letter. A letter would start a forgotten worker again, would wait behind the others in its
inbox, and has no reply that tells when the try has begun. Only the store can say that a job is gone, because the
instance that answers may be stale.

A restore takes back the holder, and gives each state a revision above that of the current time (stores/backup_rows.py).
A worker with such a revision takes the grant only after the store has confirmed this instance of the limit again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from zmqcluster.cluster.workers.job_calls import NotHosted, call_job, stored_jobs
from zmqcluster.core import UndroppableMessage, current_scheduler
from zmqcluster.errors import CallTimeout, ClusterError, DecodeError, RestartsExceeded, StartFailed
from zmqcluster.exits import Crashed, TimedOut
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.jobs.listing import records_in
from zmqcluster.otp.durable.jobs.permits.limit_use import STALLED_MS
from zmqcluster.otp.durable.jobs.permits.records import Permit, permit_in
from zmqcluster.otp.durable.jobs.permits.revocation import revoke_permits
from zmqcluster.otp.durable.jobs.permits.terms import GRANT, Pace, Request
from zmqcluster.otp.durable.jobs.stored_format import JobRecord
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import send
from zmqcluster.stores.sql_rows import REVISION_BITS

__all__ = ["Courier", "Report", "permit_of"]

log = logging.getLogger("zmqcluster.cluster")

PAUSE_S_MIN, PAUSE_S_MAX = 0.01, 5.0
SPENT_CHECK_S = 1.0  # from a delivery to the question whether its try has begun; less for a rate with a short period
UNDELIVERED = "the job %s of %s %r holds a permit of the limit %r, and cannot be told: %r"
FAILING: NodeKey[dict[str, float]] = NodeKey("limits.failing")  # by kind: since when no call has found its worker

Finding = Literal["spent", "gone", "unused", "waits", "returned"]


@dataclass(frozen=True)
class Report(UndroppableMessage):
    """To the limit. A holder is "gone", perhaps with its grant "unused"; or it "waits" for a spent grant.

    A grant is "returned" if its job pauses after losses. It takes nothing from the rate, and the audit has it renewed.
    """

    request: Request
    finding: Finding


class Courier:
    """Make it before the commit of the grant. ``is_new`` says that no earlier instance of the limit has sent that."""

    def __init__(self, limit: SavedState, request: Request, pace: Pace, *, is_new: bool) -> None:
        self._limit, self._request, self._pace, self._is_new = limit, request, pace, is_new
        self._revision_max = limit.writer.clock.unix_ms() << REVISION_BITS
        self._pause_s = PAUSE_S_MIN
        self._failing = current_scheduler().node_local.setdefault(FAILING, {})

    async def deliver(self, is_unspent: Callable[[Request], bool]) -> None:
        """Repeat the call until the grant is spent."""
        while is_unspent(self._request):
            if finding := await self._try(self._request):
                send(self._limit.pid, Report(self._request, finding))
                return
            await asyncio.sleep(self._pause_s)
            self._is_new, self._pause_s = False, min(2 * self._pause_s, PAUSE_S_MAX)

    async def probe(self) -> None:
        """Free the slot of a spent grant if its worker cannot start. No job takes a grant with this number."""
        if await self._try(self._request._replace(number=-1)) in ("gone", "unused"):
            send(self._limit.pid, Report(self._request, "gone"))

    async def _try(self, request: Request) -> Finding | None:
        arguments = tuple(request), tuple(self._pace), self._revision_max
        try:
            return await self._on_answer(await call_job(request.worker, request.job_id, GRANT, *arguments))
        except (ClusterError, OSError) as error:
            if is_stopping():
                return None
            is_broken = self._cannot_start(error)
            if is_broken or isinstance(error, CallTimeout) or self._pause_s >= PAUSE_S_MAX:
                self._warn(error)
        try:
            return await self._revoke() if is_broken else None
        except (ClusterError, OSError) as error:
            self._warn(error)
            return "spent" if isinstance(error, DecodeError) else None

    async def _on_answer(self, answer: str | int | None) -> Finding | None:
        if answer is not None:
            self._failing.pop(self._request.kind, None)
        if answer in (None, "unknown", "paused"):
            if (permit := permit_of(self._request, await stored_jobs(self._request.worker))) is None:
                return "unused" if self._is_new else "gone"
            if answer == "paused" and self._is_untaken(permit):
                return "returned"
        elif answer == "taken":
            self._pause_s = max(self._pause_s, min(self._pace.burst_ms / 4000 or SPENT_CHECK_S, SPENT_CHECK_S))
        elif isinstance(answer, int) and self._limit.is_awake and await self._limit.is_current():
            self._revision_max = answer
        return "spent" if answer == "spent" else None

    def _cannot_start(self, error: Exception) -> bool:
        """The only host of a kind may be restarting. All its jobs share one grace period."""
        if isinstance(error, StartFailed) and isinstance(error.reason, Crashed | TimedOut):
            return True
        if not isinstance(error, NotHosted | StartFailed):
            return isinstance(error, RestartsExceeded)
        now_s = self._limit.writer.now_s()
        return now_s - self._failing.setdefault(self._request.kind, now_s) >= STALLED_MS / 1000

    async def _revoke(self) -> Finding | None:
        worker = self._request.worker
        for _ in range(2):  # the courier of another permit of this worker may come first
            saved = await self._limit.writer.read(worker)
            if (permit := permit_of(self._request, records_in(saved.state))) is None:
                return "unused" if self._is_new else "gone"
            if await revoke_permits(worker, saved):
                return "unused" if self._is_untaken(permit) else "gone"
        return None

    def _is_untaken(self, permit: Permit) -> bool:
        return permit.status == "asked" and permit.number <= self._request.number

    def _warn(self, error: Exception) -> None:
        if self._limit.writer.may_log((self._limit.key, UNDELIVERED)):
            log.warning(UNDELIVERED, self._request.job_id, *self._request.worker, self._limit.key, str(error))


def permit_of(request: Request, jobs: dict[str, JobRecord]) -> Permit | None:
    permit = permit_in(jobs[request.job_id].details, request.step) if request.job_id in jobs else None
    return permit if permit is not None and permit.ticket == request.ticket else None
