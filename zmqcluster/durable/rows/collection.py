"""Base classes of Log and Table: the reads of their rows, and the checks of their use in a running server.

A *collection* is a Log or a Table. It is a view: it holds no rows, caches none, and gets them from a *source*. Its
*head*, which is in the server's state, names its rows in the store.

    used in          source                              has own writes    after each read it checks
    its server       ServerRows                          the handler's     the revision
    a stream         see settled_state.py                no                the revision
    ``zc.states``    see saved_rows.py                   no                that the stored state still has the rows

A read asks the store, which has all settled writes by then, and lays the source's own writes over the answer. A *range*
has the keys with ``start <= key < end``. Each page shows the rows as they are when it is read, so a scan is no
snapshot.

*Garbage* is a range of keys that the server no longer uses, after a large trim or when a Table is dropped. It is
deleted in steps, each in a commit of its own:

    the state lists a range as garbage ──commit──> ask where its first rows end ──> delete up to there ──commit──> ...

The state lists the ranges that are left, in its entry GARBAGE, so a later instance continues. A step begins after a
commit, or when the node makes its periodic round over idle servers. A step deletes only between two handlers, because
it queues the server's state for a commit, and a running handler may have half changed that.

    RowReader             range queries and paging, also for the internal rows of other features
    RowSource             a reader that knows heads, and whether its rows still belong to its state
    Collection            the base class of Log and Table
    ServerRows            the source of a running server
    CollectionAttribute   the descriptor that gives a server its Log or Table
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from inspect import CORO_CREATED, getcoroutinestate
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, NoReturn, Self

from zmqcluster.core import current_scheduler
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.rows.stored_format import (
    DROPPED,
    GARBAGE,
    ROWS,
    START,
    CollectionHead,
    decode_value,
    encode_value,
)
from zmqcluster.durable.state.saved_state import SavedState, own_server
from zmqcluster.errors import (
    ClusterError,
    DecodeError,
    EncodeError,
    ProcessExit,
    Refusal,
    ServerExited,
    StateNotEncodable,
    UsageError,
)
from zmqcluster.exits import Superseded
from zmqcluster.native.codec import encode_stored
from zmqcluster.native.notes import Undecoded
from zmqcluster.stores.row_store import Page, RowRange, RowStore
from zmqcluster.stores.store import Key

_new = object.__new__

PAGE_ROWS = 256  # a page of a Log or a Table, whose reader may want only the first ones
SCAN_ROWS = 1_000

Row = tuple[bytes, bytes]
Request = Callable[[list[RowRange]], Awaitable[list[Any]]]

VALUE_BYTES_MAX = 1024 * 1024

RowId = tuple[str, bytes]  # collection and key

WATCHED_MAX = 1_000  # the latest reads and values of a handler
WATCHED_BYTES_MAX = 4 * 1024 * 1024
IMMUTABLE = frozenset((type(None), bool, int, float, str, bytes))

DELETED_ROWS_MAX = 1_000  # in one step of the garbage collection


def key_after(key: bytes) -> bytes:
    """Return the lowest key above ``key``."""
    return key + b"\0"


def unread_range(page: Page[Row], start: bytes, end: bytes, is_reversed: bool = False) -> tuple[bytes, bytes]:
    """Return what is left of a range after its first page."""
    if not page.may_have_more:
        return end, end
    last_key = page.items[-1][0]
    return (start, last_key) if is_reversed else (key_after(last_key), end)


async def _ask_directly(request: Request, wanted: RowRange) -> Any:
    return (await request([wanted]))[0]


class RowReader:
    """Reads the rows of one life of the server ``key``.

    Args:
        ask: sends a query. By default it goes straight to the store, and raises OSError in an outage. With
            ``writer.queries.ask`` it joins the node's next batch at once, sees all settled writes, and waits instead.
    """

    __slots__ = ("_ask", "key", "life", "store")

    def __init__(
        self, store: RowStore, key: Key, life: int, ask: Callable[[Request, RowRange], Awaitable[Any]] = _ask_directly
    ) -> None:
        self.store = store
        self.key = key
        self.life = life
        self._ask = ask

    def page(
        self, collection: str, start: bytes, end: bytes, count_max: int, is_reversed: bool = False
    ) -> Awaitable[Page[Row]]:
        """Return the first rows of a range."""
        wanted = RowRange(self.key, self.life, collection, start, end, count_max, is_reversed)
        return self._ask(self.store.read_rows, wanted)

    def count(self, collection: str, start: bytes, end: bytes) -> Awaitable[int]:
        """Return the number of rows in a range."""
        return self._ask(self.store.count_rows, RowRange(self.key, self.life, collection, start, end))

    async def scan(self, collection: str, *ranges: tuple[bytes, bytes]) -> AsyncGenerator[Row]:
        """Iterate over all rows of each range in turn. Their first pages are asked for together."""
        pages = await asyncio.gather(*[self.page(collection, start, end, SCAN_ROWS) for start, end in ranges])
        for (start, end), first_page in zip(ranges, pages, strict=True):
            page = first_page
            while True:
                for row in page.items:
                    yield row
                if not page.may_have_more:
                    break
                page = await self.page(collection, *unread_range(page, start, end), SCAN_ROWS)


class KeyType(NamedTuple):
    """What the annotation of a Table says about its keys."""

    outer: type[Any] | None = None  # the class that each prefix and bound must have, even in an empty table
    is_mixed: bool = False  # it allows several types at one place, as a union or Any does


class RowSource(RowReader, ABC):
    """The rows that belong to one state. ``name`` is always the name of the attribute of a Log or a Table."""

    __slots__ = ()

    @abstractmethod
    def head(self, name: str) -> list[Any]:
        """Return the fields of the ``CollectionHead``."""

    @abstractmethod
    def place(self, name: str) -> str:
        """Return what errors call the collection."""

    @abstractmethod
    def has_rows(self) -> bool:
        """Whether this life of the server has written any rows. If not, the store is not asked."""

    @abstractmethod
    async def confirm(self, name: str) -> None:
        """Raise unless the rows just read belong to the state, so that removed rows do not look like the end."""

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

    def expect_await[T](self, read: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        """Return ``read``, which the program must await."""
        return read

    def on_read(self, collection: Collection, row: RowId, value: object) -> None:
        """The program gets ``value``, and must not change it without writing it back."""


class Collection:
    """Base class of Log and Table. The head is in the extra fields of the state, and is saved and rolled back there."""

    __slots__ = ("_name", "_source")

    _TYPE: ClassVar[str]
    _INSTEAD: ClassVar[str]  # what to do in place of an assignment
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
        """Return a view of the attribute ``name``. The constructor only tells programs not to call it."""
        made = object.__new__(cls)
        made._source = source
        made._name = name
        return made

    @classmethod
    def _create(cls, extra_fields: dict[str, Any], name: str) -> None:
        """Add the head of an empty collection to a state."""
        collection = f"{name}#{extra_fields[DROPPED]}" if DROPPED in extra_fields else name
        extra_fields.setdefault(ROWS, {})[name] = [cls._TYPE, collection, 0, 0]

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._place}>"

    def __reduce__(self) -> NoReturn:
        raise UsageError(f"{self!r} cannot be copied: its rows are in the store. Copy what you read from it")

    def _take_old_value(self, empty: object) -> Any:
        """Remove and return the plain value that an older version of the class has saved under this name."""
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
            encoded = encode_stored(value)[0]
        except EncodeError as error:
            raise StateNotEncodable(error.path.replace("message", f"{self._place}[…]", 1), error.problem) from None
        if len(encoded) > VALUE_BYTES_MAX:
            problem = f"it has {len(encoded)} bytes, and the limit is {VALUE_BYTES_MAX}; split it, or keep it in a file"
            raise StateNotEncodable(f"{self._place}[…]", problem)
        return encoded

    def _put(self, collection: str, key: bytes, value: object, encoded: bytes | None) -> None:
        """Write one row in the running handler. ``encoded`` is None for a deletion."""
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


class RowIteration[T](AsyncIterator[T]):
    """Base class of the iterators. They are no generators, because ``break`` leaves those to a finalizer task."""

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __iter__(self):
            raise UsageError("rows are read from the store, page by page: write `async for`, or `[x async for x in …]`")

        __await__ = __bool__ = __iter__


class ReadValue(NamedTuple):
    """A value that the handler has got, and its bytes at that time."""

    collection: Collection  # for the error
    row: RowId
    value: object
    encoded: bytes


class ServerRows(RowSource):
    """The source of a running server. If the revision still holds after a read, no other instance has written rows.

    It also checks each handler at its end, for two mistakes that Python lets pass: a read that was not awaited, and a
    change to a value that was read but not written back. The core calls ``check`` before it settles the handler's
    change, so nothing of a faulty handler is saved.

    Attributes:
        values: the mutable values that the running handler has read.
    """

    __slots__ = ("_of_rows", "_pending", "_reads", "_size_bytes", "_state", "after_handler", "values")

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._pending = state.pending_rows()
        super().__init__(state.writer.row_store, state.store_key, self._pending.life, state.writer.queries.ask)
        self._reads: list[Coroutine[Any, Any, Any]] = []
        self.values: dict[int, ReadValue] = {}  # by the id of the value
        self._of_rows: dict[RowId, list[int]] = {}
        self._size_bytes = 0
        self.after_handler: Callable[[], None] | None = None  # called once, if the checks pass

    def call_after_handler(self, function: Callable[[], None]) -> None:
        """Call ``function`` once, when the running handler has passed its checks. It replaces an earlier one."""
        self.after_handler = function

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
        """Return the state, if the caller is a handler or a task of a server that still runs.

        A task's write is saved as its change of an attribute is: with the next handler, or else by the idle round.
        """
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

    def expect_await[T](self, read: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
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
            return  # the value can be read, but this release of its class could not write it back
        self.values[id(value)] = ReadValue(collection, row, value, encoded)
        self._of_rows.setdefault(row, []).append(id(value))
        self._size_bytes += len(encoded)
        while len(self.values) > WATCHED_MAX or self._size_bytes > WATCHED_BYTES_MAX:
            self._unwatch(next(iter(self.values)))

    def on_written(self, row: RowId, value: object) -> None:
        """Stop watching a value that is written back, and the values that were read from a row that is replaced."""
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
            after_handler = self.after_handler
            self.after_handler = None
            after_handler()

    def discard_reads(self) -> None:
        self._reads = []
        self.values = {}
        self._of_rows = {}
        self._size_bytes = 0

    def _check_reads(self, result: object) -> None:
        reads = self._reads
        values = self.values
        self.discard_reads()
        forgotten = [read for read in reads if getcoroutinestate(read) == CORO_CREATED]
        if forgotten:
            for read in forgotten:
                read.close()
            name = getattr(forgotten[0], "__qualname__", "").replace("._", ".")
            raise UsageError(f"{name}() reads from the store, and was not awaited: write `await`, in an `async def`")
        if isinstance(result, Refusal):
            return
        for collection, _, value, encoded in values.values():
            if _differs(value, encoded):
                raise UsageError(
                    f"a {type(value).__qualname__} that was read from {collection!r} was changed, which does not "
                    "change what is saved: write it back, as in `self.table[key] = value`, or change a copy of it"
                )


class CollectionAttribute:
    """Gives each server a view of its own rows, and refuses an assignment, which would save nothing."""

    __slots__ = ("cls", "key_type", "name")

    def __init__(self, cls: type[Collection], name: str, key_type: KeyType) -> None:
        self.cls = cls
        self.name = name
        self.key_type = key_type

    def __get__(self, server: Any, owner: type[Any] | None = None) -> Any:
        if server is None:
            return self
        if server._durable is None:
            self._refuse_plain(server)
        rows = server._saved.rows
        view = _new(self.cls)  # as ``Collection._of``, whose call would take as long as the rest
        view._source = (rows and rows.reads) or rows_of(server._saved)
        view._name = self.name
        return view

    def __set__(self, server: Any, value: object) -> None:
        if server._durable is None:
            self._refuse_plain(server)
        if not (type(value) is self.cls and self._rename(server, value._name)):
            raise UsageError(
                f"{type(server).__qualname__}.{self.name} is a {self.cls.__name__}, which is never assigned: it "
                f"begins empty, {self.cls._INSTEAD}"
            )

    def __delete__(self, server: Any) -> None:
        raise UsageError(f"to drop {type(server).__qualname__}.{self.name}, also remove its annotation from the class")

    def _rename(self, server: Any, old_name: str) -> bool:
        """Handle ``self.new = self.old`` in ``code_change``, and return whether the assignment is such a renaming.

        It is one if this attribute is new and unused, and the class no longer declares the old one.
        """
        state: SavedState = server._saved
        rows = state.pending_rows()
        if rows.created is None or self.name not in rows.created or old_name in server._durable.collections:
            return False
        heads = state.extra_fields[ROWS]
        unused = heads[self.name]
        writes = rows.unsettled
        if writes is not None and unused[1] in writes.collections():
            return False
        heads[self.name] = heads.pop(old_name)
        rows.created.remove(self.name)
        state.extra_fields[DROPPED] = state.extra_fields.get(DROPPED, 0) + 1  # the old name may be declared again
        return True

    def _refuse_plain(self, server: Any) -> NoReturn:
        name = type(server).__name__
        raise UsageError(
            f"{name}.{self.name} is a {self.cls.__name__}, whose rows are in the store, and {name} is not durable: "
            f'write class {name}(..., durable="..."), or use a list or a dict'
        )


def rows_of(state: SavedState) -> ServerRows:
    """Return the source of a server. From now on each of its handlers is checked."""
    rows = state.pending_rows()
    reads: ServerRows | None = rows.reads
    if reads is None:
        reads = ServerRows(state)
        rows.check_handlers_with(reads)
    return reads


def reader_of(state: SavedState) -> RowReader:
    """Return a reader for the internal rows of a server. Its answers may come from a later instance's rows."""
    return RowReader(state.writer.row_store, state.store_key, state.pending_rows().life, state.writer.queries.ask)


