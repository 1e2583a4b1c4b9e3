"""Deterministic replay: the saved steps of a job, and the order in which a resumed job gets their ends.

An *attempt* is one run of a job's function from its beginning. The *history* is the job's saved steps, as an attempt
finds them and adds to them.

Each saved step is a *row*: an encoded StepRecord under the step's name. Rows are numbered in the order in which they
were made. The attempt's server commits them. A row that need not be committed before the job continues stays *unsaved*,
and goes with the next commit.

A resumed job gets the ends of its steps in the order in which its first attempt got them:

    a step ends ──> it is saved, with the next number ──> its turn ──> the job reacts ──> the next turn

A resumed job therefore takes the branches that it took, also in a race of steps. The *end* of a step is its result,
its error or its cancellation. Its *turn* is its place in the order of delivery. A step that is *alone*, because the
attempt's own process awaits it and no other step is open, is delivered at once.

asyncio cannot say what a task will do next, so replay rests on three heuristics. **They are frozen:** saved jobs rely
on them, and a change of a rule or a constant can send such a job down another branch.

1. The job has finished reacting after REACTION_ITERATIONS of the event loop without a new event: see DeliveryOrder.
2. A saved step that the job does not ask for within a grace period was removed by a deploy: see StepOrder.
3. The asyncio timeout that had cancelled a step is found again among the job's timers: see ReplayedTimeouts.

The *path* of a job is the saved steps that a resumed job must ask for again before it does anything new.
Code between steps that reads the clock may send a resumed job down another branch, so that it ships and then refunds.
A deploy may remove a step on purpose, and the two cases look alike. So the row of each sequential step has a *mark*,
which stands for the release that has saved it, and for the job's last retry. A saved step is *binding* if

- it has the mark of the running attempt, or the job was once held for it, so that no deploy ends such a hold, and
- an operator has not accepted it, and
- it may have had an effect. A sleep has none, and neither has a wait without a signal.

A *gathered* step has finished while the attempt's own process was waiting for its task, in ``gather`` or at the end of
a TaskGroup. The process cannot get past that point without it, so the step has a mark too: that of the sequential ones
plus GATHERED. Other concurrent steps have none, because a job may rightly not ask for them again.
"""

import asyncio
import math
from asyncio import current_task
from bisect import bisect_left
from collections.abc import Awaitable, Container
from heapq import heappop, heappush
from itertools import accumulate, compress
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.durable.jobs.attempt import SAVE, SAVE_ALL, Attempt, AttemptPause, OpenStep, OpenSteps, held
from zmqcluster.durable.jobs.awaited_tasks import TaskTimeout, awaits_only, gathering_of, timers_around
from zmqcluster.durable.jobs.fingerprints import FurtherFingerprints, full_fingerprint, running_release
from zmqcluster.durable.jobs.record import JobRecord
from zmqcluster.durable.jobs.row_format import SLEEP, WAIT, StepRecord, Tries, encode_name, row_name, step_name
from zmqcluster.errors import ProcessExit
from zmqcluster.runtime.introspection import is_gathered_by, is_handling

Turn = tuple[float, int]  # sorts the ends of steps in the order in which the job gets them
# The defaults of a StepRecord's fields between its value and its further fingerprints, and of those fingerprints.
DEFAULTS_BEFORE_FURTHER = tuple(StepRecord._field_defaults.values())[:6]
NO_FURTHER = (0, 0, 0)

REACTION_ITERATIONS = 12  # an end passes through a task that awaits another in two or three
REACTION_S = 0.1  # a later request was caused by something other than the last end, such as a timer
GRACE_S_MIN = 2.0  # is added to the time that the first attempt took to ask for a step
GRACE_S_MAX = 60.0  # is added instead while the job awaits something that is no step
TIMER_TOLERANCE_MS = 100  # the job may be slower to begin a timer than it was
CLEANUPS_MAX = 100  # open steps among which a new one looks for those that are being cancelled
NO_TASKS: frozenset[object] = frozenset()

Waiter = asyncio.Future[None]

