"""``ProgramWatch``: the function of ``bus.watch_programs``, and the changes that wait for it.

    the answers of the peers ──> the names that run ──> a queue of changes ──> the function, one call at a time

The peers are asked through runtime/broadcasts/attendance.py.
Invariant: for each name the calls alternate, begin with True, and end with its present state.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from zmqcluster.bus.callbacks import Callback
from zmqcluster.bus.checks import check_callback
from zmqcluster.bus.reruns import origin_of
from zmqcluster.bus.session import Session
from zmqcluster.core import current_scheduler
from zmqcluster.runtime.broadcasts.attendance import Question

__all__ = ["Changes", "prepare_watch"]

log = logging.getLogger("zmqcluster.bus")

CHANGES_MAX = 1_000
CUT_OFF = "%s is cut off during a call, because its share of shutdown_s is over"
NO_LOOP = "%s has ended, because its event loop has: it gets no further calls"


def prepare_watch(
    scope: str, function: Callable[[str, bool], object]
) -> Callable[[Session, asyncio.AbstractEventLoop | None], Coroutine[Any, Any, ProgramWatch]]:
    """Check the argument of ``bus.watch_programs``, in its caller."""
    check_callback(function, "watch_programs", ("name", "is_running"))
    origin = origin_of(scope, "watch_programs", function)

    async def start(session: Session, loop: asyncio.AbstractEventLoop | None) -> ProgramWatch:
        handlers = session.endpoint.start_handlers()
        watch = ProgramWatch(session, function, loop)
        await handlers.start(watch, origin)
        return watch

    return start


class Changes:
    """The changes that the function has yet to hear of, the oldest first.

    Beyond ``CHANGES_MAX``, the end of a program cancels its start if that still waits. So no name adds more than an
    end and a start, and a restart still shows.
    """

    def __init__(self) -> None:
        self.waiting: deque[tuple[str, bool]] = deque()
        self._running: set[str] = set()

    def update(self, running: set[str]) -> None:
        for name in sorted(self._running - running):
            if len(self.waiting) >= CHANGES_MAX and (name, True) in self.waiting:
                self._cancel_last_start(name)
            else:
                self.waiting.append((name, False))
        self.waiting.extend((name, True) for name in sorted(running - self._running))
        self._running = running

    def _cancel_last_start(self, name: str) -> None:
        self.waiting.reverse()
        self.waiting.remove((name, True))
        self.waiting.reverse()


class ProgramWatch:
    """It is one of the ``BackgroundCalls`` of handlers.py."""

    def __init__(
        self, session: Session, function: Callable[[str, bool], object], loop: asyncio.AbstractEventLoop | None
    ) -> None:
        self.name = "the function of watch_programs"
        self._scheduler = current_scheduler()
        self._stop_s = session.endpoint.stop_s
        self._function = function
        self._inquiries = session.endpoint.topics.addressing.start_inquiries()
        self._question = Question(session.endpoint.topics.scope, None)
        self._inquiries.follow(self._question, self._on_change)
        self._callback = Callback(f"Bus({session.scope!r}): {self.name}", session.portal, loop)
        self._changes = Changes()
        self._may_call = True
        self._calling: asyncio.Task[None] | None = None  # while changes wait
        self._stopping: asyncio.Task[None] | None = None
        self._on_stopped: list[Callable[[ProgramWatch], object]] = []

    async def begin(self) -> None:
        """Return when the programs of all connected nodes are known."""
        self._on_change()
        await self._inquiries.refresh(self._question)

    def _on_change(self) -> None:
        self._changes.update(set(self._inquiries.attendees(self._question)))
        if self._changes.waiting and (self._calling is None or self._calling.done()):
            self._calling = self._scheduler.loop.create_task(self._call_all(), context=self._scheduler.context.copy())

    async def _call_all(self) -> None:
        while self._changes.waiting and self._may_call:
            if self._callback.loop.is_closed():
                log.warning(NO_LOOP, self._callback.name)
                self.stop_calling()
                self.start_stopping()
            else:
                await self._callback.run(self._function, *self._changes.waiting.popleft())

    # --- stopping

    def call_when_stopped(self, callback: Callable[[ProgramWatch], object]) -> None:
        self._on_stopped.append(callback)

    def is_calling(self) -> bool:
        return self._callback.is_calling()

    def stop_calling(self) -> None:
        self._may_call = False

    async def stop(self) -> None:
        await asyncio.shield(self.start_stopping())

    def start_stopping(self, limit_s: float | None = None) -> asyncio.Task[None]:
        """Take no further changes, and tell of those that wait."""
        if self._stopping is None:
            self._inquiries.unfollow(self._question, self._on_change)
            draining = self._drain(self._stop_s if limit_s is None else limit_s)
            self._stopping = self._scheduler.loop.create_task(draining, context=self._scheduler.context.copy())
        return self._stopping

    async def _drain(self, limit_s: float) -> None:
        try:
            if self._calling is not None:
                await asyncio.wait([self._calling], timeout=limit_s)
        finally:
            if self._calling is not None and self._calling.cancel():
                log.warning(CUT_OFF, self._callback.name)
            self._callback.close()
            for callback in self._on_stopped:
                callback(self)
