"""Sequencer: gives a job the ends of its steps one at a time, in the order of their numbers, on each attempt alike.

    a step ends ──> it is saved, with the next number ──> its turn ──> the job reacts ──> the next turn

A resumed job therefore takes the branches that it took. asyncio cannot say when tasks have finished reacting, so that
is taken to be after REACTION_TURNS of the event loop without a new request. A step that is alone needs none of this.

The next turn may be that of a step which the job has not asked for. It may be about to, or a release has removed the
step: the others wait for as long as the first attempt took to ask, and a margin. The turn of a cancelled step ends when
the job cancels it again.
"""

from __future__ import annotations

import asyncio
from heapq import heappop, heappush
from typing import Any, NoReturn

from zmqcluster.core import current_scheduler
from zmqcluster.otp.durable.jobs.attempt import Attempt, Pause
from zmqcluster.otp.durable.jobs.awaited_tasks import awaits_only, gathering_of
from zmqcluster.otp.durable.jobs.history import History
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.stored_format import SLEEP, WAIT, StepRecord, signal_of

__all__ = ["AWAKE_S_MAX", "Sequencer"]

REACTION_TURNS = 12  # an end passes through a task that awaits another in two or three
REACTION_S = 0.1  # a later request was caused by something else, such as a timer
MARGIN_S_MIN, MARGIN_S_MAX = 2.0, 60.0  # the longer one if the job awaits something that is no step
AWAKE_S_MAX = 60.0  # a longer sleep ends the attempt
CLOCK_CHECK_S = 5.0  # a short sleep notices a jump of the wall clock as soon as an alarm does

Waiter = asyncio.Future[None]


