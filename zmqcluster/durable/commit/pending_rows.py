# cython: language_level=3, annotation_typing=False
"""The rows and letters that a durable server has written, until they are committed.

A *write set* holds what one or more handlers have written: rows, letters, and callbacks for after the commit.
``PendingRows`` holds the write sets of one server. They take the same steps as the server's attributes:

    a handler writes ──> unsettled ──the handler returns──> settled ──a request begins──> sent ──> committed
                             └──the handler raises: they end with the server

The core makes these steps: see native/durable/commit_tracker.pxi. Rows belong to one *life* of a server's key, which
lasts from its first write until the key is forgotten. Each life has its own number, so it never sees older rows.

Compiled as a part of the path of a letter: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any, TypeVar

from zmqcluster.core import CommitTracker, hash64, new_tuple
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.errors import CommitTooLarge
from zmqcluster.stores.row_store import Letter, RowChange, RowWrites
from zmqcluster.stores.store import Change
from zmqcluster.support.constants import COMMIT_BYTES_MAX

__all__ = ["LIFE", "ROW_BYTES", "PendingRows", "WriteSet"]

K = TypeVar("K")
T = TypeVar("T")

ROW_BYTES = 128  # memory of a waiting row or letter beside its contents

LIFE = "zc.life"  # entry of the state: which rows are its own, see stores/row_store.py
TOO_LARGE = "one commit has at most {} bytes of rows, messages and jobs; write them in several messages"


class WriteSet:
    """The writes of one or more handlers. A later write of a row replaces an earlier one.

    The contents mean the same as those of the store's ``RowWrites``. Most write sets have only one sort of content, so
    each container is created at its first use.
    """

    def __init__(self) -> None:
        self._deleted: list[tuple[str, bytes, bytes]] | None = None
        self._written: dict[tuple[str, bytes], bytes | None] | None = None
        self._consumed: list[bytes] | None = None
        self._replaced: dict[bytes, Letter] | None = None  # by the id of a consumed letter
        self._sent: list[Letter] | None = None
        self._callbacks: list[Callable[[], object]] | None = None
        self.size_bytes = 0  # an upper bound
        self.added_bytes = 0  # by the program's own code, see ``PendingRows.reserve``

    @property
    def written(self) -> dict[tuple[str, bytes], bytes | None]:
        """The rows that were written, by collection and key. None is a deletion."""
        if self._written is None:
            self._written = {}
        return self._written

    @property
    def callbacks(self) -> list[Callable[[], object]]:
        """The functions to call after the commit."""
        if self._callbacks is None:
            self._callbacks = []
        return self._callbacks

    def has_writes(self) -> bool:
        """Return whether there is something for the store, and not only callbacks."""
        return self.size_bytes > 0 or self._consumed is not None

    def put(self, collection: str, key: bytes, value: bytes | None) -> None:
        """Write a row; None deletes it."""
        self.written[collection, key] = value
        self.size_bytes += ROW_BYTES + len(key) + len(value or b"")

    def get(self, collection: str, key: bytes) -> bytes | None:
        """Return the value that was written last; None if the row was deleted, or not written."""
        return self.written.get((collection, key))

    def collections(self) -> set[str]:
        """Return the collections that have writes."""
        return {row[0] for row in self.written} | {rows[0] for rows in self._deleted or ()}

    def delete_range(self, collection: str, start: bytes, end: bytes) -> None:
        """Delete the rows with ``start <= key < end``. The caller bounds their number, which lengthens the commit."""
        for row in [row for row in self.written if row[0] == collection and start <= row[1] < end]:
            del self.written[row]
        if self._deleted is None:
            self._deleted = []
        elif self._deleted[-1][0] == collection and self._deleted[-1][2] == start:
            start = self._deleted.pop()[1]
        self._deleted.append((collection, start, end))
        self.size_bytes += ROW_BYTES

    def send(self, letter: Letter) -> None:
        """Insert a letter with a new id."""
        self._sent = _appended(self._sent, letter)
        self.size_bytes += ROW_BYTES + len(letter.body)

    def consume(self, letter_id: bytes) -> None:
        """Delete a letter from the server's own inbox."""
        if self._replaced and letter_id in self._replaced:
            del self._replaced[letter_id]  # the store never gets that replacement
        else:
            self._consumed = _appended(self._consumed, letter_id)

    def replace(self, letter_id: bytes, letter: Letter) -> None:
        """Replace a letter in the server's own inbox."""
        self.consume(letter_id)
        self._replaced = _merged(self._replaced, {letter_id: letter})
        self.size_bytes += ROW_BYTES + len(letter.body)

    def extend(self, later: WriteSet) -> None:
        """Add the writes that the server has made after these."""
        size_bytes = self.size_bytes + later.size_bytes
        for deleted in later._deleted or ():
            self.delete_range(*deleted)
        for letter_id in later._consumed or ():
            self.consume(letter_id)
        self._written = _merged(self._written, later._written)
        self._replaced = _merged(self._replaced, later._replaced)
        self._sent = _joined(self._sent, later._sent)
        self._callbacks = _joined(self._callbacks, later._callbacks)
        self.size_bytes = size_bytes
        self.added_bytes += later.added_bytes

    def for_store(self, number: int, life: int) -> RowWrites:
        """Return the writes as the store takes them. ``number`` counts the write sets that this instance has sent."""
        written = [(of, key, value) for (of, key), value in self._written.items()] if self._written else ()
        sent = [*self._replaced.values(), *(self._sent or ())] if self._replaced else self._sent or ()
        return new_tuple(RowWrites, number, life, self._deleted or (), written, self._consumed or (), sent)

    def run_callbacks(self) -> None:
        for callback in self._callbacks or ():
            callback()


