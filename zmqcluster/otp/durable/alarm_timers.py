"""Timers of the alarms of one running server, and the delivery of an alarm to its handler.

    set ──> saved, and a timer ──AlarmDue──> ring ──> handle_info ──returns──> removed, or moved to its next time
                                                           └───────raises───> alarm_retries.py

Rule: an alarm stays saved until its handler has returned, so the next instance gets it if the server exits first.
"""

from __future__ import annotations

import inspect
import logging
from dataclasses import dataclass, field
from typing import Any, cast

from zmqcluster.constants import STATE_BYTES_MAX
from zmqcluster.core import UndroppableMessage, hide_from_collector, is_exiting, message
from zmqcluster.errors import CommitTooLarge, find_process_exit
from zmqcluster.ids import Ref
from zmqcluster.otp.durable.alarm_retries import retry_later
from zmqcluster.otp.durable.alarm_schedule import Schedule
from zmqcluster.otp.durable.alarm_tables import ALARMS, REPEATS, RETRIES, attempts_of, stalled_repeats
from zmqcluster.otp.durable.tracked_state import TrackedState
from zmqcluster.runtime.process import cancel_timer, send_after

__all__ = ["Alarm", "AlarmDue", "Alarms", "alarms_of", "begin_alarms", "ring"]

log = logging.getLogger("zmqcluster.durable")

SKEW_MS = 1_000  # tolerated clock skew: between two hosts, or between the wall clock and the timers' clock
LOOP_MS = 1_000  # see ``Alarms.may_loop``
ALARM_BYTES = 10  # in the saved state, beside its name
TOO_MANY = "the alarms of a server are part of its state, which has at most {} bytes"
CONTINUED = "%s %r: the repeating alarm %r continues, after a node of an older release has rung or cancelled it"


@message(tag="durable.alarm")
@dataclass(frozen=True, slots=True)
class Alarm:
    """Message to a server: its alarm ``name`` rings. ``at_ms`` is the Unix time for which it was set.

    ``attempt`` starts at 1 and grows each time that the handler raises. Comparisons ignore it.
    """

    name: str
    at_ms: int
    attempt: int = field(default=1, compare=False)


@dataclass(frozen=True, slots=True)
class AlarmDue(UndroppableMessage):
    """Message of a timer: an alarm rings, unless it was cancelled or moved since."""

    name: str
    wake_ms: int


