"""Base class of Log and Table: a view of the rows of one attribute. It holds no rows, and caches none.

A write goes to the write set of the running handler. A read asks the store, which has all settled writes by then, lays
the handler's own writes over the answer, and checks the revision: if that holds afterwards, no other instance has
written the rows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, Self, TypeVar

from zmqcluster.core import current_scheduler
from zmqcluster.errors import DecodeError, EncodeError, ProcessExit, ServerExited, StateNotEncodable, UsageError
from zmqcluster.exits import Superseded
from zmqcluster.native.notes import Undecoded
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.handler_reads import StoredInRows, reads_of
from zmqcluster.otp.durable.rows.row_state import RowState
from zmqcluster.otp.durable.rows.stored_format import DROPPED, ROWS, decode_value, encode_value
from zmqcluster.otp.durable.write_set import WriteSet
from zmqcluster.stores.row_store import Page, RowRange

__all__ = ["PAGE_ROWS", "VALUE_BYTES_MAX", "Collection", "Row"]

VALUE_BYTES_MAX = 1024 * 1024
PAGE_ROWS = 256

T = TypeVar("T")
Row = tuple[bytes, bytes]


class Collection(StoredInRows):
    """Its head (stored_format.py) is in the extra fields of the state, and is saved and rolled back there."""

    __slots__ = ("_name", "_state")

    _TYPE: ClassVar[str]
    _name: str
    _state: RowState

    def __init__(self, *_: NoReturn) -> None:
        cls = type(self).__name__
        raise UsageError(
            f"a {cls} is not created or assigned: annotate an attribute of a durable server, as in "
            f"`items: zc.{cls}[...]`, without a default. It begins empty; "
            "in code_change, its take_old_value() returns the list or dict that was saved under its name"
        )

    @classmethod
    def _of(cls, state: RowState, name: str) -> Self:
        made = object.__new__(cls)
        made._state, made._name = state, name
        if state.rows is None or state.rows.reads is None:
            reads_of(state)
        return made

    @classmethod
    def _create(cls, extra_fields: dict[str, Any], name: str) -> None:
        """Add an empty one to a state."""
        collection = f"{name}#{extra_fields[DROPPED]}" if DROPPED in extra_fields else name
        extra_fields.setdefault(ROWS, {})[name] = [cls._TYPE, collection, 0, 0]

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._place}>"

    def __reduce__(self) -> NoReturn:
        raise UsageError(f"{self!r} cannot be copied: its rows are in the store. Copy what you read from it")

    def _take_old_value(self, empty: object) -> Any:
        server = current_scheduler().server_of(self._state.pid)
        old = vars(server).get(self._name, empty)
        if type(old) is Undecoded and old.error is not None:
            raise DecodeError(old.error.offset, f"{old.error.problem}, in {self._place}, whose state stays as it is")
        vars(server).pop(self._name, None)
        return old

    @property
    def _place(self) -> str:
        return f"{self._state.fields.cls.__qualname__}.{self._name}"

    @property
    def _head(self) -> list[Any]:
        try:
            head: list[Any] = self._state.extra_fields[ROWS][self._name]
        except KeyError:
            raise UsageError(f"{self!r} was dropped or renamed by code_change") from None
        return head

    def _refuse(self, what: str, instead: str) -> NoReturn:
        raise UsageError(f"{what} does not work on {self!r}: {instead}".replace("self.…", f"self.{self._name}"))

    # --- writes

    def _encoded(self, value: object) -> bytes:
        try:
            encoded = encode_value(value)
        except EncodeError as error:
            raise StateNotEncodable(error.path.replace("message", f"{self._place}[…]", 1), error.problem) from None
        if len(encoded) > VALUE_BYTES_MAX:
            problem = f"it has {len(encoded)} bytes, and the limit is {VALUE_BYTES_MAX}; split it, or keep it in a file"
            raise StateNotEncodable(f"{self._place}[…]", problem)
        return encoded

    def _writes(self, size_bytes: int = 0) -> WriteSet:
        state = self._state
        if not state.is_running_now():
            self._check_other_task()
        writes: WriteSet = state.rows.reserve(size_bytes, "a write to", self._name)
        return writes

    def _check_other_task(self) -> None:
        """A task's write is saved as its change of an attribute is: with the handler, or else by the idle round."""
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            raise UsageError(f"{self!r} is written by a thread: return the value to the handler instead") from None
        if self._state.has_crashed or not current_scheduler().is_alive(self._state.pid):
            raise UsageError(f"{self!r} is written by a task after its server has exited: send the server a message")

    def _put(self, collection: str, key: bytes, value: object, encoded: bytes | None) -> None:
        self._writes(len(key) + len(encoded or b"")).put(collection, key, encoded)
        reads = self._state.rows.reads
        if reads.values:
            reads.on_written((collection, key), value)

    # --- reads

    def _read(self, read: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        if self._state.is_running_now():
            self._state.rows.reads.expect_await(read)
        return read

    def _decoded(self, collection: str, key: bytes, encoded: bytes, *, is_watched: bool = True) -> Any:
        try:
            value = decode_value(encoded)
        except DecodeError as error:
            place = f"a row of {self._place} of {self._state.store_key.name!r}"
            raise DecodeError(error.offset, f"{error.problem}, in {place}, which stays as it is") from None
        if is_watched and self._state.is_running_now():
            self._state.rows.reads.on_read(self, (collection, key), value)
        return value

    def _own_writes(self, collection: str, start: bytes, end: bytes) -> dict[bytes, bytes | None]:
        writes = self._state.rows.unsettled
        if writes is None:
            return {}
        return {key: value for (of, key), value in writes.written.items() if of == collection and start <= key < end}

    def _range(self, collection: str, start: bytes, end: bytes, count_max: int = 1) -> RowRange:
        return RowRange(self._state.store_key, self._state.rows.life, collection, start, end, count_max)

    async def _stored(self, wanted: RowRange) -> Page[Row]:
        """Return the first rows of a range as they are without the running handler's writes."""
        state = self._state
        if LIFE not in state.extra_fields or wanted.start >= wanted.end:
            return Page([], False)
        page: Page[Row] = await state.rows.query(state.writer.store.read_rows, wanted)
        await self._check_revision()
        return page

    async def _check_revision(self) -> None:
        state = self._state
        if not await state.is_current():
            reason = Superseded(*state.store_key)
            raise ProcessExit(reason) if state.is_running_now() else ServerExited(state.pid, reason)

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __await__(self):
            self._refuse("await", "await one of its methods, or use `async for`")
