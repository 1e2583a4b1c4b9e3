"""Delivery of a committed grant to its job, and the revocation of permits that their worker cannot use.

A *grant* allows a job one try. A *courier* is a process that calls the job's worker with one grant, again and again,
until it knows what has become of the grant. It then reports that *phase* of the permit to the limit.

A grant is a call, not a letter. A letter would start a forgotten worker again, would wait behind the others in its
inbox, and has no reply that tells when the try has begun. Only the store can say that a job is gone, because the
instance that answers may be stale.

The restore of a backup takes back the holder, and gives each state a revision above that of the current time. A worker
with such a revision takes the grant only after the store has confirmed this instance of the limit again.

A worker that sleeps costs its grant two reads: the check that it still has the job, and its load. ``Lookahead`` starts
the workers whose turns are near while the holders still run, with a *probe*: a call with a grant that no job takes.

A worker that cannot start cannot release its permits, so the courier *revokes* them: it rewrites the worker's stored
state with a compare-and-swap. An instance that has loaded the state before is then stale, and a later one has no such
tickets, so a grant that is still in flight begins nothing. The jobs that were waiting become due, and ask again when
the scan for due workers succeeds in starting their worker. A start that *hangs* counts as failed after STALLED_MS.

A corrupt state cannot be rewritten. The limit frees the slot all the same, and keeps a reservation. After a repair the
job uses no permit that it had: it asks again for a lost try, and checks the limit's holders for a permit that it kept.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from uuid import uuid4

from zmqcluster.core import UndroppableMessage, current_scheduler
from zmqcluster.durable.cleanup.stored_state import StoredState, edit_stored
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.jobs.pool import NODE_JOBS
from zmqcluster.durable.jobs.record import Job, JobRecord, Permit, checked_records_in, records_in
from zmqcluster.durable.limits.protocol import (
    GRANT,
    RESERVE,
    STALLED_MS,
    GrantAnswer,
    GrantPace,
    JobSide,
    PermitRequest,
    Phase,
)
from zmqcluster.durable.limits.settings import DECLARED, ORDERED, key_of_limit
from zmqcluster.durable.mail.letter import CLOCK, new_body, new_letter
from zmqcluster.durable.state.peer_requests import answers_of_all
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import JOBS, TIMEOUTS
from zmqcluster.durable.state.state_writer import AWAKE, awake_servers, current_writer
from zmqcluster.durable.workers.call import NotHosted, call_job, is_running, stored_jobs
from zmqcluster.errors import CallTimeout, ClusterError, DecodeError, RemoteError, RestartsExceeded, StartFailed
from zmqcluster.exits import Crashed, TimedOut
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import send, spawn
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.row_store import Letter
from zmqcluster.stores.sql_rows import REVISION_BITS
from zmqcluster.stores.store import Key, Saved
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.cluster")

PAUSE_S_MIN = 0.01  # between two calls of a courier. The pause doubles each time
PAUSE_S_MAX = 5.0
SPENT_CHECK_S = 1.0  # from a delivery to the question whether its try has begun; less for a rate with a short period
ANSWER_S = 10.0  # the timeout of a question to all members
PATIENCE_DOUBLINGS_MAX = 4  # of the time that a start may take
PROBE = -1  # no job takes a grant with this number
AHEAD_MAX = 128  # workers that are started before their turns
AHEAD_S_MAX = 10.0  # how long before
BRIEF_S = 0.05  # if holders are faster and the store is near, the CPU is the bottleneck, and a probe only adds work
BATCH_S = 1.0  # that the starts of one batch may take together: those of callers may have to wait behind them
UNDELIVERED = "the job %s of %s %r holds a permit of the limit %r, and cannot be told: %r"
FAILING: NodeKey[dict[str, float]] = NodeKey("limits.failing")  # by kind: since when no call has found its worker


@dataclass(frozen=True)
class PermitReport(UndroppableMessage):
    """Tells the limit that the permit of a holder has reached one of the phases in ``TRANSITIONS``."""

    request: PermitRequest
    phase: Phase


def worker_of(request: PermitRequest) -> Key:
    """Return the key of the worker whose job has made the request."""
    return Key(request.kind, request.key)


def is_declared(name: str) -> bool:
    """Return whether the limit has been started on this node."""
    return name in current_scheduler().node_local.get(DECLARED, ())


def is_ordered(name: str) -> bool:
    """Return whether the code of this node declares the limit with ``ordered=True``."""
    return ORDERED in current_scheduler().node_local.get(DECLARED, {}).get(name, ())


def request_for(worker: Key, job_id: str, step: str, permit: Permit) -> PermitRequest:
    """Return the request that stands for a job's permit in the limit."""
    kind, key = worker
    return PermitRequest(
        permit.ticket, permit.number, kind, key, job_id, step, permit.group, permit.priority, permit.cost
    )