class Alarms:
    """The alarms of one running server. Their timers start with ``begin``, after ``init``."""

    __slots__ = ("_loaded", "_restarted_ms", "_ringing", "_size_bytes", "_state", "_timers", "last_fired", "may_loop")

    def __init__(self, state: TrackedState) -> None:
        self._state = state
        self._timers: dict[str, Ref] = {}  # by alarm; one that has fired stays until its handler returns
        self._loaded: set[str] | None = None  # while ``init`` runs: the saved alarms that it has not touched
        self._ringing: str | None = None  # the alarm whose handler runs, until that sets it again
        self._restarted_ms = 0  # when this process began, if that was after a failed attempt
        self.last_fired: tuple[str, str, int] | None = None  # table, name and time of an alarm or timeout
        # Whether the restart itself may reset the failing alarm. Then there is no backoff, so max_restarts must apply.
        self.may_loop = False
        self._size_bytes = sum(map(_bytes_of, self._saved))

    @property
    def _saved(self) -> dict[str, int]:
        saved: dict[str, int] = self._state.extra_fields.get(ALARMS, {})
        return saved

    # --- start and exit of the server

    def adopt(self) -> None:
        """Take over the loaded tables, whose alarms a node of an older release may have rung, moved or cancelled."""
        state, now_ms = self._state, self._state.writer.clock.unix_ms()
        for name, (retry_ms, *_) in list(state.extra_fields.get(RETRIES[ALARMS], {}).items()):
            self._restarted_ms = now_ms
            if self._saved.get(name) != retry_ms:
                state.put(RETRIES[ALARMS], name, None)
        for name in stalled_repeats(state.extra_fields):
            at_ms, *schedule = state.extra_fields[REPEATS][name]
            if now_ms < at_ms - SKEW_MS:  # it cannot have rung
                self.cancel(name)
            else:
                log.warning(CONTINUED, *state.store_key, name)
                self._put(name, Schedule(*schedule).next_after(at_ms), Schedule(*schedule))
        self._loaded = set(self._saved)

    def begin(self) -> None:
        self._loaded = None
        for name, wake_ms in self._saved.items():
            self._ring_later(name, wake_ms)
        hide_from_collector(self)

    def end(self) -> None:
        """The server has ended."""
        for timer in self._timers.values():
            cancel_timer(timer)
        self._state.alarms = None  # the garbage collector does not see this cycle

    def restart_timers(self) -> None:
        """The wall clock has jumped."""
        for name, timer in list(self._timers.items()):
            if cancel_timer(timer) is not None:
                self._ring_later(name, self._saved[name])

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
        self.may_loop |= self._restarted_ms > 0 and wake_ms < self._restarted_ms + LOOP_MS
        self._put(name, wake_ms, schedule)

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
        if name in self._timers:
            cancel_timer(self._timers.pop(name))
        if name == self._ringing:
            self._ringing = None
        if self._loaded:
            self._loaded.discard(name)
        self._size_bytes += _bytes_of(name) * ((wake_ms is not None) - (name in self._saved))
        self._state.put(ALARMS, name, wake_ms)
        self._state.put(REPEATS, name, schedule and [wake_ms, *schedule])
        self._state.put(RETRIES[ALARMS], name, None)
        if wake_ms is not None and self._state.has_begun:
            self._ring_later(name, wake_ms)

    # --- rings

    def _ring_later(self, name: str, wake_ms: int) -> None:
        due = AlarmDue(name, wake_ms)
        hide_from_collector(due)
        after_s = max(0.0, wake_ms - self._state.writer.clock.unix_ms()) / 1000
        self._timers[name] = send_after(after_s, self._state.pid, due)
        hide_from_collector(self._timers)

    def take(self, due: AlarmDue) -> Alarm | None:
        """Return the alarm for the handler; None if it was cancelled or moved, or if its time has not come."""
        name, wake_ms = due.name, due.wake_ms
        if name not in self._timers or self._saved.get(name) != wake_ms:
            return None
        if self._state.writer.clock.unix_ms() < wake_ms - SKEW_MS:  # the clock was set back, or one timer is too short
            self._ring_later(name, wake_ms)
            return None
        self._ringing, self.last_fired = name, (ALARMS, name, wake_ms)
        at_ms, failures = attempts_of(self._state.extra_fields, ALARMS, name, wake_ms)
        return Alarm(name, at_ms, failures + 1)

    def finish(self) -> None:
        """Remove or advance the alarm after its handler has returned, unless the handler has reset or postponed it."""
        name, self._ringing = self._ringing, None
        if name in self._timers:
            self._advance(name)
        elif name is not None:
            self.last_fired = None

    def hold(self, alarm: Alarm) -> None:
        """Keep an alarm that rings saved until ``release``, without a timer: a state machine may postpone it."""
        if alarm.name == self._ringing:
            del self._timers[alarm.name]

    def release(self, alarm: Alarm) -> None:
        """Remove or advance a held alarm after it was handled, unless it has been set again."""
        name = alarm.name
        if name in self._timers or name not in self._saved:
            return
        if attempts_of(self._state.extra_fields, ALARMS, name, self._saved[name])[0] == alarm.at_ms:
            self._advance(name)

    def _advance(self, name: str) -> None:
        self._put(name, self._following_ms(name), self._schedule(name))


def alarms_of(state: TrackedState) -> Alarms:
    """Return the alarms of a server. The object is made at its first use, because most servers have none."""
    if state.alarms is None:
        state.alarms = Alarms(state)
        if state.has_begun:
            state.alarms.begin()
        else:
            state.alarms.adopt()
    return cast(Alarms, state.alarms)


def begin_alarms(state: TrackedState) -> None:
    """Start the timers of the saved alarms. Called after ``init``, before its changes are saved."""
    tables = state.extra_fields
    if state.alarms is not None or (tables and (ALARMS in tables or REPEATS in tables or RETRIES[ALARMS] in tables)):
        alarms_of(state).begin()


def ring(server: Any, due: AlarmDue) -> Any:
    """Pass an alarm to ``handle_info`` and return the result, unless the alarm was cancelled or moved."""
    alarms = alarms_of(server._saved)
    alarm = alarms.take(due)
    if alarm is None:
        return None
    result = server.handle_info(alarm)
    if inspect.iscoroutine(result):
        return _finish_later(server, alarms, result)
    alarms.finish()
    return result


async def _finish_later(server: Any, alarms: Alarms, result: Any) -> Any:
    try:
        returned = await result
    except BaseException as error:
        if (end := find_process_exit(error)) is not None and is_exiting():  # such as the crash of a linked task
            retry_later(server, end.reason)
        raise
    alarms.finish()
    return returned


def _bytes_of(name: object) -> int:
    return ALARM_BYTES + len(str(name))
