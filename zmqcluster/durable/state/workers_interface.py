"""Interfaces through which the features of a durable server reach ``Workers``, which are a higher layer.

A *worker* is a durable server that is started on demand. Only ``Workers`` know where one runs and how to start it, so
mail, jobs and ``forget`` reach them through the interfaces of this file, without importing them.
"""

from typing import Protocol

from zmqcluster.core import current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.stores.row_store import Letter, RowChange
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey


class NodeWorkers(Protocol):
    """The ``Workers`` of all kinds on one node. A node has it under NODE_WORKERS once any of them has started there."""

    def wake_job(self, kind: str, key: str, job_id: str) -> None:
        """Resume a suspended job of a worker, in the background. The wake-up may be lost."""

    def start_again(self, worker: Key, *, has_moved: bool) -> None:
        """Start a worker that has crashed or moved, unless it is running again by itself."""

    def leave_stopped(self, worker: Key) -> None:
        """Undo ``start_again``."""

    def is_worker(self, worker: Key, pid: Pid) -> bool:
        """Return whether ``Workers`` have started a server of this node."""
        ...


NODE_WORKERS: NodeKey[NodeWorkers] = NodeKey("durable.node_workers")
# On a node that stops, for each kind whose ``Workers`` have no ``shutdown_s``: until when its handlers may run.
HANDLER_DEADLINES: NodeKey[dict[str, float]] = NodeKey("durable.handler_deadlines")


def handlers_time_left_s(kind: str) -> float:
    """Return how much longer a stopping node waits for the handlers of a kind; 0 if only ``shutdown_s`` applies."""
    scheduler = current_scheduler()
    deadline_s = scheduler.node_local.get(HANDLER_DEADLINES, {}).get(kind)
    return 0.0 if deadline_s is None else max(0.0, deadline_s - scheduler.loop.time())


class SentCasts(Protocol):
    """The unconfirmed casts of one node. A node that has cast has it under SENT_CASTS, even without ``Workers``."""

    async def wait_for_casts(self, kind: str, name: str) -> None:
        """Wait, for a limited time, until a worker has confirmed the casts that this node has sent to it."""


SENT_CASTS: NodeKey[SentCasts] = NodeKey("durable.sent_casts")


class Wakers(Protocol):
    """Tells the receivers of new letters to read their inboxes, and starts those that sleep.

    The code that commits letters gets it as an argument, because a node may send letters without running ``Workers``.
    """

    def admit(self, to: Key) -> None:
        """Count a letter that is about to be sent. Raises InboxFull if its receiver is too far behind."""

    def on_mail(self, changes: list[RowChange]) -> None:
        """Notify the receivers of the letters that this node has committed in one transaction."""

    def on_inserted(self, letter: Letter) -> None:
        """Notify the receiver of a letter that a transaction of the user has committed."""
