"""Expiry: deletes old replies of ``once``, outcomes of jobs and failed jobs, without making a running server stale.

One node at a time *sweeps* a kind, which means that it walks over its stored states in the background. A *rule* looks
at one state, the *subject*, and returns its next *edit*, or None if nothing is due. An edit is one commit: it changes
internal entries of the state, and deletes a bounded number of rows. The sweep applies edits until no rule has one. A
further sort of rows needs a function in ``RULES``.

Who commits an edit depends on where the server runs, so the sweeping node's ``Expirer`` asks the ``ExpiryHost`` of each
node, including its own:

    an edit is due ──> ask all nodes ──> the server is awake on one ──> that node applies the rules itself
                                   └───> all hold its key ──> commit, if the revision is the same ──> release

A node that *holds* a key delays the start of that server. An awake server commits an edit as its own change, between
two handlers. Nothing is edited while a node is missing, because that node may run the server and cannot be asked.

Rows carry no time. One sweep stores a *mark*, which is the present moment of the kind's stored clock, and a later sweep
deletes the rows that are older than the mark. So expiry adds nothing to the wake time of a state, and starts no server.
All rules count *running time*, which has certainly passed since a mark, whatever the wall clocks say. The marks are in
the entry "zc.expiry":

    {ENDED:   [generation, mark],
     REPLIES: [generation, mark, the key at which trimming continues],
     FAILED:  [[number of a failure, mark, the key at which deletion continues], ...]}

Replies and outcomes are stored in numbered *generations*, of which the current and the previous one are read. A rule
ends the current generation, marks that moment, and deletes the older rows when the mark is old enough. Only the
generations decide what is read, never the marks, so each edit leaves a state from which its server can continue. A mark
holds only for its own generation, because the server may have begun others and left the entry unchanged.

Failures have no generations, but they are numbered. A *checkpoint* says that those up to its number had happened at its
mark. When the first checkpoint is old enough, the rule goes through the rows once. Until then a sweep reads none.

*Garbage* is a range of rows that is no longer read, and that is deleted a page at a time.
"""

import asyncio
import itertools
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.core import Call, current_scheduler
from zmqcluster.durable.cleanup.stored_state import StoredState
from zmqcluster.durable.cleanup.sweep_clock import Mark, SweepTime
from zmqcluster.durable.commit.pending_rows import LIFE, WriteSet
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.jobs.outcomes import KEPT_MS, keep_s_of, outcome_key
from zmqcluster.durable.jobs.record import ENDED, FAILED, FAILURES, FailedJob
from zmqcluster.durable.jobs.row_format import row_range
from zmqcluster.durable.once.replies import REPLIES_MAX, Generations, KeptReplies, position_of, prefix_of, window_s_of
from zmqcluster.durable.rows.collection import DELETED_ROWS_MAX, RowReader, reader_of, rows_of, unread_range
from zmqcluster.durable.rows.stored_format import GARBAGE
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import EXPIRY, IMPORTING, JOBS, REPLIES
from zmqcluster.durable.state.state_writer import HOLD_S_MAX, StateWriter, awake_servers
from zmqcluster.errors import ClusterError, NoProcessError, NotRegistered
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import receive, register, spawn
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.store import Change, Key, Saved

log = logging.getLogger("zmqcluster.durable")

CHECKPOINTS_COUNT = 8  # checkpoints in one period of ``keep_failed_jobs_s``
READ_JOBS_MAX = 100  # failed jobs that are read for one edit
AFTER_ALL_IDS = b"\xff"  # the ids of jobs are ASCII
EXPIRED = "%s %r: failed jobs are deleted after keep_failed_jobs_s, and can no longer be retried: %s"

# The handlers of an awake server may run between a rule and its edit, so an edit first checks what it relies on.
Edit = Callable[[WriteSet], None]

HOST = "zmqcluster.expiry"  # the name of the process of an ExpiryHost
EDITED_MAX = 10  # states in one transaction, each of which may delete a page of rows
STEP_PAUSE_S = 0.01  # between two commits, so that other processes get the write lock
HANDLER_S_MAX = 60.0  # a server whose handler takes longer is left to the next sweep
UNREADABLE = "%s %r keeps its expired rows, because they or its state cannot be read: %r"