def _differs(value: object, encoded: bytes) -> bool:
    try:
        return encode_value(value) != encoded
    except EncodeError:
        return True


# --- garbage collection


def delete_later(state: SavedState, collection: str, start: bytes, end: bytes) -> None:
    """Make a range garbage, as part of the running handler's change. It follows earlier garbage of its collection."""
    earlier = state.extra_fields.get(GARBAGE, {}).get(collection)
    state.put(GARBAGE, collection, [start if earlier is None else earlier[0], end])
    state.pending_rows().writes().callbacks.append(partial(_collect_soon, state))


def drop(state: SavedState, name: str) -> None:
    """Remove a Log or a Table from the state, and make its rows garbage."""
    head = CollectionHead(*state.extra_fields[ROWS][name][:4])
    delete_later(state, head.collection, *head.key_range)
    state.put(ROWS, name, None)
    state.extra_fields[DROPPED] = state.extra_fields.get(DROPPED, 0) + 1


def _collect_soon(state: SavedState) -> None:
    asyncio.get_running_loop().call_soon(collect_garbage, state)  # when the writer has handled the commit


def collect_garbage(state: SavedState) -> None:
    """Begin a step, if there is garbage: ask the store where its next rows end."""
    rows = state.pending_rows()
    if GARBAGE in state.extra_fields and not rows.is_collecting and _server_of(state) is not None:
        rows.begin_collecting()
        collection, (start, end) = next(iter(state.extra_fields[GARBAGE].items()))
        answer = asyncio.ensure_future(reader_of(state).page(collection, start, end, DELETED_ROWS_MAX))
        answer.add_done_callback(partial(_on_answer, state, collection, start, end))


