"""``forget``: deletes the saved state of a server.

    write a tombstone ──> each node checks the instance that it runs ──> remove the rows

If the server has jobs under a limit, the deletion is first announced, so that no grant starts it again: see StartGate.

A *tombstone* is a change without a state. An *instance* is a running copy of the server. It is *stale* if somebody else
has committed since it loaded its state; the tombstone makes each instance stale, so it stops. A deletion that an
instance itself asks for is *fenced*: like any of its changes, it is refused if the instance is stale.

The *letters*, or stored messages, in a server's inbox belong to its key and not to its state, so they stay unless the
caller asks for ``mail=True``. An InboxRemoval then removes the first of them in the commit of the tombstone, and the
rest afterwards. A removed letter is *returned* to the worker that has sent it, which gets an Undelivered; if no worker
has sent it, it is deleted. A *parked* letter stays in the inbox, but is not delivered.

    read the inbox ──> commit the tombstone, which consumes the letters and sends the returns ──> remove what is left
          ^                 │ refused: the worker has consumed one of them meanwhile
          └── pause its inbox; if that does not help, withdraw the due letters one by one

With two commits, either a letter could create the worker again, or a worker that survives would have lost letters.
Rule: before the tombstone a letter may be returned or parked, but none is deleted. The removal takes the letters of its
first read, and those that the worker sends to itself. Any other letter has come after ``forget`` began, and is left for
the worker's next state.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple
from uuid import uuid4

from zmqcluster.core import STATE_WRITER, current_scheduler, dictionary
from zmqcluster.core import self as current_pid
from zmqcluster.durable.cleanup.row_sweep import names_a_life, remove_ended_lives
from zmqcluster.durable.commit.pending_rows import LIFE, ROW_BYTES
from zmqcluster.durable.jobs.cancellation import CUTOFFS, sweep_forgotten
from zmqcluster.durable.jobs.record import records_in, records_of
from zmqcluster.durable.jobs.steps import STEPS
from zmqcluster.durable.mail.inbox import Inbox, pause_inbox
from zmqcluster.durable.mail.letter import body_of, is_returnable, returned
from zmqcluster.durable.state.peer_requests import ask_all
from zmqcluster.durable.state.saved_state import OWN_KEY, SavedState, start_after_deletion
from zmqcluster.durable.state.state_format import entry_of
from zmqcluster.durable.state.state_writer import END_S_MAX, LISTENER, SENT_CASTS, StateWriter, current_writer
from zmqcluster.errors import CallTimeout, ClusterError, DecodeError, NotInProcess, ProcessExit, UsageError
from zmqcluster.exits import Kill, Superseded
from zmqcluster.ids import Pid
from zmqcluster.otp import erpc
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.process import exit, spawn
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.row_store import InboxRange, Letter, RowChange, RowStore, RowWrites, Stage, row_store_of
from zmqcluster.stores.store import Change, Key, Saved, Store

log = logging.getLogger("zmqcluster.durable")

PAUSE_ANSWER_S = 1.0
IN_LETTER = (
    "a worker cannot forget itself while it handles a message of on_commit() or enqueue(), which would then arrive "
    'again. Nothing was deleted: call zc.set_alarm("forget", 0) instead, and forget in handle_info'
)

HELD_BYTES_MAX = 16 * 1024 * 1024  # letters in one commit; further ones are returned one by one, before it
TRIES_MAX = 100
PAUSES_MAX = 3  # a pause misses an instance that is starting, and a commit that is under way
TOO_BUSY = (
    "{} {!r} is not forgotten: in each of {} tries it has handled another message first. Nothing was deleted, but "
    "some of its messages may be returned or parked. Try again, or call zc.forget on a node that can reach it"
)


class ForgetCaller(NamedTuple):
    """How the caller of ``forget`` is related to the server. A caller from outside has neither field set."""

    own: SavedState | None  # the state of the caller, if it is the server itself, also in ``init``
    is_beside: bool  # whether it is a job or a stream of the server, which ends when the server does

    @property
    def is_outside(self) -> bool:
        return self.own is None and not self.is_beside


async def forget(kind: str, name: str, *, mail: bool = False) -> bool:
    """Delete the saved state of a durable server, including its logs and tables.

    When the call returns, the running instance has stopped if its node is reachable, and the next message starts the
    server with its default state. Pending messages of ``on_commit`` and ``enqueue`` are still delivered, unless
    ``mail`` is set.

    A server that forgets itself stops after the current handler, whose changes are not saved, and its rows are removed
    in the background. If a server or one of its jobs forgets that server, the deletion behaves like any other change:
    it waits for the store during an outage, and a stale instance deletes nothing and stops.

    Args:
        kind: The name that the server's class has as ``durable=``.
        name: The key of the server.
        mail: If True, empty the server's inbox in the same commit. Messages from other workers, including delayed and
            parked ones, return to their senders as ``Undelivered``. All other messages are deleted, and their number is
            logged. Defaults to False.
    Returns:
        True if the server had a saved state.
    Raises:
        ConfigError: This node has no store.
        OSError: The store is unreachable. The state may have been deleted.
        UsageError: A server forgets itself while it handles a message of ``on_commit`` or ``enqueue``, or the state
            belongs to a ``Limit`` that is in use.
    """
    writer = current_writer()
    key = Key(kind, name)
    await writer.limits.check_forgettable(key)
    caller = _identify_caller(key)
    own = caller.own
    if own is not None and _is_handling_letter(own):
        raise UsageError(IN_LETTER)
    casts = current_scheduler().node_local.get(SENT_CASTS)
    if own is None and casts is not None:
        await casts.wait_for_casts(kind, name)  # else an earlier cast would be retried on the fresh state

    if caller.is_outside and await _may_be_woken(writer, key):
        await _announce_on_all_nodes(key)
    removal = await _begin_removal(writer, key) if mail else None
    deleted = await _delete(writer, key, caller, removal)
    had_state = deleted.state is not None

    # A caller that ends with the server could not finish the rest, so that runs in processes of its own.
    if removal is not None:
        if had_state and not caller.is_outside:
            spawn(_finish_removal, writer, key, removal)
        else:
            await _finish_removal(writer, key, removal)
    elif caller.is_beside:
        spawn(_apply_cutoffs, writer, key, deleted, None)
    elif caller.is_outside:
        await _apply_cutoffs(writer, key, deleted, None)
    if caller.is_beside or (own is not None and _may_have_rows(deleted)):
        spawn(remove_rows, writer.store, key, deleted, writer.clock.unix_ms())

    if own is not None:
        if had_state:
            own.end_after_handler()
            start_after_deletion(own)
            await _end_on_other_nodes(key)
            if removal is None:
                await _apply_cutoffs(writer, key, deleted, own)
        return had_state
    has_removed_mail = removal is not None and removal.has_removed
    if had_state or has_removed_mail:
        await _end_on_other_nodes(key)
        await writer.end_if_stale(key)  # after the others, because the caller may end with this node's instance
    await remove_rows(writer.store, key, deleted, writer.clock.unix_ms())
    return had_state


def _identify_caller(key: Key) -> ForgetCaller:
    steps = STEPS.get()
    if steps is not None and steps.attempt.key == key:
        return ForgetCaller(None, is_beside=True)
    try:
        state: SavedState | None = getattr(current_scheduler().server_of(current_pid()), "_saved", None)
        is_beside = dictionary().get(OWN_KEY) == key
    except NotInProcess:
        return ForgetCaller(None, is_beside=False)
    is_server = state is not None and state.store_key == key
    return ForgetCaller(state if is_server else None, is_beside)


async def _may_be_woken(writer: StateWriter, key: Key) -> bool:
    """Return whether a server has jobs for which a limit may start it."""
    instance = writer.instance_of(key) or writer.refused.get(key)
    if instance is not None:  # its handler may be the one that asks, and must not get the error of an outage
        jobs = records_of(instance.extra_fields)
    else:
        (saved,) = await writer.store.load([key])
        try:
            jobs = records_in(saved.state)
        except DecodeError:
            return False  # the server cannot start
    return any(job.has_permits for job in jobs.values())


async def _apply_cutoffs(writer: StateWriter, key: Key, deleted: Saved, own: SavedState | None) -> None:
    """Cancel the starts of jobs that only the deleted state has kept from running. Raises OSError."""
    if own is not None:
        cutoffs = own.extra_fields.get(CUTOFFS)
    else:
        try:
            cutoffs = entry_of(deleted.state, CUTOFFS)
        except DecodeError:
            return  # a damaged state can be forgotten too
    if cutoffs:
        await sweep_forgotten(writer.row_store, key, cutoffs, writer.clock.unix_ms())


async def _announce_on_all_nodes(key: Key) -> None:
    """Keep all members from waking a worker. The deletion goes on without one that does not answer."""
    members = sorted(node().nodes_without_clients())
    await asyncio.gather(announce_forget(*key), erpc.multicall(members, announce_forget, *key, timeout_s=END_S_MAX))


@remote(name="zmqcluster.workers:announce_forget")
async def announce_forget(kind: str, name: str) -> None:
    """Keep this node from waking a worker that is about to be forgotten."""
    writer = current_scheduler().node_local.get(STATE_WRITER)
    if writer is not None:
        await writer.gate.announce_forget(Key(kind, name))


def _is_handling_letter(state: SavedState) -> bool:
    inbox = state.find(Inbox)
    return inbox is not None and inbox.running is not None


# --- the tombstone


async def _delete(writer: StateWriter, key: Key, caller: ForgetCaller, removal: InboxRemoval | None) -> Saved:
    """Write the tombstone, fenced by the instance that may be asking for it. Return what was saved before.

    Any caller may be a task that a running handler awaits. If the instance is stale, such a task is cancelled with the
    handler. A caller that outlives the instance is outside of it, and its deletion is unconditional.
    """
    if caller.is_beside:
        await wait_until(lambda: writer.instance_of(key) is not None, END_S_MAX)  # the server may be restarting
    instance = caller.own or writer.instance_of(key) or writer.refused.get(key)
    if instance is not None:
        may_be_asking = not caller.is_outside or current_scheduler().coroutine_at(instance.pid) is not None
        if instance.has_forgotten_itself:
            if caller.own is not None:
                return Saved(0, 0, None)
        elif may_be_asking:
            deletion = FencedDeletion(instance) if removal is None else _FencedDeletionWithMail(instance, removal)
            deleted = await deletion.run()
            if deleted is not None:
                return deleted
            if caller.own is None:
                await _end_stale(instance.pid)
    if not caller.is_outside:
        raise ProcessExit(Superseded(*key))
    if removal is None:
        return await delete_state(writer.store, key)
    return await removal.delete_with_state(partial(_pause_on_all_nodes, key))


async def delete_state(store: Store, key: Key) -> Saved:
    """Write the tombstone of ``key`` if it has a state, without fencing. Return what was saved before."""
    (found,) = await store.load([key])
    if found.state is not None:
        await store.save([Change(key, f"forget {uuid4()}", found.revision, found.version, None)])
    return found


class FencedDeletion:
    """Writes the tombstone of a running instance, unless that instance is stale.

        load the revision ──> check that it is the instance's ──> write the tombstone, if the revision is still the same

    A store accepts a deletion from anybody, unless its row is ``forget_step`` revisions or more ahead of the revision
    that the deletion has ``loaded``. A ``loaded`` that is one less than that behind the row therefore makes the
    deletion a compare-and-swap. A store that does not declare its ``forget_step`` loses a change that another instance
    commits between the last two requests.
    """

    def __init__(self, instance: SavedState) -> None:
        self._instance = instance
        self._found = Saved(0, 0, None)
        self._tombstone: Change | None = None  # set from the first try on

    async def run(self) -> Saved | None:
        """Return what was saved before; None if the instance is stale, and stops.

        The deletion is a query of the state writer, so it follows the instance's commits and waits out an outage.
        """
        return self._result(await self._instance.writer.queries.ask(self._delete, self._instance.store_key))

    async def run_batched(self) -> Saved | None:
        """As ``run``, for an instance that handles no call and changes nothing meanwhile.

        Each step joins the node's next batch, so thousands of deletions at once do not hold up its commits.
        """
        instance = self._instance
        self._found = await instance.writer.read(instance.store_key)
        if not await instance.is_current():
            return None
        if self._found.state is None:
            return self._found
        return self._result(await instance.writer.submit(await self._new_tombstone()))

    def _result(self, is_deleted: bool | None) -> Saved | None:
        """Return what ``run`` returns. After a refusal, stop the instance as a stale one."""
        if is_deleted:
            return self._found
        if not self._instance.is_refused:
            self._instance.on_answer(False)
        return None

    async def _delete(self, keys: list[Key]) -> list[bool | None]:
        """Run the three requests. A retry after a lost answer only sends the same tombstone again."""
        instance = self._instance
        store = instance.writer.store
        if self._tombstone is None:
            own = instance.last_change(Change)
            (self._found,) = await store.load(keys)
            if instance.is_refused or not (await store.check([own]))[0]:
                return [False]
            if self._found.state is None:
                return [True]
            self._tombstone = await self._new_tombstone()
        answer: bool | None = None
        try:
            (answer,) = await store.save([self._tombstone])
        finally:
            if answer is not False:  # without an answer, the tombstone may have been written too
                instance.on_deleting()
        return [answer]

    async def _new_tombstone(self) -> Change:
        own = self._instance.last_change(Change)
        loaded = self._found.revision - getattr(self._instance.writer.store, "forget_step", 1) + 1
        return await self._complete(Change(own.key, f"forget {own.writer}", loaded, self._found.version, None))

    async def _complete(self, tombstone: Change) -> Change:
        """Return the change to save. A subclass adds to it."""
        return tombstone


# --- the inbox, with ``mail=True``


class _FencedDeletionWithMail(FencedDeletion):
    """Also empties the inbox. No commit of this node comes between the last read of the inbox and the tombstone."""

    def __init__(self, instance: SavedState, removal: InboxRemoval) -> None:
        super().__init__(instance)
        self._removal = removal

    async def run(self) -> Saved | None:
        if await self._instance.is_current():
            if self._instance.is_stored:  # else there is no tombstone to end the instance, and with it the pause
                pause_inbox(*self._instance.store_key)
            with suppress(OSError):  # the second read waits for the store
                await self._removal.read()  # shrinks a large inbox while the other servers of the node can commit
        deleted = await super().run()
        if deleted is not None and deleted.state is not None:
            self._removal.on_committed()
        return deleted

    async def _complete(self, tombstone: Change) -> Change:
        await self._removal.read()
        return self._removal.attach(tombstone)


async def _begin_removal(writer: StateWriter, key: Key) -> InboxRemoval | None:
    """Return the removal of the inbox, or None if the store has no mail."""
    has_instance = writer.instance_of(key) is not None or key in writer.refused
    if has_instance:  # then the node knows the stage of its store, and an outage must raise no error in the instance
        rows = None if writer.stage is Stage.NO_ROWS else writer.row_store
    else:
        rows = await row_store_of(writer.store)
    return None if rows is None else InboxRemoval(rows, key, writer.clock.unix_ms)


async def _pause_on_all_nodes(key: Key) -> None:
    """Stop the delivery of the inbox. A node that does not answer only makes the deletion take more tries."""
    pause_inbox(*key)
    await ask_all(pause_inbox, *key, timeout_s=PAUSE_ANSWER_S)


async def _finish_removal(writer: StateWriter, key: Key, removal: InboxRemoval) -> None:
    """Remove the letters that did not fit the commit of the tombstone, and notify the senders that get one back."""
    try:
        await removal.remove_rest()
    finally:
        if removal.has_removed:
            log.log(logging.WARNING if removal.deleted_count else logging.INFO, "%s %r is forgotten: %s", *key, removal)
    # The subscriber sends the hints. Without one, the scan finds a letter.
    writer.publish_mail([RowChange.of(Change(key, "", 0, 0, None), RowWrites(1, 1, sent=removal.returns))])


# --- the instances


async def _end_stale(pid: Pid) -> None:
    """Wait until a stale instance has exited. One that traps exits may be waiting for the caller, and is killed."""
    scheduler = current_scheduler()
    await wait_until(lambda: not scheduler.is_alive(pid), END_S_MAX)
    if scheduler.is_alive(pid):
        exit(pid, Kill())
        await wait_until(lambda: not scheduler.is_alive(pid), END_S_MAX)


async def _end_on_other_nodes(key: Key) -> None:
    """Have each node check its instance. One that does not answer finds the tombstone at its next change or check."""
    calls = []
    for peer in node().nodes():
        try:
            calls.append(current_scheduler().call((LISTENER, peer), tuple(key), END_S_MAX))
        except ClusterError as error:
            log.warning("%s %r is forgotten, and %s could not be notified: %s", *key, peer, error)
    for answer in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(answer, CallTimeout):  # after any other error, that node has no durable servers, or is lost
            log.warning("%s %r is forgotten, and may still run: %s", *key, answer)


# --- the rows


async def remove_rows(store: Store, key: Key, deleted: Saved, now_ms: int) -> None:
    """Remove the rows of a state that ``delete_state`` has returned. The sweep finds those that a failure leaves."""
    if not _may_have_rows(deleted):
        return
    rows = await row_store_of(store)
    if rows is not None:
        await remove_ended_lives(rows, key, now_ms)


def _may_have_rows(deleted: Saved) -> bool:
    if deleted.state is None:
        return deleted.revision != 0  # a tombstone may be that of a ``forget`` that was interrupted
    return names_a_life(deleted.state)


# --- the removal of an inbox's letters


class InboxRemoval:
    """The removal of one inbox. Its methods raise the errors of the store, and may then be called again."""

    def __init__(self, store: RowStore, key: Key, unix_ms: Callable[[], int]) -> None:
        self._store = store
        self._key = key
        self._unix_ms = unix_ms
        self._first_ids: set[bytes] | None = None  # the letters of the first read
        self._ids: list[bytes] = []  # the letters of the last read, which the tombstone consumes
        self._held: list[Letter] = []  # the first of those letters, up to HELD_BYTES_MAX
        self.returns: list[Letter] = []  # the Undelivered letters that the tombstone sends
        self._counted_ids: set[bytes] = set()  # a custom store may ignore the writes of a tombstone
        self.returned_count = 0
        self.deleted_count = 0

    def __str__(self) -> str:
        return f"{self.returned_count} message(s) returned to their senders, {self.deleted_count} deleted"

    @property
    def has_removed(self) -> bool:
        return bool(self.returned_count or self.deleted_count)

    async def delete_with_state(self, pause: Callable[[], Awaitable[None]] | None = None) -> Saved:
        """Write the tombstone, whichever instance runs; return what was saved before.

        Args:
            pause: asks the instance to leave its letters alone. A command cannot reach it.
        Raises:
            TimeoutError: the worker handles its messages to itself faster than they can be withdrawn.
        """
        for tried_count in range(TRIES_MAX):
            if pause is not None and tried_count < PAUSES_MAX and await self._has_due_letter():
                await pause()
            (found,) = await self._store.load([self._key])
            await self.read()
            if found.state is None and not self._ids:
                if await self._store.load([self._key]) == [found]:  # else its first commit has consumed the letters
                    return found
                continue
            tombstone = self.attach(Change(self._key, f"forget {uuid4()}", found.revision, found.version, None))
            if (await self._store.save([tombstone]))[0] is not False:
                self.on_committed()
                return found
            if pause is None or tried_count >= PAUSES_MAX:
                await self._withdraw()
        raise TimeoutError(TOO_BUSY.format(*self._key, TRIES_MAX))

    async def read(self) -> None:
        """Find the letters for ``attach``, and return to their senders those for which its commit has no room."""
        self._ids = []
        self._held = []
        self.returns = []
        size_bytes = 0
        async for letter in self._store.letters(*self._key):
            if not self._is_from_before(letter) and letter.sender != self._key:
                continue
            back = _return_of(letter)
            size_bytes += ROW_BYTES + len(letter.body)
            if size_bytes <= HELD_BYTES_MAX:
                self._held.append(letter)
            elif back is not None and await self._remove(letter):
                continue
            self._ids.append(letter.id)
            if back is not None:
                self.returns.append(back)
        if self._first_ids is None:
            self._first_ids = set(self._ids)

    def attach(self, tombstone: Change) -> Change:
        """Return the tombstone with the removal of the letters that were read."""
        writes = RowWrites(1, 1, consumed=self._ids, sent=self.returns)
        return RowChange.of(tombstone, writes) if self._ids else tombstone

    def on_committed(self) -> None:
        self._counted_ids = set(self._ids)
        self.returned_count += len(self.returns)
        self.deleted_count += len(self._ids) - len(self.returns)

    async def remove_rest(self) -> None:
        """Remove what the worker has sent itself since the last read, and what no tombstone has consumed."""
        async for letter in self._store.letters(*self._key):
            if self._is_from_before(letter) or (letter.sender == self._key and await self._has_ended(letter)):
                await self._remove(letter)

    async def _has_due_letter(self) -> bool:
        (first,) = await self._store.read_mail([InboxRange(self._key, self._unix_ms(), 1)])
        return bool(first.items)

    def _is_from_before(self, letter: Letter) -> bool:
        return self._first_ids is None or letter.id in self._first_ids

    async def _has_ended(self, letter: Letter) -> bool:
        """Return whether the state that sent this letter to itself was deleted.

        The last 8 bytes of the id name that state.
        """
        (saved,) = await self._store.load([self._key])
        return bool(entry_of(saved.state, LIFE) != int.from_bytes(letter.id[-8:]))

    async def _withdraw(self) -> None:
        """Take the due letters out of the worker's reach one by one: return them to their senders, or park them.

        This begins with the last letter and stops at one that the worker has consumed, so the worker handles none out
        of order.
        """
        for letter in reversed(self._held):
            if letter.due_ms is None or letter.due_ms > self._unix_ms():
                continue
            if _return_of(letter) is None:
                is_withdrawn = await self._store.replace_letter(letter, letter._replace(due_ms=None))
            else:
                is_withdrawn = await self._remove(letter)
            if not is_withdrawn:
                return

    async def _remove(self, letter: Letter) -> bool:
        back = _return_of(letter)
        is_removed = await self._store.replace_letter(letter, back)
        if is_removed and letter.id not in self._counted_ids:
            self.returned_count += back is not None
            self.deleted_count += back is None
        return is_removed


def _return_of(letter: Letter) -> Letter | None:
    """Return the Undelivered for a letter; None if no other worker can take it back."""
    try:
        body = body_of(letter)
    except DecodeError:
        return None
    if letter.sender == letter.to or not is_returnable(letter, body):
        return None
    return returned(letter, body, "Forgotten", "the receiver has been forgotten")
