"""Base classes of Log and Table, which are views: they hold no rows, cache none, and get them from a source.

    used in          source                              has own writes    after each read it checks
    its server       server_rows.py                      the handler's     the revision
    a stream         otp/streams/settled_state.py        no                the revision
    ``zc.states``    otp/durable/saved_rows.py           no                that the stored state still has the rows

A read asks the store, which has all settled writes by then, and lays the source's own writes over the answer.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, Self, TypeVar

from zmqcluster.core import current_scheduler
from zmqcluster.errors import DecodeError, EncodeError, StateNotEncodable, UsageError
from zmqcluster.native.codec import encode_noted
from zmqcluster.native.notes import Undecoded
from zmqcluster.otp.durable.own_state import own_server
from zmqcluster.otp.durable.rows.reader import Row, RowReader
from zmqcluster.otp.durable.rows.stored_format import DROPPED, ROWS, START, decode_value
from zmqcluster.otp.durable.rows.table_bounds import KeyType
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.stores.row_store import Page

__all__ = ["VALUE_BYTES_MAX", "Collection", "Iteration", "RowId", "RowSource"]

VALUE_BYTES_MAX = 1024 * 1024

T = TypeVar("T")
RowId = tuple[str, bytes]  # collection and key


class RowSource(RowReader, ABC):
    """The rows that belong to one state. ``name`` is always that of the attribute of a Log or a Table."""

    __slots__ = ()

    @abstractmethod
    def head(self, name: str) -> list[Any]:
        """Return the fields of its ``Head``."""

    @abstractmethod
    def place(self, name: str) -> str:
        """Return what errors call it."""

    @abstractmethod
    def has_rows(self) -> bool:
        """Whether this life has written any. If not, the store is not asked."""

    @abstractmethod
    async def confirm(self, name: str) -> None:
        """Raise unless the rows that were just read belong to the state: their removal must not look like their end."""

    @abstractmethod
    def writable(self, name: str) -> SavedState:
        """Return the state that takes a write. Raises UsageError if the caller may not write."""

    def trimmed_to(self, name: str) -> int:
        """Return the position before which a Log has no items any more, as of the last ``confirm`` or later."""
        start: int = self.head(name)[START]
        return start

    def own_writes(self) -> Mapping[RowId, bytes | None]:
        """Return the writes that a read sees and the store lacks; None is a deletion."""
        return {}

    def settled_count(self) -> int:
        """Return a number that grows when own writes pass to the store, which may outdate a page."""
        return 0

    def key_type(self, name: str) -> KeyType:
        """Return the type of the keys of a Table, if it is known."""
        return KeyType()

    def expect_await(self, read: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        """Return ``read``, which the program must await."""
        return read

    def on_read(self, collection: Collection, row: RowId, value: object) -> None:
        """The program gets ``value``, and must not change it without writing it back."""


class Collection:
    """Its head (stored_format.py) is in the extra fields of the state, and is saved and rolled back there."""

    __slots__ = ("_name", "_source")

    _TYPE: ClassVar[str]
    _name: str
    _source: RowSource

    def __init__(self, *_: NoReturn) -> None:
        cls = type(self).__name__
        raise UsageError(
            f"a {cls} is not created or assigned: annotate an attribute of a durable server, as in "
            f"`items: zc.{cls}[...]`, without a default. It begins empty; "
            "in code_change, its take_old_value() returns the list or dict that was saved under its name"
        )

    @classmethod
    def _of(cls, source: RowSource, name: str) -> Self:
        made = object.__new__(cls)
        made._source, made._name = source, name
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
        server = current_scheduler().server_of(self._source.writable(self._name).pid)
        server = own_server() if server is None else server
        old = vars(server).get(self._name, empty)
        if type(old) is Undecoded and old.error is not None:
            raise DecodeError(old.error.offset, f"{old.error.problem}, in {self._place}, whose state stays as it is")
        vars(server).pop(self._name, None)
        return old

    @property
    def _place(self) -> str:
        return self._source.place(self._name)

    def _refuse(self, what: str, instead: str) -> NoReturn:
        raise UsageError(f"{what} does not work on {self!r}: {instead}".replace("self.…", f"self.{self._name}"))

    # --- writes

    def _encoded(self, value: object) -> bytes:
        try:
            encoded = encode_noted(value)[0]
        except EncodeError as error:
            raise StateNotEncodable(error.path.replace("message", f"{self._place}[…]", 1), error.problem) from None
        if len(encoded) > VALUE_BYTES_MAX:
            problem = f"it has {len(encoded)} bytes, and the limit is {VALUE_BYTES_MAX}; split it, or keep it in a file"
            raise StateNotEncodable(f"{self._place}[…]", problem)
        return encoded

    def _put(self, collection: str, key: bytes, value: object, encoded: bytes | None) -> None:
        rows = self._source.writable(self._name).rows
        assert rows is not None  # the source has created them
        rows.reserve(len(key) + len(encoded or b""), "a write to", self._name).put(collection, key, encoded)
        if rows.reads.values:
            rows.reads.on_written((collection, key), value)

    # --- reads

    def _decoded(self, collection: str, key: bytes, encoded: bytes, *, is_watched: bool = True) -> Any:
        try:
            value = decode_value(encoded)
        except DecodeError as error:
            place = f"a row of {self._place} of {self._source.key.name!r}"
            raise DecodeError(error.offset, f"{error.problem}, in {place}, which stays as it is") from None
        if is_watched:
            self._source.on_read(self, (collection, key), value)
        return value

    async def _stored(
        self, collection: str, start: bytes, end: bytes, count_max: int, is_reversed: bool = False
    ) -> Page[Row]:
        """Return the first rows of a range as they are without the source's own writes."""
        if not self._source.has_rows():
            return Page([], False)
        page = await self._source.page(collection, start, end, count_max, is_reversed)
        await self._source.confirm(self._name)
        return page

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __await__(self):
            self._refuse("await", "await one of its methods, or use `async for`")


class Iteration(AsyncIterator[T]):
    """Base class of their iterators. These are no generators, which ``break`` leaves to a finalizer task."""

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __iter__(self):
            raise UsageError("rows are read from the store, page by page: write `async for`, or `[x async for x in …]`")

        __await__ = __bool__ = __iter__
