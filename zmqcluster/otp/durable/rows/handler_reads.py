"""Checks at the end of a handler, for mistakes with a Log or a Table that Python itself lets pass.

They raise before the handler's change is settled, so nothing of it is saved. See native/process/durable_server.pxi.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from inspect import CORO_CREATED, getcoroutinestate
from typing import Any, NamedTuple

from zmqcluster.errors import EncodeError, Refusal, UsageError
from zmqcluster.otp.durable.rows.layout import encode_value
from zmqcluster.otp.durable.rows.row_state import RowState

__all__ = ["WATCHED_MAX", "HandlerReads", "StoredInRows", "reads_of"]

WATCHED_MAX = 32  # the latest reads and values of a handler; a mistake in a loop is among them
IMMUTABLE = frozenset((type(None), bool, int, float, str, bytes))


class StoredInRows:
    """Base class of Log and Table, by which a reply is recognised as one."""

    __slots__ = ()


class ReadValue(NamedTuple):
    """A value that the handler has got, and its bytes at that time."""

    source: object  # for the error
    value: object
    encoded: bytes


class HandlerReads:
    """What the running handler of one server has read."""

    __slots__ = ("_reads", "after_handler", "values")

    def __init__(self) -> None:
        self._reads: list[Coroutine[Any, Any, Any]] = []
        self.values: dict[tuple[str, bytes], ReadValue] = {}  # by row
        self.after_handler: Callable[[], None] | None = None  # called once, if the checks pass

    def expect_await(self, read: Coroutine[Any, Any, Any]) -> None:
        self._reads.append(read)
        del self._reads[:-WATCHED_MAX]

    def on_read(self, source: object, row: tuple[str, bytes], value: object) -> None:
        if type(value) in IMMUTABLE:
            return
        try:
            self.values[row] = ReadValue(source, value, encode_value(value))
        except EncodeError:
            return  # it can be read, but this release of its class could not write it back
        if len(self.values) > WATCHED_MAX:
            del self.values[next(iter(self.values))]

    def on_written(self, row: tuple[str, bytes], value: object) -> None:
        """The row is replaced, or a value that was read is saved in another one: changing it was no mistake."""
        self.values = {key: read for key, read in self.values.items() if key != row and read.value is not value}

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
        if forgotten := [read for read in reads if getcoroutinestate(read) == CORO_CREATED]:
            for read in forgotten:
                read.close()
            name = getattr(forgotten[0], "__qualname__", "").replace("._", ".")
            raise UsageError(f"{name}() reads from the store, and was not awaited: write `await`, in an `async def`")
        for source, value, encoded in () if isinstance(result, Refusal) else values.values():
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
