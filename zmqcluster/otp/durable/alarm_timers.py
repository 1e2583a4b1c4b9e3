"""Alarms of one running server, and the delivery of one to its handler.

    set ──> saved ──the agenda's timer──> handle_info ──returns──> removed, or moved to its next time
                                               └──it raises, or is lost──> durable_timers.py
"""

from __future__ import annotations

import logging
from functools import partial
from types import CoroutineType
from typing import Any

from zmqcluster.constants import STATE_BYTES_MAX
from zmqcluster.core import hide_from_collector
from zmqcluster.errors import CommitTooLarge
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.agenda import SKEW_MS, Work
from zmqcluster.otp.durable.alarm_schedule import Schedule
from zmqcluster.otp.durable.alarm_traces import TRACES, drop_stale_traces, save_trace, trace_of
from zmqcluster.otp.durable.due_times import ALARMS, MARKS, REPEATS, RETRIES, attempts_of, stalled_repeats
from zmqcluster.otp.durable.durable_timers import DurableTimers
from zmqcluster.otp.durable.idle_round import ASLEEP
from zmqcluster.otp.durable.retry_rules import BACKOFF_MS_MAX, backoff_ms
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.server.callback_arguments import Alarm

__all__ = ["Alarm", "Alarms"]

log = logging.getLogger("zmqcluster.durable")

LOOP_MS = 1_000  # see ``_may_loop`` of the base class
SEARCHED_MAX = 100  # with more alarms, a change does not search for the first one, so the timer may be early
ALARM_BYTES = 10  # in the saved state, beside its name
TOO_MANY = "the alarms of a server are part of its state, which has at most {} bytes"
HELD = "%s %r: the alarm %r waits for a release in which %s has a method handle_info, or until it is cancelled"
CONTINUED = "%s %r: the repeating alarm %r continues, after a node of an older release has rung or cancelled it"


