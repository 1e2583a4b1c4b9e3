"""Deletion of a saved state: ``forget`` writes a tombstone, has each node check the instance that it runs, and
removes the rows. Mail belongs to the key, and stays unless the caller asks: see letters/inbox_removal.py.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from uuid import uuid4

from zmqcluster.core import current_scheduler, dictionary
from zmqcluster.core import self as current_pid
from zmqcluster.errors import CallTimeout, ClusterError, NotInProcess, ProcessExit, UsageError
from zmqcluster.exits import Kill, Superseded
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.after_commit import start_after_deletion
from zmqcluster.otp.durable.fenced_deletion import FencedDeletion
from zmqcluster.otp.durable.jobs.steps import STEPS
from zmqcluster.otp.durable.letters.inbox import Inbox, pause_inbox
from zmqcluster.otp.durable.letters.inbox_removal import InboxRemoval
from zmqcluster.otp.durable.peer_requests import ask_all
from zmqcluster.otp.durable.row_sweep import names_a_life, remove_ended_lives, row_store_of
from zmqcluster.otp.durable.saved_state import OWN_KEY, SavedState
from zmqcluster.otp.durable.state_writer import END_S_MAX, LISTENER, StateWriter, current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.process import exit, spawn
from zmqcluster.stores.row_store import RowChange, RowWrites, Stage
from zmqcluster.stores.store import Change, Key, Saved, Store

__all__ = ["BEFORE_FORGET", "delete_state", "forget", "remove_rows"]

log = logging.getLogger("zmqcluster.durable")

BEFORE_FORGET: NodeKey[Callable[[str, str], Awaitable[None]]] = NodeKey("durable.before_forget")  # of ``Workers``
PAUSE_ANSWER_S = 1.0
IN_LETTER = (
    "a worker cannot forget itself while it handles a message of on_commit() or enqueue(), which would then arrive "
    'again. Nothing was deleted: call zc.set_alarm("forget", 0) instead, and forget in handle_info'
)


async def forget(kind: str, name: str, *, mail: bool = False) -> bool:
    """Delete the saved state of a server, with its Logs and Tables; return whether there was one.

    When this returns, the running instance has stopped if its node is reachable, and the next message starts from the
    defaults. A server that forgets itself stops after the current handler, whose changes are not saved; its rows
    are removed in the background. Messages of ``on_commit`` and ``enqueue`` that wait for it are still delivered.

    With ``mail=True`` its inbox is emptied in the same commit. Messages from other workers, also delayed and parked
    ones, return to their senders as ``Undelivered``. The others are deleted, and their number is logged.

    If a server forgets itself, or its job does, the deletion is like any of its changes: it waits for the store during
    an outage, and a stale instance deletes nothing, and stops here.

    Raises:
        ConfigError: this node has no store. OSError: the store is unreachable; the state may have been deleted.
        UsageError: a server forgets itself in the handler of a letter, or the state is that of a Limit in use.
    """
    writer, key = current_writer(), Key(kind, name)
    await writer.limits.check_forgettable(key)
    own, is_beside = _identify_caller(key)
    if own is not None and (inbox := own.find(Inbox)) is not None and inbox.running is not None:
        raise UsageError(IN_LETTER)
    if own is None and (wait_for_casts := current_scheduler().node_local.get(BEFORE_FORGET)) is not None:
        await wait_for_casts(kind, name)  # else an earlier cast would be retried on the fresh state
    removal = await _begin_removal(writer, key) if mail else None
    found = await _delete(writer, key, own, is_beside, removal)
    if removal is not None:
        if found.state is not None and (own is not None or is_beside):
            spawn(_finish_removal, writer, key, removal)
        else:
            await _finish_removal(writer, key, removal)
    if is_beside or (own is not None and _may_have_rows(found)):  # it ends with its server, or a caller waits for it
        spawn(remove_rows, writer.store, key, found, writer.clock.unix_ms())
    if found.state is not None or (own is None and removal is not None and removal.has_removed):
        if own is not None:
            own.end_after_handler()
            start_after_deletion(own)
        await _end_on_other_nodes(key)
        if own is None:
            await writer.end_if_stale(key)  # last, because the caller may end with the instance
    if own is None:
        await remove_rows(writer.store, key, found, writer.clock.unix_ms())
    return found.state is not None


async def _begin_removal(writer: StateWriter, key: Key) -> InboxRemoval | None:
    """Return None if the store has no mail."""
    if writer.instance_of(key) is None and key not in writer.refused:
        rows = await row_store_of(writer.store)
    else:  # the stage is known, so an outage raises no error in the instance
        rows = None if writer.stage is Stage.NO_ROWS else writer.row_store
    return None if rows is None else InboxRemoval(rows, key, writer.clock.unix_ms)


async def _finish_removal(writer: StateWriter, key: Key, removal: InboxRemoval) -> None:
    try:
        await removal.remove_rest()
    finally:
        if removal.has_removed:
            log.log(logging.WARNING if removal.deleted_count else logging.INFO, "%s %r is forgotten: %s", *key, removal)
    # The subscriber sends the hints. Without one, the scan finds a letter.
    writer.publish_mail([RowChange.of(Change(key, "", 0, 0, None), RowWrites(1, 1, sent=removal.returns))])


class _FencedDeletionWithMail(FencedDeletion):
    """No commit of this node comes between the read of the inbox and the tombstone."""

    def __init__(self, instance: SavedState, removal: InboxRemoval) -> None:
        super().__init__(instance)
        self._removal = removal

    async def run(self) -> Saved | None:
        if await self._instance.is_current():
            if self._instance.is_stored:  # else no tombstone ends the instance, and its pause
                pause_inbox(*self._instance.store_key)
            with suppress(OSError):  # the second read waits for the store
                await self._removal.read()  # shrinks a large inbox while the other servers of the node can commit
        found = await super().run()
        if found is not None and found.state is not None:
            self._removal.on_committed()
        return found

    async def _complete(self, tombstone: Change) -> Change:
        await self._removal.read()
        return self._removal.attach(tombstone)


def _identify_caller(key: Key) -> tuple[SavedState | None, bool]:
    """Return the caller's state if it is the server ``key``, also in ``init``; and whether it is its job or stream."""
    if (steps := STEPS.get()) is not None and steps.attempt.key == key:
        return None, True
    try:
        state: SavedState | None = getattr(current_scheduler().server_of(current_pid()), "_saved", None)
        return state if state is not None and state.store_key == key else None, dictionary().get(OWN_KEY) == key
    except NotInProcess:
        return None, False


