# cython: language_level=3, annotation_typing=False
"""Uncommitted rows and mail of one durable server. They take the same steps as its attributes:

    a handler writes ──> unsettled ──its state is settled──> settled ──a request begins──> sent ──> committed
                             └──it raises: they end with the server

The core makes these steps: see native/process/commit_tracker.pxi.

Compiled as a part of the path of a letter: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

from typing import Any

from zmqcluster.constants import COMMIT_BYTES_MAX
from zmqcluster.core import CommitTracker, hash64
from zmqcluster.errors import CommitTooLarge
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.write_set import ROW_BYTES, WriteSet
from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.store import Change

__all__ = ["LIFE", "PendingRows"]

LIFE = "zc.life"  # entry of the state: which rows are its own, see stores/row_store.py
TOO_LARGE = "one commit has at most {} bytes of rows, messages and jobs; write them in several messages"
_convert = tuple.__new__  # Cython would call the ``__new__`` of the named tuple in its place


class PendingRows:
    """``unsettled`` is None while the running handler has written nothing."""

    def __init__(self, state: CommitTracker, writer: Committer) -> None:
        self._state = state
        self._writer = writer
        writer.kinds_with_rows.add(state.store_key.kind)
        self.unsettled: WriteSet | None = None
        self.delivered: Any = None  # the Delivery of the last letter whose handler has returned, until that is settled
        self._settled: WriteSet | None = None
        self._sent: WriteSet | None = None
        self.sent_bytes = 0
        self.settled_count = 0  # of write sets
        self.reads: Any = None  # the ServerRows of rows/server_rows.py, once a Log or a Table is used
        self.created: list[str] | None = None  # the Logs and Tables that are new; None outside of ``code_change``
        self.is_collecting = False  # see rows/garbage.py
        self._number = 0
        self.instance_name = state.last_change(Change).writer  # kept for the core; a plain server saves the memory
        self.life: int = state.extra_fields.get(LIFE) or _new_life(state, self.instance_name)  # saved with a write

    def writes(self) -> WriteSet:
        """Return the write set of the running handler, which from now on counts as a change."""
        if self.unsettled is None:
            self.unsettled = WriteSet()
            self._state.extra_fields[LIFE] = self.life
        return self.unsettled

    def reserve(self, size_bytes: int, what: str, name: str) -> WriteSet:
        """As ``writes``, for one thing that the program adds: ``what`` and ``name`` describe it in the error.

        Each such operation calls this before it changes anything. What we add to end a handler, such as its reply to
        ``once`` or the deletion of its letter, is bounded by itself, and is never refused.

        Raises:
            CommitTooLarge: the write set is full.
        """
        writes = self.writes()
        added_bytes = writes.added_bytes + ROW_BYTES + size_bytes
        if added_bytes > COMMIT_BYTES_MAX:
            raise CommitTooLarge(f"{what} {name}", TOO_LARGE.format(COMMIT_BYTES_MAX))
        writes.added_bytes = added_bytes
        return writes

    def discard(self) -> None:
        """Drop what the running handler has written."""
        self.unsettled = self.delivered = None

    # --- called by the core

    def settle(self) -> int:
        """Include the handler's writes in the next commit; return their size in bytes."""
        writes, self.unsettled, self.delivered = self.unsettled, None, None
        assert writes is not None
        self.settled_count += 1
        if self._settled is None:
            self._settled = writes
        else:
            self._settled.extend(writes)
        return writes.size_bytes

    def attach(self, change: Change) -> Change:
        """Return the change for the next request, with the settled writes."""
        sent = self._sent = self._settled
        if sent is None:
            self.sent_bytes = 0
            return change
        self._settled, self.sent_bytes = None, sent.size_bytes
        if not sent.has_writes():
            return change
        self._number += 1
        rows = sent.for_store(self._number, self.life)
        if type(change) is not Change:
            return RowChange.of(change, rows)
        with_rows = _convert(RowChange, change)
        with_rows.rows = rows
        return with_rows

    def on_saved(self) -> None:
        if (sent := self._sent) is None:
            return
        self._sent = None
        if (followed := self._writer.followed) and (publish := followed.get(self._state.store_key)) is not None:
            publish(self._state, sent)
        sent.run_callbacks()


def _new_life(state: CommitTracker, instance_name: str) -> int:
    """Return a number that no other life of the key has. It is not random, so that a simulation can be replayed."""
    origin = f"{instance_name} {state.loaded_revision} {state.writer.clock.unix_ms()}"
    return hash64(origin.encode()) >> 1 or 1
