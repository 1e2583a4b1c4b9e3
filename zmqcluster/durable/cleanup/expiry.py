"""Expiry: commits the edits that delete expired rows, without making a running server stale.

One node at a time *sweeps* a kind, which means that it walks over its stored states. The rules of expiry give it the
next *edit* of a state: one commit that changes internal entries and deletes some rows. Who commits the edit depends on
where the server runs, so the sweeping node's ``Expirer`` asks the ``ExpiryHost`` of each node, including its own:

    an edit is due ──> ask all nodes ──> the server is awake on one ──> that node applies the rules itself
                                   └───> all hold its key ──> commit, if the revision is the same ──> release

A node that *holds* a key delays the start of that server. An awake server commits an edit as its own change, between
two handlers. Nothing is edited while a node is missing, because that node may run the server and cannot be asked.
"""

import asyncio
import logging
import math
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from zmqcluster.core import Call, current_scheduler
from zmqcluster.durable.cleanup.expiry_rules import Edit, Subject, next_edit
from zmqcluster.durable.cleanup.stored_state import StoredState
from zmqcluster.durable.cleanup.sweep_clock import SweepTime
from zmqcluster.durable.commit.pending_rows import LIFE, WriteSet
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.jobs.outcomes import keep_s_of
from zmqcluster.durable.jobs.record import FAILED
from zmqcluster.durable.once.reply_rows import window_s_of
from zmqcluster.durable.rows.collection import RowReader, reader_of, rows_of
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import IMPORTING
from zmqcluster.durable.state.state_writer import HOLD_S_MAX, StateWriter, awake_servers
from zmqcluster.errors import ClusterError, NoProcessError, NotRegistered
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import receive, register, spawn
from zmqcluster.stores.store import Change, Key, Saved

log = logging.getLogger("zmqcluster.durable")

HOST = "zmqcluster.expiry"  # the name of the process of an ExpiryHost
EDITED_MAX = 10  # states in one transaction, each of which may delete a page of rows
STEP_PAUSE_S = 0.01  # between two commits, so that other processes get the write lock
HANDLER_S_MAX = 60.0  # a server whose handler takes longer is left to the next sweep
UNREADABLE = "%s %r keeps its expired rows, because they or its state cannot be read: %r"


def window_s_of_kind(kind: str) -> float:
    """Return the longest ``once_window_s`` of the classes of a kind on this node."""
    return max(map(window_s_of, awake_servers(kind).classes), default=math.inf)


def _keep_s_of_kind(kind: str) -> float:
    """Return the longest ``keep_failed_jobs_s`` of the classes of a kind on this node."""
    return max(map(keep_s_of, awake_servers(kind).classes), default=math.inf)


def _is_in_touch(writer: StateWriter) -> bool:
    """Whether this node can reach every node that may run a server: none is missing, and none has just joined."""
    return node().links is None or writer.trusted_from_s <= writer.now_s() <= writer.awake_until_s


# --- the sweeping node


class PlannedEdit(NamedTuple):
    """The edit of a sleeping server, before the nodes have confirmed that it sleeps."""

    change: Change
    writes: WriteSet


class Expirer:
    """Edits the states that the sweeps of this node visit."""

    def __init__(self, writer: StateWriter, host: ExpiryHost) -> None:
        self._writer = writer
        self._host = host
        self._numbers = count()

    async def step(self, found: dict[Key, Saved], time: SweepTime) -> list[Key]:
        """Make one edit of each of these states, which are of one kind. Return those that may need another.

        Raises:
            OSError, ClusterError: a node or the store has not answered.
        """
        pid = self._writer.pid
        step_id = f"expiry {pid!r} {pid.incarnation} {time.running_ms} {next(self._numbers)}"
        planned = await asyncio.gather(*[self._try_plan(key, saved, time, step_id) for key, saved in found.items()])
        edits = {each.change.key: each for each in planned if each is not None}
        if not edits:
            return []
        committed = await self._commit([each.change for each in edits.values()], time, step_id)
        for key in committed:
            for callback in edits[key].writes.callbacks:
                callback()
        return committed

    async def _try_plan(self, key: Key, saved: Saved, time: SweepTime, step_id: str) -> PlannedEdit | None:
        """Log a state that cannot be read, so that it does not stop the sweep of the others."""
        try:
            return await self._plan(key, saved, time, step_id)
        except (ClusterError, LookupError, TypeError, ValueError) as error:
            if self._writer.may_log((key.kind, UNREADABLE)):
                log.warning(UNREADABLE, *key, error)
            return None

    async def _plan(self, key: Key, saved: Saved, time: SweepTime, step_id: str) -> PlannedEdit | None:
        """Return the next edit of a stored state, or None if nothing is due."""
        if all(saved.version > each.version for each in awake_servers(key.kind).classes):
            return None  # a later release of the class may have a longer window
        writer = self._writer
        state = StoredState(key, saved)
        entries = state.decode_all()
        life = entries.get(LIFE)
        if not isinstance(life, int) or IMPORTING in entries:
            return None
        reader = RowReader(writer.row_store, key, life, writer.queries.ask)
        edit = await next_edit(Subject(entries, reader, time, window_s_of_kind(key.kind), _keep_s_of_kind(key.kind)))
        if edit is None:
            return None
        writes = state.write_rows()
        edit(writes)
        return PlannedEdit(state.change(writer, step_id), writes)

    async def _commit(self, changes: list[Change], time: SweepTime, step_id: str) -> list[Key]:
        """Commit those changes whose keys all nodes hold. Return the keys whose change the store has accepted."""
        writer = self._writer
        peers = node().nodes_without_clients()
        kind = changes[0].key.kind
        names = [each.key.name for each in changes]
        began_s = writer.now_s()
        try:
            held_here = self._host.hold(step_id, kind, names, time)
            age_s = began_s - time.read_s + HOLD_S_MAX  # the most that the reading can have aged when a peer gets it
            request = ("hold", step_id, kind, names, time[:3], age_s, window_s_of_kind(kind), _keep_s_of_kind(kind))
            held_by_peers = await asyncio.gather(*[_ask_to_hold(peer, request, names) for peer in peers])
            held = set(held_here).intersection(*held_by_peers)
            may_hold_end_soon = writer.now_s() - began_s > HOLD_S_MAX / 2
            if may_hold_end_soon or not _is_in_touch(writer):
                raise TimeoutError("a node is missing or slow, or has just joined")
            changes = [each for each in changes if each.key.name in held]
            answers = await asyncio.gather(*map(writer.submit, changes), return_exceptions=True)  # submit logs errors
            return [each.key for each, answer in zip(changes, answers, strict=True) if answer is True]
        finally:
            writer.gate.release(step_id)
            for peer in peers:
                current_scheduler().offer_internal((HOST, peer), ("release", step_id))  # else the hold ends by itself