def _appended(items: list[T] | None, item: T) -> list[T]:
    if items is None:
        return [item]
    items.append(item)
    return items


def _joined(items: list[T] | None, more: list[T] | None) -> list[T] | None:
    """Return ``items`` extended in place, or a new list if there is none."""
    if not more:
        return items
    if items is None:
        return more[:]
    items.extend(more)
    return items


def _merged(entries: dict[K, T] | None, more: dict[K, T] | None) -> dict[K, T] | None:
    """As ``_joined``, for dicts."""
    if not more:
        return entries
    if entries is None:
        return more.copy()
    entries.update(more)
    return entries


class PendingRows:
    """The write sets of one server.

    Attributes:
        unsettled: the write set of the running handler; None while that handler has written nothing.
        life: the number of the life to which the rows belong. It is saved in the state with the first write.
        began_s: a time between the load of the server and its first write.
    """

    def __init__(self, state: CommitTracker, writer: Committer) -> None:
        self._state = state
        self._writer = writer
        writer.kinds_with_rows.add(state.store_key.kind)
        self.unsettled: WriteSet | None = None
        self.delivered: Any = None  # the last InboxLetter whose handler has returned, until that is settled
        self._settled: WriteSet | None = None
        self._sent: WriteSet | None = None
        self.sent_bytes = 0
        self.settled_count = 0  # of write sets
        self.reads: Any = None  # the ServerRows of rows/collection.py, once a Log or a Table is used
        self.created: list[str] | None = None  # the Logs and Tables that are new; None outside of ``code_change``
        self.is_collecting = False  # whether a step of rows/collection.py waits for the store
        self._number = 0
        self.began_s = writer.now_s()
        self.instance_name = state.last_change(Change).writer  # kept for the core; a plain server saves the memory
        self.life: int = state.extra_fields.get(LIFE) or _new_life(state, self.instance_name)

    def writes(self) -> WriteSet:
        """Return the write set of the running handler, which from now on counts as a change."""
        if self.unsettled is None:
            self.unsettled = WriteSet()
            self._state.extra_fields[LIFE] = self.life
        return self.unsettled

    def reserve(self, size_bytes: int, what: str, name: str) -> WriteSet:
        """Return the running handler's write set, after checking that it has room for ``size_bytes`` more.

        Each operation of the program that adds to a commit calls this before it changes anything. ``what`` and ``name``
        describe the addition in the error. What the library adds at the end of a handler, such as its reply to ``once``
        or the deletion of its letter, has bounds of its own, and is never refused.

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

    def on_delivered(self, delivery: Any) -> None:
        """Keep the InboxLetter whose handler has returned, which has failed after all if its change cannot be saved."""
        self.delivered = delivery

    # --- for Logs and Tables

    def check_handlers_with(self, reads: Any) -> None:
        """Have the core call ``reads.check`` after each handler."""
        self.reads = reads

    @contextmanager
    def during_code_change(self, created: list[str]) -> Generator[None]:
        """Surrounds a ``code_change``, for which ``created`` are new. If it raises, its writes are dropped."""
        earlier = self.unsettled
        if earlier is not None:
            self.unsettled = WriteSet()
            self.unsettled.extend(earlier)
        self.created = created
        try:
            yield
        except BaseException:
            self.unsettled = earlier
            raise
        finally:
            self.created = None

    def begin_collecting(self) -> None:
        self.is_collecting = True

    def end_collecting(self) -> None:
        self.is_collecting = False

    # --- called by the core

    def settle(self) -> int:
        """Include the handler's writes in the next commit; return their size in bytes."""
        writes = self.unsettled
        self.unsettled = None
        self.delivered = None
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
        self._settled = None
        self.sent_bytes = sent.size_bytes
        if not sent.has_writes():
            return change
        self._number += 1
        return RowChange.of(change, sent.for_store(self._number, self.life))

    def on_saved(self) -> None:
        """The sent writes are committed: publish them to the followers of its Logs, and run the callbacks."""
        sent = self._sent
        if sent is None:
            return
        self._sent = None
        followed = self._writer.followed
        if followed:
            publish = followed.get(self._state.store_key)
            if publish is not None:
                publish(self._state, sent)
        sent.run_callbacks()


def _new_life(state: CommitTracker, instance_name: str) -> int:
    """Return a number that no other life of the key has. It is not random, so that a simulation can be replayed."""
    origin = f"{instance_name} {state.loaded_revision} {state.writer.clock.unix_ms()}"
    return hash64(origin.encode()) >> 1 or 1
