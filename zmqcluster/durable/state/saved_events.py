"""The postponed casts and inserted events of a durable state machine. They are saved, because nobody sends them again.

    POSTPONED    {number: [the state in which it was postponed, whether it is a cast, its content]}

An event stays saved until it is handled. If its handler raises, it is dropped, as a cast from the mailbox is.
"""

from types import SimpleNamespace
from typing import Any

from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.otp.state_machine_events import Event, Internal, Told

POSTPONED = "zc.postponed"


class SavedEvents(Feature):
    """The saved events of one machine."""

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._numbers: dict[int, tuple[int, Event]] = {}  # by the id of the event, which it keeps in use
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
