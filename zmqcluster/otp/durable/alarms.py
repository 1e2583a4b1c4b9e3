"""Alarms of a durable server: timers that are saved with its state. Its handlers call these functions.

DurableTimers: the attempts of alarms and of the timeouts of a state machine, by the rules of agenda.py.

A timer stays saved until its handler has returned. One that comes due while its server runs has had no attempt yet, so
it needs no mark, and costs one commit. Those that were overdue at the server's start are marked together, and after
a loss one by one.

Alarms of one running server, and the delivery of one to its handler.

    set ──> saved ──the agenda's timer──> handle_info ──returns──> removed, or moved to its next time
                                               └──it raises, or is lost──> durable_timers.py

Traces of alarms, in the entry TRACES of a state: ``{name: [the first time for which it was set, trace]}``.

A store may have alarms that release 0.2 has moved without changing this table. The time shows if an entry applies.
"""

from __future__ import annotations

import logging
import math
from datetime import datetime
from functools import partial
from itertools import islice
from types import CoroutineType
from typing import Any, ClassVar

from zmqcluster.constants import STATE_BYTES_MAX
from zmqcluster.core import hide_from_collector
from zmqcluster.errors import CommitTooLarge, ConfigError
from zmqcluster.exits import Crashed
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.agenda import (
    BACKOFF_MS_MAX,
    SKEW_MS,
    Feature,
    Work,
    backoff_ms,
    is_failure,
    spread_backoff_ms,
)
from zmqcluster.otp.durable.alarm_schedule import Schedule, time_of, unix_ms_of
from zmqcluster.otp.durable.saved_state import ASLEEP, SavedState, own_state
from zmqcluster.otp.durable.state_format import ALARMS, MARKS, REPEATS, RETRIES, attempts_of, stalled_repeats
from zmqcluster.otp.server.callback_arguments import Alarm
from zmqcluster.runtime.wall_clock import DELAY_S_MAX, wall_clock

__all__ = [
    "TRACES",
    "Alarm",
    "Alarms",
    "DurableTimers",
    "cancel_alarm",
    "drop_stale_traces",
    "get_alarm",
    "save_trace",
    "set_alarm",
    "trace_of",
]

log = logging.getLogger("zmqcluster.durable")

EVERY_S_MIN = 0.001

MARKED_MAX = 100  # in one commit
LOGGED_EVERY = 100  # attempts between two log lines: about eight hours
FAILED = (
    "%s %r: attempt %d of the %s %r has failed, and is retried with pauses that grow to %d s. "
    "Such errors of other servers are not logged for a minute: %r\n%s"
)
LOST = "%s %r: the %s %r was lost with its worker or node %d times, and may be the cause. It is retried in %d s"

LOOP_MS = 1_000  # see ``_may_loop`` of the base class
SEARCHED_MAX = 100  # with more alarms, a change does not search for the first one, so the timer may be early
ALARM_BYTES = 10  # in the saved state, beside its name
TOO_MANY = "the alarms of a server are part of its state, which has at most {} bytes"
HELD = "%s %r: the alarm %r waits for a release in which %s has a method handle_info, or until it is cancelled"
CONTINUED = "%s %r: the repeating alarm %r continues, after a node of an older release has rung or cancelled it"

TRACES = "zc.alarms.traces"
TRACES_MAX = 100  # of one server: a trace takes several times the room of its alarm, and each commit writes it


def set_alarm(
    name: str, after_s: float | None = None, *, at: datetime | None = None, every_s: float | None = None
) -> None:
    """Schedule ``Alarm(name)`` for the running server's ``handle_info``, on whichever node the server runs by then.

    A sleeping worker of ``Workers`` is started for its alarm, at most 5 s late. If the handler raises, or the server
    exits before it returns, the alarm rings again. An alarm replaces an earlier one of the same name. In ``init`` it
    does not move an alarm that is due or being retried, or, unless ``at`` is given, one that repeats with the same
    ``every_s``.

    Args:
        after_s: seconds until the alarm first rings. If negative, the alarm rings at once.
        at: the first time, as an aware datetime. If it is in the past, a repeating alarm starts with its next scheduled
            time, and any other alarm rings at once.
        every_s: repeat with this period until cancelled, by default starting after one period. Missed times ring only
            once. A period of whole days keeps the local time of ``at`` across daylight saving time.
    Raises:
        ConfigError: no time is given, or both ``after_s`` and ``at``, or one is invalid. The alarm stays as it was.
        CommitTooLarge: the alarms alone would exceed the limit of a state. This one is not set.
    """
    alarms, clock = own_state("set_alarm()").feature(Alarms), wall_clock()
    _check_time(after_s, at, every_s)
    every_ms = None if every_s is None else round(min(every_s, DELAY_S_MAX) * 1000)
    if at is None:
        wake_ms = clock.unix_ms_after((every_ms or 0) / 1000 if after_s is None else after_s)
        schedule = None if every_ms is None else Schedule(every_ms, wake_ms)
    else:
        schedule = None if every_ms is None else Schedule.starting(at, every_ms)
        wake_ms = max(0, unix_ms_of(at)) if schedule is None else schedule.next_after(clock.unix_ms())
        wake_ms = min(wake_ms, clock.unix_ms_after(DELAY_S_MAX))
    alarms.arm(name, wake_ms, schedule, is_relative=at is None)