def _on_answer(state: SavedState, collection: str, start: bytes, end: bytes, answer: asyncio.Future[Page[Row]]) -> None:
    """Delete the rows that the store has returned, now or after the running handler."""
    state.pending_rows().end_collecting()
    if answer.cancelled() or answer.exception() is not None or _server_of(state) is None:
        return  # the writer has logged an error, and the idle round retries
    step = partial(_delete, state, collection, start, unread_range(answer.result(), start, end)[0])
    if current_scheduler().coroutine_at(state.pid) is None:
        step()
    else:
        rows_of(state).call_after_handler(step)


def _delete(state: SavedState, collection: str, start: bytes, end: bytes) -> None:
    """Delete a range, if the garbage of its collection still begins with it."""
    server = _server_of(state)
    garbage_start, garbage_end = state.extra_fields.get(GARBAGE, {}).get(collection, (None, None))
    if server is None or state.is_in_once or start != garbage_start:
        return
    end = min(end, garbage_end)  # a trim that had extended the garbage may be rolled back
    state.put(GARBAGE, collection, [end, garbage_end] if end < garbage_end else None)
    writes = state.pending_rows().writes()
    writes.delete_range(collection, start, end)
    writes.callbacks.append(partial(_collect_soon, state))
    with suppress(ClusterError):  # the state cannot be saved: the server's own settle raises this error too
        state.take_state(server)


def _server_of(state: SavedState) -> Any:
    """Return the server, unless it starts or has crashed."""
    return None if state.has_crashed or not state.has_begun else current_scheduler().server_of(state.pid)
