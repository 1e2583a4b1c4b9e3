"""A subscription for code that is not a process: ``async with pubsub.listen(topic) as messages``.

A process subscribes in its place, and hands on a few messages at a time. The rest wait in that process's mailbox, so
the bounds of all subscribers apply, and losses arrive as ``Lagged``. The reader takes those from the mailbox itself:
handing them on costs iterations of the event loop, in each of which a publisher may send many more.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, Self

from zmqcluster.constants import LONG_TURN_NS_MAX, TURNS_MAX
from zmqcluster.core import UndroppableMessage, at_end, current_scheduler, message_bytes, take_message
from zmqcluster.errors import ProcessExit, ServerExited, UsageError
from zmqcluster.exits import Killed, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.process import exit, receive, set_label, spawn

__all__ = ["Listener"]

TAKEN_BYTES_MAX = 16 * 1024  # taken from the mailbox and not read yet; exceeded by at most one message
READING_S_MAX = TURNS_MAX * LONG_TURN_NS_MAX / 1e9  # without a yield: as long as a process may run
READS_MAX = 32_768  # the same on a virtual clock, which stands still
LEFT = Shutdown("the listener has left")
NOTHING = object()


class Entered(UndroppableMessage):
    """The body of ``async with`` begins here."""


class Listener(AsyncIterator[Any]):
    """The messages of a topic, from the start of ``async with`` until its end. ``PubSub.listen`` returns it."""

    def __init__(self, topic: str, subscribe: Callable[[str], None]) -> None:
        self._topic = topic
        self._subscribe = subscribe
        self._pid: Pid | None = None
        self._messages: deque[Any] = deque()
        self._taken_bytes = 0
        self._has_news = asyncio.Event()
        self._has_room = asyncio.Event()
        self._error: Exception | None = None
        self._is_backlogged = False  # the process has stopped taking messages
        self._has_left = False
        self._reads_left, self._yield_at_s = 0, 0.0

    @property
    def pid(self) -> Pid:
        """The subscribed process, which exits with the block: for ``Presence.track`` and ``broadcast_from``."""
        if self._pid is None:
            raise self._not_entered()
        return self._pid

    async def __aenter__(self) -> Self:
        if self._pid is not None:
            raise UsageError("a listener is used once: call listen() again")
        self._pid = spawn(self._receive)
        at_end(self._pid, Listener, self._on_exit)
        try:
            await self._has_news.wait()
            if self._error is not None:
                raise self._error
        except BaseException:
            await self.__aexit__()
            raise
        # Earlier messages are skipped, so that what the block reads first, such as Presence.list, overlaps with none.
        current_scheduler().deliver_unpaused(self._pid, Entered())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._has_left = True
        self._messages.clear()
        self._has_news.set()
        exit(self.pid, LEFT)

    async def __anext__(self) -> Any:
        """Return the next message. Raises ServerExited if the PubSub has stopped on this node."""
        if self._pid is None:
            raise self._not_entered()
        while not self._messages:
            if self._has_left:
                raise StopAsyncIteration
            if self._error is not None:
                raise self._error
            if self._is_backlogged:
                if self._reads_left <= 0 or asyncio.get_running_loop().time() > self._yield_at_s:
                    await asyncio.sleep(0)
                    self._begin_reading()
                    continue
                if (message := take_message(self._pid, NOTHING)) is not NOTHING:
                    self._reads_left -= 1
                    return message
                self._is_backlogged = False
            self._taken_bytes = 0
            self._has_room.set()
            self._has_news.clear()
            await self._has_news.wait()
        return self._messages.popleft()

    def _begin_reading(self) -> None:
        self._reads_left, self._yield_at_s = READS_MAX, asyncio.get_running_loop().time() + READING_S_MAX

    async def _receive(self) -> None:
        set_label(f"listener to {self._topic!r}")
        try:
            self._subscribe(self._topic)
            self._has_news.set()
            while type(await receive()) is not Entered:
                pass
            while True:
                self._take(await receive())
                while self._taken_bytes >= TAKEN_BYTES_MAX:
                    self._is_backlogged = True
                    self._has_room.clear()
                    await self._has_room.wait()
        except UsageError as error:  # the PubSub does not run here
            self._error = error
        except ProcessExit as ended:
            self._error = self._lost(ended.reason)
            raise

    def _take(self, message: Any) -> None:
        if not self._has_left:
            self._messages.append(message)
            self._taken_bytes += message_bytes(message)
            self._has_news.set()

    def _on_exit(self, _: Pid) -> None:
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
