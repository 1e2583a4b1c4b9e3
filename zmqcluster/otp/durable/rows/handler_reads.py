"""Checks at the end of a handler, for mistakes with a Log or a Table that Python itself lets pass.

They raise before the handler's change is settled, so nothing of it is saved. See native/process/durable_server.pxi.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from inspect import CORO_CREATED, getcoroutinestate
from typing import Any, NamedTuple

from zmqcluster.errors import EncodeError, Refusal, UsageError
from zmqcluster.otp.durable.rows.row_state import RowState
from zmqcluster.otp.durable.rows.stored_format import encode_value

__all__ = ["WATCHED_MAX", "HandlerReads", "StoredInRows", "reads_of"]

WATCHED_MAX = 1_000  # the latest reads and values of a handler
WATCHED_BYTES_MAX = 4 * 1024 * 1024
IMMUTABLE = frozenset((type(None), bool, int, float, str, bytes))

RowId = tuple[str, bytes]  # collection and key


class StoredInRows:
    """Base class of Log and Table, by which a reply is recognised as one."""

    __slots__ = ()


class ReadValue(NamedTuple):
    """A value that the handler has got, and its bytes at that time."""

    source: object  # for the error
    row: RowId
    value: object
    encoded: bytes


class HandlerReads:
    """What the running handler of one server has read."""

    __slots__ = ("_of_rows", "_reads", "_size_bytes", "after_handler", "values")

    def __init__(self) -> None:
        self._reads: list[Coroutine[Any, Any, Any]] = []
        self.values: dict[int, ReadValue] = {}  # by id
        self._of_rows: dict[RowId, list[int]] = {}
        self._size_bytes = 0
        self.after_handler: Callable[[], None] | None = None  # called once, if the checks pass

    def expect_await(self, read: Coroutine[Any, Any, Any]) -> None:
        self._reads.append(read)
        del self._reads[:-WATCHED_MAX]

    def on_read(self, source: object, row: RowId, value: object) -> None:
        if type(value) in IMMUTABLE or id(value) in self.values:
            return
        try:
            encoded = encode_value(value)
        except EncodeError:
            return  # it can be read, but this release of its class could not write it back
        self.values[id(value)] = ReadValue(source, row, value, encoded)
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
        if isinstance(result, StoredInRows):
            raise UsageError(f"{result!r} stays in its server, and cannot be a reply: return what you read from it")
        if self._reads or self.values:
            self._check_reads(result)
        if self.after_handler is not None:
            after_handler, self.after_handler = self.after_handler, None
            after_handler()

    def _check_reads(self, result: object) -> None:
        reads, values, self._reads, self.values = self._reads, self.values, [], {}
        self._of_rows, self._size_bytes = {}, 0
        if forgotten := [read for read in reads if getcoroutinestate(read) == CORO_CREATED]:
            for read in forgotten:
                read.close()
            name = getattr(forgotten[0], "__qualname__", "").replace("._", ".")
            raise UsageError(f"{name}() reads from the store, and was not awaited: write `await`, in an `async def`")
        for source, _, value, encoded in () if isinstance(result, Refusal) else values.values():
            if _differs(value, encoded):
                raise UsageError(
                    f"a {type(value).__qualname__} that was read from {source!r} was changed, which does not change "
                    "what is saved: write it back, as in `self.table[key] = value`, or change a copy of it"
                )


def reads_of(state: RowState) -> HandlerReads:
    """Return the reads of a server. From now on each of its handlers is checked."""
    rows = state.pending_rows()
    if rows.reads is None:
        rows.reads = HandlerReads()
    reads: HandlerReads = rows.reads
    return reads


def _differs(value: object, encoded: bytes) -> bool:
    try:
        return encode_value(value) != encoded
    except EncodeError:
        return True
