"""The job's side of limits: asking for permits, taking their grants, and giving them back.

A *permit* occupies a slot of a limit, for one step or for a whole job. A *grant* allows one try under a permit. An
*attempt* is one run of a job's function, in a process beside the job's server.

    AttemptPermits ── calls ──> ServerPermits ── letters "ask" and "release" ──> the limit
          ^                           ^                                              │
          └── Attempt.grants ── take_grant <───────── the call "@job grant" ─────────┘

``NodeLimits`` is the one object through which the other features reach limits. It makes the two classes above.

Rules:
- Only the server's handlers change a permit. Each change commits together with its letter to the limit.
- The usual letters are *carried* by their hints, so the limit need not read them. See ``_may_carry_release``.
- A grant lives in the memory of one attempt. An attempt that finds none asks again, and the permit keeps its slot.
- The commit of a try's end frees the step's permit. Only a cancelled step needs a call for that.
- A job gives its own permit back while all its steps wait for a retry, and takes it again before the next try.
- A permit that is given back for unfinished work is *lent*. In an ordered limit the job then has a *reservation*, which
  keeps its group's turn. Its next request takes the reservation over, and a release ends either.
- A job that cannot use a grant for a while *declines* it. It then has a reservation in any limit, for its place.
- A request that replaces a reservation, or a permit of another limit, gets the place of that one in the backlog.
- A step has a reservation only while its job has its own slot, if it needs one. Otherwise another job could take that
  slot and wait for the step's turn, and both would wait forever.
- Only the first few steps with the same terms ask. The others wait in a *line* within the attempt.
- A permit that an earlier attempt has asked for is *inherited*. If the job does not reach that step, a deploy has
  removed it, and its permit is a *stray*, which is given back.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property, partial
from itertools import count, islice
from typing import Any, cast

from zmqcluster.core import CallMethod, current_scheduler, hash64
from zmqcluster.durable.jobs.api import current_steps
from zmqcluster.durable.jobs.attempt import (
    ASK,
    LEND,
    RELEASE,
    Attempt,
    AttemptPause,
    Grant,
    OpenStep,
    PermitTerms,
    held,
)
from zmqcluster.durable.jobs.host import ServerJobs, named
from zmqcluster.durable.jobs.record import WHOLE_JOB, Job, JobRecord, Permit
from zmqcluster.durable.jobs.replay import awaits_only_steps
from zmqcluster.durable.jobs.steps import Steps
from zmqcluster.durable.limits import recovery
from zmqcluster.durable.limits.delivery import is_declared, is_ordered, letter_to_limit, request_for
from zmqcluster.durable.limits.protocol import (
    GRANT,
    GrantAnswer,
    GrantPace,
    JobSide,
    PermitRequest,
    new_ticket,
    ticket_in_place_of,
    time_of_ticket,
)
from zmqcluster.durable.limits.settings import is_limit, key_of_limit
from zmqcluster.durable.mail.inbox import CarriedLetter
from zmqcluster.durable.mail.letter import CLOCK
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import NEVER_MS
from zmqcluster.durable.state.state_writer import awake_servers, current_writer
from zmqcluster.errors import UsageError
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.store import Key

# The requests of one job in the backlog of a limit. They are few, because the job's server saves each.
ASKED_MAX = 16  # for each group and priority
ASKED_IN_ALL_MAX = 128
STRAY_MS = 1_000  # a resumed job has so long to reach the steps for which it had asked
PAUSED_MS = 10_000  # a job that cannot take a grant for so long, after repeated losses, tells the limit
# A job that waits resumes now and then, and repeats its request: the limit's state may have been deleted.
RECHECK_MS_MIN = 3_600_000
RECHECK_MS_MAX = 43_200_000
CATCH_UP = 2  # grants that were delayed begin at this multiple of their rate

AGAIN = "this job holds the limit {0!r}, so its step {1!r} could wait for it forever: use it on one of the two"
CYCLE = (
    "this job holds the limit {0!r}, and its step {1!r} asks for {2!r}, which other jobs hold while they wait for "
    "{0!r}. They could wait for each other forever: take limits in one order"
)


# --- the node


def node_limits() -> NodeLimits:
    """Return the limits of the running node."""
    return cast(NodeLimits, current_writer().limits)


class NodeLimits:
    """The limits of one node. Its state writer has this object, whether or not the program declares a ``Limit``."""

    def __init__(self) -> None:
        self._arrivals = count()
        self._inner: dict[str, set[str]] = {}  # by the limit of a job: the limits of its steps
        self._last_tries: dict[str, tuple[float, float]] = {}  # by limit: the time in s, and the interval in ms

    # --- for other features: the interface ``Limits``

    def permits_of_job(self, state: SavedState, job: Job, attempt: Attempt | None) -> ServerPermits:
        """Return the permits of a job, for a handler of its server."""
        return ServerPermits(state, job, attempt)

    def permits_of_attempt(self, attempt: Attempt, record: JobRecord | None) -> AttemptPermits:
        """Return the permits of an attempt, for its own process."""
        return AttemptPermits(attempt, record)

    def why_unusable(self, limit: str, kind: str) -> str:
        """Return why no grant of a limit could reach a job of this kind on this node; "" if one can."""
        if not awake_servers(key_of_limit(limit).kind).has_workers:
            return f"the limit {limit!r} does not run on this node: add the Limit to the children of its supervisor"
        if not awake_servers(kind).has_workers:
            return f"the limit {limit!r} can only wake the jobs of workers: run the class with zc.Workers(...)"
        return ""

    async def check_forgettable(self, key: Key) -> None:
        """Raise UsageError if the key is that of a limit in use."""
        if is_limit(key):
            writer = current_writer()
            await recovery.check_unused(writer.store, key, writer.clock.unix_ms())

    async def wake_stranded_jobs(self, kind: str, hosts: Callable[[], Iterable[str]]) -> None:
        """Wake the jobs of a kind that wait for a limit which no node runs any more."""
        await recovery.wake_stranded_jobs(kind, hosts)

    # --- for the permits of its jobs

    def new_ticket(self, now_ms: int, job_id: str, attempt: int) -> str:
        """Return a ticket that sorts after those which this node has made in the same millisecond."""
        return new_ticket(now_ms, next(self._arrivals), job_id, attempt)

    def check_order(self, outer: str, step: str, inner: str) -> None:
        """Note that a job holds the limit ``outer`` while its step asks for ``inner``.

        Raises:
            UsageError: that could deadlock with itself, or with a job that this node has run.
        """
        if inner in self._inner.get(outer, ()):
            return
        if self._leads_to(inner, outer):
            text = AGAIN if inner == outer else CYCLE
            raise UsageError(text.format(outer, step, inner))
        self._inner.setdefault(outer, set()).add(inner)

    def _leads_to(self, first: str, last: str) -> bool:
        """Return whether a holder of the limit ``first`` may wait for ``last``, directly or through other jobs."""
        return first == last or any(self._leads_to(each, last) for each in self._inner.get(first, ()))

    def delay_s(self, limit: str, pace: GrantPace) -> float:
        """Return how long a try must wait, so that grants which arrive together after an outage begin one by one."""
        now_s = current_scheduler().loop.time()
        last_s, last_interval_ms = self._last_tries.get(limit, (now_s, 0.0))
        interval_ms = min(last_interval_ms, pace.interval_ms)  # the rate may have been raised meanwhile
        paced_s = max(now_s, last_s + interval_ms / 1000 / CATCH_UP)
        self._last_tries[limit] = paced_s, pace.interval_ms
        return paced_s - pace.burst_ms / 1000 - now_s


# --- in the handlers of the job's server


class ServerPermits:
    """A view of the permits of one job, for one handler of its server. ``attempt`` is the job's running attempt."""

    __slots__ = ("_attempt", "_job", "_state")

    def __init__(self, state: SavedState, job: Job, attempt: Attempt | None) -> None:
        self._state = state
        self._job = job
        self._attempt = attempt

    def acquire(self, step: str, terms: PermitTerms, is_renamed: bool = False) -> int:
        """Make sure that a grant comes. Return the Unix time at which to call this again if none has come."""
        has_order = is_ordered(terms.limit)
        if has_order and not is_renamed:
            self._follow_rename(terms)
        job = self._job
        now_ms = self._state.writer.clock.unix_ms()
        is_first_letter = job.is_plain or job.attempt == 0
        permit = job.permit(step)
        if permit is None or permit.limit != terms.limit:
            reserved = job.reservations.get(step)
            if reserved is not None and reserved.limit == terms.limit:
                job.pop_reservation(step)  # the request takes it over
            self.release(step)  # a deploy may have given the step another limit
            ticket = node_limits().new_ticket(self._arrival_ms(terms, now_ms), job.id, job.attempt)
            earlier = permit or reserved
            if earlier is not None:
                ticket = ticket_in_place_of(earlier.ticket, ticket)
            permit = Permit(JobSide.REQUESTED, ticket, 0, 0, *terms)
        elif self._attempt is not None and step in self._attempt.grants:
            return now_ms + RECHECK_MS_MIN
        elif permit.status != JobSide.REQUESTED:  # the try was lost, and a higher number renews the grant
            permit = permit._replace(status=JobSide.REQUESTED, number=permit.number + 1)
        elif now_ms < _recheck_ms(permit):
            return _recheck_ms(permit)
        # In an ordered limit, a request must not pass that of an earlier job whose hint is late. A read finds both.
        is_carried = is_first_letter and not has_order
        self._send("ask_again" if permit.sent_ms else "ask", step, permit, is_carried=is_carried)
        permit = permit._replace(sent_ms=now_ms)
        job.put_permit(step, permit)
        return _recheck_ms(permit)

    def _follow_rename(self, terms: PermitTerms) -> None:
        """Move what the worker's jobs have in this group of a removed limit to this limit, which may be its new name.

        Otherwise the first of them to resume would pass the others. One that needs another limit asks that at its turn.
        """
        stranded = []
        for job in Job.all(self._state.extra_fields):
            for step, permit in job.permits_outside(terms.limit):
                if permit.group == terms.group and not is_declared(permit.limit):
                    stranded.append((permit, step, job))
        jobs = self._state.feature(ServerJobs)
        for permit, step, job in sorted(stranded, key=lambda each: each[0].ticket):
            moved = PermitTerms(terms.limit, permit.group, permit.priority, permit.cost)
            ServerPermits(self._state, job, jobs.attempts.get(job.id)).acquire(step, moved, is_renamed=True)
        if stranded:
            jobs.on_change()

    def _arrival_ms(self, terms: PermitTerms, now_ms: int) -> int:
        """Return the time of a new request. For an order, it must follow those that a node with a fast clock made.

        The worker's clock then advances with each request, because the next one may be made on another node.
        """
        clock: list[int] = self._state.extra_fields.setdefault(CLOCK, [0, 0])
        if clock[0] <= now_ms or not is_ordered(terms.limit):
            return now_ms
        clock[0] += 1
        return clock[0]

    def grant(self, step: str, permit: Permit, pace: GrantPace) -> None:
        """Give the attempt a grant, which it may use after this commit."""
        assert self._attempt is not None
        self._job.put_permit(step, permit._replace(status=JobSide.TAKEN))
        grant = Grant(permit.limit, pace, permit.ticket if permit.status == JobSide.KEPT else "")
        self._attempt.grants[step] = grant
        if step == WHOLE_JOB:
            self._state.feature(ServerJobs).on_permitted(self._job, self._attempt)
        self._state.pending_rows().writes().callbacks.append(partial(self._attempt.on_granted, step, grant))

    def release(self, step: str) -> None:
        """Give a permit back, withdraw its request, or end its reservation. Nothing happens if the step has none."""
        permit = self._pop_permit(step)
        reservation = self._job.pop_reservation(step)
        if permit is not None:
            self._send("release", step, permit, is_carried=self._may_carry_release(permit))
        if reservation is not None:
            self._send("release", step, reservation)

    def lend(self, step: str) -> None:
        """Give a permit back until the step's next try. In an ordered limit, keep the turn of its group."""
        permit = self._pop_permit(step)
        if permit is None:
            return
        keeps_turn = _may_be_ordered(permit.limit)
        if keeps_turn:
            self._job.put_reservation(step, permit)
        self._send("release", step, permit, keeps_turn=keeps_turn, is_carried=self._may_carry_release(permit))

    def decline(self, step: str, permit: Permit) -> None:
        """Free the slot that a request was offered. The job asks again when it resumes, and has the same place."""
        self.lend(step)
        self._job.put_reservation(step, permit)

    def _may_carry_release(self, permit: Permit) -> bool:
        """Return whether the limit has handled all earlier letters about a permit that the job has just removed.

        A grant shows that it has handled the request, and all before it. The request must not have been repeated.
        """
        was_repeated = permit.number > 0 or permit.sent_ms > time_of_ticket(permit.ticket)
        if permit.is_requested or was_repeated:
            return False
        return all(other.limit != permit.limit for other in self._job.permits.values())

    def _pop_permit(self, step: str) -> Permit | None:
        permit = self._job.pop_permit(step)
        if permit is not None and self._attempt is not None:
            self._attempt.take_grant(step)
        return permit

    def on_pause(self, pause: AttemptPause) -> bool:
        """Release the permits that a job does not need until its next attempt.

        Return whether the job must resume at once, because it would wait in vain: the grant that it awaits has come, or
        the request is missing. That is so if the server has adopted the attempt after a restore.
        """
        if pause.status == "interrupted":
            return False
        job = self._job
        is_held = pause.status == "waiting"
        needed = set() if is_held else set(pause.permits)
        whole = job.permit(WHOLE_JOB)
        if whole is not None and whole.status != JobSide.REQUESTED and not is_held and WHOLE_JOB not in needed:
            job.put_permit(WHOLE_JOB, whole._replace(status=JobSide.KEPT))
            needed.add(WHOLE_JOB)
        awaits_own_permit = whole is not None and whole.is_requested
        has_reached_its_steps = not is_held and not awaits_own_permit
        for step, permit in job.permits.items():
            may_have_turn = step == WHOLE_JOB or whole is None
            if step in needed or (is_held and may_have_turn and _waits_in_order(permit)):
                continue
            is_retried = job.retrying is not None and job.retrying[0] == step
            if has_reached_its_steps and not is_retried:
                self.release(step)
            else:
                self.lend(step)
        # A request with a number is that of a lost try, which still has its slot.
        lacks_own_slot = whole is not None and (is_held or (whole.is_requested and not whole.number))
        if lacks_own_slot:
            for step in job.reservations:
                if step != WHOLE_JOB:
                    self.release(step)
        permits = job.permits
        return any(step not in permits or permits[step].status == JobSide.TAKEN for step in needed)

    def on_drained(self) -> None:
        """Give back the permit of a whole job that has begun no step, if its slot would be unused for long."""
        job = self._job
        whole = job.permit(WHOLE_JOB)
        if whole is None or whole.is_requested or self._may_have_begun(whole):
            return
        if not _is_kept_waiting(self._state.feature(ServerJobs), whole):
            return
        for step in (*job.permits, *job.reservations):
            if step != WHOLE_JOB:  # a step has a turn only while its job has a slot
                self.release(step)
        self.decline(WHOLE_JOB, whole)

    def _may_have_begun(self, whole: Permit) -> bool:
        """Return False if it is certain that no step has begun under the permit of the whole job."""
        if whole.number:  # an earlier attempt was interrupted or lost
            return True
        if self._attempt is not None:
            grant = self._attempt.grants.get(WHOLE_JOB)
            if grant is not None and not grant.kept_ticket:  # it is new, and unspent
                return False
            if self._attempt.tries_count:
                return True
        elif whole.status != JobSide.KEPT:
            return True
        return self._job.has_stored_rows or any(self._job.inline)  # the row of the arguments has an empty name

    def on_repeated_loss(self) -> None:
        """Give back what other jobs can use during a long pause. The job keeps its order in ordered limits."""
        job = self._job
        ordered = {step for step, permit in (job.permits | job.reservations).items() if is_ordered(permit.limit)}
        for step, permit in job.permits.items():
            is_in_backlog = permit.is_requested and not permit.number  # a reservation would not keep its place
            guards_turn = step == WHOLE_JOB and bool(ordered - {WHOLE_JOB})  # a step has a turn only with this slot
            if not guards_turn and not (is_in_backlog and step in ordered):
                self.lend(step)

    def on_resume(self) -> None:
        """Give a new attempt the permit that its whole job has kept. The limit is not asked again."""
        whole = self._job.permit(WHOLE_JOB)
        if whole is not None and whole.status == JobSide.KEPT:
            self.grant(WHOLE_JOB, whole, GrantPace())

    def _send(
        self, method: str, step: str, permit: Permit, *, keeps_turn: bool = False, is_carried: bool = False
    ) -> None:
        """Add a letter to the limit to this commit."""
        state = self._state
        request = request_for(state.store_key, self._job.id, step, permit)
        rows = state.pending_rows()
        clock = state.extra_fields.setdefault(CLOCK, [0, 0])
        now_ms = state.writer.clock.unix_ms()
        letter = letter_to_limit(permit.limit, method, request, rows.life, clock, now_ms, keeps_turn=keeps_turn)
        rows.writes().send(CarriedLetter._make(letter) if is_carried else letter)


