"""``ProgramWatch``: the function of ``bus.watch_programs``, and the changes that wait for it.

    the answers of the peers ──> the names that run ──> a queue of changes ──> the function, one call at a time

The peers are asked through runtime/broadcasts/attendance.py.
Invariant: for each name the calls alternate, begin with True, and end with its present state.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from zmqcluster.bus.checks import check_callback
from zmqcluster.bus.handlers.background_calls import BackgroundCalls, WaitingWork
from zmqcluster.bus.handlers.binding import HandlerBinding
from zmqcluster.bus.handlers.handler import Handlers
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.peer_wait import wait_for_peers
from zmqcluster.bus.reruns import origin_of
from zmqcluster.ids import Pid
from zmqcluster.network.discovery.meetings import meet, need_everybody
from zmqcluster.runtime.broadcasts.attendance import Question

log = logging.getLogger("zmqcluster.bus")

CHANGES_MAX = 1_000
CUT_OFF = "%s is cut off during a call, because the time for its stop is over"
NO_LOOP = "%s has ended, because its event loop has: it gets no further calls"


def prepare_watch(
    scope: str, binding: HandlerBinding
) -> Callable[[BusAttachment, asyncio.AbstractEventLoop | None], Coroutine[Any, Any, ProgramWatch]]:
    """Check the argument of ``bus.watch_programs``, in its caller."""
    function = binding.for_notices()
    check_callback(function, "watch_programs", ("name", "is_running"))
    origin = origin_of(scope, "watch_programs", None, function, warns_of_doubt=True)

    async def start(attachment: BusAttachment, loop: asyncio.AbstractEventLoop | None) -> ProgramWatch:
        handlers = attachment.endpoint.start_handlers(Handlers, attachment.outbox.flush)
        watch = ProgramWatch(attachment, function, loop, binding.server)
        binding.on_created(watch)
        await handlers.start(watch, origin)
        return watch

    return binding.starting(start)


class ProgramChange(NamedTuple):
    name: str
    is_running: bool


class Changes:
    """The changes that the function has yet to hear of, the oldest first.

    Beyond ``CHANGES_MAX``, the end of a program cancels its start if that still waits. So no name adds more than an
    end and a start, and a restart still shows.
    """

    def __init__(self) -> None:
        self.waiting: deque[ProgramChange] = deque()
        self._running: set[str] = set()

    def update(self, running: set[str]) -> None:
        for name in sorted(self._running - running):
            if len(self.waiting) >= CHANGES_MAX and ProgramChange(name, is_running=True) in self.waiting:
                self._cancel_last_start(name)
            else:
                self.waiting.append(ProgramChange(name, is_running=False))
        self.waiting.extend(ProgramChange(name, is_running=True) for name in sorted(running - self._running))
        self._running = running

    def _cancel_last_start(self, name: str) -> None:
        self.waiting.reverse()
        self.waiting.remove(ProgramChange(name, is_running=True))
        self.waiting.reverse()


class ProgramWatch(BackgroundCalls):
    def __init__(
        self,
        attachment: BusAttachment,
        function: Callable[[str, bool], object],
        loop: asyncio.AbstractEventLoop | None,
        server: Pid | None,
    ) -> None:
        name = "the function of watch_programs"
        stop_s = attachment.endpoint.stop_s
        super().__init__(attachment.scope, name, attachment.portal, loop, stop_s, server=server)
        self._function = function
        self._topics = attachment.endpoint.topics
        self._inquiries = self._topics.addressing.start_inquiries()
        self._question = Question(self._topics.scope, None)
        self._inquiries.follow(self._question, self._on_change)
        self._changes = Changes()
        self._may_call = True
        self._calling: asyncio.Task[None] | None = None  # while changes wait

    async def begin(self) -> None:
        """Return when the programs of all connected nodes are known."""
        need_everybody(self._scheduler)
        await meet(self._scheduler)
        self._on_change()
        await wait_for_peers(self._topics, lambda: self._inquiries.peers_to_ask(self._question))

    def waiting_work(self) -> WaitingWork:
        return WaitingWork("watch_programs", self._changes.waiting)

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
                change = self._changes.waiting.popleft()
                await self._callback.run(self._function, change.name, change.is_running)

    # --- stopping

    def backlog_check(self) -> Callable[[], bool]:
        calling = self._calling if self.is_ending else None
        return lambda: calling is None or calling.done()

    def stop_calling(self) -> None:
        self._may_call = False

    @property
    def has_stopped_calling(self) -> bool:
        return not self._may_call

    async def _drain(self, limit_s: float) -> None:
        self._inquiries.unfollow(self._question, self._on_change)
        if self._calling is not None:
            await asyncio.wait([self._calling], timeout=limit_s)

    def cut_off(self) -> None:
        self.stop_calling()
        if self._calling is not None and not self._calling.cancelling() and self._calling.cancel():
            log.warning(CUT_OFF, self._callback.name)
