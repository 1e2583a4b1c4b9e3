"""The waits of an attempt, and the suspension of a job that only waits.

A *wait* is anything that a job can go on waiting for without an attempt:

    reason      it ends when                            a suspended job is resumed by
    "sleep"     its time has come                       the time
    "retry"     the next try of a step is due           the time
    "signal"    the signal or its timeout has come      the signal, or the time
    "permit"    a limit grants the permit               the grant, or the time to ask again
    "result"    another job has ended                   that job's wake-up, or the time to ask again

To *suspend* a job is to end its attempt, so that it needs no memory and its worker may sleep. The next attempt replays
the job up to the same waits. ``Waits.suspension`` alone decides whether that is safe. It is asked when no wait is due
within AWAKE_S_MAX, and when the job has waited for that long for other jobs.

A job that expects a grant, or a further signal, first *lingers*: it stays in memory, without a slot, for a time that
grows with the steps that it would replay. Its record says "running" meanwhile, and listings show it as suspended.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Generator
from contextlib import contextmanager
from heapq import heappop, heappush
from itertools import count
from typing import Any, Literal, NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.durable.jobs.attempt import Attempt, AttemptPause, OpenStep, OpenSteps
from zmqcluster.durable.jobs.awaited_tasks import Inspect, awaits_only
from zmqcluster.durable.jobs.host import WATCH
from zmqcluster.durable.jobs.listing import job_rows
from zmqcluster.durable.jobs.pool import node_jobs
from zmqcluster.durable.jobs.record import WHOLE_JOB, JobRecord, Status, record_of
from zmqcluster.durable.jobs.replay import DeliveryOrder, JobHistory
from zmqcluster.durable.jobs.signals import signal_of
from zmqcluster.durable.rows.collection import reader_of
from zmqcluster.durable.state.state_format import NEVER_MS
from zmqcluster.errors import ClusterError
from zmqcluster.runtime.process import spawn

log = logging.getLogger("zmqcluster.durable")

AWAKE_S_MAX = 60.0  # a longer wait suspends the job
CLOCK_CHECK_S = 5.0  # a short sleep notices a jump of the wall clock as soon as an alarm does
# How long a job stays in memory for a permit. It grows with the job, which would otherwise replay all its steps for
# each grant.
LINGER_S_MIN = 1.0
LINGER_S_PER_STEP = 0.1
# The same after a signal, which comes at the pace of people. A shorter job is replayed in no time, and leaves at once.
SIGNAL_LINGER_STEPS_MIN = 10
SIGNAL_LINGER_S_PER_STEP = 1.0
SIGNAL_LINGER_S_MAX = 600.0
RESULT_CHECK_S = AWAKE_S_MAX + 1  # not at the moment at which ``result`` asks again
# When a suspended job asks again for a result. Within these bounds, that is after the age of the awaited job.
RECHECK_MS_MIN = 300_000
RECHECK_MS_MAX = 3_600_000

Reason = Literal["sleep", "retry", "signal", "permit", "result"]


class Wait(NamedTuple):
    """What one task waits for, at the longest until the Unix time ``due_ms``."""

    reason: Reason
    due_ms: int
    task: object
    woken: asyncio.Future[None] | None = None  # ends the wait; a result comes as the reply to a call instead
    permit: str | None = None  # the name of the permit, once it is asked for: that of the step, or WHOLE_JOB

    @property
    def is_over(self) -> bool:
        return self.woken is not None and self.woken.done()


class AwaitedJob(NamedTuple):
    """A job whose result is awaited. ``bind`` returns a call of its server, by the name of the method."""

    job_id: str
    bind: Callable[[str], Any]


def status_of(waits: Collection[Wait]) -> Status:
    """Return the status of a job with these waits: "sleeping" if only time can resume it."""
    return "sleeping" if all(wait.reason in ("sleep", "retry") for wait in waits) else "suspended"


def _record_of(attempt: Attempt) -> JobRecord | None:
    """Return the job's record, as its server has it now."""
    state = attempt.state
    return None if state is None else record_of(state.extra_fields, attempt.id)