def _may_be_ordered(limit: str) -> bool:
    """Return whether a limit is ordered, or is missing from this release, so that its order is unknown."""
    return is_ordered(limit) or not is_declared(limit)


def _waits_in_order(permit: Permit) -> bool:
    """Return whether a request must stay in the backlog, because later jobs of its group would pass it otherwise."""
    return permit.is_requested and not permit.number and _may_be_ordered(permit.limit)


def _recheck_ms(permit: Permit) -> int:
    """Return when to repeat a request. The delay grows with the wait so far, and the ticket spreads it."""
    waited_ms = permit.sent_ms - time_of_ticket(permit.ticket)
    delay_ms = min(max(waited_ms, RECHECK_MS_MIN), RECHECK_MS_MAX)
    return permit.sent_ms + delay_ms + hash64(permit.ticket.encode()) % delay_ms


def take_grant(state: SavedState, request: PermitRequest, pace: GrantPace, revision_max: int) -> str | int:
    """Handle the call that delivers a grant, and return a ``GrantAnswer``.

    The limit repeats the call until the grant is spent.
    A state above ``revision_max`` may have been restored from a backup since the grant, and answers with its revision.
    """
    step = request.step
    job = Job.find(state.extra_fields, request.job_id)
    permit = None if job is None else job.permit(step)
    if job is None or permit is None or permit.ticket != request.ticket:
        return GrantAnswer.RELEASED
    jobs = state.feature(ServerJobs)
    attempt = jobs.attempts.get(job.id)

    is_repeated = permit.number > request.number or permit.status != JobSide.REQUESTED
    if is_repeated:
        if attempt is None or step not in attempt.grants:
            return GrantAnswer.SPENT
        _drop_if_unwanted(jobs, job, attempt, step)
        return GrantAnswer.TAKEN if step in attempt.grants else GrantAnswer.SPENT

    if job.status == "interrupted" and job.wake_ms >= state.writer.clock.unix_ms() + PAUSED_MS:
        return GrantAnswer.PAUSED
    if state.loaded_revision > revision_max:
        return state.loaded_revision
    if job.status == "suspended":
        jobs.resume_soon(job)
        attempt = jobs.attempts.get(job.id)
    is_ready = attempt is not None and not attempt.is_over and not attempt.is_draining
    if is_ready:
        ServerPermits(state, job, attempt).grant(step, permit._replace(number=request.number), pace)
        answer: str = GrantAnswer.TAKEN
    elif _should_decline(jobs, job, step, permit):
        ServerPermits(state, job, attempt).decline(step, permit)
        if attempt is None:
            ServerPermits(state, job, None).on_drained()
        answer = GrantAnswer.RELEASED
    else:
        answer = GrantAnswer.OFFERED
    jobs.on_change()
    return answer


