"""The entry of an unfinished job in the state of its running server, and the writing of its rows."""

from __future__ import annotations

from typing import Any

from zmqcluster.otp.durable.jobs.signals import Signals
from zmqcluster.otp.durable.jobs.stored_format import (
    INLINE_JOBS_MAX,
    JOBS,
    TRACE,
    WAIT,
    JobRecord,
    StepRecord,
    row_key,
    step_name,
)
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = [
    "ATTEMPT", "DETAILS", "HOLDS", "INLINE", "LOSSES", "NAME", "PROBLEM", "ROOM_BYTES", "STARTED_MS",
    "STATUS", "WAKE_MS", "Entry", "details_of", "put_row", "put_rows", "trace_of",
]

# Positions in the saved list of a JobRecord, which is changed in place.
NAME, STATUS, ATTEMPT, STARTED_MS, WAKE_MS, LOSSES, PROBLEM, INLINE, ROOM_BYTES, HOLDS, DETAILS = range(11)
Entry = list[Any]


def details_of(entry: Entry) -> dict[str, Any]:
    """Return the details of a job, to change in place. Most jobs are saved without any."""
    if len(entry) <= DETAILS or entry[DETAILS] is None:
        entry[: DETAILS + 1] = JobRecord.of(entry)._replace(details={})
    details: dict[str, Any] = entry[DETAILS]
    return details


def trace_of(entry: Entry) -> str:
    trace = (JobRecord.of(entry).details or {}).get(TRACE)
    return trace if isinstance(trace, str) else ""


def put_row(state: SavedState, job_id: str, entry: Entry, name: bytes, row: bytes) -> None:
    """Write a row of a job, or replace it."""
    inline, room_bytes = entry[INLINE], entry[ROOM_BYTES] - len(name) - len(row)
    if inline and name in inline:
        freed_bytes = len(name) + len(inline.pop(name))
        room_bytes += freed_bytes if entry[ROOM_BYTES] >= 0 else 0
    if room_bytes >= 0 and len(state.extra_fields[JOBS]) <= INLINE_JOBS_MAX:
        inline[name], entry[ROOM_BYTES] = row, room_bytes
    else:
        entry[ROOM_BYTES] = -1
        state.pending_rows().writes().put(JOBS, row_key(job_id, name), row)


def put_rows(state: SavedState, job_id: str, entry: Entry, rows: dict[bytes, bytes]) -> None:
    for name, row in rows.items():
        put_row(state, job_id, entry, name, row)
        if (record := StepRecord.of(row)).fingerprint == WAIT:
            Signals(details_of(entry)).on_saved(step_name(name.decode(), record), record)
