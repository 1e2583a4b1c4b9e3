"""The restart of a worker after a rollback, so that ``init`` derives its unsaved attributes from the saved state again.

    refusal ──> rollback ──> the earlier changes are committed, and the replies leave ──> exit ──> next instance
                                                                       its mailbox ─────────────────────^

The next instance gets the mailbox, so the waiting messages keep their order, and are not sent again for each refusal.
If that instance does not start on this node, the waiting calls fail as not run, and their senders retry them. Running
jobs continue with the next instance, as they do after a crash.

The rollback alone must do where a restart would end what somebody waits for. So it must for a server outside of
``Workers``: its handles may have its pid, and nothing retries a message that arrives between two instances.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from zmqcluster.core import Call, Cast, Down, Exit, LocalMessage, Stop, UndroppableMessage, current_scheduler, put_first
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.mail.inbox import Inbox
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_writer import StateWriter
from zmqcluster.durable.state.workers_interface import NODE_WORKERS
from zmqcluster.errors import ClusterError
from zmqcluster.ids import Pid
from zmqcluster.native.timer_failed import RefusalRestart
from zmqcluster.otp.server.attributes import attributes_of
from zmqcluster.otp.streams.open_streams import has_open_streams
from zmqcluster.runtime.subscribers import Lagged
from zmqcluster.stores.store import Key

__all__ = ["RestartDue", "hand_over", "restart", "should_restart"]

ROLLED_BACK = RefusalRestart("Refusal", "a refused call has changed the saved state", "")
OF_ONE_INSTANCE = (Down, Exit, LocalMessage)  # from its monitors, its links and its features
PAUSES_S = (0.0, 0.001, 0.01, 0.1)  # while the supervisor still answers with the instance that has exited


class RestartDue(UndroppableMessage):
    """Message of a worker to itself, which it handles before any other."""


def should_restart(state: SavedState, server: Any, refused: Call | None) -> bool:
    """Return whether a server that was rolled back has unsaved attributes, and a restart does no harm."""
    if attributes_of(server).keys() <= state.fields.names_set:
        return False
    workers = current_scheduler().node_local.get(NODE_WORKERS)
    if workers is None or not workers.would_restart(state.store_key, state.pid):
        return False
    jobs = state.find(ServerJobs)
    asking_again_count = 0 if jobs is None else jobs.outcomes.count_waiting()  # these callers wait for results of jobs
    return not has_open_streams(state.pid) and state.count_owed_replies(refused) <= asking_again_count


async def restart(state: SavedState, server: Any) -> Stop:
    """Handle ``RestartDue``. What ``terminate`` changes is not saved, because it may come from the refused call."""
    if (inbox := state.find(Inbox)) is not None:
        inbox.on_shutdown(ROLLED_BACK)  # a letter that was about to be handled must not lose an attempt
        state.settle(server, None, None)
    state.on_crashed()
    await state.wait()  # here, because the last save of an exit would not outlast an outage of the store
    put_first(server._unhandled_messages())
    return Stop(ROLLED_BACK)


def hand_over(writer: StateWriter, key: Key, messages: list[Any]) -> None:
    """Keep the messages of a worker that has exited for its next instance on this node."""
    waiting = [each for each in messages if isinstance(each, Lagged) or not isinstance(each, OF_ONE_INSTANCE)]
    if waiting:
        current_scheduler().spawn(_await_next_instance(writer, key, writer.orphaned_messages.add(key, waiting)))


async def _await_next_instance(writer: StateWriter, key: Key, orphans: list[Any]) -> None:
    """Drop the orphans as soon as it is clear that no instance takes them."""
    scheduler = current_scheduler()
    try:
        with suppress(ClusterError):  # the senders meet the same error when they retry
            for pause_s in PAUSES_S:
                await asyncio.sleep(pause_s)
                if writer.orphaned_messages.get(key) is not orphans:
                    return
                pid = await scheduler.node_local[NODE_WORKERS].start(key)
                if pid is not None and pid.node != scheduler.node and writer.orphaned_messages.get(key) is orphans:
                    _forward_casts(orphans, pid)
                    return
    finally:
        writer.orphaned_messages.drop(key, orphans)


def _forward_casts(orphans: list[Any], pid: Pid) -> None:
    """Send the plain casts to an instance on another node, and remove them. Their senders would not retry them."""
    for cast in (each for each in orphans if isinstance(each, Cast)):
        current_scheduler().cast(pid, cast.request, cast.method, cast.keywords)
    orphans[:] = [each for each in orphans if not isinstance(each, Cast)]
