"""Deletion of a saved state: ``forget`` writes a tombstone, has each node check the instance that it runs, and
removes the rows. Mail belongs to the key, and stays.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable
from typing import Protocol
from uuid import uuid4

from zmqcluster.core import current_scheduler
from zmqcluster.errors import CallTimeout, ClusterError, UsageError
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.jobs.steps import STEPS
from zmqcluster.otp.durable.mail.inbox import find_inbox
from zmqcluster.otp.durable.row_sweep import names_a_life, remove_ended_lives, row_store_of
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_writer import END_S_MAX, LISTENER, current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.store import Change, Key, Saved, Store

__all__ = ["OUTBOX", "delete_state", "forget", "remove_rows"]

log = logging.getLogger("zmqcluster.durable")

OUTBOX: NodeKey[UnconfirmedCasts] = NodeKey("workers.outbox")
IN_LETTER = (
    "a worker cannot forget itself while it handles a message of on_commit() or enqueue(), which would then arrive "
    'again. Nothing was deleted: call zc.set_alarm("forget", 0) instead, and forget in handle_info'
)


class UnconfirmedCasts(Protocol):
    """The part of the outbox of ``Workers`` that ``forget`` needs."""

    def wait_for_casts(self, kind: str, name: str) -> Awaitable[None]: ...


async def forget(kind: str, name: str) -> bool:
    """Delete the saved state of a server, with its Logs and Tables; return whether there was one.

    When this returns, the running instance has stopped if its node is reachable, and the next message starts from the
    defaults. A server that forgets itself stops after the current handler, whose changes are not saved; its rows
    are removed in the background. Messages of ``on_commit`` and ``enqueue`` that wait for it are still delivered.

    Raises:
        ConfigError: this node has no store. OSError: the store is unreachable; the state may have been deleted.
        UsageError: a server forgets itself in the handler of a letter.
    """
    writer, key = current_writer(), Key(kind, name)
    outbox = current_scheduler().node_local.get(OUTBOX)
    here = writer.instance_of(key)
    own = here if isinstance(here, SavedState) and here.is_running_now() else None
    if own is not None:
        if (inbox := find_inbox(own)) is not None and inbox.running is not None:
            raise UsageError(IN_LETTER)
        await own.wait()
    elif outbox is not None:
        await outbox.wait_for_casts(kind, name)  # else an earlier cast would be retried on the fresh state
    found = await delete_state(writer.store, key)
    if (steps := STEPS.get()) is not None and steps.attempt.key == key:
        spawn(remove_rows, writer.store, key, found, writer.unix_ms())  # this job ends with its server
    if found.state is not None:
        if own is not None:
            own.end_after_handler()
        else:
            await writer.end_if_stale(key)
        await _end_on_other_nodes(key)
    if own is None:
        await remove_rows(writer.store, key, found, writer.unix_ms())
    elif _may_have_rows(found):
        spawn(remove_rows, writer.store, key, found, writer.unix_ms())  # a caller waits for the handler
    return found.state is not None


async def delete_state(store: Store, key: Key) -> Saved:
    """Write the tombstone of ``key`` if it has a state; return what was saved before."""
    (found,) = await store.load([key])
    if found.state is not None:
        await store.save([Change(key, f"forget {uuid4()}", found.revision, found.version, None)])
    return found


async def remove_rows(store: Store, key: Key, deleted: Saved, now_ms: int) -> None:
    """Remove the rows of a state that ``delete_state`` has returned. The sweep finds those that a failure leaves."""
    if _may_have_rows(deleted) and (rows := await row_store_of(store)) is not None:
        await remove_ended_lives(rows, key, now_ms)


def _may_have_rows(deleted: Saved) -> bool:
    """A tombstone may be that of a ``forget`` that was interrupted."""
    return deleted.revision != 0 if deleted.state is None else names_a_life(deleted.state)


async def _end_on_other_nodes(key: Key) -> None:
    """Nodes that do not answer find the tombstone at their next change or periodic check."""
    here, scheduler = node(), current_scheduler()
    calls = []
    for peer in here.nodes():
        try:
            calls.append(scheduler.call((LISTENER, peer), tuple(key), END_S_MAX))
        except ClusterError as error:
            log.warning("%s %r is forgotten, and %s could not be notified: %s", *key, peer, error)
    for call in calls:
        try:
            await call
        except CallTimeout as error:
            log.warning("%s %r is forgotten, and may still run: %s", *key, error)
        except ClusterError:
            continue  # that node has no durable servers, or is lost
