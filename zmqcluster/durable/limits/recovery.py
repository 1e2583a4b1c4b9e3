"""Recovery of limits: the audit of holders, the warning of deadlocks, and the jobs of limits that were removed.

A *holder* is a permit that has a slot of a limit. Its grant is *spent* once the job's try has begun, and from then on
the limit only waits for the letter that releases the permit.

- The *audit* compares those holders with the stored jobs at each alarm of the limit. ``forget``, an import of states
  and a revocation remove a permit without a letter, and a worker that cannot start sends none either.
  It does the same for the *reservations*, which are former holders that the limit expects back.
- The audit also warns of a likely *deadlock*: a limit or a group is full, and all its holders wait for other jobs or
  limits.
- A *removed* limit has work in the store, and no node runs it, because a deploy has removed or renamed it. The jobs
  that wait for it are woken. Each then does what its new code says: it runs, asks another limit, or is held. The
  limit's state and its letters stay, so that a rollback finds them.
- ``forget`` deletes a removed limit, and refuses one in use, which would lose its holders, backlog and overrides.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

from zmqcluster.core import UndroppableMessage, current_scheduler
from zmqcluster.durable.indexes.job_search import JobFilter, find_jobs
from zmqcluster.durable.jobs.record import JobRecord
from zmqcluster.durable.limits.delivery import (
    ANSWER_S,
    Courier,
    PermitReport,
    WorkerPresence,
    permit_of,
    presence_of,
    request_for,
    worker_of,
)
from zmqcluster.durable.limits.protocol import STALLED_MS, GrantPace, JobSide, PermitRequest, Phase, time_of_ticket
from zmqcluster.durable.limits.settings import KIND_PREFIX, LimitStatus, key_of_limit
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.rows.stored_format import encode_table_key, saved_heads
from zmqcluster.durable.state.peer_requests import answers_of_all
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import ALARMS, NEVER_MS, entry_of
from zmqcluster.durable.state.state_writer import AWAKE, current_writer
from zmqcluster.durable.workers.call import stored_jobs, wake_job, wakeups_in_flight
from zmqcluster.errors import ClusterError, DecodeError, UsageError
from zmqcluster.ids import Pid
from zmqcluster.runtime.current_node import is_connected, node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.process import send
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.row_store import InboxRange
from zmqcluster.stores.store import Key, Store
from zmqcluster.support.own_command import own_command

log = logging.getLogger("zmqcluster.cluster")


# --- the audit

WORKERS_AT_ONCE = 1_000  # in one question to the members
UNREADABLE = "%s %r has jobs under the limit %r, and its state cannot be read: %s"


@dataclass(frozen=True)
class ReservationReport(UndroppableMessage):
    """Tells the limit that the job with a reservation for ``request`` has ``asked`` again, or else needs none."""

    request: PermitRequest
    asked: PermitRequest | None


async def audit(
    limit: SavedState, holders: list[PermitRequest], reserved: list[PermitRequest], is_ordered: bool
) -> None:
    """Compare these holders and reservations with the stored jobs, and report to the limit what has changed."""
    for worker, requests in _by_worker(reserved).items():
        jobs = await _jobs_if_readable(limit, worker)
        if jobs is not None:
            for request in requests:
                _audit_reservation(limit, request, jobs.get(request.job_id), is_ordered)
    await _audit_holders(limit, holders)


def _by_worker(requests: list[PermitRequest]) -> dict[Key, list[PermitRequest]]:
    by_worker: dict[Key, list[PermitRequest]] = {}
    for request in requests:
        by_worker.setdefault(worker_of(request), []).append(request)
    return by_worker


async def _jobs_if_readable(limit: SavedState, worker: Key) -> dict[str, JobRecord] | None:
    try:
        return await stored_jobs(worker)
    except (DecodeError, OSError) as error:
        if limit.writer.may_log((limit.key, UNREADABLE)):
            log.warning(UNREADABLE, *worker, limit.key, error)
        return None


def _audit_reservation(limit: SavedState, request: PermitRequest, job: JobRecord | None, is_ordered: bool) -> None:
    permit = None if job is None else job.permit(request.step) or job.reservations.get(request.step)
    if job is None or permit is None or permit.limit != limit.key:
        send(limit.pid, ReservationReport(request, None))
    elif permit.is_requested and job.permit(request.step) is not None:
        asked = request_for(worker_of(request), request.job_id, request.step, permit)
        send(limit.pid, ReservationReport(request, asked))
    elif not is_ordered:  # the job will ask again by itself
        send(limit.pid, ReservationReport(request, None))


async def _audit_holders(limit: SavedState, requests: list[PermitRequest]) -> None:
    """Report those of these holders whose jobs have vanished, ask again, or cannot resume."""
    holding: list[tuple[PermitRequest, int]] = []  # with the time at which the job is due
    blocked: list[PermitRequest] = []
    for worker, own_requests in _by_worker(requests).items():
        jobs = await _jobs_if_readable(limit, worker)
        if jobs is None:
            holding.extend((request, 0) for request in own_requests)  # it may be due, so it is probed
            continue
        for request in own_requests:
            permit = permit_of(request, jobs)
            if permit is None:
                send(limit.pid, PermitReport(request, Phase.RELEASED))
            elif permit.status == JobSide.REQUESTED:
                send(limit.pid, PermitReport(request, Phase.RENEWING))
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


async def _probe_stalled(limit: SavedState, holding: list[tuple[PermitRequest, int]]) -> None:
    """Try to start the workers that should run and do not, and free the slots of those that cannot start.

    A worker that sleeps and is not due is left alone, so this starts only workers that the scans would start too.
    """
    presences = await presence_of([worker_of(request) for request, _ in holding])
    couriers = []
    for (request, wake_ms), presence in zip(holding, presences, strict=True):
        oversleeps = presence is WorkerPresence.ASLEEP and await _is_due(worker_of(request), wake_ms)
        if oversleeps or presence is WorkerPresence.NOT_HOSTED:
            couriers.append(Courier(limit, request, GrantPace(), is_new=False))
    await asyncio.gather(*[courier.probe() for courier in couriers])


async def _is_due(worker: Key, wake_ms: int) -> bool:
    """Return whether a job's time has come, or its worker has a letter, which may signal or cancel the job."""
    writer = current_writer()
    now_ms = writer.clock.unix_ms()
    if wake_ms <= now_ms:
        return True
    mail = await writer.queries.ask(writer.row_store.read_mail, InboxRange(worker, now_ms, 1))
    return bool(mail.items)