def cancel_alarm(name: str) -> None:
    """Cancel an alarm of the running server, if it is set. A repeating alarm stops repeating."""
    own_state("cancel_alarm()").feature(Alarms).cancel(name)


def get_alarm(name: str) -> datetime | None:
    """Return when an alarm of the running server rings next, in UTC; None if it is not set.

    In the alarm's own handler, the result is the time after the current ring.
    """
    wake_ms = own_state("get_alarm()").feature(Alarms).next_ms(name)
    return None if wake_ms is None else time_of(wake_ms)


def _check_time(after_s: Any, at: Any, every_s: Any) -> None:
    if after_s is not None and at is not None:
        raise ConfigError("an alarm rings after_s= or at=, not both")
    if not _is_number(after_s) and (after_s is not None or (at is None and every_s is None)):
        hint = ": write at=..." if isinstance(after_s, datetime) else ""
        raise ConfigError(f"an alarm rings after a number of seconds, not {after_s!r}{hint}")
    if at is not None and (not isinstance(at, datetime) or at.utcoffset() is None):
        raise ConfigError(
            f'at= is a datetime with a time zone, such as zc.now(zoneinfo.ZoneInfo("Europe/Berlin")), not {at!r}'
        )
    if every_s is not None and not (_is_number(every_s) and every_s >= EVERY_S_MIN):
        raise ConfigError(f"every_s= is a number of seconds of at least {EVERY_S_MIN}, not {every_s!r}")


def _is_number(value: Any) -> bool:
    return not math.isnan(value) if isinstance(value, float) else isinstance(value, int) and not isinstance(value, bool)