class Waits:
    """The waits of one attempt. It has no timer for those of steps: its owner calls ``advance``."""

    def __init__(self, attempt: Attempt, open_steps: OpenSteps, history: JobHistory, order: DeliveryOrder) -> None:
        self._attempt = attempt
        self._open = open_steps
        self._history = history
        self._order = order
        self._of_steps: dict[str, Wait] = {}  # all but those for results, by the name of the step
        self.functions_count = 0  # of steps, which wait for the result of a job in the middle of their work
        self._heap: list[tuple[int, int, asyncio.Future[None]]] = []  # the same, by due time and arrival
        self._arrivals = count()
        self._results: ResultWaits | None = None
        self._permit_asked_s = 0.0
        self._permits_count = 0  # of the waits that have asked for a permit
        self._signals_count = 0  # of the waits for a signal
        self._signalled_s: float | None = None  # when the last wait for a signal has ended, other than in a replay
        self._inspect: Inspect | None = None

    def close(self) -> None:
        self._results = None  # it refers to this object

    def inspect_with(self, inspect: Inspect) -> None:
        """Use the function of an adapter to find what a task awaits inside the adapter's library."""
        self._inspect = inspect

    # --- waiting

    @contextmanager
    def inside_function(self) -> Generator[None]:
        """Surround a wait of a step's function, which would begin again if the attempt ended."""
        self.functions_count += 1
        try:
            yield
        finally:
            self.functions_count -= 1

    async def wait(self, step: OpenStep, reason: Reason, due_ms: int) -> None:
        """Wait until a Unix time, the step's signal or ``wake``. The job may be suspended meanwhile."""
        is_rest = due_ms > self._attempt.writer.clock.unix_ms() and step.name not in self._attempt.signals
        self._open.stop_work(step)
        self._order.schedule()
        woken: asyncio.Future[None] = self._attempt.loop.create_future()
        wait = Wait(reason, due_ms, step.task, woken, step.permit)
        self._of_steps[step.name] = wait
        self._count(wait, 1)
        heappush(self._heap, (due_ms, next(self._arrivals), woken))
        try:
            await woken
        finally:
            del self._of_steps[step.name]
            self._count(wait, -1)
            if is_rest:
                self._attempt.on_rest()
        if reason == "signal":
            self._signalled_s = self._attempt.loop.time()

    def _count(self, wait: Wait, change: int) -> None:
        if wait.permit is not None:
            self._permits_count += change
        elif wait.reason == "signal":
            self._signals_count += change

    @contextmanager
    def waiting_for(self, job: AwaitedJob, *, is_saved: bool) -> Generator[None]:
        """Surround the running task's wait for a result. ``is_saved`` says whether a step saves that result."""
        if self._results is None:
            self._results = ResultWaits(self._attempt, self)
        results = self._results
        wait = Wait("result", NEVER_MS, asyncio.current_task())
        results.add(wait, job)
        try:
            yield
        finally:
            results.remove(wait, is_saved=is_saved)

    # --- waking

    def wake(self, name: str) -> None:
        """End the wait of a step, if it has one."""
        wait = self._of_steps.get(name)
        if wait is not None and wait.woken is not None and not wait.is_over:
            wait.woken.set_result(None)
        self._order.schedule()

    def on_permit_asked(self) -> None:
        self._permit_asked_s = self._attempt.loop.time()

    def on_granted(self, permit: str) -> None:
        """Wake the steps that wait for this permit."""
        if permit != WHOLE_JOB:
            self.wake(permit)
            return
        for name, wait in self._of_steps.items():
            if wait.permit == WHOLE_JOB:
                self.wake(name)

    def on_wake_up(self) -> None:
        """Note that an awaited job has ended."""
        if self._results is not None:
            self._results.on_change()

    def advance(self) -> float | None:
        """End the waits that are due, or suspend the job. Return after how many seconds to be called again."""
        if not self._of_steps:
            return None
        if self._order.is_reacting and not self._open.working_count:  # the job may be about to cancel the waits
            return None
        now_ms = self._attempt.writer.clock.unix_ms()
        if self._wake_due(now_ms):
            self._order.schedule()
            return None
        due_in_s = (self._first_due_ms() - now_ms) / 1000
        if due_in_s <= AWAKE_S_MAX:
            return min(due_in_s, CLOCK_CHECK_S)
        linger_s = self._linger_s()
        if linger_s > 0:
            return min(linger_s, AWAKE_S_MAX)
        pause = self.suspension()
        if pause is None:
            return AWAKE_S_MAX
        self.end_attempt(pause)
        return None

    def _first_due_ms(self) -> int:
        while self._heap:
            due_ms, _, woken = self._heap[0]
            if not woken.done():
                return due_ms
            heappop(self._heap)
        return NEVER_MS

    def _wake_due(self, now_ms: int) -> bool:
        """End the waits that are due or have their signal, the earliest first. Return whether there was one."""
        signals = self._attempt.signals
        for name in sorted(signals.keys() & self._of_steps.keys()):
            woken = self._of_steps[name].woken
            assert woken is not None
            heappush(self._heap, (min(now_ms, signals[name].at_ms), next(self._arrivals), woken))
        is_any_due = self._first_due_ms() <= now_ms
        while self._first_due_ms() <= now_ms:
            _, _, woken = heappop(self._heap)
            woken.set_result(None)
        return is_any_due

    def _linger_s(self) -> float:
        """Return how much longer the job stays in memory, for a permit that it has asked for or for its next signal.

        An attempt that has only replayed does not linger for a signal. So a job that merely waits is lost with one node
        at most, and not again with each next one.
        """
        steps_count = len(self._open.names)
        if self._permits_count:
            since_s = self._attempt.loop.time() if self._is_grant_coming() else self._permit_asked_s
            linger_s = max(LINGER_S_MIN, LINGER_S_PER_STEP * steps_count)
        elif self._signals_count and self._signalled_s is not None and steps_count >= SIGNAL_LINGER_STEPS_MIN:
            if self._has_stray_permit() or not self._attempt.pool.admit_lingering(self._attempt):
                return 0.0
            since_s = self._signalled_s
            linger_s = min(SIGNAL_LINGER_S_MAX, SIGNAL_LINGER_S_PER_STEP * steps_count)
        else:
            return 0.0
        return max(since_s, self._attempt.answered_s) + linger_s - self._attempt.loop.time()

    def _is_grant_coming(self) -> bool:
        """Return whether the server is committing a grant for this attempt. A suspension would waste that grant."""
        state = self._attempt.state
        has_grant = any(not grant.is_committed for grant in self._attempt.grants.values())
        return has_grant and state is not None and state.has_unsaved()

    def _has_stray_permit(self) -> bool:
        """Return whether the job has the permit of a step that a deploy has removed. A suspension gives that back."""
        record = _record_of(self._attempt)
        return record is not None and any(step != WHOLE_JOB and step not in self._open for step in record.permits)

    # --- suspension

    def suspension(self, results: Collection[Wait] = ()) -> AttemptPause | None:
        """Return the pause with which to suspend the job, or None if anything but its waits could make it continue.

        A wait for a result counts only if it is among ``results``, because the awaited job must first know its waiter.
        """
        waits = [*self._of_steps.values(), *results]
        waiting_tasks = {wait.task for wait in waits}
        if any(step.task not in waiting_tasks for step in self._open.values()):
            return None
        # A lone ``zc.sleep`` in the main task suspends the job, even if it has timeouts, or other tasks are running.
        is_lone_sleep = len(waits) == 1 and waits[0].reason == "sleep" and waits[0].task is self._open.process
        if not is_lone_sleep and not awaits_only(self._open.process, waiting_tasks, self._inspect):
            return None
        return AttemptPause(status_of(waits), self._first_due_ms())

    def end_attempt(self, pause: AttemptPause) -> None:
        """End the attempt now, and tell its server what the job waits for."""
        signals = tuple(signal_of(name)[0] for name, wait in self._of_steps.items() if wait.reason == "signal")
        permits = tuple(wait.permit for wait in self._of_steps.values() if wait.permit is not None)
        pause = pause._replace(awaited=signals, number=self._history.number, permits=permits)
        self._attempt.interrupt(pause, self._history.unsaved)


