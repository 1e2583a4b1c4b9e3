"""Events, actions, results and timers of a state machine.

The name of a ``Timeout`` decides what cancels it. Source: gen_statem:event_type(), gen_statem:action().

    Timeout(s)                  state timeout:  cancelled by a change of the state
    Timeout(s, name="event")    event timeout:  cancelled by any event
    Timeout(s, name="retry")    named timeout:  cancelled only by another ``Timeout`` of its name
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from zmqcluster.core import Call, ServerAction, Stop, UndroppableMessage
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Ref
from zmqcluster.runtime.process import cancel_timer, is_duration, send_after

# --- events


@dataclass(frozen=True, slots=True)
class Called:
    """A call: the caller waits for an ``Answer(caller, value)``."""

    request: Any
    caller: Call


@dataclass(frozen=True, slots=True)
class Told:
    """A cast."""

    request: Any


@dataclass(frozen=True, slots=True)
class Received:
    """Any other message."""

    message: Any


@dataclass(frozen=True, slots=True)
class Internal:
    """An event that the machine itself inserted with ``Insert``."""

    content: Any


@dataclass(frozen=True, slots=True)
class Elapsed:
    """The ``Timeout`` with this name has expired."""

    name: str
    content: Any


@dataclass(frozen=True, slots=True)
class Entered:
    """The state was entered. Only classes with ``state_enter`` get this event.

    ``previous`` is the previous state, by its name or as its value; None at the start.
    """

    previous: Any


Event = Called | Told | Received | Internal | Elapsed | Entered


# --- actions


@dataclass(frozen=True, slots=True)
class Answer:
    """Reply to the caller of a ``Called``, also if it came in another state."""

    caller: Call
    value: Any


@dataclass(frozen=True, slots=True)
class Insert:
    """Handle ``Internal(content)`` next, or ``content`` itself if it is an event. Several keep their order."""

    content: Any


@dataclass(frozen=True, slots=True)
class Postpone:
    """Handle this event again after the state has changed."""


@dataclass(frozen=True, slots=True)
class Timeout:
    """Raise the event ``Elapsed(name, content)`` in ``delay_s`` seconds.

    It replaces a ``Timeout`` with the same name. A delay of None only cancels that one.
    """

    delay_s: float | None
    content: Any = None
    name: str = "state"

    def __post_init__(self) -> None:
        if self.delay_s is not None and not is_duration(self.delay_s):
            raise ConfigError(f"a delay is None or a number of seconds of at least 0, not {self.delay_s!r}")


Action = Answer | Insert | Postpone | Timeout


# --- results of a state


class Keep(ServerAction):
    """Stay in the state. Only a state can return it: after a typed method it crashes the server with ``BadReturn``."""

    __slots__ = ("actions",)

    def __init__(self, *actions: Action) -> None:
        for action in actions:
            if not isinstance(action, Action):
                raise ConfigError(f"{action!r} is not an action: use Answer, Insert, Postpone or Timeout")
        self.actions = actions

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self.actions


class Repeat(Keep):
    """Stay in the state and enter it again, which repeats the ``Entered`` event."""

    __slots__ = ()


class Next(Keep):
    """Change to ``state``; the current state is the same as Keep.

    ``state`` is a method of the machine, or any value if the class defines ``handle_event``.
    """

    __slots__ = ("state",)

    def __init__(self, state: object, *actions: Action) -> None:
        super().__init__(*actions)
        self.state = state

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.state, *self.actions)


class StopAndReply(Keep):
    """Send the answers, then stop the machine with ``reason``. ``Stop(reason, reply=...)`` stops it first."""

    __slots__ = ("reason",)

    actions: tuple[Answer, ...]

    def __init__(self, reason: object, *answers: Answer) -> None:
        super().__init__(*answers)
        if not all(isinstance(answer, Answer) for answer in answers):
            raise ConfigError(f"StopAndReply can give answers, and nothing else: {answers!r}")
        self.reason = reason

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.reason, *self.actions)


Result = Keep | Stop | None
State = Callable[[Event], "Result | Awaitable[Result]"]


# --- timers


@dataclass(frozen=True, slots=True)
class TimeoutFired(UndroppableMessage):
    """Message from a timer to its machine. A stale ``serial`` means that the timer was cancelled or replaced."""

    name: str
    serial: int


class RunningTimer(NamedTuple):
    serial: int
    ref: Ref | None  # None: due at once
    content: Any


class StateTimers:
    """The timers of one state machine by name; used in the process of the machine."""

    def __init__(self) -> None:
        self._running: dict[str, RunningTimer] = {}
        self._serial = 0

    def set(self, timeout: Timeout) -> TimeoutFired | None:
        """Start, replace or cancel a timer; return its message if it is due at once."""
        self.cancel(timeout.name)
        return None if timeout.delay_s is None else self._start(timeout.name, timeout.delay_s, timeout.content)

    def _start(self, name: str, delay_s: float, content: Any) -> TimeoutFired | None:
        self._serial += 1
        fired = TimeoutFired(name, self._serial)
        ref = send_after(delay_s, current_pid(), fired) if delay_s > 0 else None
        self._running[name] = RunningTimer(fired.serial, ref, content)
        return None if ref else fired

    def cancel(self, name: str) -> None:
        """Cancel the timer, if there is one."""
        timer = self._running.pop(name, None)
        if timer is not None and timer.ref is not None:
            cancel_timer(timer.ref)

    def resume(self) -> list[TimeoutFired]:
        """Start the timers of an earlier process; see ``SavedTimers``."""
        return []

    def find(self, fired: TimeoutFired) -> Elapsed | None:
        """Return the event of a timer; None if it was cancelled or replaced. The timer is cancelled after the event."""
        timer = self._running.get(fired.name)
        if timer is None or timer.serial != fired.serial:
            return None
        return Elapsed(fired.name, timer.content)