def _should_decline(jobs: ServerJobs, job: Job, step: str, permit: Permit) -> bool:
    """Return whether a job that cannot take a grant now would leave its slot unused for long."""
    if step == WHOLE_JOB and permit.number:  # the job has begun, and keeps its slot until its end
        return False
    attempt = jobs.attempts.get(job.id)
    if attempt is not None and not attempt.is_over:  # it drains, and another of its steps still works
        return True
    return job.status in ("waiting", "sleeping") or _is_kept_waiting(jobs, permit)


def _is_kept_waiting(jobs: ServerJobs, permit: Permit) -> bool:
    """Return whether the steps of other jobs keep a job from using its slot.

    A limit stays on a stopping node only if no other node has it. Then no job could use the slot of an idle worker.
    """
    if jobs.waits_for_steps:
        return True
    return jobs.waits_for_node and current_writer().instance_of(key_of_limit(permit.limit)) is None


def _drop_if_unwanted(jobs: ServerJobs, job: Job, attempt: Attempt, step: str) -> None:
    """Drop a grant that no try will spend. It would count against the rate for as long as the attempt runs."""
    steps = attempt.steps
    if not isinstance(steps, Steps):
        return
    if step == WHOLE_JOB:
        if all(each.permit != WHOLE_JOB for each in steps.open.values()):  # the retry that asked for it was cancelled
            attempt.take_grant(step)
        return
    has_had_time = attempt.loop.time() - steps.order.began_s > STRAY_MS / 1000
    if has_had_time and steps.open.working_count and step not in steps.open:
        jobs.permits(job).release(step)  # a deploy has removed the step, and the job has gone on
        jobs.on_change()


