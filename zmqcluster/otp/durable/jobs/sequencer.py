"""Sequencer: gives a job the ends of its steps one at a time, in the order of their numbers, on each attempt alike.

    a step ends ──> it is saved, with the next number ──> its turn ──> the job reacts ──> the next turn

A resumed job therefore takes the branches that it took. asyncio cannot say when tasks have finished reacting, so that
is taken to be after REACTION_TURNS of the event loop without a new request. A step that is alone needs none of this.
"""

from __future__ import annotations

import asyncio
import math
from asyncio import current_task
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NoReturn

from zmqcluster.core import current_scheduler
from zmqcluster.errors import ProcessExit
from zmqcluster.otp.durable.jobs.attempt import Attempt, Pause, held
from zmqcluster.otp.durable.jobs.awaited_tasks import Inspect, awaits_only, gathering_of
from zmqcluster.otp.durable.jobs.history import History
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.record import StepRecord, encode_name
from zmqcluster.otp.durable.jobs.replayed_timeouts import ReplayedTimeouts
from zmqcluster.otp.durable.jobs.rests import Rests
from zmqcluster.otp.durable.jobs.running_step import STEP
from zmqcluster.otp.durable.jobs.turns import MARGIN_S_MIN, Turns
from zmqcluster.runtime.introspection import is_handling

__all__ = ["AWAKE_S_MAX", "Sequencer"]

REACTION_TURNS = 12  # an end passes through a task that awaits another in two or three
REACTION_S = 0.1  # a later request was caused by something else, such as a timer
AWAKE_S_MAX = 60.0  # a longer sleep ends the attempt
# So does a longer wait for a permit. It grows with the job, which would otherwise replay all its steps for each grant.
LINGER_S_MIN, LINGER_S_PER_STEP = 1.0, 0.1
CLOCK_CHECK_S = 5.0  # a short sleep notices a jump of the wall clock as soon as an alarm does
# A step needs no revision check of its own so soon after the store's answer to a request that is no older than this.
ANSWERED_S, ASKED_S = 0.01, 1.0
NO_TASKS: frozenset[object] = frozenset()

Waiter = asyncio.Future[None]


