"""Alarms of a durable server: timers that are saved with its state."""

from __future__ import annotations

import inspect
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from zmqcluster import _core
from zmqcluster._core import UndroppableMessage
from zmqcluster.core import message
from zmqcluster.errors import ConfigError
from zmqcluster.native.ids import Ref
from zmqcluster.otp.durable.keeper import current_keeper
from zmqcluster.otp.durable.own_state import own_state
from zmqcluster.runtime.process import cancel_timer, send_after

if TYPE_CHECKING:
    from zmqcluster.otp.durable.saved_state import SavedState

__all__ = [
    "ALARMS",
    "TIMEOUTS",
    "Alarm",
    "AlarmDue",
    "Alarms",
    "alarms_of",
    "begin_alarms",
    "cancel_alarm",
    "next_wake_ms",
    "ring",
    "set_alarm",
]

ALARMS, TIMEOUTS = "zc.alarms", "zc.timeouts"  # dicts beside the fields of the class, whose names have no dot


@message(tag="durable.alarm")
@dataclass(frozen=True, slots=True)
class Alarm:
    """Message to a server: its alarm ``name`` rings. ``at_ms`` is the Unix time for which it was set."""

    name: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class AlarmDue(UndroppableMessage):
    """Message of a timer: an alarm rings, unless it was cancelled or moved since."""

    alarm: Alarm


def set_alarm(name: str, after_s: float) -> None:
    """Let the running server get ``Alarm(name)`` in ``handle_info`` after this time, wherever it runs then.

    A worker of ``Workers`` that sleeps is started for it, at most 5 s late. An alarm of the same name is moved. If the
    server ends while it handles the alarm, the next copy gets it again.

    Raises:
        ConfigError: ``after_s`` is no number. If it is negative, the alarm rings at once.
    """
    state = own_state("set_alarm()")
    if not isinstance(after_s, int | float) or isinstance(after_s, bool) or math.isnan(after_s):
        raise ConfigError(f"an alarm rings after a number of seconds, not {after_s!r}")
    alarms_of(state).set(name, current_keeper().unix_ms_after(after_s))


def cancel_alarm(name: str) -> None:
    """Cancel an alarm of the running server, if there is one."""
    alarms_of(own_state("cancel_alarm()")).set(name, None)


def next_wake_ms(state: dict[str, Any]) -> int | None:
    """Return when a server with this state must be started, if it sleeps: for its first alarm or time-out."""
    due_ms = [due_ms for due_ms, _ in state.get(TIMEOUTS, {}).values()]
    return min([*state.get(ALARMS, {}).values(), *due_ms], default=None)


def alarms_of(state: SavedState) -> Alarms:
    """Return the alarms of a server. The object is made at its first use, because most servers have none."""
    if state.alarms is None:
        state.alarms = Alarms(state)
    return state.alarms


def begin_alarms(state: SavedState) -> None:
    """Start the timers of the saved alarms. Called after ``init``, before its changes are saved."""
    if state._others and ALARMS in state._others:
        alarms_of(state).begin()


def ring(server: Any, due: AlarmDue) -> Any:
    """Give an alarm to ``handle_info``, unless it was cancelled or moved since; return what that returns."""
    alarms = alarms_of(server._saved)
    alarm, timer = due.alarm, alarms.timer_of(due.alarm)
    if timer is None:
        return None
    result = server.handle_info(alarm)
    if inspect.iscoroutine(result):
        return _finish_later(alarms, alarm, timer, result)
    alarms.finish(alarm, timer)
    return result


async def _finish_later(alarms: Alarms, alarm: Alarm, timer: Ref, result: Any) -> Any:
    returned = await result
    alarms.finish(alarm, timer)
    return returned


class Alarms:
    """The alarms of one running server. They are saved as {name: Unix time in ms}."""

    __slots__ = ("_state", "_timers")

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._timers: dict[str, Ref] = {}  # by alarm

    @property
    def _saved(self) -> dict[str, int]:
        saved: dict[str, int] = self._state._others.get(ALARMS, {})
        return saved

    def begin(self) -> None:
        for name, wake_ms in self._saved.items():
            if name not in self._timers:  # else ``init`` has set it
                self._ring_later(name, wake_ms)

    def end(self) -> None:
        """The server has ended."""
        for timer in self._timers.values():
            cancel_timer(timer)
        self._state.alarms = None  # no cycle is left for the garbage collector

    def set(self, name: str, wake_ms: int | None) -> None:
        """Let the server get ``Alarm(name)`` then, also if it sleeps or has moved; None cancels it."""
        if name in self._timers:
            cancel_timer(self._timers.pop(name))
        self._state.put(ALARMS, name, wake_ms)
        if wake_ms is not None:
            self._ring_later(name, wake_ms)

    def restart_timers(self) -> None:
        """The wall clock has jumped."""
        for name, wake_ms in self._saved.items():
            if (timer := self._timers.get(name)) is not None and cancel_timer(timer) is not None:
                self._ring_later(name, wake_ms)

    def _ring_later(self, name: str, wake_ms: int) -> None:
        after_s = max(0.0, wake_ms - self._state._keeper.unix_ms()) / 1000
        due = AlarmDue(Alarm(name, wake_ms))
        for each in (due, due.alarm):
            _core.hide_from_collector(each)
        self._timers[name] = send_after(after_s, self._state._pid, due)

    def timer_of(self, alarm: Alarm) -> Ref | None:
        """Return the timer of an alarm that rings; None if it was cancelled or moved since."""
        return self._timers.get(alarm.name) if self._saved.get(alarm.name) == alarm.at_ms else None

    def finish(self, alarm: Alarm, timer: Ref) -> None:
        """Remove an alarm that was handled, unless its handler has set it again. The next copy gets it until then."""
        if self._timers.get(alarm.name) is timer:
            self.set(alarm.name, None)

    def hold(self, alarm: Alarm) -> None:
        """Keep an alarm that rings saved until ``release``, without a timer: a state machine may postpone it."""
        if self.timer_of(alarm) is not None:
            del self._timers[alarm.name]

    def release(self, alarm: Alarm) -> None:
        """Remove a held alarm that was handled, unless it was set again since."""
        if alarm.name not in self._timers and self._saved.get(alarm.name) == alarm.at_ms:
            self._state.put(ALARMS, alarm.name, None)
