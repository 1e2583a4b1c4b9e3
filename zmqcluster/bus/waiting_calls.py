"""``WaitingCall``: a call of ``publish`` that has to wait for a subscription, or is the first to need its window.

    caller ──> outbox ──> the line of its topic ──all subscriptions have room──> sent ──> the caller wakes
                                   └──a timeout, Ctrl-C, the end of the Bus──> nobody gets the message

A call passes through the outbox, so that it follows the caller's earlier messages. It then waits in a line on the
node's loop, where it delays only later calls for the same topic: see waiting_lines.py.

Invariant: either the loop sends a message, or its caller withdraws it. The future of the call decides that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sized
from concurrent.futures import Future
from contextlib import suppress
from copy import copy

from zmqcluster.bus.lifecycle.attachment import CLOSED, BusAttachment
from zmqcluster.bus.subscriptions.backlog import Backlog, backlogs_of_caller
from zmqcluster.core import Delivery
from zmqcluster.errors import UsageError
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.support.interrupts import run_to_end

__all__ = ["WaitingCall"]

GRACE_S = 0.25  # the node's own timeout should come first, because its error says more


class WaitingCall:
    """One call. Create it in the caller, which then uses ``block`` or ``wait``.

    ``enter_line`` is called on the loop, and returns the function that withdraws the call.

    Attributes:
        queue: the queue group that it requires, if it names one.
        publish: sends a plain message by the usual route.
        own_backlogs: those of the handlers of its Bus that cannot go on before the call has returned.
        read_backlogs: all that its caller reads.
    """

    def __init__(
        self,
        attachment: BusAttachment,
        message: Delivery,
        timeout_s: float,
        queue: str | None,
        publish: Callable[[Delivery], None],
        enter_line: Callable[[WaitingCall], Callable[[], None]],
    ) -> None:
        handlers = attachment.endpoint.handlers
        self.attachment = attachment
        self.topic = message.topic
        self.message: Delivery | None = message  # None once the call has ended
        self.is_plain = bool(message.can_wait)
        self.timeout_s = timeout_s
        self.queue = queue
        self.publish = publish
        self.own_backlogs: list[Sized] = [each.waiting_work().items for each in handlers.calling()] if handlers else []
        self.read_backlogs = {*backlogs_of_caller(), *(each for each in self.own_backlogs if isinstance(each, Backlog))}
        self.future: Future[None] = SharedFuture()
        self._timer: asyncio.TimerHandle | None = None
        self._portal = attachment.portal
        self._queued: Future[None] | None = None  # if the outbox was full
        self._holds_topic = False
        self._enter_line = enter_line
        self._leave_line: Callable[[], None] | None = None  # once it has passed through the outbox

    def block(self) -> None:
        try:
            self._start()
            if not self._portal.wait_for(self.future, self.timeout_s + GRACE_S) and self.future.cancel():
                raise self.timeout("the node's event loop, or a full connection")
            self._portal.wait_for(self.future)
            self.future.result()
        finally:
            run_to_end(self._end)

    async def wait(self) -> None:
        try:
            if self.is_plain:  # the later messages of other tasks keep their order
                self.attachment.outbox.hold_topic(self.topic, 1)
                self._holds_topic = True
            self._start()
            if not await self._portal.until_done(self.future, self.timeout_s + GRACE_S) and self.future.cancel():
                raise self.timeout("the node's event loop, or a full connection")
            await self._portal.until_done(self.future)
            self.future.result()
        finally:
            run_to_end(self._end)

    def timeout(self, awaited: str) -> TimeoutError:
        return TimeoutError(f"a message to {self.topic!r} has waited {self.timeout_s:g} s for {awaited}; nobody got it")

    def fail(self, error: Exception) -> None:
        """In any thread: end the call, unless the loop has begun to route its message."""
        if self.claim():
            self.release_topic()
            settle(self.future, error=error)

    def claim(self) -> bool:
        """Return True at most once, and only if the caller still waits."""
        with suppress(RuntimeError):  # another thread has just claimed it
            return not (self.future.done() or self.future.running()) and self.future.set_running_or_notify_cancel()
        return False

    def set_timer(self, timer: asyncio.TimerHandle) -> None:
        self._timer = timer

    def on_removed(self) -> None:
        """On the loop: it has left its line."""
        self.message = self._leave_line = None
        if self._timer is not None:
            self._timer.cancel()
        for backlog in self.read_backlogs:
            backlog.reader_waits.pop(self, None)

    def release_topic(self) -> None:
        """Its message is in the outbox, or is withdrawn. Only the one who has claimed or cancelled it may call this."""
        if self._holds_topic:
            self._holds_topic = False
            self.attachment.outbox.hold_topic(self.topic, -1)

    def _start(self) -> None:
        self._portal.call_at_end(self._on_bus_ended)
        self._queued = self._portal.outbox.put(self._enter)

    def _end(self) -> None:
        self._portal.forget_at_end(self._on_bus_ended)
        if self.future.cancel() and self._portal.error is None:
            self.message = None
            self.release_topic()
            if self._queued is not None:
                self._queued.cancel()
            self._portal.call_soon(self._leave)

    def _on_bus_ended(self) -> None:
        self.fail(copy(self._portal.error or UsageError(CLOSED)))

    def _enter(self) -> None:
        if not self.future.done():
            leave_line = self._enter_line(self)
            self._leave_line = None if self.future.done() and not self.future.cancelled() else leave_line

    def _leave(self) -> None:
        if self._leave_line is not None:
            leave_line, self._leave_line = self._leave_line, None
            leave_line()