async def is_holder(name: str, ticket: str) -> bool:
    """Return whether the stored limit still has a slot for a ticket. It waits out an outage.

    A limit frees the slot of a job whose state is corrupt, and cannot note that in the state, which may be repaired.
    """
    writer = current_writer()
    key = key_of_limit(name)
    try:
        life, heads = saved_heads((await writer.read(key)).state)
    except DecodeError:
        return True  # that limit grants the slot to nobody else
    if "holders" not in heads:
        return False
    reader = RowReader(writer.row_store, key, life, writer.queries.ask)
    row_key = encode_table_key(ticket)
    page = await reader.page(heads["holders"].collection, row_key, row_key + b"\0", 1)
    return bool(page.items)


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


async def _warn_of_deadlock(limit: Pid, blocked: list[PermitRequest]) -> None:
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


# --- removed limits

RETRY_S = 10.0  # of a search that could not reach a member or the store
WAKEUPS_AT_ONCE = 100
REMOVED = (
    "no node runs the limit %r, which has holders or requests. %d jobs of %r that waited for it were resumed, in no "
    "order between workers. If it is gone for good, delete what it has stored: %s"
)


async def wake_stranded_jobs(kind: str, hosts: Callable[[], Iterable[str]]) -> None:
    """Wake the jobs of a kind that wait for a removed limit. ``hosts`` returns the nodes that run the kind.

    Only the first of the hosts searches. If that node is lost, the next one searches again.
    """
    while True:
        try:
            if _is_first(hosts()):
                for name in await _stored_limits():
                    if await _is_removed(name):
                        await _wake_all(kind, name)
            return
        except (ClusterError, OSError) as error:
            log.info("Workers of %r: the search for removed limits is retried: %s", kind, error)
            await asyncio.sleep(RETRY_S)
        except Exception as error:  # any other error of a store must not end the waker, which is linked to this process
            log.warning("Workers of %r: jobs that wait for a removed limit may resume late: %s", kind, error)
            return


