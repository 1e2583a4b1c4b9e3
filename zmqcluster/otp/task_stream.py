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
import os
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Literal, NamedTuple, Self, TypedDict, Unpack, get_args, overload

from zmqcluster.core import Call, Down, Exit, MessageAbout, NoReply, Scheduler, Stop, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    ConfigError,
    NoProcessError,
    NotInProcess,
    ServerExited,
    UsageError,
)
from zmqcluster.exits import Kill, Normal, TimedOut
from zmqcluster.ids import Pid, Ref
from zmqcluster.native.plain_function import qualified_name
from zmqcluster.otp.gen_server import GenServer, stop
from zmqcluster.otp.task import DEFAULT_TIMEOUT_S, Exited, Finished, Outcome, Task, TaskResult, check_function
from zmqcluster.runtime.process import (
    cancel_timer,
    exit,
    is_duration,
    monitor,
    process_info,
    receive,
    send_after,
    trap_exits,
    unlink,
)

type Source[Item] = Iterable[Item] | AsyncIterable[Item]

CORES_COUNT = os.cpu_count() or 1  # read once: on Linux it costs a file read, which takes as long as a task
BUFFERED_MAX = 1_000  # finished outcomes that may wait behind a slow item

OnTimeout = Literal["exit", "kill_task"]
Starter = Callable[[Any], Awaitable[Task[Any]]]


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


# --- the server that owns the tasks, and buffers their outcomes


@dataclass(frozen=True, slots=True)
class CheckedOptions:
    """``StreamOptions`` with their defaults, checked."""

    max_concurrency: int | None = None
    timeout_s: float | None = DEFAULT_TIMEOUT_S
    on_timeout: OnTimeout = "exit"
    ordered: bool = True
    zip_input_on_exit: bool = False

    def __post_init__(self) -> None:
        if self.max_concurrency is not None and (type(self.max_concurrency) is not int or self.max_concurrency < 1):
            raise ConfigError(f"max_concurrency is an int of at least 1, not {self.max_concurrency!r}")
        if self.timeout_s is not None and not is_duration(self.timeout_s):
            raise ConfigError(f"timeout_s is None or a number of seconds of at least 0, not {self.timeout_s!r}")
        if self.on_timeout not in get_args(OnTimeout):
            raise ConfigError(f"on_timeout is one of {get_args(OnTimeout)}, not {self.on_timeout!r}")

    @property
    def concurrency(self) -> int:
        return self.max_concurrency or CORES_COUNT


class RunningTask(NamedTuple):
    """A task of a stream, and the timer of its timeout."""

    position: int
    task: Task[Any]
    timer: Ref | None
    item: Any


class StreamServer(GenServer):
    """Owner of the tasks of one stream. Its parent is the consumer."""

    def init(self, starter: Starter, options: CheckedOptions, label: str, consumer_traps: bool) -> None:
        trap_exits(True)
        self._starter = starter
        self._options = options
        self._label = label
        self._consumer_traps = consumer_traps
        self._running: dict[Ref, RunningTask] = {}
        self._outcomes: dict[int, Outcome[Any]] = {}
        self._order: deque[int] = deque()  # positions in the order of delivery; unordered: only of ended tasks
        self._item_count = 0
        self._failure: ClusterError | None = None
        self._request: Call | None = None
        self._has_items = False
        self._sent_count = 0
        self._last_sent: Outcome[Any] | None = None  # kept until the next request, in case the consumer missed it

    async def handle_cast(self, request: Any) -> None:
        """Start the task of an item."""
        position, self._item_count = self._item_count, self._item_count + 1
        if self._options.ordered:
            self._order.append(position)
        try:
            task = await self._starter(request)
        except ClusterError as failure:
            self._failure = failure
            return self._reply_if_ready()
        timer = None
        if self._options.timeout_s is not None:
            timer = send_after(self._options.timeout_s, current_pid(), ("timeout", task.ref))
        self._running[task.ref] = RunningTask(position, task, timer, request)
        return None

    def handle_call(self, request: Any, caller: Call) -> Outcome[Any] | NoReply:
        """Request for the next outcome: how many have been received, and whether the source may have another item.

        An outcome is sent again if the consumer was cancelled, for example by a timeout, while it was in transit.
        """
        received_count, has_items = request
        if received_count < self._sent_count and self._last_sent is not None:
            return self._last_sent
        self._last_sent = None
        self._request, self._has_items = caller, has_items
        self._reply_if_ready()
        return NoReply()

    def handle_info(self, message: Any) -> Stop | None:
        match message:
            case TaskResult(ref, value):
                self._finish(ref, Finished(value))
            case Down(ref, _, reason):
                self._finish(ref, Exited(reason))
            case ("timeout", Ref() as ref):
                self._time_out(ref)
            case Exit(_, reason) if not self._consumer_traps and reason != Normal():
                return Stop(reason)
        return None

    def _time_out(self, ref: Ref) -> None:
        if ref in self._running:
            task = self._running[ref].task
            unlink(task.pid)
            exit(task.pid, Kill())
            if self._options.on_timeout == "exit":
                self._failure = CallTimeout(self._label, self._options.timeout_s)
            self._finish(ref, Exited(TimedOut()))

    def _finish(self, ref: Ref, outcome: Outcome[Any]) -> None:
        if ref not in self._running:
            return
        position, task, timer, item = self._running.pop(ref)
        task._ignore_messages()
        if timer is not None:
            cancel_timer(timer)
        if not self._options.ordered:
            self._order.append(position)
        if self._options.zip_input_on_exit and isinstance(outcome, Exited):
            outcome = Exited((item, outcome.reason))
        self._outcomes[position] = outcome
        self._reply_if_ready()

    def _reply_if_ready(self) -> None:
        """Reply to the consumer if it waits and the next outcome is ready, or if it can send another item."""
        if self._request is None or self._request.done():
            return
        if self._failure is not None:
            self._request.fail(self._failure)
        elif self._order and self._order[0] in self._outcomes:
            self._last_sent = self._outcomes.pop(self._order.popleft())
            self._sent_count += 1
            self._request.reply(self._last_sent)
        elif self._has_items and len(self._running) < self._options.concurrency and len(self._outcomes) < BUFFERED_MAX:
            self._request.reply(None)

    async def terminate(self, reason: Any) -> None:
        """Kill the running tasks and wait until each has ended."""
        tasks = [running.task for running in self._running.values()]
        for task in tasks:
            exit(task.pid, Kill())
        for task in tasks:
            await task.shutdown(timeout_s=0)