@dataclass
class Subject:
    """One state as the rules see it, whether its server is awake or sleeps."""

    entries: dict[str, Any]  # the internal entries of the state, which an edit changes in place
    reader: RowReader
    time: SweepTime
    window_s: float  # the ``once_window_s`` of its class
    keep_failed_s: float  # the ``keep_failed_jobs_s`` of its class
    is_writing: Callable[[str], bool] = lambda _: False  # whether a running handler has written to a collection

    def mark_of(self, collection: str, generation: int) -> Mark | None:
        """Return a moment after which no earlier generation has got a row, if such a moment is stored."""
        stored = self.entries.get(EXPIRY, {}).get(collection)
        if stored and stored[0] == generation and self.time.knows(stored[1]):
            mark: Mark = stored[1]
            return mark
        return None

    def put(self, entry: str, name: str, value: Any) -> None:
        """Set an item of an entry that is a dict. None removes the item, and an empty entry is removed too."""
        items = self.entries.setdefault(entry, {})
        if value is None:
            items.pop(name, None)
        else:
            items[name] = value
        if not items:
            del self.entries[entry]

    def discard_below(self, collection: str, end: bytes) -> None:
        """Make the rows of a collection before the key ``end`` garbage."""
        self.put(GARBAGE, collection, [b"", end])


async def next_edit(subject: Subject) -> Edit | None:
    """Return the edit of the first rule that has one."""
    for rule in RULES:
        edit = await rule(subject)
        if edit is not None:
            return edit
    return None


# --- garbage


async def _delete_garbage(subject: Subject) -> Edit | None:
    """Delete a page of garbage. This rule comes first, so that the others find no rows that they have discarded."""
    if GARBAGE not in subject.entries:
        return None
    collection, (start, end) = next(iter(subject.entries[GARBAGE].items()))
    page = await subject.reader.page(collection, start, end, DELETED_ROWS_MAX)
    rest, _ = unread_range(page, start, end)

    def edit(writes: WriteSet) -> None:
        if subject.entries.get(GARBAGE, {}).get(collection) == [start, end]:
            subject.put(GARBAGE, collection, [rest, end] if rest < end else None)
            writes.delete_range(collection, start, rest)

    return edit


# --- the outcomes of jobs


async def _expire_outcomes(subject: Subject) -> Edit | None:
    """Mark the outcomes that a state has. Discard them when KEPT_MS of running time have passed."""
    if ENDED not in subject.entries:
        return None
    generation = subject.entries[ENDED][0]
    mark = subject.mark_of(ENDED, generation)
    if mark is not None:
        if subject.time.running_s_since(mark) * 1000 < KEPT_MS:
            return None
        return partial(_discard_outcomes, subject, generation)
    first = await subject.reader.page(ENDED, b"", outcome_key(generation + 1), 1)
    if not first.items:
        return None
    first_key, _ = first.items[0]
    has_previous = first_key < outcome_key(generation)
    return partial(_mark_outcomes, subject, generation, has_previous)


def _mark_outcomes(subject: Subject, generation: int, has_previous: bool, _: WriteSet) -> None:
    """A generation may end only if the previous one is empty, because those outcomes would no longer be read."""
    if subject.entries[ENDED][0] == generation and not has_previous:
        subject.entries[ENDED] = [generation + 1, wall_clock().unix_ms()]
    subject.put(EXPIRY, ENDED, [subject.entries[ENDED][0], subject.time.mark()])


def _discard_outcomes(subject: Subject, generation: int, _: WriteSet) -> None:
    if subject.entries[ENDED][0] == generation:
        subject.discard_below(ENDED, outcome_key(generation))
        subject.put(EXPIRY, ENDED, None)


# --- the replies of ``once``


async def _expire_replies(subject: Subject) -> Edit | None:
    """Delete the replies that are older than ``once_window_s``. The last REPLIES_MAX always stay."""
    generations = Generations.of(subject.entries)
    if generations.kept_count <= REPLIES_MAX:
        return None
    mark = subject.mark_of(REPLIES, generations.number)
    if mark is None:
        is_previous_empty = not generations.previous_count
        return partial(_mark_replies, subject, generations.number, ends_generation=is_previous_empty)
    if subject.time.running_s_since(mark) <= subject.window_s:
        return None
    if generations.count >= REPLIES_MAX:  # the current generation has the last ones, so the previous one can go
        return partial(_mark_replies, subject, generations.number, ends_generation=True)
    return await _trim_replies(subject, generations)


def _mark_replies(subject: Subject, generation: int, _: WriteSet, *, ends_generation: bool) -> None:
    generations = Generations.of(subject.entries)
    if generations.number != generation:
        return
    if ends_generation:
        KeptReplies(subject.entries).record_dropped(generations.begin_next())
    previous_start = prefix_of(generations.number - 1)
    if generations.deleted_count < generations.expired_count:
        subject.discard_below(REPLIES, previous_start)
        generations.on_expired_deleted()
    generations.save(subject.entries)
    subject.put(EXPIRY, REPLIES, [generations.number, subject.time.mark(), previous_start])


