"""Task stream: applies a function to many items in parallel tasks, and yields the outcomes in the order of the items.

    consumer ── item ──> stream server ── spawn ──> task: function(item)
             ── next ──>      │        <── TaskResult, Down ──┘
             <── outcome ─────┘

Back pressure: an item is taken from the source only when the consumer asks for an outcome and fewer than
``max_concurrency`` tasks run, so a slow consumer slows the source. A slow item does not: while the consumer waits for
it, the tasks of later items run, and up to ``BUFFERED_MAX`` of their outcomes are buffered.
The tasks belong to a server of the stream, which is linked to the consumer, so their messages never reach the
consumer's mailbox, and they are killed when the consumer leaves the stream or exits.
Source: Task.async_stream, whose buffer behind a slow item has no limit.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from types import TracebackType
from typing import Any, Self, TypedDict, Unpack, overload

from zmqcluster.core import Down, MessageAbout, Scheduler, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import (
    ConfigError,
    NoProcessError,
    NotInProcess,
    ServerExited,
    UsageError,
)
from zmqcluster.exits import Normal
from zmqcluster.ids import Pid
from zmqcluster.native.plain_function import qualified_name
from zmqcluster.otp.gen_server import stop
from zmqcluster.otp.task import Outcome, Task, check_function
from zmqcluster.otp.task_stream_server import CheckedOptions, OnTimeout, Starter, StreamServer
from zmqcluster.runtime.process import (
    monitor,
    process_info,
    receive,
    unlink,
)

type Source[Item] = Iterable[Item] | AsyncIterable[Item]


class StreamOptions(TypedDict, total=False):
    """The options of ``stream_tasks``."""

    max_concurrency: int | None
    timeout_s: float | None
    on_timeout: OnTimeout
    ordered: bool
    zip_input_on_exit: bool


@overload
def stream_tasks[Item, T](
    function: Callable[[Item], Coroutine[Any, Any, T]],
    items: Source[Item],
    starter: Starter | None = ...,
    **options: Unpack[StreamOptions],
) -> TaskStream[T]: ...
@overload
def stream_tasks[Item, T](
    function: Callable[[Item], T],
    items: Source[Item],
    starter: Starter | None = ...,
    **options: Unpack[StreamOptions],
) -> TaskStream[T]: ...
def stream_tasks(
    function: Any, items: Any, starter: Starter | None = None, **options: Unpack[StreamOptions]
) -> TaskStream[Any]:
    """Run a function for each item in concurrent tasks, and iterate over the outcomes.

    Example::

        async for outcome in zc.stream_tasks(fetch, urls, max_concurrency=8):
            print(outcome)

    Args:
        function: A plain or async function, which is called with one item.
        items: An iterable or async iterable. Items are taken one by one, as the consumer asks for outcomes. While the
            stream awaits the next item of an async source, it yields no outcome.
        starter: An async function that starts the task for an item. By default each task is linked, so its crash stops
            the consumer unless the consumer traps exits.
        **options: ``max_concurrency`` is the maximum number of running tasks, by default the number of cores.
            ``timeout_s`` is the time limit for each task, by default 5 seconds. At that limit, ``on_timeout="exit"``,
            the default, raises ``CallTimeout`` in the consumer, and ``"kill_task"`` kills only that task, whose outcome
            is ``Exited(TimedOut())``. ``ordered=False`` yields outcomes in the order of completion instead of the order
            of the items. ``zip_input_on_exit=True`` yields ``Exited((item, reason))`` instead of ``Exited(reason)``.
    Returns:
        An async iterator that yields ``Finished(value)`` or ``Exited(reason)`` for each item.

    Source: Task.async_stream/3.
    """
    check_function(function)
    if not isinstance(items, Iterable | AsyncIterable):
        raise ConfigError(f"a stream takes its items from an iterable, not from {items!r}")

    async def start(item: Any) -> Task[Any]:
        return Task.spawn(function, item)

    return TaskStream(starter or start, items, CheckedOptions(**options), qualified_name(function))


class TaskStream[T]:
    """Async iterator over the outcomes. It can be left with ``break``; ``async with`` waits for the tasks to end."""

    def __init__(self, starter: Starter, items: Any, options: CheckedOptions, label: str) -> None:
        self._starter = starter
        self._items: Iterator[Any] | AsyncIterator[Any] | None = (
            aiter(items) if isinstance(items, AsyncIterable) else iter(items)
        )
        self._options = options
        self._label = label
        self._server: Pid | None = None
        self._owner: Pid | None = None
        self._scheduler: Scheduler | None = None
        self._pending_count = 0
        self._received_count = 0
        self._closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Outcome[T]:
        if self._closed:
            raise StopAsyncIteration
        server = self._server or await self._start_server()
        if self._owner != current_pid():
            raise UsageError(f"this stream of {self._label} is consumed by {self._owner!r}")
        try:
            outcome = await self._next(server)
        except Exception:
            await self.aclose()
            raise
        self._pending_count -= 1
        return outcome

    async def aclose(self) -> None:
        """Kill the tasks that still run, and wait until they have ended."""
        self._closed = True
        server, self._server = self._server, None
        if server is not None:
            unlink(server)
            with suppress(NoProcessError, ServerExited):  # the crash of a linked task has ended it already
                await stop(server)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    def __del__(self) -> None:
        """Stop the server, which kills the tasks, when the consumer has left the loop with ``break``."""
        if self._server is not None and self._owner is not None and self._scheduler is not None:
            with suppress(NotInProcess):
                if current_pid() == self._owner:
                    unlink(self._server)
            scheduler, owner, server = self._scheduler, self._owner, self._server
            if scheduler.loop.is_running() and asyncio._get_running_loop() is not scheduler.loop:  # another thread
                with suppress(RuntimeError):  # the loop has just been closed
                    scheduler.loop.call_soon_threadsafe(lambda: scheduler.exit(owner, server, Normal()))
            else:
                scheduler.exit(owner, server, Normal())

    async def _start_server(self) -> Pid:
        self._scheduler, self._owner = current_scheduler(), current_pid()
        is_trapping = bool((process_info(self._owner) or {}).get("trap_exits"))
        server = await StreamServer.start_link(self._starter, self._options, self._label, is_trapping)
        self._server = server.pid
        return server.pid

    async def _next(self, server: Pid) -> Outcome[T]:
        while True:
            if not isinstance(self._items, AsyncIterator):  # an async source may take long: finished outcomes go first
                await self._send_items(server)
            if not self._pending_count and self._items is None:
                raise StopAsyncIteration
            outcome = await self._request_outcome(server)
            if outcome is not None:
                return outcome
            await self._send_item(server)

    async def _request_outcome(self, server: Pid) -> Outcome[T] | None:
        """The next outcome; None if it is not ready and the server can start the task of another item."""
        try:
            request = (self._received_count, self._items is not None)
            outcome: Outcome[T] | None = await current_scheduler().call(server, request, None)
        except NoProcessError as missing:
            if missing.dest != server:  # it is the supervisor of the tasks that is missing
                raise
            # The crash of a linked task ends the server, whose exit signal will end this process too.
            ref = monitor(server)
            down: Down = await receive(MessageAbout(Down, (ref,)))
            raise ServerExited(f"the stream of {self._label}", down.reason) from None
        if outcome is not None:
            self._received_count += 1
        return outcome

    async def _send_items(self, server: Pid) -> None:
        while self._pending_count < self._options.concurrency and self._items is not None:
            await self._send_item(server)

    async def _send_item(self, server: Pid) -> None:
        """Send the next item of the source to the server, if there is one."""
        assert self._items is not None
        try:
            item = await anext(self._items) if isinstance(self._items, AsyncIterator) else next(self._items)
        except (StopIteration, StopAsyncIteration):
            self._items = None
        else:
            self._pending_count += 1
            current_scheduler().cast(server, item)