class Alarms(DurableTimers):
    """None rings before ``init`` has returned."""

    __slots__ = ("_held", "_loaded", "_postponed", "_restarted_ms", "_ringing", "_size_bytes")
    table, noun = ALARMS, "alarm"

    def __init__(self, state: SavedState) -> None:
        super().__init__(state)
        self._loaded: set[str] | None = None  # while ``init`` runs: the saved alarms that it has not touched
        self._held = 0, 0  # how often the class has had no handler, and the time of the next try
        self._postponed: set[str] | None = None  # see ``postpone``
        self._ringing: str | None = None  # the alarm whose handler runs, until that sets it again
        self._restarted_ms = 0  # when this process began, if that was after a failed attempt
        self._size_bytes = sum(map(_bytes_of, self._saved))
        if state.is_awake:
            hide_from_collector(self)
        if not state.has_begun:
            self._adopt()

    def _adopt(self) -> None:
        """Take over the loaded tables, whose alarms a node of an older release may have rung, moved or cancelled."""
        state, now_ms = self._state, self._state.writer.clock.unix_ms()
        if RETRIES[ALARMS] in state.extra_fields:
            self._restarted_ms = now_ms
        for name in stalled_repeats(state.extra_fields):
            at_ms, *schedule = state.extra_fields[REPEATS][name]
            if now_ms < at_ms - SKEW_MS:  # it cannot have rung
                self.cancel(name)
            else:
                log.warning(CONTINUED, *state.store_key, name)
                self._put(name, Schedule(*schedule).next_after(at_ms), Schedule(*schedule))
        if TRACES in state.extra_fields:
            drop_stale_traces(state)
        self._loaded = set(self._saved)

    def begin(self) -> None:
        self._loaded = None
        super().begin()
        self._state.agenda.plan()
        hide_from_collector(self)

    # --- called by its handlers

    def arm(self, name: str, wake_ms: int, schedule: Schedule | None, *, is_relative: bool) -> None:
        """Schedule ``Alarm(name)``. ``init`` runs at each start, so it must not postpone a saved alarm."""
        if self._size_bytes + _bytes_of(name) > STATE_BYTES_MAX and name not in self._saved:
            raise CommitTooLarge(f"the alarm {name!r:.80}", TOO_MANY.format(STATE_BYTES_MAX))
        if self._loaded and name in self._loaded:
            before = self._schedule(name)
            if is_relative and schedule is not None and before is not None and before.every_ms == schedule.every_ms:
                return
            at_ms, failures = attempts_of(self._state.extra_fields, ALARMS, name, self._saved[name])
            if failures or at_ms <= self._state.writer.clock.unix_ms():
                self._state.put(REPEATS, name, schedule and [at_ms, *schedule])
                return
        self._may_loop |= self._restarted_ms > 0 and wake_ms < self._restarted_ms + LOOP_MS
        is_ringing = name == self._ringing
        self._put(name, wake_ms, schedule)
        if tracing.tracer is not None or TRACES in self._state.extra_fields:
            save_trace(self._state, name, is_ringing)

    def cancel(self, name: str) -> None:
        self._put(name, None, None)

    def next_ms(self, name: str) -> int | None:
        """Return when an alarm rings next."""
        return self._following_ms(name) if name == self._ringing else self._saved.get(name)

    def _schedule(self, name: str) -> Schedule | None:
        entry = self._state.extra_fields.get(REPEATS, {}).get(name)
        return None if entry is None else Schedule(*entry[1:])

    def _following_ms(self, name: str) -> int | None:
        """Return the next time of a ringing alarm. An early or moved ring counts as the nearest scheduled one."""
        schedule = self._schedule(name)
        if schedule is None:
            return None
        at_ms, _ = attempts_of(self._state.extra_fields, ALARMS, name, self._saved[name])
        return schedule.next_after(max(self._state.writer.clock.unix_ms(), at_ms + schedule.every_ms // 2))

    def _put(self, name: str, wake_ms: int | None, schedule: Schedule | None) -> None:
        if (undo_log := self._state.undo_log) is not None:
            is_postponed, is_marked = name in (self._postponed or ()), (self._overdue or {}).get(name)
            undo_log.append(partial(self._undo_put, name, self._size_bytes, is_postponed, is_marked))
        if self._postponed:
            self._postponed.discard(name)
        if is_ringing := name == self._ringing:
            self._ringing = None
        if self._loaded:
            self._loaded.discard(name)
        saved = self._saved
        may_be_first = name in saved and not is_ringing and len(saved) <= SEARCHED_MAX
        self._size_bytes += _bytes_of(name) * ((wake_ms is not None) - (name in saved))
        self._reset(name, wake_ms)
        self._state.put(REPEATS, name, schedule and [wake_ms, *schedule])
        if wake_ms is None and TRACES in self._state.extra_fields:
            self._state.put(TRACES, name, None)
        if self._state.has_begun and (may_be_first or wake_ms is not None):
            self._state.agenda.plan(None if may_be_first else wake_ms)

    def _undo_put(self, name: str, size_bytes: int, is_postponed: bool, is_marked: bool | None) -> None:
        self._size_bytes = size_bytes
        if is_postponed and self._postponed is not None:
            self._postponed.add(name)
        if is_marked is not None and self._overdue is not None:
            self._overdue[name] = is_marked

    # --- attempts

    def _waiting(self) -> dict[str, int]:
        if not self._postponed and self._ringing is None:
            return self._saved
        taken = {self._ringing, *(self._postponed or ())}
        return {name: wake_ms for name, wake_ms in self._saved.items() if name not in taken}

    def next_due_ms(self) -> int | None:
        return max(min(waiting.values()), self._held[1]) if (waiting := self._waiting()) else None

    def due_work(self, now_ms: int) -> list[Work]:
        due = [each for each in self._waiting().items() if each[1] <= now_ms] if self._held[1] <= now_ms else []
        due.sort(key=lambda each: attempts_of(self._state.extra_fields, ALARMS, *each)[0])  # a retry keeps its place
        return [partial(self._run, *each, now_ms) for each in due]

    def on_shutdown(self, reason: Any) -> None:
        """A server that falls asleep with held alarms is not started for them at each scan."""
        now_ms = self._state.writer.clock.unix_ms()
        for name, wake_ms in list(self._saved.items()) if self._held[0] and reason == ASLEEP else ():
            if wake_ms <= now_ms:
                at_ms = attempts_of(self._state.extra_fields, ALARMS, name, wake_ms)[0]
                self._retry_after(name, min(now_ms - at_ms, BACKOFF_MS_MAX), 0)

    def _run(self, name: str, wake_ms: int, now_ms: int, server: Any) -> Any:
        if self._saved.get(name) != wake_ms or self._held[1] > now_ms:
            return None  # an earlier one of the round has cancelled or moved it, or was held
        if not server._handles_info():
            self._held = self._held[0] + 1, now_ms + backoff_ms(self._held[0] + 2)
            if self._state.writer.may_log((self._state.store_key.kind, HELD)):
                log.warning(HELD, *self._state.store_key, name, type(server).__qualname__)
            return None
        if self._needs_mark(name) or self._state.may_be_stale():
            return self._ring_later(server, name, None)
        result = self._ring(server, name)
        return self._ring_later(server, name, result) if isinstance(result, CoroutineType) else self._finish(result)

    async def _ring_later(self, server: Any, name: str, result: Any) -> Any:
        """``result`` is the coroutine of the handler, or None if that was not called yet."""
        if result is None and await self._prepare(server, name):
            result = self._ring(server, name)
        if isinstance(result, CoroutineType):
            if len(self._saved) <= SEARCHED_MAX:
                self._state.agenda.plan()  # so that the next alarm gets its place among the messages
            result = await self._state.agenda.watch(server, result)
        self._finish(result)
        self._state.agenda.proceed()
        return result

    def _ring(self, server: Any, name: str) -> Any:
        self._on_attempt(name)
        self._ringing = name
        at_ms, failures = attempts_of(self._state.extra_fields, ALARMS, name, self._saved[name])
        alarm = Alarm(name, at_ms, failures + 1)
        if (tracer := tracing.tracer) is None or not (trace := trace_of(self._state, name)):
            return server.handle_info(alarm)
        to = tracing.Destination("alarm", self._state.store_key, name, attempt=alarm.attempt)
        return tracer.process(to, trace, partial(server.handle_info, alarm))

    def _finish(self, result: Any) -> Any:
        """Remove or advance the alarm after its handler has returned, unless the handler has reset or postponed it."""
        name = self._ringing
        if self._postponed and name in self._postponed:
            self._attempted = self._ringing = None
            self._state.put(MARKS[ALARMS], name, None)
        elif name is not None:
            self._advance(name)
        return result

    def postpone(self, alarm: Alarm) -> None:
        """Keep the ringing alarm saved, and silent, until ``release``: a state machine may handle it later."""
        if alarm.name == self._ringing:
            self._postponed = {alarm.name, *(self._postponed or ())}

    def release(self, alarm: Alarm) -> None:
        """Remove or advance a postponed alarm after it was handled, unless it has been set again."""
        name, entries = alarm.name, self._state.extra_fields
        if name in (self._postponed or ()) and attempts_of(entries, ALARMS, name, self._saved[name])[0] == alarm.at_ms:
            self._advance(name)

    def _advance(self, name: str) -> None:
        self._put(name, self._following_ms(name), self._schedule(name))


def _bytes_of(name: object) -> int:
    return ALARM_BYTES + len(str(name))
