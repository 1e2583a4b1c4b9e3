"""The timeouts and the waiting events of a durable state machine, which are saved with its state.

    Timeout(60) ──> the machine ends after 20 s, and is started 10 s later ──> Elapsed comes after 30 s more

A timeout whose handler raises, or is lost with its node, is retried as an alarm is. Unlike an alarm, each timeout has a
timer of its own, because a machine must get its timeouts and its messages in the order in which they happened.

Postponed casts and inserted events are saved because nobody sends them again:

    POSTPONED    {number: [the state in which it was postponed, whether it is a cast, its content]}

An event stays saved until it is handled. If its handler raises, it is dropped, as a cast from the mailbox is.
"""

from types import SimpleNamespace
from typing import Any

from zmqcluster.durable.alarms import DurableTimers
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import TIMEOUTS
from zmqcluster.otp.state_machine_events import Event, Internal, StateTimers, Timeout, TimeoutFired, Told
from zmqcluster.runtime.process import cancel_timer, send_after

POSTPONED = "zc.postponed"


class SavedTimers(StateTimers, DurableTimers):
    """The timers of one machine."""

    table = TIMEOUTS
    noun = "timeout"

    def __init__(self, state: SavedState) -> None:
        StateTimers.__init__(self)
        DurableTimers.__init__(self, state)
        self._queued_at: int | None = None  # the number of the last change when a timeout of 0 s was set

    def resume(self) -> list[TimeoutFired]:
        """Start the timers that were saved; return the messages of those that are due, the earliest first."""
        due = []
        for name in sorted(self._saved, key=self._due_ms):
            _, content = self._saved[name]
            fired = self._start(name, self._left_s(name), content)
            if fired:
                due.append(fired)
        return due

    def on_clock_jump(self) -> None:
        for name in sorted(self._saved.keys() & self._running, key=lambda name: (self._due_ms(name), name)):
            ref = self._running[name].ref
            if ref is not None and cancel_timer(ref) is not None:
                self._restart(name)

    def set(self, timeout: Timeout) -> TimeoutFired | None:
        fired = super().set(timeout)
        if timeout.delay_s is not None:
            self._reset(timeout.name, (self._state.writer.clock.unix_ms_after(timeout.delay_s), timeout.content))
        if fired is not None:
            self._queued_at = self._state.change_number
        return fired

    def cancel(self, name: str) -> None:
        super().cancel(name)
        self._reset(name, None)

    async def admit(self, machine: Any, name: str) -> bool:
        """Return whether the machine may handle a timeout now. If not, it fires again later."""
        is_checked = self._running[name].ref is not None and (self._needs_claim(name) or self._state.may_be_stale())
        if (is_checked or self._needs_mark(name)) and not await self._prepare(machine, name):
            if not self._state.is_refused:
                self._restart(name)
            return False
        # If nothing was settled since a timeout of 0 s was set, a crash counts against the event that has set it.
        if self._queued_at != self._state.change_number:
            self._on_attempt(name)
        return True

    def _left_s(self, name: str) -> float:
        due_ms = max(self._due_ms(name), self._state.agenda.yields_until_ms, self._held_until_ms)
        return max(0, due_ms - self._state.writer.clock.unix_ms()) / 1000

    def _restart(self, name: str) -> None:
        timer = self._running[name]
        ref = send_after(self._left_s(name), self._state.pid, TimeoutFired(name, timer.serial))
        self._running[name] = timer._replace(ref=ref)


class SavedEvents(Feature):
    """The saved events of one machine."""

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._numbers: dict[int, tuple[int, Event]] = {}  # by the id of the event, which the entry keeps in use
        self._next_number = 0
        self._running: int | None = None  # the number of the event that is to blame for an exception

    def resume(self) -> list[tuple[Any, Event]]:
        """Return the events that earlier instances have left, the oldest first, each with its state."""
        events: list[tuple[Any, Event]] = []
        for number, (state, is_cast, content, *_) in self._state.extra_fields.get(POSTPONED, {}).items():
            event = Told(content) if is_cast else Internal(content)
            self._numbers[id(event)] = number, event
            self._next_number = max(self._next_number, number + 1)
            events.append((state, event))
        return events

    def add(self, event: Event, state: Any) -> None:
        """Save an event that is postponed in ``state``, unless it is of another sort."""
        if not isinstance(event, Told | Internal):
            return
        number, _ = self._numbers.setdefault(id(event), (self._next_number, event))
        self._next_number += 1
        if number == self._running:
            self._running = None
        entry = [state, True, event.request] if isinstance(event, Told) else [state, False, event.content]
        self._state.extra_fields.setdefault(POSTPONED, {})[number] = entry

    def remove(self, event: Event) -> None:
        """The machine has handled an event."""
        if id(event) in self._numbers:
            _remove(self._state.extra_fields, self._numbers.pop(id(event))[0])

    def on_event(self, event: Event) -> None:
        """The machine begins to handle an event, and then those that it inserts."""
        self._running, _ = self._numbers.get(id(event), (None, None))

    def on_failed(self) -> None:
        """Commit the last settled state without the event that has raised, or each start would crash on that event."""
        state = self._state
        if self._running is not None and not state.has_crashed:
            settled = SimpleNamespace()
            entries = state.fields.load(settled, state.encoded)
            for each in (entries, state.extra_fields):
                _remove(each, self._running)
            state.take_settled(settled, entries)


def _remove(entries: dict[str, Any], number: int) -> None:
    events = entries.get(POSTPONED, {})
    events.pop(number, None)
    if not events:
        entries.pop(POSTPONED, None)