class ResultWaits:
    """The waits of one attempt for other jobs, and the registration with those jobs that precedes a suspension.

        it has waited for a minute ──> each awaited job commits it as a waiter ──> its attempt ends, with a wake time
        an awaited job ends ──> a wake-up ──> it resumes, and asks again

    A wake-up may be lost, and a forgotten worker sends none. The wake time covers both. The job stays in memory unless
    its next attempt would come to the same waits without repeating any work.
    """

    def __init__(self, attempt: Attempt, waits: Waits) -> None:
        self._attempt = attempt
        self._waits = waits
        self._awaited: dict[Wait, AwaitedJob] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._is_resumable = node_jobs().drain.has_workers(attempt.kind)  # only a worker can be woken
        self._is_registering = False
        self._has_changed = False  # since the registration began, which then must not suspend the job

    def add(self, wait: Wait, job: AwaitedJob) -> None:
        self._awaited[wait] = job
        self.on_change()
        self._check_later()

    def remove(self, wait: Wait, *, is_saved: bool) -> None:
        del self._awaited[wait]
        self.on_change()
        if not is_saved:  # the result may have expired by the time that the next attempt asks for it
            self._is_resumable = False
        if not self._awaited and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def on_change(self) -> None:
        self._has_changed = True

    def _check_later(self) -> None:
        if self._timer is None and self._awaited and self._is_resumable and not self._is_registering:
            context = current_scheduler().context.copy()  # it has no job, so the calls are not those of a step
            self._timer = self._attempt.loop.call_later(RESULT_CHECK_S, self._check, context=context)

    def _check(self) -> None:
        self._timer = None
        if self._attempt.is_over:
            return
        is_idle = self._is_resumable and self._waits.suspension(self._awaited) is not None
        if is_idle and not self._has_step_permit():
            self._is_registering = True
            self._has_changed = False
            spawn(self._register_and_suspend, list(self._awaited.values()))
        self._check_later()

    def _has_step_permit(self) -> bool:
        """Return whether a step has a permit. A suspension would give it to another job in the middle of the step."""
        record = _record_of(self._attempt)
        permits = {} if record is None else record.permits
        return any(step != WHOLE_JOB and permit.is_taken for step, permit in permits.items())

    async def _register_and_suspend(self, jobs: list[AwaitedJob]) -> None:
        attempt = self._attempt
        wake_ms = None
        try:
            if await self._are_saved(jobs):
                wake_ms = await self._register(jobs)
        except (ClusterError, OSError) as error:
            log.debug("%s %r: the job %s stays in memory for now: %s", *attempt.key, attempt.id, error)
        self._is_registering = False
        pause = None
        if wake_ms is not None and not self._has_changed:
            pause = self._waits.suspension(self._awaited)
        if wake_ms is None or pause is None:
            self._check_later()
        elif attempt.closing is None:
            self._waits.end_attempt(pause._replace(wake_ms=min(wake_ms, pause.wake_ms)))

    async def _are_saved(self, jobs: list[AwaitedJob]) -> bool:
        """Return whether the jobs' ids are in the saved steps. A job started outside of a step would start again."""
        state = self._attempt.state
        record = _record_of(self._attempt)
        if state is None or record is None:
            return False
        missing = [job.job_id.encode(errors="replace") for job in jobs]
        async for _, row in job_rows(reader_of(state), self._attempt.id, record):
            missing = [job_id for job_id in missing if job_id not in row]
        if missing:
            self._is_resumable = False
        return not missing

    async def _register(self, jobs: list[AwaitedJob]) -> int | None:
        """Become a waiter of each job. Return the wake time; None if one of the jobs will send no wake-up."""
        attempt = self._attempt
        delay_ms = RECHECK_MS_MAX
        for job_id, bind in jobs:
            if self._has_changed:
                return None
            age_ms = await bind(WATCH)(job_id, [*attempt.key, attempt.id])
            if age_ms is None:
                return None
            delay_ms = min(delay_ms, max(age_ms, RECHECK_MS_MIN))
        return attempt.writer.clock.unix_ms() + delay_ms