async def _delete(
    writer: StateWriter, key: Key, own: SavedState | None, is_beside: bool, removal: InboxRemoval | None
) -> Saved:
    """Write the tombstone, fenced by the instance that may be asking for it.

    Any caller may be a task that a running handler awaits. If the instance is stale, such a task is cancelled with the
    handler. A caller that outlives the instance is outside of it, and its deletion is unconditional.
    """
    scheduler = current_scheduler()
    if is_beside:
        await wait_until(lambda: writer.instance_of(key) is not None, END_S_MAX)  # it may be restarting
    instance = own or writer.instance_of(key) or writer.refused.get(key)
    if instance is not None and instance.has_forgotten_itself:
        if own is not None:
            return Saved(0, 0, None)
    elif instance is not None and (own or is_beside or scheduler.coroutine_at(instance.pid) is not None):
        deletion = FencedDeletion(instance) if removal is None else _FencedDeletionWithMail(instance, removal)
        if (found := await deletion.run()) is not None:
            return found
        if own is None:
            await _end_stale(instance.pid)
    if own is not None or is_beside:
        raise ProcessExit(Superseded(*key))
    if removal is None:
        return await delete_state(writer.store, key)
    return await removal.delete_with_state(partial(_pause_on_all_nodes, key))


async def _pause_on_all_nodes(key: Key) -> None:
    """A node that does not answer only makes the deletion take more tries."""
    pause_inbox(*key)
    await ask_all(pause_inbox, *key, timeout_s=PAUSE_ANSWER_S)


async def _end_stale(pid: Pid) -> None:
    """Wait until a stale instance has exited. One that traps exits may be waiting for the caller, and is killed."""
    scheduler = current_scheduler()
    await wait_until(lambda: not scheduler.is_alive(pid), END_S_MAX)
    if scheduler.is_alive(pid):
        exit(pid, Kill())
        await wait_until(lambda: not scheduler.is_alive(pid), END_S_MAX)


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
    """A node that does not answer finds the tombstone at its next change or revision check."""
    calls = []
    for peer in node().nodes():
        try:
            calls.append(current_scheduler().call((LISTENER, peer), tuple(key), END_S_MAX))
        except ClusterError as error:
            log.warning("%s %r is forgotten, and %s could not be notified: %s", *key, peer, error)
    for answer in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(answer, CallTimeout):  # any other error: that node has no durable servers, or is lost
            log.warning("%s %r is forgotten, and may still run: %s", *key, answer)
