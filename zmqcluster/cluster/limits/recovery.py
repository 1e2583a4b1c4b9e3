"""What a limit's letters and grants do not cover: holders that changed silently, deadlocks, and removed limits.

A *holder* is a permit that has a slot of a limit. Its grant is *spent* once the job's try has begun, and from then on
the limit only waits for the letter that releases the permit.

- The *audit* compares those holders with the stored jobs at each alarm of the limit. ``forget``, an import of states
  and a revocation remove a permit without a letter, and a worker that cannot start sends none either.
- The audit also warns of a likely *deadlock*: a limit or a group is full, and all its holders wait for other jobs or
  limits.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

from zmqcluster.cluster.limits.delivery import Courier, Report, permit_of, worker_of
from zmqcluster.cluster.limits.protocol import JobSide, Phase
from zmqcluster.cluster.limits.settings import LimitStatus
from zmqcluster.cluster.workers.job_calls import stored_jobs
from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError, DecodeError
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.jobs.permits.node_limits import time_of_ticket
from zmqcluster.otp.durable.jobs.permits.revocation import Presence, presence_of
from zmqcluster.otp.durable.jobs.permits.terms import Pace, Request
from zmqcluster.otp.durable.jobs.record import JobRecord
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.process import send
from zmqcluster.stores.row_store import InboxRange
from zmqcluster.stores.store import Key

__all__ = ["audit"]

log = logging.getLogger("zmqcluster.cluster")


# --- the audit

WORKERS_AT_ONCE = 1_000  # in one question to the members


async def audit(limit: SavedState, requests: Iterable[Request]) -> None:
    """Report to the limit those of these holders whose jobs have vanished, ask again, or cannot resume."""
    by_worker: dict[Key, list[Request]] = {}
    for request in requests:
        by_worker.setdefault(worker_of(request), []).append(request)
    holding: list[tuple[Request, int]] = []  # with the time at which the job is due
    blocked: list[Request] = []
    for worker, own_requests in by_worker.items():
        try:
            jobs = await stored_jobs(worker)
        except (DecodeError, OSError) as error:
            log.warning("%s %r holds a permit, and its state cannot be read: %s", *worker, error)
            continue
        for request in own_requests:
            permit = permit_of(request, jobs)
            if permit is None:
                send(limit.pid, Report(request, Phase.RELEASED))
            elif permit.status == JobSide.REQUESTED:
                send(limit.pid, Report(request, Phase.RENEWING))
            else:
                job = jobs[request.job_id]
                holding.append((request, job.wake_ms))
                if _is_blocked(job):
                    blocked.append(request)
    try:
        for first in range(0, len(holding), WORKERS_AT_ONCE):
            await _probe_stalled(limit, holding[first : first + WORKERS_AT_ONCE])
    except (ClusterError, OSError) as error:
        log.info("the limit %r checks the workers of its holders at its next audit: %s", limit.key, error)
    if blocked:
        await _warn_of_deadlock(limit.pid, blocked)


async def _probe_stalled(limit: SavedState, holding: list[tuple[Request, int]]) -> None:
    """Try to start the workers that should run and do not, and free the slots of those that cannot start.

    A worker that sleeps and is not due is left alone, so this starts only workers that the scans would start too.
    """
    presences = await presence_of([worker_of(request) for request, _ in holding])
    couriers = []
    for (request, wake_ms), presence in zip(holding, presences, strict=True):
        oversleeps = presence is Presence.ASLEEP and await _is_due(worker_of(request), wake_ms)
        if oversleeps or presence is Presence.NOT_HOSTED:
            couriers.append(Courier(limit, request, Pace(), is_new=False))
    await asyncio.gather(*[courier.probe() for courier in couriers])


async def _is_due(worker: Key, wake_ms: int) -> bool:
    """Return whether a job's time has come, or its worker has a letter, which may signal or cancel the job."""
    writer = current_writer()
    now_ms = writer.clock.unix_ms()
    if wake_ms <= now_ms:
        return True
    mail = await writer.queries.ask(writer.row_store.read_mail, InboxRange(worker, now_ms, 1))
    return bool(mail.items)


# --- deadlocks

BLOCKED_S = 60.0  # also the time after which a job that waits for a result is suspended
REPORT_S = 5.0  # the timeout of the call for the limit's status
DEADLOCK = (
    "the limit %r may be deadlocked: it has a backlog of %d, and all holders%s wait for other jobs or limits, such as "
    "the job %s of %s %r. If those need this limit, raise it with set(), or cancel a holder"
)


def _is_blocked(job: JobRecord) -> bool:
    """Return whether a job has long waited for a permit or for the result of another job."""
    if job.status != "suspended" or job.awaited_signals:
        return False
    since_ms = current_writer().clock.unix_ms() - BLOCKED_S * 1000
    requested = [each for each in job.permits.values() if each.status == JobSide.REQUESTED]
    return all(time_of_ticket(each.ticket) <= since_ms for each in requested)


async def _warn_of_deadlock(limit: Pid, blocked: list[Request]) -> None:
    """Log a warning if the blocked holders fill the limit or a group, and a request has long waited."""
    with suppress(ClusterError):  # the next audit asks again
        status: LimitStatus = await current_scheduler().call(limit, (), REPORT_S, "report")
        ((group, count),) = Counter(each.group for each in blocked).most_common(1)
        fills_limit = len(blocked) >= status.holders and _fills(status.holders, status.settings["running"])
        fills_group = _fills(count, status.settings["running_per_group"])
        is_stuck = (fills_limit or fills_group) and status.oldest_wait_s >= BLOCKED_S
        if is_stuck and current_writer().may_log((status.name, DEADLOCK)):
            example = next(each for each in blocked if each.group == group)
            scope = "" if fills_limit else f" in the group {group!r}"
            log.warning(DEADLOCK, status.name, status.backlog, scope, example.job_id, example.kind, example.key)


def _fills(count: int, slots_count: int | None) -> bool:
    """Return whether so many holders take all slots. A limit with no slots is paused, not full."""
    return slots_count is not None and 0 < slots_count <= count
