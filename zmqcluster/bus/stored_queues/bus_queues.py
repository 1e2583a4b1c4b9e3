"""``BusQueues``: what one Bus has for stored queues, from its first use of them until its end."""

import asyncio
from asyncio import AbstractEventLoop, Future
from contextlib import suppress
from threading import get_ident

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.portal import Portal
from zmqcluster.bus.stored_queues.appender import Appender
from zmqcluster.bus.stored_queues.node_queues import acquire_queues

SHARED_WAIT_S = 0.25


def queues_of(attachment: BusAttachment) -> BusQueues:
    """The first call must be on the node's loop. Raises ConfigError, and UsageError after the close."""
    queues = attachment.endpoint.start_stored_queues(lambda: BusQueues(attachment))
    assert isinstance(queues, BusQueues)
    return queues


class BusQueues:
    """It lives on the node's loop.

    Attributes:
        of_node: the connections and wake-ups, which it keeps open for its appender, consumers and handles.
        is_open: False once its close has begun.
        timers: by event loop, the timer of the tasks that wait for a commit.
    """

    def __init__(self, attachment: BusAttachment) -> None:
        self.of_node = acquire_queues()
        self.appender = Appender(attachment, self.of_node)
        self.timers: dict[object, SharedTimer] = {}
        self.is_open = True
        self._releasing: asyncio.Task[None] | None = None
        attachment.portal.call_at_end(lambda: attachment.portal.call_soon(self._release))

    async def close(self, limit_s: float) -> None:
        self.is_open = False
        await self.appender.wait_for_calls(limit_s)
        await asyncio.shield(self._release())

    def _release(self) -> asyncio.Task[None]:
        if self._releasing is None:
            self.is_open = False
            self.appender.stop()
            self._releasing = asyncio.create_task(self.of_node.release())
        return self._releasing


# --- one timer for all tasks of an event loop that wait for a commit
#
# Nearly every commit ends within milliseconds, and a timer for each call would be a large part of that call's CPU time.
# So a task first awaits a plain future. After at most ``SHARED_WAIT_S``, or when the Bus ends, the shared timer resumes
# the tasks that still wait, and each of them continues with its own time limit.


class SharedTimer:
    """It enters itself in ``timers``, and stays there until it has fired or no task waits. Create it on ``loop``."""

    def __init__(self, timers: dict[object, SharedTimer], portal: Portal, loop: AbstractEventLoop) -> None:
        self._timers = timers
        self._portal = portal
        self._loop = loop
        self._thread_id = get_ident()
        self._futures: dict[Future[None], None] = {}
        self._handle = loop.call_later(SHARED_WAIT_S, self._fire)
        portal.call_at_end(self._resume_all)
        timers[loop] = self

    def add(self, future: Future[None]) -> None:
        self._futures[future] = None
        if self._portal.error is not None:
            self.resume(future)

    def remove(self, future: Future[None]) -> None:
        """Idempotent."""
        self._futures.pop(future, None)
        if not self._futures:
            self._close()
            self._handle.cancel()
            self._portal.forget_at_end(self._resume_all)

    def resume(self, future: Future[None]) -> None:
        """Any thread may call it."""
        if get_ident() != self._thread_id or self._loop.is_closed():
            with suppress(RuntimeError):  # the loop is closed, so nobody waits
                self._loop.call_soon_threadsafe(_set_done, future)
        elif not future.done():
            future.set_result(None)

    def _resume_all(self) -> None:
        for future in list(self._futures):
            self.resume(future)

    def _fire(self) -> None:
        self._close()
        self._resume_all()
        if not self._futures:  # Ctrl-C has interrupted the task that created it
            self._portal.forget_at_end(self._resume_all)

    def _close(self) -> None:
        if self._timers.get(self._loop) is self:
            del self._timers[self._loop]


def _set_done(future: Future[None]) -> None:
    if not future.done():
        future.set_result(None)