async def _ask_to_hold(peer: str, request: object, names: list[str]) -> list[str]:
    """Return those of ``names`` that will not run on a peer until they are released."""
    try:
        held: list[str] = await current_scheduler().call((HOST, peer), request, HOLD_S_MAX / 2)
    except (NoProcessError, NotRegistered):  # the peer has no durable servers
        return names
    return held


# --- each node


class ExpiryHost:
    """The part of one node in all sweeps. It edits the states of its awake servers, and holds the other keys."""

    def __init__(self, writer: StateWriter) -> None:
        self._writer = writer
        self._editing: set[Key] = set()
        self._lock = asyncio.Lock()  # one edit at a time, so that a transaction stays short

    async def listen(self) -> None:
        """Serve the sweeps of other nodes."""
        register(HOST)
        while True:
            match await receive():
                case Call(("hold", hold_id, kind, names, reading, age_s, window_s, keep_s, *_)) as call:
                    time = SweepTime._make([*reading, self._writer.now_s() - age_s])
                    held = self.hold(hold_id, kind, names, time)
                    # During a deploy that extends a period, a node with the shorter one must delete nothing.
                    classes = awake_servers(kind).classes
                    keeps_longer = any(window_s_of(each) > window_s or keep_s_of(each) > keep_s for each in classes)
                    call.reply([] if keeps_longer else held)
                case ("release", hold_id):
                    self._writer.gate.release(hold_id)
                case _:
                    pass  # a request of a later release

    def hold(self, hold_id: str, kind: str, names: list[str], time: SweepTime) -> list[str]:
        """Hold the servers that do not run on this node, and return their names. Begin to edit those that are awake."""
        writer = self._writer
        held = []
        for name in names:
            key = Key(kind, name)
            state = writer.instance_of(key)
            if state is None:
                if key not in writer.gate.starting:
                    held.append(key)
            elif key not in self._editing and _is_in_touch(writer):  # after a pause of this node, ``time`` may be old
                self._editing.add(key)
                spawn(self._expire, state, time)
        writer.gate.hold(hold_id, set(held))
        return [key.name for key in held]

    async def _expire(self, state: SavedState, time: SweepTime) -> None:
        """Make all edits that are due for an awake server."""
        try:
            subject = Subject(
                entries=state.extra_fields,
                reader=reader_of(state),
                time=time,
                window_s=window_s_of(state.fields),
                keep_failed_s=keep_s_of(state.fields),
                is_writing=partial(_is_writing, state),
            )
            while await self._step(state, subject):
                await asyncio.sleep(STEP_PAUSE_S)
        except (OSError, ClusterError) as problem:
            log.info("%s %r: its expired rows are left to the next sweep: %r", *state.store_key, problem)
        finally:
            self._editing.discard(state.store_key)

    async def _step(self, state: SavedState, subject: Subject) -> bool:
        """Make the next edit, if there is one. Return whether another may follow."""
        done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        async with self._lock:
            if self._server_of(state) is None:
                return False
            edit = await next_edit(subject)
            if edit is None:
                return False
            apply = partial(self._apply, state, subject, edit, done)
            is_handling = self._server_of(state) is not None and current_scheduler().coroutine_at(state.pid) is not None
            if is_handling:
                rows_of(state).call_after_handler(apply)
            else:
                apply()
        return await asyncio.wait_for(done, HANDLER_S_MAX)

    def _apply(self, state: SavedState, subject: Subject, edit: Edit, done: asyncio.Future[bool]) -> None:
        """Make an edit a change of the server, while no handler runs. ``done`` gets whether that was possible."""
        if done.done():
            return  # ``_step`` has stopped waiting
        server = self._server_of(state)
        were_entries_replaced = subject.entries is not state.extra_fields
        if server is None or state.is_in_once or were_entries_replaced:
            done.set_result(False)
            return
        edit(state.pending_rows().writes())
        if _is_writing(state, FAILED):
            state.feature(ServerJobs).on_change()
        try:
            state.take_state(server)
        except ClusterError as error:  # the state cannot be saved: the server's next message raises this error too
            done.set_exception(error)
        else:
            done.set_result(True)

    def _server_of(self, state: SavedState) -> Any:
        """Return the server, or None if it is ending or may have a second instance."""
        is_ending = not state.is_awake or state.has_crashed or state.is_leaving or state.has_forgotten_itself
        if is_ending or not _is_in_touch(self._writer):
            return None
        return current_scheduler().server_of(state.pid)


def _is_writing(state: SavedState, collection: str) -> bool:
    """Whether a server has writes to a collection that are not yet part of a change."""
    writes = state.pending_rows().unsettled
    return writes is not None and collection in writes.collections()
