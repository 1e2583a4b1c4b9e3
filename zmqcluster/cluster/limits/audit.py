"""Audit of the holders of spent grants: their jobs may have changed without a letter, or be unable to resume."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable

from zmqcluster.cluster.limits.courier import Courier, Report, permit_of
from zmqcluster.cluster.limits.deadlocks import is_blocked, warn_of_deadlock
from zmqcluster.cluster.workers.job_calls import stored_jobs
from zmqcluster.errors import ClusterError, DecodeError
from zmqcluster.otp.durable.jobs.permits.revocation import Presence, presence_of
from zmqcluster.otp.durable.jobs.permits.terms import Pace, Request
from zmqcluster.otp.durable.jobs.stored_format import JobRecord
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.process import send
from zmqcluster.stores.row_store import InboxRange
from zmqcluster.stores.store import Key

__all__ = ["audit"]

log = logging.getLogger("zmqcluster.cluster")

WORKERS_AT_ONCE = 1_000


async def audit(limit: SavedState, requests: Iterable[Request]) -> None:
    """``forget``, an import and a revocation send no letter."""
    by_worker: dict[Key, list[Request]] = {}
    blocked: list[Request] = []
    holding: list[tuple[Request, JobRecord]] = []
    for request in requests:
        by_worker.setdefault(request.worker, []).append(request)
    for worker, own in by_worker.items():
        try:
            jobs = await stored_jobs(worker)
        except (DecodeError, OSError) as error:
            log.warning("%s %r holds a permit, and its state cannot be read: %s", *worker, error)
            continue
        for request in own:
            if (permit := permit_of(request, jobs)) is None:
                send(limit.pid, Report(request, "gone"))
            elif permit.status == "asked":
                send(limit.pid, Report(request, "waits"))
            else:
                holding.append((request, jobs[request.job_id]._replace(inline=None, details=None)))
                blocked += [request] if is_blocked(jobs[request.job_id]) else []
    try:
        for first in range(0, len(holding), WORKERS_AT_ONCE):
            await _probe_stalled(limit, holding[first : first + WORKERS_AT_ONCE])
    except (ClusterError, OSError) as error:
        log.info("the limit %r checks the workers of its holders at its next audit: %s", limit.key, error)
    if blocked:
        await warn_of_deadlock(limit.pid, blocked)


async def _probe_stalled(limit: SavedState, holding: list[tuple[Request, JobRecord]]) -> None:
    """It starts only workers that the scans would start too."""
    presences = await presence_of([request.worker for request, _ in holding])
    stalled = [
        Courier(limit, request, Pace(), is_new=False)
        for (request, job), presence in zip(holding, presences, strict=True)
        if presence is Presence.NOT_HOSTED or (presence is Presence.ASLEEP and await _is_due(request.worker, job))
    ]
    await asyncio.gather(*[each.probe() for each in stalled])


async def _is_due(worker: Key, job: JobRecord) -> bool:
    """A letter may be the signal that the job awaits, or its cancellation."""
    writer = current_writer()
    if job.wake_ms <= (now_ms := writer.clock.unix_ms()):
        return True
    return bool((await writer.queries.ask(writer.row_store.read_mail, InboxRange(worker, now_ms, 1))).items)
