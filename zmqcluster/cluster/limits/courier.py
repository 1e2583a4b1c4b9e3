"""Delivery of a committed grant to its job, and the check of holders against the store.

A grant is a call, not a letter. A letter would start a forgotten worker again, would wait behind the others in its
inbox, and has no reply that tells when the try has begun. Only the store can say that a job is gone, because the
instance that answers may be stale.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Literal

from zmqcluster.cluster.limits.deadlocks import is_blocked, warn_of_deadlock
from zmqcluster.cluster.workers.job_calls import call_job, stored_jobs
from zmqcluster.core import UndroppableMessage
from zmqcluster.errors import ClusterError, DecodeError, StartFailed
from zmqcluster.exits import Crashed, TimedOut
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.jobs.permits.records import Permit, permit_in
from zmqcluster.otp.durable.jobs.permits.terms import GRANT, Pace, Request
from zmqcluster.otp.durable.jobs.stored_format import JobRecord
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import send
from zmqcluster.stores.store import Key

__all__ = ["Report", "audit", "deliver"]

log = logging.getLogger("zmqcluster.cluster")

PAUSE_S_MIN, PAUSE_S_MAX = 0.01, 5.0
SPENT_CHECK_S = 1.0  # from a delivery to the question whether its try has begun; less for a rate with a short period
UNDELIVERED = "the job %s of %s %r holds a permit of the limit %r, and cannot be told: %r"


@dataclass(frozen=True)
class Report(UndroppableMessage):
    """To the limit. A holder is "gone", perhaps with its grant "unused"; or it "waits" for a spent grant.

    A grant is "returned" if its worker cannot start, or its job pauses after losses. It takes nothing from the rate,
    and the audit has it renewed.
    """

    request: Request
    finding: Literal["spent", "gone", "unused", "waits", "returned"]


async def deliver(
    limit: Pid, name: str, request: Request, pace: Pace, is_new: bool, is_unspent: Callable[[Request], bool]
) -> None:
    """Repeat the call until the grant is spent. ``is_new`` says that no earlier instance of the limit has sent it."""
    worker, pause_s = Key(request.kind, request.key), PAUSE_S_MIN
    while is_unspent(request):
        try:
            answer = await call_job(worker, request.job_id, GRANT, tuple(request), tuple(pace))
            if answer in (None, "unknown") and _permit_of(request, await stored_jobs(worker)) is None:
                return send(limit, Report(request, "unused" if is_new else "gone"))
        except (ClusterError, OSError) as error:
            answer, is_broken = None, isinstance(error, StartFailed) and isinstance(error.reason, Crashed | TimedOut)
            is_lasting = is_broken or pause_s >= PAUSE_S_MAX
            if is_lasting and not is_stopping() and current_writer().may_log((name, UNDELIVERED)):
                log.warning(UNDELIVERED, request.job_id, *worker, name, str(error))
            if is_broken:
                return send(limit, Report(request, "returned" if await _is_untaken(request) else "spent"))
        if answer == "paused" and await _is_untaken(request):
            return send(limit, Report(request, "returned"))
        if answer == "spent":
            return send(limit, Report(request, "spent"))
        if answer == "taken":
            pause_s = max(pause_s, min(pace.burst_ms / 4000 or SPENT_CHECK_S, SPENT_CHECK_S))
        await asyncio.sleep(pause_s)
        is_new, pause_s = False, min(2 * pause_s, PAUSE_S_MAX)
    return None


async def _is_untaken(request: Request) -> bool:
    try:
        permit = _permit_of(request, await stored_jobs(Key(request.kind, request.key)))
    except (ClusterError, OSError):
        return False
    return permit is not None and permit.status == "asked" and permit.number <= request.number


async def audit(limit: Pid, requests: Iterable[Request]) -> None:
    """Report the holders of spent grants whose jobs were changed without a letter, by ``forget`` or an import."""
    by_worker: dict[Key, list[Request]] = {}
    blocked: list[Request] = []
    for request in requests:
        by_worker.setdefault(Key(request.kind, request.key), []).append(request)
    for worker, own in by_worker.items():
        try:
            jobs = await stored_jobs(worker)
        except (DecodeError, OSError) as error:
            log.warning("%s %r holds a permit, and its state cannot be read: %s", *worker, error)
            continue
        for request in own:
            if (permit := _permit_of(request, jobs)) is None:
                send(limit, Report(request, "gone"))
            elif permit.status == "asked":
                send(limit, Report(request, "waits"))
            elif is_blocked(jobs[request.job_id]):
                blocked.append(request)
    if blocked:
        await warn_of_deadlock(limit, blocked)


def _permit_of(request: Request, jobs: dict[str, JobRecord]) -> Permit | None:
    permit = permit_in(jobs[request.job_id].details, request.step) if request.job_id in jobs else None
    return permit if permit is not None and permit.ticket == request.ticket else None