GATHERED = 1  # the mark of a sequential step is odd
POLL_S = 0.25
PASSED_OVER = (
    "it has taken another path than before, and would {0} without its saved step {1!r}. What decides a branch, such as "
    "the time, belongs in a step, and a loop over a set needs sorted(). Cancel the job, or let it take the new path "
    "with `jobs --accept`"
)


# --- the history


class JobHistory:
    """The rows of one job. ``rows`` are the saved ones, by name. Raises DecodeError.

    Attributes:
        steps: the records of the steps that the job has not asked for yet, by ascending number. They include cancelled
            steps, and sleeps and waits that have only begun.
        tries: the records of the failed tries of the steps that are being retried.
        tries_counts: how many tries of a step have failed, also if the step has ended since.
        unsaved: the rows that go with the next commit.
        number: the highest number of a row so far.
        saved_names: of the steps of which earlier attempts have saved anything.
        changes_bytes: the size of the saved changes of arguments, which ``size_bytes`` leaves out.
    """

    __slots__ = (
        "_attempt", "_mark", "_record", "_saving", "changes_bytes", "number", "saved_names", "size_bytes", "steps",
        "tries", "tries_counts", "unsaved",
    )

    def __init__(self, attempt: Attempt, rows: dict[str, bytes], record: JobRecord | None) -> None:
        self._attempt = attempt
        self._record = record
        self._mark = 0
        self.saved_names: Container[str] = ()
        self.changes_bytes = 0
        self._saving: asyncio.Lock | None = None
        self.steps: dict[str, StepRecord] = {}
        self.tries: dict[str, StepRecord] = {}
        self.tries_counts: dict[str, int] = {}
        self.unsaved: dict[str, bytes] = {}
        self.number = 0
        self.size_bytes = 0
        if rows:
            self._load(rows)

    def _load(self, rows: dict[str, bytes]) -> None:
        records = sorted(((StepRecord.of(row), name) for name, row in rows.items()), key=lambda each: each[0].number)
        for record, stored_name in records:
            name = step_name(stored_name, record)
            self.number = record.number
            if record.status == "signal":
                self._attempt.on_signal(name, record)
                continue
            self.size_bytes += len(record.value)
            self.changes_bytes += len(record.changes)
            self.steps.pop(name, None)  # a step may be cancelled while its result is saved: the later record counts
            if record.status == "tries":
                self.tries[name] = record
            else:
                self.steps[name] = record
        for name, signal in self._attempt.signals.items():
            if name in self.steps and self.steps[name].has_ended:  # else it counts when its wait takes it
                self.count_signal(signal)
        self.tries_counts = {name: Tries.of(record).failed_count for name, record in self.tries.items()}
        self.tries = {name: record for name, record in self.tries.items() if name not in self.steps}
        self.saved_names = self.steps.keys() | self.tries

    @property
    def mark(self) -> int:
        """The mark of this attempt's sequential steps. Each retry has added an error, also in release 0.10."""
        if not self._mark:
            self._mark = running_release().mark_of(self._attempt.function.function)
            if self._record is not None and self._record.earlier_errors:
                self._mark = full_fingerprint((self._mark, self._record.earlier_errors)) & 0xFFFF_FFFF | 1
        return self._mark

    def count_signal(self, signal: StepRecord) -> None:
        """Add the value of a signal, whose row the server has written, to the size of the job."""
        self.size_bytes += len(signal.value)

    def turns(self) -> dict[str, Turn]:
        """Return the order in which the job got the ends of its saved steps. Call this before the job runs."""
        turns: dict[str, Turn] = {}
        records = list(self.steps.values())
        times_ms = list(accumulate((each.at_ms for each in records), max))
        for index, (name, record) in enumerate(self.steps.items()):
            if record.status == "cancelled":  # just after the last end that the job had seen, which is its value
                turns[name] = (_int_in(record) + 0.5, record.number)
            elif record.has_ended:
                turns[name] = (record.number, 0)
            elif not record.phase:
                # Release 0.2 has not saved the end of a sleep. It came just before the first row after its deadline.
                wake_ms = _int_in(record)
                later = bisect_left(times_ms, wake_ms, index + 1)
                if later < len(records):
                    turns[name] = (records[later].number - 0.25, wake_ms)
        return turns

    def take(self, name: str) -> StepRecord | None:
        """Return the record of a step that the job asks for, and forget it."""
        return self.steps.pop(name, None)

    def new_row(
        self,
        status: str,
        step: OpenStep,
        value: bytes,
        others: tuple[object, ...] = (),
        further: FurtherFingerprints | None = None,
        changes: bytes = b"",
        is_gathered: bool = False,
    ) -> bytes:
        """Return an encoded StepRecord with the next number. ``others`` are its fields after ``value``."""
        self.number += 1
        self.size_bytes += len(value)
        first = (status, self.number, step.fingerprint, self._attempt.writer.clock.unix_ms(), value)
        fields = first + others
        mark = (self._mark or self.mark) if step.is_alone and step.fingerprint != SLEEP else 0
        if is_gathered:
            mark = self.mark + GATHERED
        if mark or changes or further is not None:
            fingerprints = NO_FURTHER if further is None else further.stored()
            fields = (*fields, *DEFAULTS_BEFORE_FURTHER[len(others) :], *fingerprints, mark)
            if changes:
                self.changes_bytes += len(changes)
                fields += (changes,)
        return encode(fields)

    def save_result(self, name: str, row: bytes) -> Awaitable[None]:
        """Commit the end of a step that has a function."""
        if self.unsaved or self.tries:
            self.forget_tries(name)
            return self.save({name: row})
        return self._attempt.call(SAVE, (encode_name(name), row))

    def save_tries(self, step: OpenStep, tries: Tries) -> Awaitable[None]:
        """Commit that a try has failed, in place of the step's earlier tries."""
        name = step.name
        earlier = self.tries.pop(name, None)
        if earlier is not None:
            self.size_bytes -= len(earlier.value)
        row = self.new_row("tries", step, encode(tuple(tries)))
        self.tries[name] = StepRecord.of(row)
        self.tries_counts[name] = tries.failed_count
        return self.save({row_name("tries", name): row})

    def forget_tries(self, name: str) -> None:
        """Note that a step is no longer being retried."""
        self.tries.pop(name, None)

    def save_later(self, name: str, row: bytes) -> None:
        self.unsaved[name] = row

    def has_unsaved_cancellation(self) -> bool:
        return any(name.startswith("\0") for name in self.unsaved)  # the other unsaved rows have their steps' names

    async def save(self, rows: dict[str, bytes]) -> None:
        """Commit rows, with the unsaved ones. Those stay unsaved until then, because this task may be cancelled."""
        if self.unsaved:
            self._saving = self._saving or asyncio.Lock()
            async with self._saving:  # else each step of a ``gather`` would write them all
                taken = dict(self.unsaved)
                if taken:
                    await self._commit(taken | rows)
                    self.unsaved = {name: row for name, row in self.unsaved.items() if taken.get(name) is not row}
                    return
        if rows:
            await self._commit(rows)

    def _commit(self, rows: dict[str, bytes]) -> Awaitable[None]:
        encoded = {encode_name(name): row for name, row in rows.items()}
        return self._attempt.call(SAVE_ALL, (encoded, self._retrying()))

    def _retrying(self) -> list[Any] | None:
        """Return what the job's record shows of retries: the step that has failed last, and its Tries."""
        if not self.tries:
            return None
        name, record = next(reversed(self.tries.items()))
        tries: Any = decode(record.value)
        return [encode_name(name).decode(errors="replace"), *tries]