def _grant(server: Any, request: tuple[Any, ...], pace: tuple[float, float], revision_max: int) -> str | int:
    return take_grant(server._saved, PermitRequest(*request), GrantPace(*pace), revision_max)


# Every durable class gets this method, because a deploy may have removed its last job.
GRANT_METHOD: CallMethod[..., Any] = CallMethod(named(GRANT, _grant))


# --- in the process of an attempt


class AttemptPermits:
    """The permits of one attempt. It only calls its own server, never a limit.

    Args:
        record: that of its job, which names the permits that the attempt inherits; None for a new job.
    """

    def __init__(self, attempt: Attempt, record: JobRecord | None) -> None:
        self._attempt = attempt
        self._job_terms: PermitTerms | None = None  # if the whole job runs under a permit
        self._lacks_job_permit = False  # it has given that permit back
        self._releasing = asyncio.Lock()  # a request must not overtake a release that is being repeated
        self._retrying: dict[str, None] = {}  # the steps that wait for a retry
        self._lines: dict[tuple[Any, ...], dict[str, None]] = {}  # the names of steps, by a part of their terms
        saved = () if record is None else (*record.permits, *record.reservations)
        self._inherited = {*saved} - {WHOLE_JOB}  # and not yet asked for by this attempt
        self._reserved: set[str] = set()  # the steps with an ordered limit that have failed, until their next try

    @cached_property
    def _steps(self) -> Steps:
        """The attempt's steps. They do not exist until the job has its own permit."""
        return current_steps()

    # --- acquire

    async def acquire(self, step: OpenStep | None, terms: PermitTerms | None) -> None:
        """Wait until the next try of a step has its job's permit and its own. Without a step, the whole job asks."""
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
            self._reserved.discard(step.name)

    async def _acquire_for_job(self, terms: PermitTerms) -> None:
        """Spend the attempt's grant for its whole job. Without one, suspend the job."""
        attempt = self._attempt
        problem = node_limits().why_unusable(terms.limit, attempt.kind)
        if problem:
            attempt.pause(held(problem))
        grant = attempt.grants.get(WHOLE_JOB)
        if grant is not None and grant.kept_ticket and not await recovery.is_holder(grant.limit, grant.kept_ticket):
            attempt.take_grant(WHOLE_JOB)
        if not self._is_granted(WHOLE_JOB, terms):
            recheck_ms = await attempt.call(ASK, (WHOLE_JOB, tuple(terms)))
            if not self._is_granted(WHOLE_JOB, terms):
                attempt.pause(AttemptPause("suspended", recheck_ms, permits=(WHOLE_JOB,)))
        await self._keep_pace(WHOLE_JOB)
        attempt.take_grant(WHOLE_JOB)
        self._job_terms = terms

    async def _acquire_in_line(self, step: OpenStep, permit: str, terms: PermitTerms) -> None:
        """Wait until the step is among the first of its two lines, and then for the grant of ``permit``."""
        widths = {  # how many steps of each line may ask
            (terms.limit, terms.group, terms.priority): 1 if permit == WHOLE_JOB else ASKED_MAX,
            (terms.limit,): ASKED_IN_ALL_MAX,
        }
        # The limit has its request already, or keeps its turn, for which the steps in the line may be waiting.
        skips_line = permit in self._inherited or permit in self._reserved
        self._inherited.discard(permit)
        try:
            for key, width in widths.items():
                line = self._lines.setdefault(key, {})
                line[step.name] = None
                while not skips_line and step.name not in islice(line, width):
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

    def _leave_line(self, line: dict[str, None], width: int, step: OpenStep) -> None:
        """Remove a step from a line, and wake the step that may ask in its place."""
        line.pop(step.name, None)
        for following in islice(line, width - 1, width):
            if self._steps.open[following].permit is None:
                self._steps.waits.wake(following)

    async def _wait_for_grant(self, step: OpenStep, permit: str, terms: PermitTerms) -> None:
        """Ask for a permit, and again after each wait: a handler that was rolled back may have taken the grant."""
        attempt = self._attempt
        steps = self._steps
        if self._releasing.locked():
            async with self._releasing:
                pass
        while not self._is_granted(permit, terms):
            if attempt.closing is not None:
                await steps.wait_for_end(step)
            problem = node_limits().why_unusable(terms.limit, attempt.kind)
            if problem:
                if awake_servers(attempt.kind).has_workers:
                    await attempt.call(ASK, (permit, tuple(terms)))  # so it has its place when the limit is back
                await steps.hold(problem)
            recheck_ms = await attempt.call(ASK, (permit, tuple(terms)))
            steps.waits.on_permit_asked()
            if not self._is_granted(permit, terms):
                due_ms = attempt.writer.clock.unix_ms() + STRAY_MS if self._inherited else recheck_ms
                await steps.waits.wait(step, "permit", due_ms)
            if self._inherited and not self._is_granted(permit, terms):
                await self._release_strays()

    def _is_granted(self, permit: str, terms: PermitTerms) -> bool:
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

    def release(self, step: OpenStep) -> None:
        """Free a cancelled step's permit now, in a separate process that a second cancellation cannot interrupt."""
        self._reserved.discard(step.name)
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

    async def on_pause(self, step: OpenStep, terms: PermitTerms | None, retry_ms: int) -> None:
        """Wait until the Unix time of a step's next try, and give the job's permit back if no step needs it."""
        steps = self._steps
        if terms is not None and is_ordered(terms.limit):
            self._reserved.add(step.name)
            self._inherited.discard(step.name)  # the job has reached it, so its reservation is no stray
        if self._job_terms is None or step.name in self._reserved:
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
                        await self._attempt.call(LEND, ())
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
