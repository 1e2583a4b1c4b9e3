"""The rollback of a call that has changed the state of a durable server, and is then refused.

The server returns to its last settled state, whose encoding the core keeps to detect changes. A call therefore pays
nothing for the rollback until it is refused. If a task may change the state too, a *savepoint* preserves the task's
changes: see task_changes.py. The savepoint also has the objects of the state that something else refers to, and the
rollback restores their contents: see kept_objects.py.

The rollback is made in place, because a restart would reorder the waiting calls, and end streams and deferred replies.
A feature that changes something only in memory registers a function that undoes the change with ``on_rollback``.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, NamedTuple

from zmqcluster.core import encode
from zmqcluster.durable.commit.pending_rows import WriteSet
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.server.kept_objects import KeptObject, encoding_or_id, keep_fields, restored
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import ClusterError, UsageError

__all__ = ["Savepoint", "is_at_savepoint", "roll_back", "set_savepoint", "set_settled_savepoint"]

REPLY_WITHDRAWN = "this call has run, but its reply was given by another call, which was then refused and rolled back"


class Savepoint(NamedTuple):
    """What a rollback restores in place of the last settled state. The core drops it when it settles the state."""

    encoded: bytes
    writes: WriteSet | None  # a copy of the rows and letters that are not settled
    objects: dict[str, KeptObject]  # by the name of the field


def set_settled_savepoint(state: SavedState, server: Any) -> None:
    """As ``set_savepoint``, for a state that has just been settled."""
    state.set_savepoint(Savepoint(state.encoded, None, keep_fields(server)))


def set_savepoint(state: SavedState, server: Any) -> None:
    """Have a rollback keep the present state. If that cannot be saved, the earlier savepoint remains."""
    encoded = _encoded_state(state, server)
    if encoded is None:
        return
    writes = None
    if state.rows is not None and state.rows.unsettled is not None:
        writes = WriteSet()
        writes.extend(state.rows.unsettled)
    state.set_savepoint(Savepoint(encoded, writes, keep_fields(server)))


def is_at_savepoint(state: SavedState, server: Any) -> bool:
    """Return whether a rollback would find nothing to undo."""
    savepoint = _savepoint_of(state)
    writes = None if state.rows is None else state.rows.unsettled
    return _sizes_of(writes) == _sizes_of(savepoint.writes) and _encoded_state(state, server) == savepoint.encoded


def roll_back(state: SavedState, server: Any) -> None:
    """Restore the fields and the extra fields, and drop the rows, letters and jobs of the running call."""
    if is_at_savepoint(state, server):
        return
    savepoint = _savepoint_of(state)
    saved = SimpleNamespace()
    # The extra fields are a new dict, by which expiry notices that its plan is void.
    state.replace_extra_fields(server._durable.load(saved, savepoint.encoded))
    attributes = vars(server)
    for name, value in vars(saved).items():
        if name in savepoint.objects:
            attributes[name] = restored(savepoint.objects[name], value)
        elif name not in attributes or encoding_or_id(attributes[name]) != encode(value):
            attributes[name] = value
    if state.rows is not None:
        state.rows.discard()
        if savepoint.writes is not None:
            state.rows.writes().extend(savepoint.writes)
    while state.undo_log:
        undo = state.undo_log.pop()
        undo()
    jobs = state.find(ServerJobs)
    if jobs is not None:
        _drop_new_attempts(jobs)
    state.agenda.plan()
    state.fail_withheld(UsageError(REPLY_WITHDRAWN))


def _savepoint_of(state: SavedState) -> Savepoint:
    return state.savepoint or Savepoint(state.encoded, None, {})


def _encoded_state(state: SavedState, server: Any) -> bytes | None:
    """Return None if the state cannot be saved. The core raises that error if it still holds after the handler."""
    try:
        return state.encode_now(server)
    except ClusterError:
        return None


def _sizes_of(writes: WriteSet | None) -> tuple[int, int] | None:
    """Each write adds to one of these sizes."""
    return None if writes is None else (writes.size_bytes, writes.added_bytes)


def _drop_new_attempts(jobs: ServerJobs) -> None:
    """Stop the attempts of the jobs that the refused call has started."""
    for job_id, attempt in list(jobs.attempts.items()):
        if not attempt.is_launched and not jobs.is_current(job_id, attempt.number):
            jobs.attempts.pop(job_id).stop()
