"""Retention: the feature that forgets a running server whose deadline has passed. The waker starts one that sleeps.

    due ──> ask the store ──> the deadline does not hold ────────────> a new period
                ├───────────> it is too early, or work is pending ───> the same period, and a later check
                └───────────> a fenced deletion, and the server stops

The server handles messages while it asks, and a change discards the answer. It handles none from the deletion on: those
in its mailbox have not run, and are sent again. A letter that arrives after the question goes to the next life.
"""

from __future__ import annotations

import enum
import logging
from functools import partial
from typing import Any

from zmqcluster.core import CommitTracker, Stop, runs_task
from zmqcluster.exits import Shutdown
from zmqcluster.otp.durable.agenda import Feature, Work
from zmqcluster.otp.durable.fenced_deletion import FencedDeletion
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.otp.durable.letters.posting import CLOCK
from zmqcluster.otp.durable.retention.deadline import Deadline, period_ms_of
from zmqcluster.otp.durable.retention.retained_kind import retained_kind
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_format import ALARMS, DEADLINE, REPEATS, ROLLBACK_ALARM, TIMEOUTS
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Change

__all__ = ["EXPIRED", "Retention"]

log = logging.getLogger("zmqcluster.durable")

EXPIRED = Shutdown("expired")  # the exit reason of a worker
RECHECK_MS_MIN, RECHECK_MS_MAX = 1_000, 86_400_000  # between these, the pause is half the age of the state
NOT_CHECKED = "%s %r is kept beyond forget_after_s, and is checked again later: %r"


class Answer(enum.Enum):
    """What the store says about a deadline."""

    PENDING = enum.auto()
    VOID = enum.auto()
    KEEP = enum.auto()
    FORGET = enum.auto()


class Retention(Feature):
    """A server has it if its class has ``forget_after_s``, or if its state has a deadline."""

    __slots__ = ("_answer", "_deadline", "_kind", "_state", "_writer_name")

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._kind = retained_kind(state.store_key.kind)
        self._writer_name: str = state.last_change(Change).writer
        self._deadline = Deadline.of(state.extra_fields.get(DEADLINE))
        self._answer: Answer | None = None

    @property
    def is_busy(self) -> bool:
        return self._answer is not None

    def begin(self) -> None:
        if self._state.is_stored and not self._has_present_period():
            self.begin_period()
        self._state.agenda.plan()

    def begin_period(self) -> None:
        """Add a new deadline to the present change. Without the setting, remove it, which clears ``wake_ms``."""
        state = self._state
        if state.fields.forget_after_s is None:
            self._deadline = self._answer = None
            state.extra_fields.pop(DEADLINE, None)
            state.put(REPEATS, ROLLBACK_ALARM, None)
        else:
            self._save(self._kind.new_deadline(self._writer_name, period_ms_of(state.fields, state.extra_fields)))

    def _save(self, deadline: Deadline) -> None:
        self._deadline, self._answer = deadline, None
        deadline.save(self._state.extra_fields)
        if self._state.is_awake:
            self._state.agenda.plan(deadline.wake_ms)

    def _has_present_period(self) -> bool:
        fields, entries = self._state.fields, self._state.extra_fields
        if self._deadline is None or fields.forget_after_s is None:
            return False
        return self._deadline.period_ms == period_ms_of(fields, entries)

    # --- the agenda

    def next_due_ms(self) -> int | None:
        """The end of an alarm, a timeout or a job is a change, so nothing is due before it."""
        state, entries = self._state, self._state.extra_fields
        if self._deadline is None or self._answer is Answer.PENDING or state.has_crashed or state.is_refused:
            return None
        if ALARMS in entries or TIMEOUTS in entries or JOBS in entries or state.is_leaving:
            return None
        return self._deadline.wake_ms if self._answer is None else 0

    def due_work(self, now_ms: int) -> list[Work]:
        if self._deadline is None or (due_ms := self.next_due_ms()) is None or due_ms > now_ms:
            return []
        return [partial(self._run, self._deadline)]

    def _run(self, deadline: Deadline, server: Any) -> Any:
        if deadline is not self._deadline or self._state.has_changed(server):
            return None  # by earlier work of this round, or by a task
        answer, self._answer = self._answer, None
        if answer is None:
            self._answer = Answer.PENDING
            spawn(self._ask, deadline, CLOCK in self._state.extra_fields and server._handles_undelivered())
            return None
        age_ms = self._kind.clock.age_ms(deadline.began)
        if answer is Answer.VOID or not self._has_present_period():
            self.begin_period()
        elif age_ms < deadline.period_ms:
            self._postpone(server, deadline, deadline.period_ms - age_ms)
        elif answer is Answer.KEEP or self._is_in_use(server):
            self._postpone(server, deadline, min(age_ms // 2, RECHECK_MS_MAX))
        else:
            return self._forget()
        return None

    def _postpone(self, server: Any, deadline: Deadline, delay_ms: int) -> None:
        """Commit the time of the next check, so that the server may sleep. This change begins no period."""
        wake_ms = self._state.writer.clock.unix_ms() + max(delay_ms, RECHECK_MS_MIN)
        self._save(Deadline(wake_ms, self._writer_name, deadline.period_ms, self._kind.clock.adopt(deadline.began)))
        CommitTracker.take_state(self._state, server)

    # --- what keeps a state

    async def _ask(self, deadline: Deadline, takes_letters_back: bool) -> None:
        state, answer = self._state, Answer.VOID
        try:
            await self._kind.clock.tick_if_due()
            if await state.writer.queries.ask(state.writer.store.check, deadline.probe(state.store_key)):
                answer = Answer.KEEP
                if not await self._has_letters(takes_letters_back):
                    answer = Answer.FORGET
        except Exception as error:
            if state.writer.may_log((state.store_key.kind, NOT_CHECKED)):
                log.warning(NOT_CHECKED, *state.store_key, error)
        if state.is_awake and deadline is self._deadline:
            self._answer = answer
            state.agenda.plan(0)

    async def _has_letters(self, takes_letters_back: bool) -> bool:
        """The inbox is read last, so a letter that returns meanwhile is found in one of the two places."""
        writer, key = self._state.writer, self._state.store_key
        if writer.stage is Stage.NO_ROWS:
            return writer.stages.may_have_rows  # which this node cannot read
        if takes_letters_back and await self._kind.senders.has_sent(key):
            return True
        return await self._kind.has_inbox(key)

    def _is_in_use(self, server: Any) -> bool:
        is_kept = any(each.keeps_state for each in self._state.agenda.features.values())
        return is_kept or not server._may_sleep() or runs_task(self._state.pid)

    # --- the deletion

    async def _forget(self) -> Stop | None:
        state = self._state
        if (found := await FencedDeletion(state).run_batched()) is None:
            return None  # it is stale, and stops
        self._kind.on_forgotten(state.store_key, found)
        if not self._kind.has_workers:  # no message would start it, so its supervisor must
            state.end_after_handler()
            return None
        state.on_deleted()
        return Stop(EXPIRED)
