"""Source of the Logs and Tables of a running server. If its revision holds after a read, no other instance has written.

It also checks each handler at its end, for mistakes that Python itself lets pass. These checks raise before the
handler's change is settled, so nothing of it is saved. See native/process/durable_server.pxi.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from inspect import CORO_CREATED, getcoroutinestate
from typing import Any, NamedTuple, TypeVar

from zmqcluster.core import current_scheduler
from zmqcluster.errors import EncodeError, ProcessExit, Refusal, ServerExited, UsageError
from zmqcluster.exits import Superseded
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.collection import Collection, RowId, RowSource
from zmqcluster.otp.durable.rows.reader import RowReader
from zmqcluster.otp.durable.rows.stored_format import ROWS, encode_value
from zmqcluster.otp.durable.rows.table_bounds import KeyType
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["WATCHED_MAX", "ServerRows", "reader_of", "rows_of"]

WATCHED_MAX = 1_000  # the latest reads and values of a handler
WATCHED_BYTES_MAX = 4 * 1024 * 1024
IMMUTABLE = frozenset((type(None), bool, int, float, str, bytes))

T = TypeVar("T")


class ReadValue(NamedTuple):
    """A value that the handler has got, and its bytes at that time."""

    collection: Collection  # for the error
    row: RowId
    value: object
    encoded: bytes


class ServerRows(RowSource):
    """``values`` are those that the running handler has read."""

    __slots__ = ("_of_rows", "_pending", "_reads", "_size_bytes", "_state", "after_handler", "values")

    def __init__(self, state: SavedState) -> None:
        self._state, self._pending = state, state.pending_rows()
        super().__init__(state.writer.row_store, state.store_key, self._pending.life, state.writer.queries.ask)
        self._reads: list[Coroutine[Any, Any, Any]] = []
        self.values: dict[int, ReadValue] = {}  # by id
        self._of_rows: dict[RowId, list[int]] = {}
        self._size_bytes = 0
        self.after_handler: Callable[[], None] | None = None  # called once, if the checks pass

    def head(self, name: str) -> list[Any]:
        try:
            head: list[Any] = self._state.extra_fields[ROWS][name]
        except KeyError:
            raise UsageError(f"{self.place(name)} was dropped or renamed by code_change") from None
        return head

    def place(self, name: str) -> str:
        return f"{self._state.fields.cls.__qualname__}.{name}"

    def has_rows(self) -> bool:
        return LIFE in self._state.extra_fields

    async def confirm(self, name: str) -> None:
        if not await self._state.is_current():
            reason = Superseded(*self.key)
            raise ProcessExit(reason) if self._state.is_running_now() else ServerExited(self._state.pid, reason)

    def writable(self, name: str) -> SavedState:
        """A task's write is saved as its change of an attribute is: with the handler, or else by the idle round."""
        state = self._state
        if state.is_running_now():
            return state
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            problem = "is written by a thread: return the value to the handler instead"
        else:
            if not state.has_crashed and current_scheduler().is_alive(state.pid):
                return state
            problem = "is written by a task after its server has exited: send the server a message"
        raise UsageError(f"{self.place(name)} {problem}")

    def own_writes(self) -> Mapping[RowId, bytes | None]:
        return {} if self._pending.unsettled is None else self._pending.unsettled.written

    def settled_count(self) -> int:
        return self._pending.settled_count

    def key_type(self, name: str) -> KeyType:
        declared = self._state.fields.collections.get(name)
        return KeyType() if declared is None else declared.key_type

    # --- mistakes of a handler

    def expect_await(self, read: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        if self._state.is_running_now():
            self._reads.append(read)
            del self._reads[:-WATCHED_MAX]
        return read

    def on_read(self, collection: Collection, row: RowId, value: object) -> None:
        if type(value) in IMMUTABLE or id(value) in self.values or not self._state.is_running_now():
            return
        try:
            encoded = encode_value(value)
        except EncodeError:
            return  # it can be read, but this release of its class could not write it back
        self.values[id(value)] = ReadValue(collection, row, value, encoded)
        self._of_rows.setdefault(row, []).append(id(value))
        self._size_bytes += len(encoded)
        while len(self.values) > WATCHED_MAX or self._size_bytes > WATCHED_BYTES_MAX:
            self._unwatch(next(iter(self.values)))

    def on_written(self, row: RowId, value: object) -> None:
        """The row is replaced, or a value that was read is saved in another one: changing it was no mistake."""
        for value_id in (id(value), *self._of_rows.get(row, ())):
            if value_id in self.values:
                self._unwatch(value_id)

    def _unwatch(self, value_id: int) -> None:
        read = self.values.pop(value_id)
        self._size_bytes -= len(read.encoded)
        self._of_rows[read.row].remove(value_id)
        if not self._of_rows[read.row]:
            del self._of_rows[read.row]

    def check(self, result: object) -> None:
        """Raise UsageError for a mistake of the handler, which has returned ``result``."""
        if isinstance(result, Collection):
            raise UsageError(f"{result!r} stays in its server, and cannot be a reply: return what you read from it")
        if self._reads or self.values:
            self._check_reads(result)
        if self.after_handler is not None:
            if isinstance(result, Refusal) and self._state.fields.roll_back_refusals:
                return  # it would settle the handler's change
            after_handler, self.after_handler = self.after_handler, None
            after_handler()

    def discard_reads(self) -> None:
        self._reads, self.values, self._of_rows, self._size_bytes = [], {}, {}, 0

    def _check_reads(self, result: object) -> None:
        reads, values = self._reads, self.values
        self.discard_reads()
        if forgotten := [read for read in reads if getcoroutinestate(read) == CORO_CREATED]:
            for read in forgotten:
                read.close()
            name = getattr(forgotten[0], "__qualname__", "").replace("._", ".")
            raise UsageError(f"{name}() reads from the store, and was not awaited: write `await`, in an `async def`")
        for collection, _, value, encoded in () if isinstance(result, Refusal) else values.values():
            if _differs(value, encoded):
                raise UsageError(
                    f"a {type(value).__qualname__} that was read from {collection!r} was changed, which does not "
                    "change what is saved: write it back, as in `self.table[key] = value`, or change a copy of it"
                )


def rows_of(state: SavedState) -> ServerRows:
    """Return the source of a server. From now on each of its handlers is checked."""
    rows = state.pending_rows()
    if rows.reads is None:
        rows.reads = ServerRows(state)
    reads: ServerRows = rows.reads
    return reads


def reader_of(state: SavedState) -> RowReader:
    """Return a reader for the internal rows of a server. Its answers may come from a later instance's rows."""
    return RowReader(state.writer.row_store, state.store_key, state.pending_rows().life, state.writer.queries.ask)


def _differs(value: object, encoded: bytes) -> bool:
    try:
        return encode_value(value) != encoded
    except EncodeError:
        return True
