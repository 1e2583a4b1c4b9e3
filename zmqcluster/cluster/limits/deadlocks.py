"""Warning of a likely deadlock: a limit or a group is full, and all its holders wait for other jobs or limits."""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import suppress

from zmqcluster.cluster.limits.status import LimitStatus
from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.jobs.permits.node_limits import time_of_ticket
from zmqcluster.otp.durable.jobs.permits.records import permits_in
from zmqcluster.otp.durable.jobs.permits.terms import Request
from zmqcluster.otp.durable.jobs.signals import Signals
from zmqcluster.otp.durable.jobs.stored_format import JobRecord
from zmqcluster.otp.durable.state_writer import current_writer

__all__ = ["is_blocked", "warn_of_deadlock"]

log = logging.getLogger("zmqcluster.cluster")

BLOCKED_S = 60.0  # also the time after which a job that waits for a result is suspended
REPORT_S = 5.0
DEADLOCK = (
    "the limit %r may be deadlocked: it has a backlog of %d, and all holders%s wait for other jobs or limits, such as "
    "the job %s of %s %r. If those need this limit, raise it with set(), or cancel a holder"
)


def is_blocked(job: JobRecord) -> bool:
    """Whether a job has long waited for a permit or for the result of another job."""
    if job.status != "suspended" or Signals(job.details or {}).awaited():
        return False
    since_ms = current_writer().clock.unix_ms() - BLOCKED_S * 1000
    asked = [each for each in permits_in(job.details).values() if each.status == "asked"]
    return all(time_of_ticket(each.ticket) <= since_ms for each in asked)


async def warn_of_deadlock(limit: Pid, blocked: list[Request]) -> None:
    with suppress(ClusterError):  # the next audit asks again
        status: LimitStatus = await current_scheduler().call(limit, (), REPORT_S, "report")
        ((group, count),) = Counter(each.group for each in blocked).most_common(1)
        is_whole = len(blocked) >= status.holders and _fills(status.holders, status.settings["running"])
        is_stuck = is_whole or _fills(count, status.settings["running_per_group"])
        if is_stuck and status.oldest_wait_s >= BLOCKED_S and current_writer().may_log((status.name, DEADLOCK)):
            first = next(each for each in blocked if each.group == group)
            scope = "" if is_whole else f" in the group {group!r}"
            log.warning(DEADLOCK, status.name, status.backlog, scope, first.job_id, first.kind, first.key)


def _fills(count: int, bound: int | None) -> bool:
    return bound is not None and 0 < bound <= count
