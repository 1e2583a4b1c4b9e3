"""Stored format of the times at which a state is due. Each release takes its ``wake_ms`` from the first two tables.

    ALARMS                     {name: when it rings next}
    TIMEOUTS                   {name: (when it is due, content)}
    REPEATS                    {name: [the time of the schedule that rings next, *Schedule]}
    RETRIES[ALARMS], ...       {name: [when it is retried, the time for which it was set, attempts that have failed]}
    MARKS[ALARMS], ...         {name: [when it is due, attempts that were lost, whether one has begun]}
    DEADLINE                   [when ``forget_after_s`` is checked, ...]: see retention/deadline.py

Times are Unix times in ms. An older release writes the tables that it does not know back unchanged. An entry of RETRIES
or MARKS is therefore valid only if the alarm still has its time, and an entry of REPEATS may have lost its alarm.

A state without alarms and timeouts is due at its DEADLINE. Release 0.2 would start it again and again, because it finds
nothing to do. Such a state therefore has ROLLBACK_ALARM in REPEATS: 0.2 removes it, and that commit clears ``wake_ms``.
"""

from __future__ import annotations

from typing import Any

__all__ = [
    "ALARMS", "DEADLINE", "MARKS", "REPEATS", "RETRIES", "ROLLBACK_ALARM", "TIMEOUTS",
    "attempts_of", "next_wake_ms", "stalled_repeats",
]

ALARMS, TIMEOUTS, REPEATS = "zc.alarms", "zc.timeouts", "zc.alarms.repeats"
DEADLINE, ROLLBACK_ALARM = "zc.forget", "zc.forget_after_s"
RETRIES = {ALARMS: "zc.alarms.retries", TIMEOUTS: "zc.timeouts.retries"}
MARKS = {ALARMS: "zc.alarms.marks", TIMEOUTS: "zc.timeouts.marks"}


def next_wake_ms(state: dict[str, Any]) -> int | None:
    """Return when a server with this state must be started, if it sleeps."""
    first_ms: int | None = min(alarms.values()) if (alarms := state.get(ALARMS)) else None
    if TIMEOUTS in state:
        for due_ms, _ in state[TIMEOUTS].values():
            if first_ms is None or due_ms < first_ms:
                first_ms = due_ms
    if first_ms is None and DEADLINE in state:
        first_ms = state[DEADLINE][0]
    return first_ms


def attempts_of(state: dict[str, Any], table: str, name: str, due_ms: int) -> tuple[int, int]:
    """Return the original time of an alarm or timeout that is due at ``due_ms``, and its number of failures."""
    retry_ms, at_ms, failures = state.get(RETRIES[table], {}).get(name, (None, 0, 0))
    return (at_ms, failures) if retry_ms == due_ms else (due_ms, 0)


def stalled_repeats(state: dict[str, Any]) -> list[str]:
    """Return the repeating alarms without a next time: a node of an older release has rung or cancelled them."""
    return [name for name in state.get(REPEATS, ()) if name not in state.get(ALARMS, ()) and name != ROLLBACK_ALARM]