class Sequencer:
    """The sequencer of one attempt. It is made in the attempt's process.

    Attributes:
        open: by name. ``names`` are all that were asked for.
        working: the open steps that run their function, or are being saved.
        details: those of the job's record.
        answered_s: when the store last answered. ``replayed_ms`` is the Unix time that the replay has reached.
        overdue: the tasks that a timer has cancelled too early in the replay. It counts after their saved results.
        ending: with which the attempt ends when no step works any more. No step begins meanwhile.
        on_removed: is called when a step has ended, and others are open.
        inspect: finds what a task awaits inside a library. An adapter sets it.
    """

    def __init__(self, attempt: Attempt, history: History, details: dict[str, Any]) -> None:
        self.loop = current_scheduler().loop  # asyncio asks the kernel for the process id to find it
        self.process: Any = current_task(self.loop)
        self.began_s = self.answered_s = self.delivered_s = self.loop.time()
        self.open: dict[str, OpenStep] = {}
        self.names: dict[str, None] = {}  # unlike a set, it is not tracked by the garbage collector
        self.working: set[OpenStep] = set()
        self.attempt, self.history, self.details = attempt, history, details
        self._made_turns = Turns(history, self.open, self.names) if history.steps else None
        self._ended: dict[str, Waiter] = {}  # the steps that wait for their turn
        self._unbegun: list[Waiter] = []
        self.ending: Pause | None = None
        self.is_reacting = False
        self.delivered_number = self.replayed_ms = 0
        self.overdue = NO_TASKS
        self.timeouts: ReplayedTimeouts | None = None  # until the last saved cancellation
        self.last_asked: OpenStep | None = None
        self.on_removed: Callable[[], None] | None = None
        self.inspect: Inspect | None = None
        self.permit_asked_s, self._ending_by_s = -math.inf, math.inf
        self._made_rests: Rests | None = None
        self._turns_left = 0
        self._timer: asyncio.TimerHandle | None = None
        if history.steps and (names := [name for name, each in history.steps.items() if each.status == "cancelled"]):
            self.timeouts = ReplayedTimeouts(names)

    @property
    def turns(self) -> Turns:
        if self._made_turns is None:
            self._made_turns = Turns(self.history, self.open, self.names)
        return self._made_turns

    @property
    def _rests(self) -> Rests:
        if self._made_rests is None:
            self._made_rests = Rests(self.attempt.signals)
        return self._made_rests

    def on_job_ended(self) -> None:
        """Its outcome does not count if a step was held, or kept from beginning: that may have caused it."""
        if self.ending is not None and (self.ending.status == "waiting" or {*self.open.values()} - self.working):
            self.end_attempt(self.ending)

    def close(self) -> None:
        """Cancel the steps that other tasks still run, as ``gather`` leaves them after an error."""
        for step in list(self.open.values()):
            if step.task is not self.process:
                step.task.cancel()
        for waiter in self._unbegun:
            waiter.cancel()
        if self._timer is not None:
            self._poke_after(None)
        self.timeouts, self.overdue, self.on_removed = None, NO_TASKS, None
        self.process = self.last_asked = self.attempt.order = None  # its context refers to this object

    # --- called by steps

    def add(self, name: str, fingerprint: int, saved: StepRecord | None) -> OpenStep:
        step = OpenStep(name, fingerprint, saved, current_task(self.loop), self.loop.time())
        if self.open or step.task is not self.process:
            oldest = next(iter(self.open.values()), step)
            if oldest.is_alone and oldest.number:
                self.turns.reserve(oldest)
            step.is_alone = oldest.is_alone = False
            step.cancels_count = step.task.cancelling()
            if step.asked_s - self.delivered_s > REACTION_S:
                step.lag_ms = int((step.asked_s - min(oldest.asked_s, self.delivered_s)) * 1000)
            self.last_asked = step
        step.seen = self.delivered_number
        self.names[name] = None
        self.open[name] = step
        if saved is not None:
            step.is_replayed = name in self.turns.pending
            if self.timeouts is not None:
                self.timeouts.on_asked(step)
        if step.task in self.overdue and (saved is None or saved.status == "cancelled" or not step.is_replayed):
            self.overdue -= {step.task}
            step.cancel_again()
        return step

    def is_replaying(self) -> bool:
        return self._made_turns is not None and bool(self._made_turns.replayed)

    def may_be_stale(self) -> bool:
        """Whether the store must confirm the server before a step has an effect."""
        if (state := self.attempt.state) is None or not state.may_be_stale():
            return state is None
        now_s = self.loop.time()
        return now_s - self.answered_s > ANSWERED_S or now_s - state.confirmed_s > ASKED_S

    def save_end(self, step: OpenStep, status: str, value: bytes) -> Awaitable[None]:
        """Commit the end of a step. Then call ``needs_turn``."""
        history, has_function = self.history, step.fingerprint >= 0
        fields = () if step.is_alone and has_function else self.fields_of(step)
        row = history.new_row(status, step.fingerprint, value, fields)
        step.number, step.has_result = history.number, status == "done"
        self.working.add(step)
        if not step.is_alone:
            self.turns.reserve(step)
        return history.save_result(step.name, row) if has_function else history.save({step.name: row})

    def fields_of(self, step: OpenStep) -> tuple[Any, ...]:
        """Return the fields of its StepRecord from ``phase`` to ``seen``."""
        last = None if step.is_alone else self.last_asked
        if last is None:
            return "ended", "", step.lag_ms, step.seen
        return "ended", encode_name(last.name).decode(errors="replace"), max(step.lag_ms, last.lag_ms), step.seen

    def needs_turn(self, step: OpenStep) -> bool:
        """The end of a step is committed. Return False if it is alone, so that the job gets it at once."""
        self.answered_s = self.loop.time()
        if step.is_alone:
            self.delivered_number, self.delivered_s = step.number, self.answered_s
        return not step.is_alone

    def remove(self, step: OpenStep) -> None:
        del self.open[step.name]
        self.working.discard(step)
        if self._made_turns is not None:
            self._made_turns.drop(step.name)
        if self.open or self.ending is not None:
            self.poke()
            if self.on_removed is not None:
                self.on_removed()

    def running_step(self) -> OpenStep | None:
        return None if (running := STEP.get()) is None else self.open.get(running.name)

    def is_exiting(self) -> bool:
        """After an exit signal the attempt's process cancels its tasks, as the job's own code might."""
        return self.attempt.is_over or is_handling(self.process, ProcessExit)

    async def take_turn(self, step: OpenStep) -> None:
        self.turns.rejoin(step)
        self._ended[step.name] = self.loop.create_future()
        self.working.discard(step)
        self.poke()
        try:
            await self._ended[step.name]
        finally:
            self._ended.pop(step.name, None)

    def on_delivered(self, number: int) -> None:
        self.delivered_number, self.delivered_s = number, self.loop.time()

    def may_begin(self) -> Waiter:
        """Wait until the job has reacted to all saved steps that it has asked for: it may then cancel this one."""
        self._unbegun.append(self.loop.create_future())
        self.poke()
        return self._unbegun[-1]

    async def rest(self, step: OpenStep, due_ms: int) -> None:
        """Wait until a Unix time, or for the step's signal. The attempt may end meanwhile."""
        self.working.discard(step)
        self.poke()
        await self._rests.wait(step, due_ms, self.loop.create_future())

    def wake(self, name: str) -> None:
        """End the rest of a step."""
        self._rests.wake(name)
        self.poke()

    def on_granted(self, name: str) -> None:
        """A grant is committed. Another process calls this."""
        self.answered_s = self.loop.time()
        for each in [name] if name else [step.name for step in self._rests if step.permit == name]:
            self.wake(each)

    def idle_until_ms(self, tasks: Iterable[object]) -> int | None:
        """Return when the first rest is due, if the job awaits only rests and these tasks."""
        idle = {*tasks, *(each.task for each in self._rests)}
        is_idle = all(each.task in idle for each in self.open.values())
        return self._rests.first_ms() if is_idle and awaits_only(self.process, idle, self.inspect) else None

    async def hold(self, problem: str) -> NoReturn:
        """Hold the job for a release. Its other steps may finish first, or each retry would begin them again."""
        self.end_after_steps(held(problem), AWAKE_S_MAX)
        await self.wait_for_end(self.running_step())

    def end_after_steps(self, ending: Pause, within_s: float = float("inf")) -> None:
        """Begin no further step, and end the attempt when those that work are saved. Any process may call this."""
        if self.ending is None:
            self.ending, self._ending_by_s = ending, self.loop.time() + within_s
        self.poke()

    async def wait_for_end(self, step: OpenStep | None) -> NoReturn:
        self.working.discard(step)
        while True:
            self.attempt.check()
            await self.may_begin()

    # --- in callbacks of the event loop

    def poke(self) -> None:
        """Something has happened. Continue when the job has reacted to it."""
        if not self._turns_left and not self.attempt.is_over:
            self.loop.call_soon(self._count_turn)
        self._turns_left = REACTION_TURNS

    def _count_turn(self) -> None:
        self._turns_left -= 1
        if self._turns_left:
            self.loop.call_soon(self._count_turn)
        elif not self.attempt.is_over:
            self.is_reacting = False
            self._poke_after(self._advance())

    def _poke_after(self, delay_s: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if delay_s is None else self.loop.call_later(max(0.001, delay_s), self.poke)

    def _advance(self) -> float | None:
        """Do the next thing. Return when to look again, if nothing happens."""
        if self.ending is not None:
            return self._advance_to_end(self.ending)
        self.turns.pass_over_removed()
        if self._unbegun and self._ended.keys().isdisjoint(self.turns.replayed.keys()):
            unbegun, self._unbegun = self._unbegun, []
            for waiter in unbegun:
                _complete(waiter)
            self.poke()
            return None
        if not self.open:
            return None
        if not self.working:
            self.attempt.give_up_place()
        return self._next_turn()

    def _advance_to_end(self, ending: Pause) -> float | None:
        """A job that drains still gets its turns: a signal or a deadline may make it cancel the step that works."""
        if not self.working or (left_s := self._ending_by_s - self.loop.time()) <= 0:
            self.end_attempt(ending)
            return None
        turn_s = self._next_turn() if ending.status == "interrupted" and not self.turns.replayed else None
        return min(left_s, AWAKE_S_MAX if turn_s is None else turn_s)

    def _next_turn(self) -> float | None:
        if self.timeouts is not None and self._repeat_timeout(self.timeouts):
            self.poke()
            return None
        while (name := self.turns.first()) is not None:
            if (left_s := self.turns.patience_s(name, self.process, self.delivered_s)) > 0:
                return min(left_s, MARGIN_S_MIN)
            if name in self.open:
                self._deliver(self.open[name])
                break
            self.turns.pass_over()
        return None if self.turns.replayed or not self._rests else self._wake_due()

    def _repeat_timeout(self, timeouts: ReplayedTimeouts) -> bool:
        if not timeouts.are_ahead(self.turns.replayed):
            self.timeouts = None
            return False
        timeouts.observe(self.process, self.replayed_ms, self.delivered_s)
        step = self.open.get(self.turns.first() or "")
        return step is not None and timeouts.expire_for(step, self.process)

    def _deliver(self, step: OpenStep) -> None:
        gathering = _quiet_gathering_of(step)
        while step.name in self._ended:  # else it is being saved
            self.on_delivered(int(self.turns.pending[step.name][0]))
            self.is_reacting = step.is_delivered = True
            if step.saved is not None:
                self.replayed_ms = max(self.replayed_ms, step.saved.at_ms)
            self.turns.drop(step.name)
            _complete(self._ended.pop(step.name))
            self.poke()
            following = self.open.get(self.turns.first() or "")
            if gathering is None or following is None or _quiet_gathering_of(following) != gathering:
                return
            if self.turns.patience_s(following.name, self.process, self.delivered_s) > 0:
                return
            step = following

    def _wake_due(self) -> float | None:
        """End the rests that are due. If the job only waits, and for long, end the attempt."""
        rests, now_ms = self._rests, self.attempt.writer.clock.unix_ms()
        if self.is_reacting and not self.working:  # the job may cancel them
            return None
        if rests.wake_due(now_ms):
            self.poke()
            return None
        if (left_s := (rests.first_ms() - now_ms) / 1000) <= AWAKE_S_MAX:
            return min(left_s, CLOCK_CHECK_S)
        if (left_s := self._linger_s()) > 0:
            return min(left_s, AWAKE_S_MAX)
        if len(rests) == len(self.open) and (rests.is_only_a_sleep_of(self.process) or self.idle_until_ms(())):
            self.end_attempt(Pause(rests.status(), rests.first_ms()))
            return None
        return AWAKE_S_MAX

    def _linger_s(self) -> float:
        if self.permit_asked_s < self.began_s or all(each.permit is None for each in self._rests):
            return 0.0
        since_s = max(self.permit_asked_s, self.answered_s)
        return since_s + max(LINGER_S_MIN, LINGER_S_PER_STEP * len(self.names)) - self.loop.time()

    def end_attempt(self, pause: Pause) -> None:
        pause = pause._replace(awaited=self._rests.awaited(), number=self.history.number, permits=self._rests.permits())
        self.attempt.interrupt(pause, self.history.unsaved)


def _quiet_gathering_of(step: OpenStep) -> object:
    """Nothing reacts to a result that only fills a ``gather``, so the next one of that need not wait."""
    return gathering_of(step.task) if step.has_result else None


def _complete(waiter: Waiter) -> None:
    if not waiter.done():
        waiter.set_result(None)
