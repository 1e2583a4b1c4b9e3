# cython: language_level=3, annotation_typing=False
"""Readers: each takes the messages of one block of a subscription from its backlog, and decodes them.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from collections.abc import Callable, Coroutine
from copy import copy
from math import inf
from typing import Any, Self

from zmqcluster.bus.backlog import Backlog, Delivery
from zmqcluster.bus.message import Message
from zmqcluster.bus.session import Session
from zmqcluster.bus.values import Decoder
from zmqcluster.bus.waiting import TaskWaiter, ThreadWaiter, Turns
from zmqcluster.errors import DecodeError, UsageError
from zmqcluster.node_log import RateLimit
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.subscribers import Lagged

__all__ = ["OnLagged", "Reader", "TaskReader", "ThreadReader"]

OnLagged = Callable[[Lagged], object]

log = logging.getLogger("zmqcluster.bus")

REJECTIONS_LOGGED_MAX = 20  # in a second
ENDED = object()
new_object = object.__new__


class Reader:
    """What does not depend on how the reader waits."""

    def __init__(self, session: Session, backlog: Backlog, decoder: Decoder, on_lagged: OnLagged | None) -> None:
        self.session = session
        self.portal = session.portal
        self.backlog = backlog
        self._has_ended = False
        self._decoder = decoder
        self._on_lagged = on_lagged
        self._rejections = RateLimit(1000, REJECTIONS_LOGGED_MAX)

    def end(self) -> None:
        """Its block has ended."""
        self._has_ended = True

    def _take(self, wake: Callable[[], None] | None) -> Any:
        """Return a Message, a Lagged or ENDED. After None, ``wake`` is called when there is one of these."""
        if self.session.is_inherited:
            raise UsageError("this subscription belongs to the parent process: subscribe again after the fork")
        if self._has_ended:
            self.backlog.finish()  # the end of the block may wait for the message in hand
            return ENDED
        was_closed = self.backlog.is_closed
        item = self.backlog.take(wake)
        if isinstance(item, tuple):
            return self._decoded(item)
        if item is not None:
            self._log_gap(item)
            return item
        if not self.backlog.is_closed:
            return None
        if not was_closed:  # a last message may have arrived in between
            return self._take(None)
        if self.backlog.error is not None:
            HOST.end_daemon_thread()
            raise copy(self.backlog.error)
        return ENDED

    def _decoded(self, delivery: Delivery) -> Message[Any] | Lagged:
        topic, payload, publisher, is_retained = delivery
        try:
            value = self._decoder.decode(payload)
        except DecodeError as error:
            self.backlog.on_rejected(topic, publisher, error.problem)
            self._log_rejection(topic, publisher, error)
            return Lagged("pubsub", self.backlog.scope, self.backlog.topic, 1)
        message: Message[Any] = new_object(Message)  # its constructor would be interpreted
        message.topic = topic
        message.value = value
        message.publisher = publisher
        message.retained = is_retained
        return message

    def _log_rejection(self, topic: str, publisher: str, error: DecodeError) -> None:
        """The rate is limited, because a handler of logging may publish this record to the same subscription."""
        if self._rejections.allows(self.backlog.rejected_count, int(time.monotonic() * 1000)):
            log.warning("Bus(%r): a message to %r from %s is skipped: %s", self.backlog.scope, topic, publisher, error)

    def _log_gap(self, gap: Lagged) -> None:
        if self._on_lagged is not None:  # that learns all that is known about it
            return
        loss = "may have lost messages"
        if gap.count > 0:
            loss = f"lost {gap.count} or more messages"
        log.warning("Bus(%r): the subscription to %r has lagged, and %s", self.backlog.scope, self.backlog.topic, loss)

    def _timeout(self, timeout_s: float) -> TimeoutError:
        return TimeoutError(f"no message to {self.backlog.topic!r} has arrived within {timeout_s} s")


class ThreadReader(Reader):
    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message[Any]:
        return self.read(inf)

    def read(self, timeout_s: float) -> Message[Any]:
        """Return the next message. Raises TimeoutError, and StopIteration at the end."""
        item = self._take(None)
        if type(item) is Message:
            return item
        until_s = time.monotonic() + timeout_s
        while type(item) is not Message:
            if item is ENDED:
                raise StopIteration
            if item is None:
                item = self._wait(until_s - time.monotonic(), timeout_s)
                continue
            if self._on_lagged is not None:
                self._on_lagged(item)
            if timeout_s > 0 and time.monotonic() > until_s:
                raise self._timeout(timeout_s)
            item = self._take(None)
        return item

    def _wait(self, left_s: float, timeout_s: float) -> Any:
        self.portal.check_may_block()
        waiter = ThreadWaiter()
        wake = waiter.wake
        try:
            item = self._take(wake)
            if item is not None:
                return item
            if not waiter.wait(left_s, self.portal.periodic_check()):
                raise self._timeout(timeout_s)
        finally:
            self.backlog.forget(wake)
        return self._take(None)


class TaskReader(Reader):
    def __init__(self, session: Session, backlog: Backlog, decoder: Decoder, on_lagged: OnLagged | None) -> None:
        super().__init__(session, backlog, decoder, on_lagged)
        self._turns = Turns(asyncio.get_running_loop())

    def __aiter__(self) -> Self:
        return self

    def __anext__(self) -> Coroutine[Any, Any, Message[Any]]:
        return self.read(inf)

    async def read(self, timeout_s: float) -> Message[Any]:
        """Return the next message. Raises TimeoutError, and StopAsyncIteration at the end."""
        until_s = timeout_s
        if timeout_s is not inf:
            until_s += self._turns.now_s()
        while True:
            if self._turns.is_over():
                await self._turns.pass_on(catch_up=self.backlog.latest)
            item = self._take(None)
            if item is None:
                item = await self._wait(until_s - self._turns.now_s(), timeout_s)
            if type(item) is Message:
                return item
            if item is ENDED:
                raise StopAsyncIteration
            if item is not None:
                await self._report(item)
                if timeout_s > 0 and self._turns.now_s() > until_s:
                    raise self._timeout(timeout_s)

    async def _wait(self, left_s: float, timeout_s: float) -> Any:
        waiter = TaskWaiter()
        wake = waiter.wake
        try:
            item = self._take(wake)
            if item is not None:
                return item
            if not await waiter.wait(left_s, self.portal.periodic_check()):
                raise self._timeout(timeout_s)
        finally:
            self.backlog.forget(wake)
        self._turns.begin()
        return self._take(None)

    async def _report(self, gap: Lagged) -> None:
        if self._on_lagged is not None:
            result = self._on_lagged(gap)
            if inspect.isawaitable(result):
                await result
