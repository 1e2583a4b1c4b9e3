"""Reader: the iterator of ``follow``. It holds its cursor and one page, and nothing of it is registered anywhere.

``follow`` yields the committed items of a worker's Log. A *cursor* is the reader's position in it, and a *page* is the
next items. The reader asks for each page from a *feed*, which all readers of that Log on this node share.

The reader is no generator, which ``break`` would leave to a finalizer task, and which a cancelled read would end.
"""

from typing import Any, NoReturn
from zlib import crc32

from zmqcluster.core import is_in_durable
from zmqcluster.durable.rows.collection import RowIteration
from zmqcluster.durable.rows.log import LogMark, Position, parse_position
from zmqcluster.durable.rows.stored_format import decode_value
from zmqcluster.durable.state.saved_state import own_state
from zmqcluster.durable.workers.follow.follower import STOPPED, UNCHECKED, Place, Waiter, follower_of
from zmqcluster.durable.workers.follow.log_pages import CORRUPT, REPLACED, TRIMMED, Cursor, LogPage
from zmqcluster.durable.workers.follow.publisher import names_of_logs
from zmqcluster.errors import ClusterError, ConfigError, DecodeError, LogReplaced, LogTrimmed, NoMember, UsageError
from zmqcluster.otp.streams.resumable import ON_FOLLOW


def log_properties(server: type[Any]) -> dict[str, property]:
    """Return a property for each Log of a class, for its ``WorkerHandle``."""

    def log_of(attribute: str) -> property:
        return property(lambda handle: WorkerLog(server._durable.kind, handle._key, attribute))

    return {attribute: log_of(attribute) for attribute in names_of_logs(server)}


class WorkerLog:
    """A Log on a handle of ``Workers``. Type checkers see a ``Log``, where ``follow`` is described."""

    __slots__ = ("_address", "_kind", "_title")

    def __init__(self, kind: str, name: str, attribute: str) -> None:
        self._kind = kind
        self._address = (name, attribute)
        self._title = f"{kind}[{name!r}].{attribute}"

    def follow(self, after: int | str | None = None) -> LogReader:
        number, mark = parse_position(after)
        cursor = Cursor(None if number is None else number + 1, *(mark or ()))
        return LogReader(self, cursor, None if number is None else str(after))

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"outside of its worker, a Log has only follow(): use {name} in a handler, and call that")

    def __aiter__(self) -> NoReturn:
        raise UsageError(f"write `async for position, item in workers[key].{self._address[1]}.follow()`")

    def __repr__(self) -> str:
        return f"<Log {self._title}>"


class LogReader(RowIteration[tuple[Position, Any]]):
    """After a timeout, a cancellation or an error, the next read continues at the same item."""

    def __init__(self, log: WorkerLog, cursor: Cursor, after: str | None) -> None:
        self._kind = log._kind
        self._address = log._address
        self._log = log._title
        self._after = after  # None: wherever the log starts, which its first item shows
        self._page = LogPage(cursor, [])
        self._taken_count = 0  # of its items
        self._version = UNCHECKED
        self._waiter: Waiter | None = None
        self._is_waiting = False
        self._is_closed = False
        self._has_answer = False

    async def __anext__(self) -> tuple[Position, Any]:
        if self._is_waiting:
            raise UsageError(f"{self!r} is being read by another task: call follow() for each reader")
        while not self._is_closed and self._taken_count == len(self._page.values):
            await self._turn_page()
        if self._is_closed:
            raise StopAsyncIteration
        first, life, era, _, _ = self._page.cursor
        assert first is not None and life is not None and era is not None
        number = first + self._taken_count
        value = self._page.values[self._taken_count]
        try:
            item = decode_value(value)
        except DecodeError as error:
            raise DecodeError(error.offset, f"{error.problem}, in the item {number} of {self._log}") from None
        self._taken_count += 1
        if self._after is None:
            self._after = str(number - 1)
        return Position._of(number, LogMark(life, era, crc32(value))), item

    async def aclose(self) -> None:
        """End the iteration, also for a task that waits in it. A reader that is just dropped needs no closing."""
        self._is_closed = True
        if self._waiter is not None:
            self._waiter.finish(None)

    def has_reached_store(self) -> bool:
        """Return whether the first read has an answer, if only that the log is idle. Safe in any thread."""
        return self.is_at_end() or self._has_answer

    def is_at_end(self) -> bool:
        """Return whether the reader has asked for an item that the log does not have yet. Safe in any thread."""
        waiter = self._waiter  # read once, because the loop may replace it
        return waiter is not None and waiter.is_at_end

    def started_after(self) -> str | None:
        """Return the ``after`` of a reader that starts where this one did, or None while that is unknown.

        Safe in any thread.
        """
        waiter = self._waiter  # first: a waiter that comes after an item does not show where the reader started
        if self._after is None and waiter is not None and waiter.is_at_end:
            return str(waiter.end - 1)
        return self._after

    async def _turn_page(self) -> None:
        if is_in_durable() and own_state("follow()").store_key == (self._kind, self._address[0]):
            raise UsageError(
                f"a handler cannot follow its own {self._log}, which gets no item while it waits: read "
                f"self.{self._address[1]}, or follow it in a job or in the caller"
            )
        on_follow = None if self._has_answer else ON_FOLLOW.get(None)
        if on_follow:
            on_follow(self)
        if self._page.values:
            self._page = LogPage(self._page.cursor.after(self._page.values), [])
            self._taken_count = 0
        if self._waiter is None:
            feed = follower_of(self._kind).feed(self._address)
            self._waiter = feed.ask(Place(self._page.cursor, self._version))
        waiter = self._waiter
        if not waiter.is_done:
            self._is_waiting = True
            try:
                await waiter.begin_wait()
            finally:
                waiter.end_wait()
                self._is_waiting = False
        self._has_answer |= waiter.is_at_end or waiter.page is not None
        self._waiter = None
        self._version = waiter.version
        if waiter.page is not None and waiter.page.problem:
            self._version = UNCHECKED
            raise self._error(waiter.page)
        self._page = waiter.page or self._page

    def _error(self, page: LogPage) -> ClusterError:
        after = -1 if page.cursor.next is None else page.cursor.next - 1
        if page.problem == TRIMMED:
            return LogTrimmed(self._log, after, page.detail)
        if page.problem == REPLACED:
            return LogReplaced(self._log, after, page.detail)
        if page.problem == CORRUPT:
            return DecodeError(0, f"{page.detail}, in {self._log}")
        return (NoMember if page.problem == STOPPED else ConfigError)(f"{self._log} cannot be read: {page.detail}")

    def __repr__(self) -> str:
        return f"<reader of {self._log}>"
