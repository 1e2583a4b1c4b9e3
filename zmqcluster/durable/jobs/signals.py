"""Signals: which of a job's waits gets a value that is sent to the job by name.

A job waits for a signal with ``zc.wait(name)``. Its waits for one name are numbered from 1, and each is a step. A
signal is taken by the wait that is open, and is kept for the first wait if that has not begun. Between two waits it is
not taken: the job may be acting on the timeout of the first.

This is noted in the details of the job's record, which only handlers change. So either a signal or a timeout wins.

    "signals"      {name: [the number of its last wait, the deadline of that wait or EARLY or ENDED]}
    "unreceived"   [the steps that have a signal, and whose end is not saved]
"""

from typing import Any

from zmqcluster.errors import ConfigError

NAME_LENGTH_MAX = 200  # of a signal, and of a step
EARLY_MAX = 64  # signals of one job whose waits have not begun
EARLY = -1  # in place of a deadline: the signal has come before the first wait
ENDED = 0  # in place of a deadline: the wait has had its signal or its timeout

SIGNALS = "signals"
_UNRECEIVED = "unreceived"


def checked_signal(name: object) -> str:
    """Return the name of a signal as a plain str. Raises ConfigError."""
    if not isinstance(name, str) or not 0 < len(name) <= NAME_LENGTH_MAX or not name.isprintable():
        raise ConfigError(f"a signal has a name of 1 to {NAME_LENGTH_MAX} printable characters, not {name!r:.80}")
    return str.__str__(name)


def wait_name(signal: str, number: int) -> str:
    """Return the step that is a job's first, second or later wait for a signal."""
    return f"{signal} (wait {number})"


def signal_of(step: str) -> tuple[str, int]:
    """Return the signal and the number of a wait: the inverse of ``wait_name``."""
    signal, _, number = step.removesuffix(")").rpartition(" (wait ")
    return signal, int(number)


def awaited_in(details: dict[str, Any]) -> list[str]:
    """Return the names that have an open wait in the details of a job."""
    if SIGNALS not in details:
        return []
    return [name for name, (_, deadline_ms) in details[SIGNALS].items() if deadline_ms > ENDED]


class Signals:
    """Reads and changes the signals in the details of one job. Only the job's record uses this class."""

    __slots__ = ("_details", "_last")

    def __init__(self, details: dict[str, Any]) -> None:
        self._details = details
        self._last: dict[str, list[int]] = details.get(SIGNALS, {})

    def awaits(self, name: str) -> bool:
        return name in self._last and self._last[name][1] > ENDED

    def awaits_any(self) -> bool:
        """Return whether a wait is open. Waits mostly end in their order or in its reverse, so look from both ends."""
        lasts = self._last.values()
        return any(first[1] > ENDED or last[1] > ENDED for first, last in zip(lasts, reversed(lasts), strict=True))

    def unreceived(self) -> list[str]:
        return list(self._details.get(_UNRECEIVED, ()))

    def is_full_for(self, name: str) -> bool:
        """Return whether this signal would be one early signal too many."""
        return name not in self._last and sum(last[1] == EARLY for last in self._last.values()) >= EARLY_MAX

    def last_number(self, name: str) -> int:
        return self._last[name][0] if name in self._last else 0

    def takes(self, name: str, now_ms: int) -> bool:
        """Return whether the first wait has not begun, or the last one is open and has not timed out."""
        return name not in self._last or now_ms < self._last[name][1]

    def take(self, name: str) -> str:
        """Return the step that gets a signal which the job ``takes``."""
        number = self.last_number(name)
        if number:
            self._set(name, number, ENDED)
        else:
            number = 1
            self._set(name, number, EARLY)
        step = wait_name(name, number)
        self._details.setdefault(_UNRECEIVED, []).append(step)
        return step

    def on_opened(self, step: str, deadline_ms: int) -> None:
        """Note that a wait has begun. An attempt may report that again."""
        name, number = signal_of(step)
        last_number, last_deadline_ms = self._last.get(name, (0, ENDED))
        if number > last_number:
            self._set(name, number, max(1, deadline_ms))  # a lower one would read as ENDED or EARLY
        elif number == last_number and last_deadline_ms == EARLY:
            self._set(name, number, ENDED)

    def on_closed(self, step: str) -> None:
        """Note that a wait has ended or was cancelled. An attempt may report that again."""
        name, number = signal_of(step)
        if number >= self.last_number(name):
            self._set(name, number, ENDED)

    def on_received(self, step: str) -> None:
        if step in self._details.get(_UNRECEIVED, ()):
            self._details[_UNRECEIVED].remove(step)

    def reset(self, step: str) -> None:
        """Forget a wait that a retry has removed. The job will begin it again."""
        name, number = signal_of(step)
        self.on_received(step)
        if number == 1:
            self._last.pop(name, None)
        elif self.last_number(name) >= number:
            self._set(name, number - 1, ENDED)

    def _set(self, name: str, number: int, deadline_ms: int) -> None:
        self._last[name] = [number, deadline_ms]
        self._details[SIGNALS] = self._last