def _is_first(hosts: Iterable[str]) -> bool:
    return all(node().name <= host for host in hosts if is_connected(host))


async def _stored_limits() -> list[str]:
    """Return the names of the limits in the store. If it cannot list kinds, the jobs resume at their own recheck."""
    read_kinds = getattr(current_writer().store, "kinds", None)
    kinds: list[str] = [] if read_kinds is None else await read_kinds()
    return [kind.removeprefix(KIND_PREFIX) for kind in kinds if kind.startswith(KIND_PREFIX)]


async def _is_removed(name: str) -> bool:
    """Return whether a limit has work and runs nowhere. The cheapest question comes first."""
    return not runs_limit(name) and await _has_work(key_of_limit(name).kind) and not await _runs_anywhere(name)


async def _has_work(kind: str) -> bool:
    """Return whether a limit has letters, or an alarm, which it has while it has holders or a backlog."""
    store = current_writer().row_store
    alarms = [each async for each in store.due(kind, NEVER_MS)]
    return bool(alarms or [each async for each in store.inboxes(kind, NEVER_MS)])


async def _wake_all(kind: str, name: str) -> None:
    """Wake the jobs of a kind that wait for the limit ``name``."""
    count = 0
    for status in ("retrying", "suspended"):
        async for key, job in find_jobs(kind, JobFilter.of(status, None, None)):
            if name in job.limits:
                await wait_until(lambda: len(wakeups_in_flight()) < WAKEUPS_AT_ONCE, None)
                wake_job(kind, key, job.id)
                count += 1
    if count or current_writer().may_log((name, REMOVED)):
        log.warning(REMOVED, name, count, kind, own_command("forget", *key_of_limit(name), "--mail", "--removed"))


async def _runs_anywhere(name: str) -> bool:
    """Return whether any member runs the limit. Raises ClusterError if one does not answer."""
    if runs_limit(name):
        return True
    answers = await answers_of_all(runs_limit, name, timeout_s=ANSWER_S)
    return any(answers.values())


@remote(name="zmqcluster.workers:runs_limit")
def runs_limit(name: str) -> bool:
    """Return whether this node runs the limit."""
    servers = current_scheduler().node_local.get(AWAKE, {}).get(key_of_limit(name).kind)
    return servers is not None and servers.has_workers


# --- forgetting a limit

IN_USE = (
    "the limit {!r} is in use, and would lose its holders, backlog and overrides. Nothing was deleted: remove the "
    "Limit from all nodes, and try again a minute later"
)


async def check_unused(store: Store, key: Key, now_ms: int) -> None:
    """Raise UsageError if a member runs the limit, or the store shows that some node does."""
    if await _runs_anywhere(key.name):
        raise UsageError(IN_USE.format(key.name))
    await check_not_active(store, key, now_ms)  # its node may be cut off, or restarting


async def check_not_active(store: Store, key: Key, now_ms: int) -> None:
    """Raise UsageError if the limit's alarm is recent: a running limit with work keeps moving it. It needs no node."""
    (saved,) = await store.load([key])
    alarms = entry_of(saved.state, ALARMS) or {}
    if any(now_ms - due_ms <= STALLED_MS for due_ms in alarms.values()):
        raise UsageError(IN_USE.format(key.name))