def letter_to_limit(
    limit: str,
    method: str,
    request: PermitRequest,
    life: int,
    clock: list[int],
    now_ms: int,
    *,
    keeps_turn: bool = False,
) -> Letter:
    """Return a job's letter to a limit. ``life`` and ``clock`` are those of the job's worker.

    Its sender is the job, not the worker, so the letter meets neither ``InboxFull`` nor ``handle_undelivered``.
    """
    fields = (*request, RESERVE) if keeps_turn else tuple(request)
    body = new_body(method, (fields,), {})
    return new_letter(Key(JOBS, request.job_id), life, clock, key_of_limit(limit), body, now_ms)


def permit_of(request: PermitRequest, jobs: dict[str, JobRecord]) -> Permit | None:
    """Return the permit that the stored jobs of a worker have for a request, or None if it is released."""
    if request.job_id not in jobs:
        return None
    permit = jobs[request.job_id].permit(request.step)
    return permit if permit is not None and permit.ticket == request.ticket else None


class Courier:
    """Delivers one grant. Create it before the commit of the grant, because it notes the time to detect a restore.

    Args:
        limit: the state of the limit's server.
        is_new: no earlier instance of the limit has sent this grant.
    """

    def __init__(self, limit: SavedState, request: PermitRequest, pace: GrantPace, *, is_new: bool) -> None:
        self._limit = limit
        self._request = request
        self._worker = worker_of(request)
        self._pace = pace
        self._is_first_call = is_new  # no earlier call can have delivered the grant
        self._revision_max = limit.writer.clock.unix_ms() << REVISION_BITS  # only a restored state is above it
        self._pause_s = PAUSE_S_MIN
        self._hangs_since_s: float | None = None  # all calls since then have timed out
        self._failing = current_scheduler().node_local.setdefault(FAILING, {})

    async def deliver(self, is_unspent: Callable[[PermitRequest], bool], on_called: Callable[[], None]) -> None:
        """Repeat the call until there is a phase to report, or the limit no longer waits for one.

        ``on_called`` is called after the first call, unless that has found a phase.
        """
        while is_unspent(self._request):
            phase = await self._revoke_if_stalled() or await self._call(self._request)
            if phase is not None:
                send(self._limit.pid, PermitReport(self._request, phase))
                return
            if self._is_first_call:
                on_called()
            await asyncio.sleep(self._pause_s)
            self._is_first_call = False
            self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)

    async def probe(self) -> None:
        """Free the slot of a spent grant if its worker cannot start."""
        request = self._request._replace(number=PROBE)
        phase = await self._call(request)
        while phase is None and self._hangs_since_s is not None and self._hung_ms() < STALLED_MS:
            await asyncio.sleep(PAUSE_S_MAX)  # the call was refused at once, because too many starts are slow
            phase = await self._call(request)
        if phase in (Phase.RELEASED, Phase.WITHDRAWN):
            send(self._limit.pid, PermitReport(self._request, Phase.RELEASED))
        elif phase is Phase.UNREADABLE:
            send(self._limit.pid, PermitReport(self._request, phase))

    async def _call(self, request: PermitRequest) -> Phase | None:
        """Call the worker once, and revoke its permits if it cannot start. Return the phase to report, if any."""
        arguments = tuple(request), tuple(self._pace), self._revision_max
        writer = self._limit.writer
        since_s = writer.now_s() if self._hangs_since_s is None else self._hangs_since_s
        self._hangs_since_s = None
        try:
            answer = await call_job(self._worker, request.job_id, GRANT, *arguments)
            return await self._on_answer(answer)
        except (ClusterError, OSError) as error:
            if is_stopping():
                return None
            cause = (error.error or error) if isinstance(error, RemoteError) else error
            cannot_start = self._cannot_start(cause)
            if cannot_start or isinstance(cause, CallTimeout) or self._pause_s >= PAUSE_S_MAX:
                self._warn(error)
            if isinstance(cause, CallTimeout) and not writer.problem():  # in an outage no worker starts
                self._hangs_since_s = since_s
        try:
            if cannot_start or await self._start_hangs(is_probe=request.number == PROBE):
                return await self._revoke()
        except (ClusterError, OSError) as error:
            self._warn(error)
        return None

    async def _revoke_if_stalled(self) -> Phase | None:
        """In an ordered limit, revoke without a call if the worker has not started since another job lost its permit.

        A revocation leaves the other ordered requests in their places. Each would occupy a slot until its call has
        timed out. A mistake costs little: the job keeps its turn, and asks again.
        """
        if not self._is_first_call or not is_ordered(self._limit.key):
            return None
        if local_presence([self._worker]) == [WorkerPresence.ACTIVE]:
            return None
        now_ms = self._limit.writer.clock.unix_ms()
        with suppress(ClusterError, OSError):  # the call meets the same problem, and reports it
            jobs = (await stored_jobs(self._worker)).values()
            is_stalled = any(job.revocations and job.reservations and job.wake_ms <= now_ms for job in jobs)
            if is_stalled and not await self._is_active():
                return await self._revoke()
        return None

    def _hung_ms(self) -> int:
        """Return for how long all calls have timed out."""
        if self._hangs_since_s is None:
            return 0
        return round((self._limit.writer.now_s() - self._hangs_since_s) * 1000)

    async def _start_hangs(self, *, is_probe: bool) -> bool:
        """Return whether the calls have long timed out, and no member has an instance that is only busy.

        A job asks again only after its worker has started, so that start was merely slow. Each revocation therefore
        doubles the time for the next grant, which the job would otherwise lose again and again.
        """
        if self._hung_ms() < STALLED_MS:
            return False
        job = (await stored_jobs(self._worker)).get(self._request.job_id)
        doublings = 0 if job is None or is_probe else min(job.revocations, PATIENCE_DOUBLINGS_MAX)
        return self._hung_ms() >= STALLED_MS << doublings and not await self._is_active()

    async def _is_active(self) -> bool:
        return await presence_of([self._worker]) == [WorkerPresence.ACTIVE]

    async def _on_answer(self, answer: str | int | None) -> Phase | None:
        """Return the phase to report, if any. The answer is a ``GrantAnswer``, a revision, or None for no such job."""
        if answer is not None:
            self._failing.pop(self._request.kind, None)
        if answer == GrantAnswer.SPENT:
            return Phase.SPENT
        if answer in (None, GrantAnswer.RELEASED, GrantAnswer.PAUSED):  # the store must confirm these
            permit = permit_of(self._request, await stored_jobs(self._worker))
            if permit is None:
                return self._phase_without_permit()
            if answer == GrantAnswer.PAUSED and self._is_untaken(permit):
                return Phase.PAUSED
        elif answer == GrantAnswer.TAKEN:
            # An unspent grant holds up the rate, so the next call comes within a quarter of a burst.
            check_s = self._pace.burst_ms / 4000 or SPENT_CHECK_S
            self._pause_s = max(self._pause_s, min(check_s, SPENT_CHECK_S))
        elif isinstance(answer, int) and self._limit.is_awake and await self._limit.is_current():
            self._revision_max = answer  # no restore has taken back the holder
        return None

    def _cannot_start(self, error: Exception) -> bool:
        """Return whether the error of a call shows that the worker cannot start."""
        if isinstance(error, StartFailed) and isinstance(error.reason, Crashed | TimedOut | str):
            return True
        if not isinstance(error, NotHosted | StartFailed):
            return isinstance(error, RestartsExceeded | DecodeError)
        # The only host of the kind may be restarting. All jobs of the kind share one grace period for that.
        now_s = self._limit.writer.now_s()
        failing_since_s = self._failing.setdefault(self._request.kind, now_s)
        return now_s - failing_since_s >= STALLED_MS / 1000

    async def _revoke(self) -> Phase | None:
        """Revoke the permits of the worker. Return the phase of this courier's permit, or None if that has failed."""
        for _ in range(2):  # the courier of another permit of this worker may come first
            saved = await self._limit.writer.read(self._worker)
            try:
                permit = permit_of(self._request, checked_records_in(saved.state))
                if permit is None:
                    return self._phase_without_permit()
                if await revoke_permits(self._worker, saved, self._request.ticket):
                    return Phase.WITHDRAWN if self._is_untaken(permit) else Phase.RELEASED
            except DecodeError:
                # An instance may have loaded the state before the damage, or after a repair since our read.
                if not await self._is_active() and await self._limit.writer.read(self._worker) == saved:
                    return Phase.UNREADABLE
        return None

    def _phase_without_permit(self) -> Phase:
        """Return the phase of a permit that the job no longer has. After an earlier call, a try may have run."""
        return Phase.WITHDRAWN if self._is_first_call else Phase.RELEASED

    def _is_untaken(self, permit: Permit) -> bool:
        """Return whether the job's stored permit still waits for this grant."""
        return permit.status == JobSide.REQUESTED and permit.number <= self._request.number

    def _warn(self, error: Exception) -> None:
        if self._limit.writer.may_log((self._limit.key, UNDELIVERED)):
            log.warning(UNDELIVERED, self._request.job_id, *self._worker, self._limit.key, str(error))