def _int_in(record: StepRecord) -> int:
    number: Any = decode(record.value)
    return int(number)


# --- the order of delivery


def awaits_only_steps(open_steps: OpenSteps) -> bool:
    """Return whether only the end of an open step can make the job's code continue, and no timeout or other task."""
    return awaits_only(open_steps.process, {step.task for step in open_steps.values()})


class DeliveryOrder:
    """Delivers the ends of one attempt's steps, one at a time, and saves what a later attempt needs to repeat that.

    Attributes:
        began_s: the loop's time at which the job's code has begun.
        delivered_number: the number of the last end that the job has received.
        is_reacting: whether the job has just received an end. What it cancels meanwhile, it cancels because of that.
        turns: the queue of the ends.
    """

    # Most attempts run their steps one after the other, and never set these.
    is_reacting = False
    _iterations_left = 0
    _after_reaction: list[asyncio.Future[int]] | None = None
    _timer: asyncio.TimerHandle | None = None
    _last_asked: OpenStep | None = None  # the last one among the steps that are not alone
    _replayed_ms = 0  # the Unix time that the replay has reached
    _overdue = NO_TASKS  # tasks whose timeouts have fired before they got the saved results that had beaten them
    _timeouts: ReplayedTimeouts | None = None  # until the last saved cancellation is replayed

    def __init__(self, attempt: Attempt, open_steps: OpenSteps, history: JobHistory) -> None:
        self._attempt = attempt
        self._open = open_steps
        self._history = history
        self.began_s = attempt.answered_s
        self._delivered_s = attempt.answered_s
        self.delivered_number = 0
        self.turns = StepOrder(open_steps, history)
        self._ended: dict[str, Waiter] = {}  # the steps that wait for their turn
        self._unbegun: list[Waiter] = []  # the steps that wait in ``may_begin``
        if history.steps:
            cancelled = [name for name, record in history.steps.items() if record.status == "cancelled"]
            if cancelled:
                self._timeouts = ReplayedTimeouts(cancelled)

    def close(self) -> None:
        """Stop, and drop the references to tasks, whose contexts refer to this object."""
        for waiter in self._unbegun:
            waiter.cancel()
        if self._timer is not None:
            self._schedule_after(None)
        self._timeouts = None
        self._overdue = NO_TASKS
        self._last_asked = None

    # --- the job asks for a step

    def add(self, name: str, fingerprint: int) -> OpenStep:
        """Open a step of the running task."""
        loop = self._attempt.loop
        saved = self._history.take(name)
        step = OpenStep(name, fingerprint, saved, current_task(loop), loop.time(), self.delivered_number)
        if self._open or step.task is not self._open.process:
            self._add_concurrent(step)
        self._open.add(step)
        if saved is not None:
            if name in self.turns.pending:
                step.replay(saved.status)
            if self._timeouts is not None:
                self._timeouts.on_asked(step)
        if step.task in self._overdue:
            self._cancel_if_overdue(step)
        return step

    def _add_concurrent(self, step: OpenStep) -> None:
        oldest = next(iter(self._open.values()), step)
        if oldest.is_alone and oldest.number:  # the step is being saved, and now needs a turn after all
            self.turns.reserve(oldest)
        lag_ms = 0
        if step.asked_s - self._delivered_s > REACTION_S:
            lag_ms = int((step.asked_s - min(oldest.asked_s, self._delivered_s)) * 1000)
        step.begin_beside(oldest, lag_ms)
        self._last_asked = step

    def _cancel_if_overdue(self, step: OpenStep) -> None:
        """Repeat the cancellation that the task has not seen, once it has got all steps that had beaten its timeout."""
        if step.phase == "replaying" and step.end_status != "cancelled":
            return
        self._overdue -= {step.task}
        if step.task.cancelling():  # else the task has left the block of that timeout
            step.task.uncancel()
            step.task.cancel()

    def may_begin(self) -> Waiter:
        """Wait until the job has reacted to all saved steps that it has asked for: it may then cancel the new one."""
        waiter: Waiter = self._attempt.loop.create_future()
        self._unbegun.append(waiter)
        self.schedule()
        return waiter

    # --- a step ends

    def after_reaction(self) -> asyncio.Future[int]:
        """Wait until the job has reacted to an end, and continue before it gets the next. Return the first's number."""
        waiter: asyncio.Future[int] = self._attempt.loop.create_future()
        self._after_reaction = self._after_reaction or []
        self._after_reaction.append(waiter)
        return waiter

    def save_end(
        self,
        step: OpenStep,
        status: str,
        value: bytes,
        further: FurtherFingerprints | None = None,
        changes: bytes = b"",
    ) -> Awaitable[None]:
        """Commit the end of a step. Then call ``deliver_if_alone``, and else ``take_turn``."""
        history = self._history
        has_function = step.fingerprint >= 0
        if step.is_alone and has_function:
            row = history.new_row(status, step, value, (), further, changes)
        else:
            after, lag_ms = self._asked_before_end(step)
            is_gathered = has_function and self._is_gathered(step)
            others = ("ended", after, lag_ms, step.seen)
            row = history.new_row(status, step, value, others, further, changes, is_gathered)
        step.end(status, history.number)
        self._open.start_work(step)
        if not step.is_alone:
            self.turns.reserve(step)
        if has_function:
            return history.save_result(step.name, row)
        return history.save({step.name: row})

    def _is_gathered(self, step: OpenStep) -> bool:
        """Return whether a resumed job must ask for this step, which ends now, to get past its ``gather``.

        An earlier end that the job has not reacted to yet may end the ``gather``, and a replay does not wait for a step
        that was asked for after that end. Where a task is when it is cancelled may also differ between attempts.
        """
        if self.turns.first() is not None or self.is_reacting:
            return False
        return is_gathered_by(self._open.process, step.task) and not step.task.cancelling()

    def _asked_before_end(self, step: OpenStep) -> tuple[str, int]:
        """Return the last step that the job has asked for, and how long it may take to ask for both that and ``step``.

        A replay delivers the end of ``step`` only after those requests.
        """
        last = self._last_asked
        if step.is_alone or last is None:
            return "", step.lag_ms
        return encode_name(last.name).decode(errors="replace"), max(step.lag_ms, last.lag_ms)

    def deliver_if_alone(self, step: OpenStep) -> bool:
        """Note that the end of a step is committed. Return whether the job may have it at once."""
        self._attempt.on_answer()
        if step.is_alone:
            self.delivered_number = step.number
            self._delivered_s = self._attempt.answered_s
        return step.is_alone

    def on_delivered(self, number: int) -> None:
        self.delivered_number = number
        self._delivered_s = self._attempt.loop.time()

    async def take_turn(self, step: OpenStep) -> None:
        """Wait until the job may have the end of a step."""
        self.turns.rejoin(step)
        self._ended[step.name] = self._attempt.loop.create_future()
        self._open.stop_work(step)
        self.schedule()
        try:
            await self._ended[step.name]
        finally:
            self._ended.pop(step.name, None)

    async def take_saved_turn(self, step: OpenStep, saved: StepRecord) -> None:
        """As ``take_turn``, for a step that has ended in an earlier attempt."""
        is_cancelled = saved.status == "cancelled"
        was_alone = not saved.after
        if step.is_alone and was_alone and not is_cancelled and self._timeouts is None:
            self.on_delivered(saved.number)
            return
        while step.name in self.turns.pending:
            try:
                await self.take_turn(step)
            except asyncio.CancelledError as error:
                if is_cancelled or self.is_reacting or self.is_exiting() or isinstance(error, ProcessExit):
                    raise
                # This step originally beat its timeout. Deliver its result even if the timeout fires first now.
                self._overdue |= {step.task}

    # --- the job cancels a step

    def is_exiting(self) -> bool:
        """Return whether the attempt is ending. Its process then cancels its tasks, as the job's own code might."""
        return self._attempt.is_over or is_handling(self._open.process, ProcessExit)

    def on_cancelled(self, step: OpenStep, changes: bytes) -> None:
        """Note that the job's own code has cancelled a step. That is saved before the next step begins."""
        if step.saved is not None and step.saved.status == "cancelled":  # as the earlier attempt did
            self.on_delivered(self.delivered_number)
            self.is_reacting = True
            self._replayed_ms = max(self._replayed_ms, step.saved.at_ms)
        else:
            self._history.forget_tries(step.name)
            self._record_cancelled(step, "ended", changes)

    def record_cleanups(self) -> None:
        """Record the steps whose functions still clean up after a cancellation, with the phase "open".

        The cause may also be a timeout inside the function. So such a step runs if a resumed job does not cancel it.
        """
        if len(self._open) > CLEANUPS_MAX:
            return
        for step in self._open.values():
            is_running = step.function is not None and not step.number and step.task is not self._open.process
            if is_running and step.take_cancellation() and not self.is_exiting():
                self._record_cancelled(step, "open")

    def _record_cancelled(self, step: OpenStep, phase: str, changes: bytes = b"") -> None:
        after, _ = self._asked_before_end(step)
        lag_ms = int((self._attempt.loop.time() - self.began_s) * 1000)  # no timer is older than the attempt
        expired = tuple(timer.has_expired for timer in timers_around(self._open.process, step.task))
        fields = (phase, after, lag_ms, step.seen, expired)
        row = self._history.new_row("cancelled", step, encode(self.delivered_number), fields, None, changes)
        self._history.save_later(row_name("cancelled", step.name), row)

    # --- in callbacks of the event loop

    def schedule(self) -> None:
        """Let the attempt's steps advance once the job has reacted to what has just happened."""
        if not self._iterations_left and not self._attempt.is_over:
            self._attempt.loop.call_soon(self._count_iteration)
        self._iterations_left = REACTION_ITERATIONS

    def _count_iteration(self) -> None:
        attempt = self._attempt
        self._iterations_left -= 1
        if self._iterations_left:
            attempt.loop.call_soon(self._count_iteration)
        elif attempt.steps is not None and not attempt.is_over:
            self.is_reacting = False
            for waiter in self._after_reaction or ():
                if not waiter.done():
                    waiter.set_result(self.delivered_number)
            self._after_reaction = None
            self._schedule_after(attempt.steps.advance())

    def _schedule_after(self, delay_s: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if delay_s is not None:
            self._timer = self._attempt.loop.call_later(max(0.001, delay_s), self.schedule)

    def let_steps_begin(self) -> bool:
        """End the waits in ``may_begin``, unless a saved end is still to be delivered. Return whether any has ended."""
        self.turns.skip_removed()
        if not self._unbegun or not self._ended.keys().isdisjoint(self.turns.replayed.keys()):
            return False
        unbegun = self._unbegun
        self._unbegun = []
        for waiter in unbegun:
            _complete(waiter)
        self.schedule()
        return True

    def deliver_next(self) -> float | None:
        """Deliver the end whose turn it is. If that needs a request of the job first, return when to look again."""
        if self._repeat_timeout():
            self.schedule()
            return None
        while (name := self.turns.first()) is not None:
            grace_s = self.turns.grace_s(name, self._delivered_s)
            if grace_s > 0:
                return min(grace_s, GRACE_S_MIN)
            if name in self._open:
                self._deliver(self._open[name])
                break
            self.turns.skip_first()
        return None

    def _first_step(self) -> OpenStep | None:
        """Return the step whose turn it is, if the job has asked for it."""
        return self._open.get(self.turns.first() or "")

    def _repeat_timeout(self) -> bool:
        """If a timeout had cancelled the step whose turn it is, let that timeout expire again, and return True."""
        if self._timeouts is None:
            return False
        if not self._timeouts.are_ahead(self.turns.replayed):
            self._timeouts = None
            return False
        self._timeouts.observe(self._open.process, self._replayed_ms, self._delivered_s)
        step = self._first_step()
        return step is not None and self._timeouts.expire_for(step, self._open.process)

    def _deliver(self, step: OpenStep) -> None:
        """Deliver an end. Nothing reacts to a result that only fills a ``gather``, so its next results go with it."""
        gathering = _gathering_of_result(step)
        while step.name in self._ended:  # else the step is being saved
            self.on_delivered(int(self.turns.pending[step.name][0]))
            self.is_reacting = True
            if step.saved is not None:
                self._replayed_ms = max(self._replayed_ms, step.saved.at_ms)
            self.turns.drop(step.name)
            _complete(self._ended.pop(step.name))
            self.schedule()
            following = self._first_step()
            if gathering is None or following is None or _gathering_of_result(following) != gathering:
                return
            if self.turns.grace_s(following.name, self._delivered_s) > 0:
                return
            step = following


def _gathering_of_result(step: OpenStep) -> object:
    """Return the ``gather`` or TaskGroup that alone awaits a step which has succeeded, or None."""
    return gathering_of(step.task) if step.end_status == "done" else None


def _complete(waiter: Waiter) -> None:
    if not waiter.done():
        waiter.set_result(None)


class StepOrder:
    """The queue of the steps that have ended, in the order in which the job gets their ends.

    The first turn may be that of a step which the job has not asked for. The job may be about to, or a deploy has
    removed the step. So the other steps wait for a grace period: as long as the first attempt took to ask, and a
    margin. The turn of a cancelled step ends when the job cancels that step again.

    Attributes:
        pending: the turns that have not been taken, also those that were skipped.
        replayed: the records from earlier attempts whose turn has not come yet.
    """

    _removed: frozenset[str] = frozenset()  # steps that the job was expected to ask for, in vain
    _stalled_since_s = -math.inf

    def __init__(self, open_steps: OpenSteps, history: JobHistory) -> None:
        self._open = open_steps
        self.pending: dict[str, Turn] = {}
        self.replayed: dict[str, StepRecord] = {}
        self._heap: list[tuple[Turn, str]] = []
        if history.steps:
            self.pending = history.turns()
            self.replayed = {name: history.steps[name] for name in self.pending}
            self._heap = sorted((turn, name) for name, turn in self.pending.items())

    def reserve(self, step: OpenStep) -> None:
        """Give a turn to a step that has just ended, so that later ends wait until this one is saved."""
        turn = (step.number, 0)
        self.pending[step.name] = turn
        heappush(self._heap, (turn, step.name))

    def rejoin(self, step: OpenStep) -> None:
        """Queue a saved step again if its turn was skipped before the job asked for it."""
        if step.phase == "replaying" and step.name not in self.replayed:
            heappush(self._heap, (self.pending[step.name], step.name))

    def drop(self, name: str) -> None:
        self.pending.pop(name, None)
        self.replayed.pop(name, None)

    def first(self) -> str | None:
        while self._heap:
            turn, name = self._heap[0]
            if self.pending.get(name) == turn:
                return name
            heappop(self._heap)  # the step was dropped
        return None

    def skip_first(self) -> None:
        _, name = heappop(self._heap)
        self.replayed.pop(name, None)

    def skip_removed(self) -> None:
        """Skip saved sequential steps that the code no longer calls: the job already awaits a later one."""
        if len(self._open) != 1 or not next(iter(self._open.values())).is_alone:
            return
        while (name := self.first()) in self.replayed and name not in self._open and not self.replayed[name].after:
            self.skip_first()

    def grace_s(self, name: str, delivered_s: float) -> float:
        """Return how long the job still has to do what it did before this turn: to ask for steps, or to cancel one."""
        step = self._open.get(name)
        record = self._record_to_wait_for(name, step)
        if record is None:
            return 0.0
        now_s: float = self._open.process.get_loop().time()
        if self._stalled_since_s < delivered_s:
            self._stalled_since_s = now_s
        asked_s = 0.0 if step is None else step.asked_s
        left_s = max(self._stalled_since_s, asked_s) + record.lag_ms / 1000 - now_s
        if left_s + GRACE_S_MIN > 0:
            return left_s + GRACE_S_MIN
        if left_s + GRACE_S_MAX > 0 and not awaits_only_steps(self._open):
            return left_s + GRACE_S_MAX
        if self._is_expected(record.after):
            self._removed |= {record.after}
        return 0.0

    def _record_to_wait_for(self, name: str, step: OpenStep | None) -> StepRecord | None:
        """Return the saved record of a turn, unless the job has done all that it did before that turn."""
        if step is None:
            return self.replayed.get(name)
        if step.phase != "replaying" or step.saved is None:
            return None
        if step.saved.status == "cancelled" or self._is_expected(step.saved.after):
            return step.saved
        return None

    def _is_expected(self, name: str) -> bool:
        """Return whether the job has still to ask for this step."""
        return bool(name) and name not in self._open.names and name not in self._removed


class ReplayedTimeouts:
    """Lets the asyncio timeout that had cancelled a step expire again, in the turn of that step.

    Saved steps take no time, so the timers of a resumed job would fire in another order: the limit of one call before
    the deadline around all calls. The record of the step says which of the timers around it had expired. That is
    unknown if their blocks were left before the step was cancelled, or if a deploy has changed them. So each timer also
    gets the deadline that it had then, from the times of the saved steps, which is early by the duration of one commit.
    If no timer fits, the job has the grace period of StepOrder to cancel the step itself.

    ``cancelled`` are the names of the steps that are saved as cancelled.
    """

    def __init__(self, cancelled: list[str]) -> None:
        self._cancelled = cancelled
        self._timed_out: set[str] = set()  # the steps whose timers have expired again
        self._asking: list[object] = []  # the tasks that have asked for a step, and may have begun timers
        self._timers: dict[object, tuple[int, float]] = {}  # the Unix time at which each began, and its duration, in ms

    def are_ahead(self, replayed: Container[str]) -> bool:
        """Return whether the turn of a cancelled step is still to come."""
        while self._cancelled and self._cancelled[-1] not in replayed:
            self._cancelled.pop()
        return bool(self._cancelled)

    def on_asked(self, step: OpenStep) -> None:
        self._asking.append(step.task)

    def observe(self, process: Any, replayed_ms: int, delivered_s: float) -> None:
        """Note the timers that have begun since the last turn: at ``replayed_ms`` then, and at ``delivered_s`` now."""
        asking = self._asking
        self._asking = []
        for timer in timers_around(process, *asking):
            self._timers.setdefault(timer.owner, (replayed_ms, (timer.when_s - delivered_s) * 1000))

    def expire_for(self, step: OpenStep, process: Any) -> bool:
        """Expire the timers that had cancelled this step. Return whether there are any."""
        saved = step.saved
        if saved is None or saved.status != "cancelled" or step.name in self._timed_out:
            return False

        def deadline_ms(timer: TaskTimeout) -> float:
            began_ms, duration_ms = self._timers.get(timer.owner, (0, math.inf))
            return max(began_ms, saved.at_ms - saved.lag_ms) + duration_ms  # no timer was older than its attempt

        def is_due(timer: TaskTimeout) -> bool:
            return not timer.has_expired and deadline_ms(timer) <= saved.at_ms + TIMER_TOLERANCE_MS

        timers = list(timers_around(process, step.task))
        if len(timers) == len(saved.expired):
            due = list(filter(is_due, compress(timers, saved.expired)))
        else:  # the record is about other timers, so guess the earliest
            due = sorted(filter(is_due, timers), key=deadline_ms)[:1]
        for timer in due:
            timer.expire()
        if due:
            self._timed_out.add(step.name)
        return bool(due)


# --- the path


class SavedPath:
    """The binding steps that a resumed attempt has not asked for yet. Create it before the job's code runs."""

    def __init__(self, attempt: Attempt, history: JobHistory, record: JobRecord) -> None:
        self._attempt = attempt
        self._waiting = asyncio.Lock()

        def is_binding(name: str, saved: StepRecord) -> bool:
            if not saved.mark or saved.number <= record.accepted_number:
                return False
            if saved.fingerprint == WAIT and name not in attempt.signals:
                return False
            return saved.number in record.passed_numbers or saved.mark in (history.mark, history.mark + GATHERED)

        records = history.steps | history.tries
        self._unasked = {name: saved.number for name, saved in records.items() if is_binding(name, saved)}
        self._sequential = {name for name in self._unasked if records[name].mark % 2}

    def __bool__(self) -> bool:
        return bool(self._unasked)

    def on_asked(self, name: str) -> None:
        self._unasked.pop(name, None)
        self._sequential.discard(name)

    def pause_before(self, action: str) -> AttemptPause:
        """Return the hold of a job that has left its path."""
        first = min(self._unasked, key=self._unasked.__getitem__)
        passed = range(self._unasked[first], max(self._unasked.values()) + 1)
        return held(PASSED_OVER.format(action, first))._replace(passed_numbers=passed)

    async def is_left_by(self, step: OpenStep, open_steps: OpenSteps, order: DeliveryOrder) -> bool:
        """Return whether a new step leaves the path.

        Only the attempt's own process asks for sequential steps. Another task may merely be ahead of it, because saved
        steps take no time, so the step of such a task waits while the process can still get there. It does not wait
        for a gathered step, whose task may need a semaphore that this one holds.
        """
        if step.task is not open_steps.process:
            async with self._waiting:  # the steps of a ``gather`` need not all look
                while self._unasked and self._attempt.closing is None:
                    await order.may_begin()
                    if awaits_only_steps(open_steps):
                        break
                    if not self._sequential:
                        return False
                    if self._attempt.loop.time() > step.asked_s + GRACE_S_MAX:
                        break
                    await asyncio.sleep(POLL_S)
        return bool(self._unasked)
