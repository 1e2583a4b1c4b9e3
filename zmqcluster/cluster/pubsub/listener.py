"""A subscription for code that is not a process: ``async with pubsub.listen(topic) as messages``.

A process subscribes in its place. The messages wait in that process's mailbox, so the bounds of all subscribers apply,
and losses arrive as ``Lagged``. The reader takes them from there itself, and the process only wakes it: see
native/process/mailbox_reader.pxi.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Any, Self

from zmqcluster.core import Arrival, MailboxReader, at_end, current_scheduler
from zmqcluster.errors import ClusterError, ProcessExit, ServerExited, UsageError
from zmqcluster.exits import Killed, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.process import exit, set_label, spawn
from zmqcluster.runtime.subscribers import gaps_of

LEFT = Shutdown("the listener has left")
NOTHING = object()


class Listener(AsyncIterator[Any]):
    """The messages of a topic or pattern, from the start of ``async with`` until its end. ``listen`` returns it."""

    def __init__(self, topic: str, subscribe: Callable[[], Awaitable[None]]) -> None:
        self._topic = topic
        self._subscribe = subscribe
        self._pid: Pid | None = None
        self._reader = MailboxReader()
        self._has_news = asyncio.Event()
        self._last_messages: deque[Any] = deque()  # that were not read when the PubSub stopped
        self._error: Exception | None = None
        self._has_left = False
        self._is_in_turn = False  # other tasks have not run since ``_begin_turn``

    @property
    def pid(self) -> Pid:
        """The subscribed process, which exits with the block: for ``Presence.track`` and ``broadcast_from``."""
        if self._pid is None:
            raise self._not_entered()
        return self._pid

    async def __aenter__(self) -> Self:
        if self._pid is not None:
            raise UsageError("a listener is used once: call listen() again")
        self._pid = spawn(self._wake_reader)
        at_end(self._pid, Listener, self._on_exit)
        try:
            await self._has_news.wait()
            if self._error is not None:
                raise self._error
        except BaseException:
            await self.__aexit__()
            raise
        # Earlier messages are skipped, so that what the block reads first, such as Presence.list, overlaps with none.
        self._reader.open(self._pid)
        gaps_of(current_scheduler()).forget(self._pid)
        self._begin_turn()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._has_left = True
        self._reader.close()
        self._last_messages.clear()
        self._has_news.set()
        exit(self.pid, LEFT)

    async def __anext__(self) -> Any:
        """Return the next message. Raises ServerExited if the PubSub has stopped on this node."""
        while (message := self._reader.take(NOTHING)) is NOTHING:
            if self._last_messages:
                return self._last_messages.popleft()
            await self._wait()
        return message

    async def _wait(self) -> None:
        """Wait for a message. If there is one already, let other tasks run, unless they just have."""
        if self._pid is None:
            raise self._not_entered()
        if self._has_left:
            raise StopAsyncIteration
        if self._error is not None:
            raise self._error
        if self._reader.has_messages:
            # The reader's time also passes while the task awaits something else. A wait for that reason alone would
            # be cancelled by `asyncio.timeout(0)`, and a task that polls would never get the message.
            if self._is_in_turn:
                await asyncio.sleep(0)
            self._begin_turn()
        else:
            self._has_news.clear()
            await self._has_news.wait()  # no turn begins here: that would cost a callback for each single message
        self._reader.renew()

    def _begin_turn(self) -> None:
        self._is_in_turn = True
        asyncio.get_running_loop().call_soon(self._end_turn)

    def _end_turn(self) -> None:
        self._is_in_turn = False

    async def _wake_reader(self) -> None:
        """The function of the subscribed process."""
        set_label(f"listener to {self._topic!r}")
        try:
            await self._subscribe()
            while True:
                self._has_news.set()
                await Arrival()
        except ClusterError as error:  # the PubSub does not run here, or the topic cannot be sent
            self._error = error
        except ProcessExit as ended:
            self._last_messages.extend(self._reader.take_all())
            self._error = self._lost(ended.reason)
            raise

    def _on_exit(self, _: Pid) -> None:
        self._reader.close()
        self._error = self._error or self._lost(Killed())
        self._has_news.set()

    def _lost(self, reason: Any) -> ServerExited:
        return ServerExited(f"the subscription to {self._topic!r}", reason)

    def _not_entered(self) -> UsageError:
        return UsageError("write `async with pubsub.listen(topic) as messages:`, and in it `async for … in messages`")

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __await__(self):
            raise self._not_entered()

        __iter__ = __await__
