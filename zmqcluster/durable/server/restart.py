"""The restart of a worker after a rollback, so that ``init`` derives its unsaved attributes from the saved state again.

    refusal ──> rollback ──> ``terminate`` ──> the unsaved attributes are deleted ──> ``init``

The worker keeps its process, and with it its pid, its name, its mailbox and its jobs. So no message can miss it.

The rollback alone must do if the worker has something that ``init`` would set up a second time, or that may depend on
an unsaved attribute, such as a subscription, a task or a deferred reply. So it must for a server outside of
``Workers``, whose ``init`` may take arguments.
"""

from typing import Any

from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.core import STATE_WRITER, Call, UndroppableMessage, current_scheduler, end_callback_keys
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.server.rollback import roll_back
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.workers_interface import NODE_WORKERS
from zmqcluster.exits import Crashed
from zmqcluster.otp.server.callbacks import maybe_await
from zmqcluster.otp.server.server_classes import attributes_of, set_attributes
from zmqcluster.otp.server.start import VIA
from zmqcluster.otp.streams.source import has_open_streams
from zmqcluster.runtime.introspection import ids_used_by_tasks

ROLLED_BACK = Crashed("Refusal", "a refused call has changed the saved state", "")


class RestartDue(UndroppableMessage):
    """Message of a worker to itself, which it handles before any other."""


def should_restart(state: SavedState, server: Any, refused: Call | None) -> bool:
    """Return whether a server that was rolled back has unsaved attributes, and a restart does no harm."""
    if attributes_of(server).keys() <= state.fields.names_set:
        return False
    workers = current_scheduler().node_local.get(NODE_WORKERS)
    if workers is None or not workers.is_worker(state.store_key, state.pid) or _has_ties(state):
        return False
    if state.kept_objects is not None and id(server) in ids_used_by_tasks():
        return False
    jobs = state.find(ServerJobs)
    waiting_count = 0 if jobs is None else jobs.outcomes.count_waiting()  # the job's end answers these callers
    return not has_open_streams(state.pid) and state.count_owed_replies(refused) <= waiting_count


def _has_ties(state: SavedState) -> bool:
    """Return whether the program has given the process a timer, a name, a monitor, a link, or an entry anywhere."""
    process = current_scheduler().describe(state.pid)
    if process is None or state.has_set_timer or process["names"] or process["aliases"] or process["monitors"]:
        return True
    if not {process["parent"], state.writer.pid}.issuperset(process["links"]):
        return True
    own_names = (VIA, REGISTRIES[state.store_key.kind])
    return any(key not in own_names and not str(key).startswith(STATE_WRITER) for key in end_callback_keys(state.pid))


async def take_down(state: SavedState, server: Any) -> None:
    """End what ``init`` has set up. What ``terminate`` changes is not saved: it may come from the refused call."""
    state.pause_settling()
    await maybe_await(server.terminate(ROLLED_BACK))
    roll_back(state, server)
    state.resume_settling()
    set_attributes(server, {name: value for name, value in vars(server).items() if name in state.fields.names_set})