class Lookahead:
    """Starts the workers whose turns will come before they would sleep again, to judge by the last holder.

    It starts them in batches, which share their reads, one batch at a time. A batch starts one worker for each slot, or
    more if the previous one shows that they fit into BATCH_S. A wrong guess costs a start, and changes nothing in the
    limit.

    Args:
        upcoming: yields up to so many requests of the backlog, in the probable order of their grants.
    """

    def __init__(self, upcoming: Callable[[int], Iterator[PermitRequest]]) -> None:
        self._upcoming = upcoming
        self._held_s: float | None = None  # for how long the last holder has had its slot
        self._tickets: set[str] = set()  # of the last batch
        self._left_count = 0  # grants until that batch is used up
        self._starts_count = 0  # that are under way
        self._fitting_count = 0  # starts that take BATCH_S together, to judge by the last batch

    def on_freed(self, held_s: float) -> None:
        self._held_s = held_s

    def on_granted(self) -> None:
        self._left_count -= 1

    def start_workers(self, slots_count: int) -> None:
        """Begin the next batch, unless the last one has a worker left for each slot. Call it while all are taken."""
        if self._starts_count or self._left_count >= min(slots_count, AHEAD_MAX // 2):
            return
        are_holders_brief = self._held_s is not None and self._held_s < BRIEF_S
        if are_holders_brief and not current_writer().is_store_distant():
            return
        count_max = min(slots_count, AHEAD_MAX) if self._held_s is None else AHEAD_MAX
        starts_max = max(slots_count, self._fitting_count)
        tickets = set()
        sleeping: list[PermitRequest] = []
        for position, request in enumerate(self._upcoming(count_max)):
            servers = awake_servers(request.kind)
            wait_s = (position // slots_count + 1) * (self._held_s or 0.0)
            is_too_early = wait_s >= min(servers.sleep_after_s, AHEAD_S_MAX)
            # A class that has reached its ``max_awake`` would put other workers to sleep for this one.
            if is_too_early or servers.evicted_count or len(sleeping) >= starts_max:
                break
            tickets.add(request.ticket)
            if request.ticket not in self._tickets and not is_running(worker_of(request)):
                sleeping.append(request)
        self._tickets = tickets
        self._left_count = len(tickets)
        self._starts_count = len(sleeping)
        for request in sleeping:
            spawn(self._start, request, len(sleeping))

    async def _start(self, request: PermitRequest, batch_count: int) -> None:
        """Start one worker of a batch. The last to finish leaves the measure of the whole batch."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            with suppress(ClusterError, OSError):  # the courier of its grant meets the same problem, and reports it
                probe = tuple(request._replace(number=PROBE))
                await call_job(worker_of(request), request.job_id, GRANT, probe, tuple(GrantPace()), 0)
        finally:
            self._starts_count -= 1
            start_s = (loop.time() - began_s) / batch_count
            self._fitting_count = int(BATCH_S / max(start_s, BATCH_S / AHEAD_MAX))


# --- revocation


async def revoke_permits(worker: Key, saved: Saved, ticket: str = "") -> bool:
    """Remove the permits from the stored state of a worker, and release them with the same commit.

    Of ordered limits, only the permit with ``ticket`` is removed, and its job keeps the turn. The other requests keep
    their places.

    Returns:
        False if a try may still run, or if the state has changed since ``saved``.
    Raises:
        ClusterError: a member does not answer.
    """
    assert saved.state is not None
    may_run = any(job.status == "running" for job in records_in(saved.state).values())
    if may_run and await presence_of([worker]) == [WorkerPresence.ACTIVE]:
        return False
    writer = current_writer()
    edit = partial(_remove_permits, worker=worker, ticket=ticket, now_ms=writer.clock.unix_ms())
    return await edit_stored(writer, worker, saved, edit, editor=f"revoke {uuid4()}")


def _remove_permits(state: StoredState, worker: Key, ticket: str, now_ms: int) -> None:
    """Remove the permits of all jobs, and make the jobs that wait for one due."""
    entries = state.decode(JOBS, TIMEOUTS, LIFE, CLOCK)
    for job in Job.all(entries):
        for step, permit in job.permits.items():
            keeps_turn = is_ordered(permit.limit)
            if keeps_turn and permit.ticket != ticket:
                continue
            if job.revoke_permit(step, now_ms):
                entries.setdefault(TIMEOUTS, {})[JOBS] = now_ms, None
            if keeps_turn:
                job.put_reservation(step, permit)
            if permit.ticket == ticket:
                job.count_revocation()
            # Without the letter, each further request of this worker would occupy a slot until its start has failed.
            request = request_for(worker, job.id, step, permit)
            clock = entries.setdefault(CLOCK, [0, 0])
            state.write_rows().send(
                letter_to_limit(permit.limit, "release", request, entries[LIFE], clock, now_ms, keeps_turn=keeps_turn)
            )


class WorkerPresence(IntEnum):
    """What a node has of a worker. The numbers are sent, and the highest among the members counts."""

    NOT_HOSTED = 0  # it does not run the ``Workers`` of the kind
    ASLEEP = 1
    ACTIVE = 2  # it has an instance, or an attempt that has outlived one


async def presence_of(workers: list[Key]) -> list[WorkerPresence]:
    """Return the presence of each worker in the cluster. Raises ClusterError if a member does not answer."""
    keys = [(each.kind, each.name) for each in workers]
    answers = await answers_of_all(local_presence, keys, timeout_s=ANSWER_S)
    return [WorkerPresence(max(each)) for each in zip(local_presence(keys), *answers.values(), strict=True)]


@remote(name="zmqcluster.workers:presence")
def local_presence(keys: Sequence[tuple[str, str]]) -> list[int]:
    """Return the presence of each worker on this node."""
    node_local = current_scheduler().node_local
    jobs = node_local.get(NODE_JOBS)
    with_attempts = set() if jobs is None else jobs.servers()

    def presence(key: Key) -> WorkerPresence:
        servers = node_local.get(AWAKE, {}).get(key.kind)
        is_awake = servers is not None and servers.find(key.name) is not None
        if is_awake or key in with_attempts:
            return WorkerPresence.ACTIVE
        is_hosted = servers is not None and servers.has_workers
        return WorkerPresence.ASLEEP if is_hosted else WorkerPresence.NOT_HOSTED

    return [int(presence(Key(*each))) for each in keys]
