"""``SharedTimer``: one timer for all tasks of an event loop that wait for a commit of one Bus.

Nearly every commit ends within milliseconds, and a timer for each call would be a large part of that call's CPU time.
So a task first awaits a plain future. After at most ``SHARED_WAIT_S``, or when the Bus ends, the shared timer resumes
the tasks that still wait, and each of them continues with its own time limit.
"""

from asyncio import AbstractEventLoop, Future
from contextlib import suppress
from threading import get_ident

from zmqcluster.bus.portal import Portal

SHARED_WAIT_S = 0.25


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