async def _trim_replies(subject: Subject, generations: Generations) -> Edit | None:
    """Go through the previous generation once, and delete what is known not to be among the last REPLIES_MAX."""
    generation, mark, start = subject.entries[EXPIRY][REPLIES][:3]
    end = prefix_of(generation)
    if start >= end:
        return None
    page = await subject.reader.page(REPLIES, start, end, DELETED_ROWS_MAX)
    last_expired = generations.kept_count - REPLIES_MAX
    expired = [key for key, value in page.items if 0 < position_of(value) <= last_expired]
    rest, _ = unread_range(page, start, end)

    def edit(writes: WriteSet) -> None:
        for key in expired:
            writes.put(REPLIES, key, None)
        if expired:
            KeptReplies(subject.entries).record_dropped(generations.previous_stamp)
        subject.put(EXPIRY, REPLIES, [generation, mark, rest])

    return edit


# --- failed jobs


async def _expire_failed_jobs(subject: Subject) -> Edit | None:
    """Delete the failed jobs of a checkpoint that is older than ``keep_failed_jobs_s``, or add a checkpoint."""
    if FAILED not in subject.entries or subject.keep_failed_s == math.inf:
        return None
    checkpoints = _checkpoints(subject)
    if checkpoints:
        first_mark = checkpoints[0][1]
        if subject.time.running_s_since(first_mark) > subject.keep_failed_s:
            return await _delete_failed_jobs(subject, checkpoints[0])
        last_number, last_mark = checkpoints[-1][:2]
        is_recent = subject.time.running_s_since(last_mark) < subject.keep_failed_s / CHECKPOINTS_COUNT
        has_new_failures = last_number != subject.entries.get(FAILURES, 0)
        if is_recent or not has_new_failures:
            return None
    return partial(_add_checkpoint, subject)


def _checkpoints(subject: Subject) -> list[list[Any]]:
    """Return the checkpoints, the oldest first. Those with the clock of another store are left out."""
    return [each for each in subject.entries.get(EXPIRY, {}).get(FAILED, ()) if subject.time.knows(each[1])]


def _add_checkpoint(subject: Subject, _: WriteSet) -> None:
    checkpoint = [subject.entries.get(FAILURES, 0), subject.time.mark(), b""]
    _save_checkpoints(subject, [*_checkpoints(subject), checkpoint])


def _save_checkpoints(subject: Subject, checkpoints: list[list[Any]]) -> None:
    are_needed = bool(checkpoints) and FAILED in subject.entries
    subject.put(EXPIRY, FAILED, checkpoints if are_needed else None)


def _removed_count(subject: Subject) -> int:
    """Return how many failed jobs are gone. While this stays the same, none was retried or discarded."""
    return int(subject.entries.get(FAILURES, 0) - sum(subject.entries.get(FAILED, {}).values()))


async def _delete_failed_jobs(subject: Subject, checkpoint: list[Any]) -> Edit | None:
    """Return an edit that deletes the next failed jobs of the first checkpoint, with the rows of their steps."""
    if subject.is_writing(FAILED):  # the read would not show what the running handler has written
        return None
    number, mark, start = checkpoint[:3]
    removed_count = _removed_count(subject)
    expired, rest = await _read_expired_jobs(subject, number, start)

    def edit(writes: WriteSet) -> None:
        if _removed_count(subject) != removed_count:
            return
        for key, job in expired.items():
            writes.put(FAILED, key, None)
            if job.record.has_stored_rows:
                writes.delete_range(JOBS, *row_range(key.decode()))
            count = subject.entries.get(FAILED, {}).get(job.record.name, 0) - 1
            subject.put(FAILED, job.record.name, count if count > 0 else None)
        if expired:
            jobs = ", ".join(f"{job.record.name} {key.decode()}" for key, job in expired.items())
            writes.callbacks.append(partial(log.warning, EXPIRED, *subject.reader.key, jobs))
        checkpoints = _checkpoints(subject)[1:]
        if rest < AFTER_ALL_IDS:
            checkpoints.insert(0, [number, mark, rest])
        _save_checkpoints(subject, checkpoints)

    return edit


async def _read_expired_jobs(subject: Subject, number: int, start: bytes) -> tuple[dict[bytes, FailedJob], bytes]:
    """Return as many jobs up to failure ``number`` as one commit should delete, and the key at which to continue."""
    page = await subject.reader.page(FAILED, start, AFTER_ALL_IDS, READ_JOBS_MAX)
    failed = {key: FailedJob.of(row) for key, row in page.items}
    expired = {key: job for key, job in failed.items() if job.number <= number}
    with_rows = [key for key, job in expired.items() if job.record.has_stored_rows]
    counts = await asyncio.gather(*[subject.reader.count(JOBS, *row_range(key.decode())) for key in with_rows])
    rows_count = 0
    for key, count in zip(with_rows, counts, strict=True):
        if rows_count >= DELETED_ROWS_MAX:
            return {each: job for each, job in expired.items() if each < key}, key
        rows_count += count
    rest, _ = unread_range(page, start, AFTER_ALL_IDS)
    return expired, rest


RULES = (_delete_garbage, _expire_outcomes, _expire_replies, _expire_failed_jobs)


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
        self._numbers = itertools.count()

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
                    pass  # the request is from a later release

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