class Sequencer:
    """The sequencer of one attempt. It is made in the attempt's process.

    Attributes:
        open: by name. ``names`` are all that were asked for.
        working: the open steps that run their function, or are being saved.
        replayed: the records of earlier attempts whose turn has not come yet.
        ending: with which the attempt ends when no step works any more. No step begins meanwhile.
    """

    # Most jobs never change these.
    ending: Pause | None = None
    is_reacting = False
    delivered_number = 0
    last_asked: OpenStep | None = None
    _ending_by_s = float("inf")
    _turns_left = 0
    _removed: frozenset[str] = frozenset()  # steps that the job was expected to ask for, in vain
    _stalled_since_s: float | None = None
    _timer: asyncio.TimerHandle | None = None

    def __init__(self, attempt: Attempt, history: History) -> None:
        self.loop = current_scheduler().loop  # asyncio asks the kernel for the process id to find it
        self.process = asyncio.current_task(self.loop)
        self.began_s = self.delivered_s = self.loop.time()
        self.open: dict[str, OpenStep] = {}
        self.names: set[str] = set()
        self.working: set[OpenStep] = set()
        self._attempt, self._history = attempt, history
        self._turns = history.turns() if history.steps else {}
        self.replayed = {name: history.steps[name] for name in self._turns} if self._turns else {}
        self._queue = sorted((turn, name) for name, turn in self._turns.items()) if self._turns else []  # a heap
        self._ended: dict[str, Waiter] = {}  # the steps that wait for their turn
        self._resting: dict[OpenStep, tuple[int, Waiter]] = {}  # for a time
        self._unbegun: list[Waiter] = []

    def close(self) -> None:
        """Cancel the steps that other tasks still run, as ``gather`` leaves them after an error."""
        for step in list(self.open.values()):
            if step.task is not self.process:
                step.task.cancel()
        for waiter in self._unbegun:
            waiter.cancel()
        if self._timer is not None:
            self._timer.cancel()
        self.process = self.last_asked = self._attempt.order = None  # its context refers to this object

    # --- called by steps

    def add(self, name: str, fingerprint: int, saved: StepRecord | None) -> OpenStep:
        step = OpenStep(name, fingerprint, saved, asyncio.current_task(self.loop), self.loop.time())
        if self.open or step.task is not self.process:
            oldest = next(iter(self.open.values()), step)
            if oldest.is_alone and oldest.number:
                self.reserve_turn(oldest)
            step.is_alone = oldest.is_alone = False
            step.cancels_count = step.task.cancelling()
            if step.asked_s - self.delivered_s > REACTION_S:
                step.lag_ms = int((step.asked_s - min(oldest.asked_s, self.delivered_s)) * 1000)
            self.last_asked = step
        step.seen = self.delivered_number
        self.names.add(name)
        self.open[name] = step
        if saved is not None:
            step.is_replayed = name in self._turns
        return step

    def remove(self, step: OpenStep) -> None:
        del self.open[step.name]
        self.working.discard(step)
        if self._turns:
            self.drop_turn(step.name)
        if self.open or self.ending is not None:
            self.poke()

    def drop_turn(self, name: str) -> None:
        self._turns.pop(name, None)
        self.replayed.pop(name, None)

    def reserve_turn(self, step: OpenStep) -> None:
        """Later steps wait until this one is saved."""
        self._turns[step.name] = step.number, 0
        heappush(self._queue, ((step.number, 0), step.name))

    async def take_turn(self, step: OpenStep) -> None:
        if step.is_replayed and step.name not in self.replayed:  # it was passed over
            heappush(self._queue, (self._turns[step.name], step.name))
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
        _, waiter = self._resting[step] = due_ms, self.loop.create_future()
        self.working.discard(step)
        self.poke()
        try:
            await waiter
        finally:
            self._resting.pop(step, None)

    def end_after_steps(self, ending: Pause, within_s: float = float("inf")) -> None:
        """Begin no further step, and end the attempt when those that work are saved. Any process may call this."""
        if self.ending is None:
            self.ending, self._ending_by_s = ending, self.loop.time() + within_s
        self.poke()

    async def wait_for_end(self, step: OpenStep | None) -> NoReturn:
        self.working.discard(step)
        while True:
            self._attempt.check()
            await self.may_begin()

    # --- in callbacks of the event loop

    def poke(self) -> None:
        """Something has happened. Continue when the job has reacted to it."""
        if not self._turns_left and not self._attempt.is_over:
            self.loop.call_soon(self._count_turn)
        self._turns_left = REACTION_TURNS

    def _count_turn(self) -> None:
        self._turns_left -= 1
        if self._turns_left:
            self.loop.call_soon(self._count_turn)
        elif not self._attempt.is_over:
            self.is_reacting = False
            self._poke_after(self._advance())

    def _poke_after(self, delay_s: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if delay_s is None else self.loop.call_later(max(0.001, delay_s), self.poke)

    def _advance(self) -> float | None:
        """Do the next thing. Return when to look again, if nothing happens."""
        if self.ending is not None:
            if self.working and (left_s := self._ending_by_s - self.loop.time()) > 0:
                return min(left_s, AWAKE_S_MAX)
            self.end_attempt(self.ending)
            return None
        if self._unbegun and self._ended.keys().isdisjoint(self.replayed.keys()):
            unbegun, self._unbegun = self._unbegun, []
            for waiter in unbegun:
                _complete(waiter)
            self._pass_over_removed()
            self.poke()
            return None
        if not self.open:
            return None
        if not self.working:
            self._attempt.give_up_place()
        self._pass_over_removed()
        while (name := self._next_turn()) is not None:
            if (left_s := self._patience_s(name)) > 0:
                return min(left_s, MARGIN_S_MIN)
            if name in self.open:
                self._deliver(self.open[name])
                return None
            self.replayed.pop(heappop(self._queue)[1], None)
        return self._wake_next() if self._resting else None

    def _next_turn(self) -> str | None:
        while self._queue and self._turns.get(self._queue[0][1]) != self._queue[0][0]:
            heappop(self._queue)
        return self._queue[0][1] if self._queue else None

    def _pass_over_removed(self) -> None:
        """The job's process asks for a step that was alone, so it will not while it waits for another."""
        if len(self.open) == 1 and next(iter(self.open.values())).is_alone:
            while (name := self._next_turn()) in self.replayed and name not in self.open:
                if self.replayed[name].after:
                    return
                del self.replayed[heappop(self._queue)[1]]

    def _patience_s(self, name: str) -> float:
        """Return how long the job still has to do what it did before this turn."""
        step = self.open.get(name)
        record = self.replayed.get(name) if step is None else step.saved if step.is_replayed else None
        if record is None or (step is not None and record.status != "cancelled" and not self._lacks(record.after)):
            return 0.0
        if self._stalled_since_s is None or self._stalled_since_s < self.delivered_s:
            self._stalled_since_s = self.loop.time()
        is_stuck = awaits_only(self.process, {each.task for each in self.open.values()})
        margin_s = MARGIN_S_MIN if is_stuck else MARGIN_S_MAX
        since_s = max(self._stalled_since_s, 0.0 if step is None else step.asked_s)
        left_s = since_s + record.lag_ms / 1000 + margin_s - self.loop.time()
        if left_s <= 0:
            self._removed = self._removed | {record.after}
        return left_s

    def _lacks(self, name: str) -> bool:
        return bool(name) and name not in self.names and name not in self._removed

    def _deliver(self, step: OpenStep) -> None:
        gathering = _quiet_gathering_of(step)
        while step.name in self._ended:  # else it is being saved
            self.on_delivered(int(self._turns[step.name][0]))
            self._stalled_since_s, self.is_reacting, step.is_delivered = None, True, True
            self.drop_turn(step.name)
            _complete(self._ended.pop(step.name))
            self.poke()
            following = self.open.get(self._next_turn() or "")
            if gathering is None or following is None or _quiet_gathering_of(following) != gathering:
                return
            if self._patience_s(following.name) > 0:
                return
            step = following

    def _wake_next(self) -> float | None:
        """End the rest that is due first. If the job only waits, and for long, end the attempt."""
        now_ms, signals = self._attempt.writer.clock.unix_ms(), self._attempt.signals

        def due_ms_of(step: OpenStep) -> int:
            return min(now_ms, signals[step.name].at_ms) if step.name in signals else self._resting[step][0]

        first = min(self._resting, key=due_ms_of)
        left_s = (due_ms_of(first) - now_ms) / 1000
        if left_s <= 0:
            _complete(self._resting.pop(first)[1])
            self.poke()
            return None
        if left_s <= AWAKE_S_MAX:
            return min(left_s, CLOCK_CHECK_S)
        if len(self._resting) == len(self.open) and self._only_rests(first):
            status: Any = "suspended" if any(each.status == "suspended" for each in self._resting) else "sleeping"
            self.end_attempt(Pause(status, due_ms_of(first)))
            return None
        return AWAKE_S_MAX

    def _only_rests(self, first: OpenStep) -> bool:
        """Other tasks of the job may be at work outside of steps. A timeout around a lone sleep does not count."""
        is_lone_sleep = len(self.open) == 1 and first.task is self.process and first.fingerprint == SLEEP
        return is_lone_sleep or awaits_only(self.process, {each.task for each in self._resting})

    def end_attempt(self, pause: Pause) -> None:
        awaited = tuple(signal_of(each.name)[0] for each in self._resting if each.fingerprint == WAIT)
        self._attempt.interrupt(pause._replace(awaited=awaited, number=self._history.number), self._history.unsaved)


def _quiet_gathering_of(step: OpenStep) -> object:
    """Nothing reacts to a result that only fills a ``gather``, so the next one of that need not wait."""
    return gathering_of(step.task) if step.has_result else None


def _complete(waiter: Waiter) -> None:
    if not waiter.done():
        waiter.set_result(None)
