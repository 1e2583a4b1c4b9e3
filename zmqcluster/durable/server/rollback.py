"""The rollback of a call that has changed the state of a durable server, and is then refused.

The server returns to its last settled state, whose encoding the core keeps to detect changes. A call therefore pays
nothing for the rollback until it is refused. A feature that changes something only in memory registers a function that
undoes the change with ``on_rollback``.

The rollback cannot repair attributes that are not saved, so a worker that has some then restarts: see restart.py. For
the servers that keep running, it restores the objects that something else refers to in place: see kept_objects.py.
"""

from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from zmqcluster.core import encode
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.server.kept_objects import encoding_or_id, restored
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import ClusterError, UsageError

REPLY_WITHDRAWN = "this call has run, but its reply was given by another call, which was then refused and rolled back"


def roll_back(state: SavedState, server: Any) -> bool:
    """Restore the fields and the extra fields, and drop the rows, letters and jobs of the running call.

    Return whether there was anything to undo.
    """
    with suppress(ClusterError):  # the call has left a state that cannot be saved
        if not state.has_changed(server):
            return False
    kept_objects = state.kept_objects or {}
    saved = SimpleNamespace()
    # The extra fields are a new dict, by which expiry notices that its plan is void.
    state.replace_extra_fields(server._durable.load(saved, state.encoded))
    attributes = vars(server)
    for name, value in vars(saved).items():
        if name in kept_objects:
            attributes[name] = restored(kept_objects[name], value)
        elif name not in attributes or encoding_or_id(attributes[name]) != encode(value):
            attributes[name] = value
    if state.rows is not None:
        state.rows.discard()
    while state.undo_log:
        undo = state.undo_log.pop()
        undo()
    jobs = state.find(ServerJobs)
    if jobs is not None:
        _drop_new_attempts(jobs)
    state.agenda.plan()
    state.fail_withheld(UsageError(REPLY_WITHDRAWN))
    return True


def _drop_new_attempts(jobs: ServerJobs) -> None:
    """Stop the attempts of the jobs that the refused call has started."""
    for job_id, attempt in list(jobs.attempts.items()):
        if not attempt.is_launched and not jobs.is_current(job_id, attempt.number):
            jobs.attempts.pop(job_id).stop()
