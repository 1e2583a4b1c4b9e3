"""Wake-up of the jobs that wait for a limit which no node runs, because a deploy has removed or renamed it.

Each then does what its new code says: it runs, asks another limit, or is held. The limit's state and its letters stay,
so that a rollback finds them. In a store without ``kinds``, the jobs resume at their own recheck.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable

from zmqcluster.cluster.workers.job_calls import wake_job, wakeups_in_flight
from zmqcluster.cluster.workers.mail.relay import is_connected
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.errors import ClusterError
from zmqcluster.otp.durable.indexes.job_search import JobFilter, find_jobs
from zmqcluster.otp.durable.jobs.permits.limit_use import runs_anywhere, runs_limit
from zmqcluster.otp.durable.jobs.permits.terms import KIND_PREFIX, key_of_limit
from zmqcluster.otp.durable.jobs.record import NEVER_MS
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until

__all__ = ["SETTLE_S", "wake_stranded_jobs"]

log = logging.getLogger("zmqcluster.cluster")

SETTLE_S = 10.0  # from the start of a node, or the loss of one, to the search
WAKEUPS_AT_ONCE = 100
REMOVED = (
    "no node runs the limit %r, which has holders or requests. %d jobs of %r that waited for it were resumed. If it is "
    "gone for good, delete what it has stored: python -m zmqcluster forget %s %s --mail --removed"
)


async def wake_stranded_jobs(starter: WorkerStarter) -> None:
    """The first host of a kind does it. If that one is lost, the next one searches again."""
    while True:
        try:
            if _is_first(starter.supervisor.members()):
                for name in await _stored_limits():
                    if await _is_removed(name):
                        await _wake_all(starter.kind, name)
            return
        except (ClusterError, OSError) as error:
            log.info("Workers of %r: the search for removed limits is retried: %s", starter.kind, error)
            await asyncio.sleep(SETTLE_S)
        except Exception as error:  # of a store; it must not end the waker
            log.warning("Workers of %r: jobs that wait for a removed limit may resume late: %s", starter.kind, error)
            return


def _is_first(hosts: Iterable[str]) -> bool:
    return all(node().name <= each for each in hosts if is_connected(each))


async def _stored_limits() -> list[str]:
    read = getattr(current_writer().store, "kinds", None)
    kinds: list[str] = [] if read is None else await read()
    return [each.removeprefix(KIND_PREFIX) for each in kinds if each.startswith(KIND_PREFIX)]


async def _is_removed(name: str) -> bool:
    return not runs_limit(name) and await _has_work(key_of_limit(name).kind) and not await runs_anywhere(name)


async def _has_work(kind: str) -> bool:
    """A limit with holders or a backlog has an alarm."""
    store = current_writer().row_store
    alarms = [each async for each in store.due(kind, NEVER_MS)]
    return bool(alarms or [each async for each in store.inboxes(kind, NEVER_MS)])


async def _wake_all(kind: str, name: str) -> None:
    count = 0
    for status in ("retrying", "suspended"):
        async for key, job in find_jobs(kind, JobFilter.of(status, None, None)):
            if name in job.limits:
                await wait_until(lambda: len(wakeups_in_flight()) < WAKEUPS_AT_ONCE, None)
                wake_job(kind, key, job.id)
                count += 1
    if count or current_writer().may_log((name, REMOVED)):
        log.warning(REMOVED, name, count, kind, *key_of_limit(name))
