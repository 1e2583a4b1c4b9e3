"""Enqueuer: commits the letters that a node sends from outside its durable servers, in order, a batch at a time.

A *letter* is a stored message to a worker. The store inserts letters only together with a change of their sender's
state. So the node has a state of its own, its *row*, which no other node writes.

Each batch is a numbered change of that row, so a retry after a lost answer inserts nothing twice. The batch is
committed in one transaction with the changes of the node's servers.

The node deletes its row when it stops. The row's alarm is the time at which it expires: if the node is killed, the
next node that opens a row after that time deletes it.
"""

from collections import deque
from contextlib import suppress
from typing import NamedTuple

from zmqcluster.core import Call, current_scheduler, encode, hash64
from zmqcluster.core import self as current_pid
from zmqcluster.durable.commit.pending_rows import ROW_BYTES
from zmqcluster.durable.mail.letter import Body, letter_id, new_letter
from zmqcluster.durable.state.state_writer import Wakers, current_writer
from zmqcluster.errors import CallTimeout, ConfigError, Overloaded
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import register
from zmqcluster.stores.row_store import Letter, RowChange, RowWrites, Stage
from zmqcluster.stores.store import Change, Key
from zmqcluster.support.node_local import NodeKey

KIND = "zc.enqueuers"  # of the rows
SENDER_KIND = "zc.node"  # of the sender of the letters, whose name is that of the node
ENQUEUER: NodeKey[Enqueuer] = NodeKey("workers.enqueuer")
WAITING_BYTES_MAX = 64 * 1024 * 1024
CALLER_BYTES = 2048  # memory of a waiting caller beside its letter
BATCH_MAX, BATCH_BYTES_MAX = 1_000, 4 * 1024 * 1024  # plus one letter
EXPIRY_MS = 24 * 3_600_000  # after the last batch
REUSE_MS = 3_600_000  # after a longer pause the node opens another row, long before a peer may delete this one
UNSURE = "The letter may be committed, and then it is delivered. To retry safely, use enqueue.once(key)."
REFUSED = "{!r} has refused the letter, as after the restore of a backup. " + UNSURE


def current_enqueuer(wakers: Wakers) -> Enqueuer:
    node_local = current_scheduler().node_local
    if ENQUEUER not in node_local:
        node_local[ENQUEUER] = Enqueuer(wakers)
    return node_local[ENQUEUER]


class Waiting(NamedTuple):
    """A letter, and the promise that it is committed."""

    letter: Letter
    committed: Call

    @property
    def size_bytes(self) -> int:
        return CALLER_BYTES + ROW_BYTES + len(self.letter.body)


class Enqueuer:
    """The letters of one node that wait for their commit. Its process runs only while there are any."""

    def __init__(self, wakers: Wakers) -> None:
        self._writer = current_writer()
        self._writer.subscribe_to_mail(wakers.on_mail)
        pid = self._writer.pid
        self._sender = Key(SENDER_KIND, pid.node)
        self._life = hash64(f"{pid!r} {pid.incarnation}".encode())  # makes the ids of its letters unique
        self._clock = [0, 0]
        self._waiting: deque[Waiting] = deque()
        self._waiting_bytes = 0
        self._is_running = False
        self._row: Change | None = None  # the last change of this node's row
        self._number = 0
        self._used_ms = 0
        shutdown_plan().finish_checks.append(self._finish)

    @property
    def last_id(self) -> bytes:
        """The id of its last letter, as if that had no delay."""
        return letter_id(self._clock[0], self._clock[1], self._life)

    async def commit(self, to: Key, body: Body, delay_s: float, timeout_s: float | None) -> None:
        """Wait until a new letter is committed. Raises as ``Enqueue.__call__``."""
        scheduler = current_scheduler()
        writer = self._writer
        inbox = f"the inbox of {to.kind} {to.name!r}"
        if self._waiting_bytes > WAITING_BYTES_MAX:
            report_overload(scheduler, "store_backlog", to.kind)
            raise Overloaded(inbox, timeout_s, len(self._waiting), "it waits for its store")
        due_ms = writer.clock.unix_ms_after(delay_s) if delay_s else 0
        letter = new_letter(self._sender, self._life, self._clock, to, body, writer.clock.unix_ms(), due_ms)
        waiting = Waiting(letter, scheduler.promise(inbox, timeout_s))
        self._waiting.append(waiting)
        self._waiting_bytes += waiting.size_bytes
        self._run_soon()
        try:
            await waiting.committed
        except CallTimeout as error:
            error.with_details(store_problem=writer.problem())
            error.add_note(UNSURE)
            raise

    def _finish(self) -> bool:
        """Delete the row of a node that stops. Return whether that is done, and all letters are committed."""
        if not self._is_running and self._row is not None:
            self._used_ms = -REUSE_MS
            self._run_soon()
        return not self._is_running

    def _run_soon(self) -> None:
        if not self._is_running:
            self._is_running = True
            current_scheduler().spawn(self._run())

    async def _run(self) -> None:
        register("zmqcluster.enqueuer")
        try:
            if self._writer.clock.unix_ms() - self._used_ms >= REUSE_MS:
                await self._close_row()
            while self._waiting:
                batch = self._take_batch()
                try:
                    await self._commit([each.letter for each in batch])
                except Exception as error:
                    _answer(batch, error)
                else:
                    _answer(batch, None)
        finally:
            self._is_running = False

    def _take_batch(self) -> list[Waiting]:
        """Remove and return the letters for the next commit. Those whose callers have given up are left out."""
        batch: list[Waiting] = []
        left_bytes = BATCH_BYTES_MAX
        while self._waiting and len(batch) < BATCH_MAX and left_bytes > 0:
            waiting = self._waiting.popleft()
            self._waiting_bytes -= waiting.size_bytes
            if not waiting.committed.done():
                batch.append(waiting)
                left_bytes -= len(waiting.letter.body)
        return batch

    async def _commit(self, letters: list[Letter]) -> None:
        if not letters:
            return
        row = self._row or await self._open_row()
        self._writer.check_stores()
        self._number += 1
        self._used_ms = self._writer.clock.unix_ms()
        self._row = row = row._replace(wake_ms=self._used_ms + EXPIRY_MS)
        if not await self._writer.submit(RowChange.of(row, RowWrites(self._number, 1, sent=letters))):
            self._row = None
            raise ConfigError(REFUSED.format(self._writer.store))

    async def _open_row(self) -> Change:
        """Return the first change of a new row for this node, and delete the expired rows of other nodes."""
        pid = current_pid()
        writer = self._writer
        name = f"{pid!r} {pid.incarnation} {self._number}"
        await writer.read(Key(KIND, name))  # the writer reads the stage before its first load
        if writer.stage is Stage.NO_ROWS:
            raise ConfigError(f"{writer.store!r} cannot hold messages to workers: use SQLite or PostgreSQL")
        with suppress(OSError, TimeoutError):  # the commit waits for the store, and a later row deletes the others
            for expired in [each async for each in writer.store.due(KIND, writer.clock.unix_ms())][:BATCH_MAX]:
                self._writer.submit(Change(Key(KIND, expired), name, 0, 1, None))
        return Change(Key(KIND, name), name, 0, 1, encode({}))

    async def _close_row(self) -> None:
        row = self._row
        self._row = None
        if row is not None:
            with suppress(Exception):  # the state writer has logged it, and the row expires
                await self._writer.submit(row._replace(state=None, wake_ms=None))


def _answer(batch: list[Waiting], error: Exception | None) -> None:
    for _, committed in batch:
        if committed.done():
            continue
        if error is None:
            committed.reply(None)
        else:
            committed.fail(error)
