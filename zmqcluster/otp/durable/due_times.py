"""Stored format of the times at which a state is due. Its ``wake_ms`` is the first of the first three tables.

    ALARMS                     {name: when it rings next}
    TIMEOUTS                   {name: (when it is due, content)}
    JOBS                       {id: [method, status, attempt, when it was started, when it is due, ...]}
    REPEATS                    {name: [the time of the schedule that rings next, *Schedule]}
    RETRIES[ALARMS], ...       {name: [when it is retried, the time for which it was set, attempts that have failed]}
    MARKS[ALARMS], ...         {name: [when it is due, attempts that were lost, whether one has begun]}
    DEADLINE                   [when ``forget_after_s`` is checked, ...]: see retention/deadline.py

Times are Unix times in ms. An older release writes the tables that it does not know back unchanged. An entry of RETRIES
or MARKS is therefore valid only if the alarm still has its time, and an entry of REPEATS may have lost its alarm.

A state for which nothing else is due is due at its DEADLINE. Release 0.3 writes ROLLBACK_ALARM into the REPEATS of a
state with a deadline. It is no alarm, and is ignored.
"""

from __future__ import annotations

from typing import Any

__all__ = [
    "ALARMS", "DEADLINE", "JOBS", "MARKS", "NEVER_MS", "REPEATS", "RETRIES", "ROLLBACK_ALARM", "TIMEOUTS",
    "attempts_of", "next_wake_ms", "stalled_repeats",
]

ALARMS, TIMEOUTS, REPEATS = "zc.alarms", "zc.timeouts", "zc.alarms.repeats"
DEADLINE, ROLLBACK_ALARM = "zc.forget", "zc.forget_after_s"
RETRIES = {ALARMS: "zc.alarms.retries", TIMEOUTS: "zc.timeouts.retries"}
MARKS = {ALARMS: "zc.alarms.marks", TIMEOUTS: "zc.timeouts.marks"}
JOBS = "zc.jobs"
NEVER_MS = 1 << 49  # the time of a job that waits without a timeout
_JOB_DUE_MS = 4  # the only position in the record of a job that is known outside jobs/record.py


def next_wake_ms(state: dict[str, Any]) -> int | None:
    """Return when a server with this state must be started, if it sleeps."""
    first_ms: int | None = min(alarms.values()) if (alarms := state.get(ALARMS)) else None
    if TIMEOUTS in state:
        for due_ms, _ in state[TIMEOUTS].values():
            if first_ms is None or due_ms < first_ms:
                first_ms = due_ms
    # This runs at each commit. If the timeouts have the time of the first job, the jobs need not be read.
    if JOBS in state and JOBS not in state.get(TIMEOUTS, ()):
        for job in state[JOBS].values():
            due_ms = job[_JOB_DUE_MS]
            if due_ms < (NEVER_MS if first_ms is None else first_ms):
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
