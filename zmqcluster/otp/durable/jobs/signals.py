"""Signals: what the record of a job says about its waits. Only handlers change it, so a signal or a timeout wins.

The waits for one name are numbered from 1. A signal is taken by the wait that is open, and is kept for the first one if
that has not begun. Between two waits it is not taken: the job may be acting on the timeout of the first.
"""

from __future__ import annotations

from typing import Any

from zmqcluster.core import decode
from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable.jobs.stored_format import (
    NAME_LENGTH_MAX,
    SIGNALS,
    UNRECEIVED,
    StepRecord,
    signal_of,
    wait_name,
)

__all__ = ["EARLY_MAX", "Signals", "checked_signal"]

EARLY_MAX = 64  # signals of one job whose waits have not begun
EARLY, ENDED = -1, 0  # in place of the deadline of an open wait


def checked_signal(name: object) -> str:
    if not isinstance(name, str) or not 0 < len(name) <= NAME_LENGTH_MAX or not name.isprintable():
        raise ConfigError(f"a signal has a name of 1 to {NAME_LENGTH_MAX} printable characters, not {name!r:.80}")
    return str.__str__(name)


class Signals:
    """A view of the details of one job: ``{name: [the number of its last wait, its deadline or EARLY or ENDED]}``."""

    def __init__(self, details: dict[str, Any]) -> None:
        self._details = details
        self._last: dict[str, list[int]] = details.get(SIGNALS, {})

    def awaited(self) -> list[str]:
        return [name for name, (_, deadline_ms) in self._last.items() if deadline_ms > ENDED]

    def is_full_for(self, name: str) -> bool:
        return name not in self._last and sum(each[1] == EARLY for each in self._last.values()) >= EARLY_MAX

    def last_number(self, name: str) -> int:
        return self._last.get(name, [0])[0]

    def takes(self, name: str, now_ms: int) -> bool:
        return name not in self._last or now_ms < self._last[name][1]

    def take(self, name: str) -> str:
        """Return the name of the step that gets a signal which the job ``takes``."""
        number = self.last_number(name)
        self._set(name, number or 1, ENDED if number else EARLY)
        step = wait_name(name, number or 1)
        self._details.setdefault(UNRECEIVED, []).append(step)
        return step

    def on_saved(self, step: str, record: StepRecord) -> None:
        """The attempt has saved the beginning or the end of a wait. It may repeat that."""
        name, number = signal_of(step)
        last_number, last_ms = self._last.get(name, (0, ENDED))
        if record.phase == "open" and number > last_number:
            deadline_ms: Any = decode(record.value)
            self._set(name, number, max(1, deadline_ms))
        elif number >= last_number and (record.phase != "open" or last_ms == EARLY):
            self._set(name, number, ENDED)
        if record.status == "wait" and record.has_ended:
            self._forget(step)

    def reset(self, step: str) -> None:
        """A retry has removed this wait, and the job will begin it again."""
        name, number = signal_of(step)
        self._forget(step)
        if number == 1:
            self._last.pop(name, None)
        elif self.last_number(name) >= number:
            self._set(name, number - 1, ENDED)

    def _forget(self, step: str) -> None:
        if step in self._details.get(UNRECEIVED, ()):
            self._details[UNRECEIVED].remove(step)

    def _set(self, name: str, number: int, deadline_ms: int) -> None:
        self._details[SIGNALS], self._last[name] = self._last, [number, deadline_ms]