class DurableTimers(Feature):
    """The timers in the entry ``table`` of a state; ``noun`` names one in the log."""

    __slots__ = ("_attempted", "_may_loop", "_overdue", "_state")
    table: ClassVar[str]
    noun: ClassVar[str]

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._overdue: dict[str, bool] | None = None  # at the start of the server: whether it has marked them
        self._attempted: tuple[str, int] | None = None  # the name and the time of the last one
        # Whether the restart itself may reset the failing timer. Then there is no backoff, so max_restarts must apply.
        self._may_loop = False

    @property
    def _saved(self) -> dict[str, Any]:
        saved: dict[str, Any] = self._state.extra_fields.get(self.table, {})
        return saved

    def _due_ms(self, name: str) -> int:
        due_ms: int = self._saved[name] if self.table == ALARMS else self._saved[name][0]
        return due_ms

    def begin(self) -> None:
        state, now_ms = self._state, self._state.writer.clock.unix_ms()
        for table in (RETRIES[self.table], MARKS[self.table]):  # an older release may have left them behind
            for name, (due_ms, *_) in list(state.extra_fields.get(table, {}).items()):
                if name not in self._saved or self._due_ms(name) != due_ms:
                    state.put(table, name, None)
        overdue = [name for name in self._saved if self._due_ms(name) <= now_ms]
        self._overdue = dict.fromkeys(sorted(overdue, key=self._due_ms), False) or None

    def _reset(self, name: str, entry: Any) -> None:
        self._state.put(self.table, name, entry)
        self._forget_attempts(name)

    def _forget_attempts(self, name: str) -> None:
        for table in (RETRIES[self.table], MARKS[self.table]):
            if table in self._state.extra_fields:
                self._state.put(table, name, None)
        if self._overdue:
            self._overdue.pop(name, None)

    # --- before an attempt

    def _needs_mark(self, name: str) -> bool:
        if self._overdue and name in self._overdue:
            return not self._overdue[name]
        return name in self._state.extra_fields.get(MARKS[self.table], ())

    async def _prepare(self, server: Any, name: str) -> bool:
        """Commit the mark, or else check the revision. Return whether the attempt may begin."""
        state, table = self._state, MARKS[self.table]
        if self._needs_mark(name):
            marks, overdue = state.extra_fields.get(table, {}), self._overdue or {}
            _, losses, is_running = marks.get(name, (0, 0, False))[:3]
            if is_running and state.agenda.yields():
                return False
            losses += is_running and not state.agenda.has_rival
            if is_running and (delay_ms := spread_backoff_ms(losses, (state.key, name))):
                self._on_lost(name, losses, delay_ms)
                return False
            unmarked = (each for each in overdue if not overdue[each] and each not in marks)
            for each in [name] if name in marks else [name, *islice(unmarked, MARKED_MAX)]:
                state.put(table, each, [self._due_ms(each), losses, True])
                overdue[each] = True
            state.take_state(server)
        return await state.is_current()

    def _on_attempt(self, name: str) -> None:
        agenda, self._attempted = self._state.agenda, (name, self._due_ms(name))
        agenda.attempting, agenda.has_attempted = self, True

    # --- after one that has not returned

    def _on_lost(self, name: str, losses: int, delay_ms: int) -> None:
        state = self._state
        self._retry_after(name, delay_ms, 0)
        state.put(MARKS[self.table], name, [self._due_ms(name), losses, False])
        if state.writer.may_log((state.store_key.kind, LOST)):
            log.warning(LOST, *state.store_key, self.noun, name, losses, round(delay_ms / 1000))

    def on_failure(self, server: Any, reason: Any) -> Any:
        if self._attempted is None or not is_failure(reason):
            return reason
        state, (name, due_ms) = self._state, self._attempted
        settled = state.agenda.roll_back(server)
        if name not in self._saved or self._due_ms(name) != due_ms:
            return reason  # the timer was handled; the crash has another cause
        attempt = attempts_of(state.extra_fields, self.table, name, due_ms)[1] + 1
        self._retry_after(name, backoff_ms(attempt), 1)
        uncounted = state.agenda.commit_failure(settled, reason)
        if type(reason) is not Crashed or (attempt == 1 and self._may_loop):
            return reason
        if (attempt == 1 or not attempt % LOGGED_EVERY) and state.writer.may_log((state.store_key.kind, reason.kind)):
            log.error(FAILED, *state.store_key, attempt, self.noun, name, BACKOFF_MS_MAX // 1000, reason, reason.trace)
        return uncounted

    def _retry_after(self, name: str, delay_ms: int, new_failures: int) -> None:
        state = self._state
        at_ms, failures = attempts_of(state.extra_fields, self.table, name, self._due_ms(name))
        retry_ms = state.writer.clock.unix_ms() + delay_ms
        self._saved[name] = retry_ms if self.table == ALARMS else (retry_ms, self._saved[name][1])
        self._forget_attempts(name)
        state.put(RETRIES[self.table], name, [retry_ms, at_ms, failures + new_failures])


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


def trace_of(state: SavedState, name: str) -> str:
    entry = state.extra_fields.get(TRACES, {}).get(name)
    return entry[1] if entry is not None and entry[0] == _first_ms(state, name) else ""


def save_trace(state: SavedState, name: str, is_ringing: bool) -> None:
    """The running handler has set the alarm. One that keeps its time keeps its trace, and so needs no commit."""
    if trace_of(state, name) and not is_ringing:
        return
    state.put(TRACES, name, None)
    if (tracer := tracing.tracer) is not None and len(state.extra_fields.get(TRACES, ())) < TRACES_MAX:
        repeats = is_ringing or name in state.extra_fields.get(REPEATS, ())
        if trace := tracer.send(tracing.Destination("alarm", state.store_key, name), is_linked=repeats):
            state.put(TRACES, name, [_first_ms(state, name), trace])


def drop_stale_traces(state: SavedState) -> None:
    for name in [each for each in state.extra_fields[TRACES] if not trace_of(state, each)]:
        state.put(TRACES, name, None)


def _first_ms(state: SavedState, name: str) -> int | None:
    entries = state.extra_fields
    if name not in entries.get(ALARMS, ()):
        return None
    if name in entries.get(REPEATS, ()):
        return Schedule(*entries[REPEATS][name][1:]).first_ms
    return attempts_of(entries, ALARMS, name, entries[ALARMS][name])[0]
