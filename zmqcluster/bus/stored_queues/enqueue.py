"""The caller's side of ``enqueue``: it checks and encodes in its own thread, and waits for the commit.

The message bypasses the outbox, where it would wait for slow subscribers. The caller keeps the time limit itself, so
that holds even while the disk hangs, or the node's loop is blocked.
"""

from __future__ import annotations

import json
import logging
import math
import time
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from zmqcluster.bus.checks import checked_seconds, checked_stored_topic, checked_timeout
from zmqcluster.bus.headers import checked_headers, encode_headers, with_carrier
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.appender import Appender
from zmqcluster.bus.stored_queues.bus_queues import BusQueues, queues_of
from zmqcluster.bus.stored_queues.group_commit import PendingMessages
from zmqcluster.bus.stored_queues.message_ids import check_storable, checked_id, new_ids
from zmqcluster.bus.values import encode_value
from zmqcluster.core import Delivery, TaskWaiter, ThreadWaiter, current_tracer
from zmqcluster.errors import ConfigError, EnqueueError, FrameTooLarge, UsageError
from zmqcluster.runtime.wall_clock import DELAY_S_MAX
from zmqcluster.stores.queues.records import NewMessage
from zmqcluster.support.constants import MESSAGE_BYTES_MAX
from zmqcluster.support.interrupts import run_to_end

__all__ = [
    "CommitWait",
    "EnqueueCall",
    "EnqueueOptions",
    "checked_value",
    "storable_ms",
]

log = logging.getLogger("zmqcluster.bus")

STORED_MS_MAX = 2**60
RETRIED_S_MAX = 86_400
YEAR_S = 365.25 * 86_400
TIMESTAMP_RANGE_S = 5 * YEAR_S  # a delay that is this close to the current Unix time is refused
CANCELLED = (
    "enqueue has dropped the message %r of the topic %r%s, because a message with that id was cancelled or purged. "
    "That does not free an id while the message is retained: to enqueue it again, give it a new id"
)


def storable_ms(seconds: float) -> int:
    return int(min(seconds * 1000, STORED_MS_MAX))


def checked_value(value: object) -> bytes:
    """Return it encoded. Raises EncodeError and FrameTooLarge."""
    encoded = encode_value(value)
    if len(encoded) > MESSAGE_BYTES_MAX:
        raise FrameTooLarge(len(encoded), MESSAGE_BYTES_MAX)
    return encoded


def _checked_delay_ms(delay_s: object) -> int:
    """A negative delay is what a program computes for a time that has passed, so it means "now"."""
    if isinstance(delay_s, bool) or not isinstance(delay_s, float | int) or not -math.inf < delay_s < math.inf:
        raise ConfigError(f"delay_s is a finite number of seconds, not {delay_s!r:.100}")
    if delay_s <= 0:
        return 0
    if delay_s > DELAY_S_MAX:
        raise ConfigError(f"delay_s is a number of seconds from now, at most 100 years, not {delay_s!r:.100}")
    # The first condition protects ordinary delays on a host whose clock has started at 1970.
    if delay_s > 2 * TIMESTAMP_RANGE_S and abs(delay_s - time.time()) < TIMESTAMP_RANGE_S:
        raise ConfigError(
            f"delay_s is a number of seconds from now, but {delay_s:.0f} looks like a Unix time, and would delay the "
            f"message by {delay_s / YEAR_S:.0f} years. For a point in time, write delay_s=due_time - time.time()"
        )
    return math.ceil(delay_s * 1000) + 1  # the store's clock is rounded, which must not make a message early


class EnqueueOptions:
    """The checked arguments that all messages of one call share. Raises ConfigError."""

    def __init__(
        self, scope: str, topic: object, headers: object, delay_s: object, keep_s: object, timeout_s: object
    ) -> None:
        self._topic = checked_stored_topic(topic)
        check_storable(scope, self._topic)
        self.timeout_s = checked_timeout(timeout_s)
        if not self.timeout_s:
            raise ConfigError("timeout_s=0 leaves no time for the commit: give some seconds, or None for no limit")
        # Only a message that is retained stops a retry from storing it again.
        self._keep_ms = storable_ms(max(checked_seconds(keep_s, "keep_s"), min(self.timeout_s, RETRIED_S_MAX)))
        self._delay_ms = _checked_delay_ms(delay_s)
        self._headers = checked_headers(headers)
        self._prefix = encode_headers(self._headers, None) or b""  # of each copy

    def start_span(self) -> AbstractContextManager[Any]:
        """If the program traces, begin a span, and add its context to the headers."""
        if (tracer := current_tracer()) is None:
            return nullcontext()
        span: Any = tracer.start_publish(self._topic, self._headers)
        self._prefix = encode_headers(self._headers, span.carrier) or b""
        self._headers = with_carrier(self._headers, span.carrier)
        started: AbstractContextManager[Any] = span
        return started

    def pending(self, ids: list[str], values: list[bytes]) -> PendingMessages:
        topic = self._topic
        headers = json.dumps(self._headers) if self._headers else ""
        time_ns = time.time_ns()
        messages = [
            NewMessage(message_id, topic, self._keep_ms, headers, value, self._delay_ms)
            for message_id, value in zip(ids, values, strict=True)
        ]
        copies = [Delivery(topic, self._prefix + value, time_ns=time_ns) for value in values]
        return PendingMessages(topic, messages, copies, sum(map(len, values)) + len(headers) * len(values))


class EnqueueCall:
    """It has the arguments of ``Bus.enqueue``, and raises for a bad one. Then call ``result`` or ``outcome``."""

    def __init__(self, lifetime: Lifetime, options: EnqueueOptions, value: object, message_id: object) -> None:
        self._lifetime = lifetime
        self._id = new_ids(1)[0] if message_id is None else checked_id(message_id)
        encoded = checked_value(value)
        self._span = options.start_span()
        self._wait = CommitWait(options.pending([self._id], [encoded]), options.timeout_s)

    def result(self) -> str:
        """Block until the message is stored, and return its id."""
        with self._span:
            self._wait.in_thread(self._lifetime.attachment())
            return self._id

    async def outcome(self) -> str:
        """``result`` on any loop."""
        with self._span:
            await self._wait.in_task(await self._lifetime.async_attachment())
            return self._id


class CommitWait:
    """Hands messages to the appender, and waits until they are stored. Raises EnqueueError, ConfigError, UsageError."""

    def __init__(self, pending: PendingMessages, timeout_s: float) -> None:
        self._pending = pending
        self._timeout_s = timeout_s
        self._appender: Appender | None = None

    def in_thread(self, attachment: BusAttachment) -> None:
        waiter = ThreadWaiter()
        queues = attachment.endpoint.stored_queues
        try:
            self._listen(attachment, waiter)
            if isinstance(queues, BusQueues) and queues.appender.has_thread:
                self._add(attachment)
            else:
                attachment.portal.call_soon(self._add, attachment)
            waiter.wait(self._timeout_s, attachment.portal.check_of_wait())
        finally:
            run_to_end(self._withdraw, attachment)
        self._check_stored(attachment)

    async def in_task(self, attachment: BusAttachment) -> None:
        waiter = TaskWaiter()
        self._pending.is_async = True
        try:
            self._listen(attachment, waiter)
            if attachment.endpoint.stored_queues is not None and attachment.portal.is_on_loop():
                self._add(attachment)
            else:
                attachment.portal.call_soon(self._add, attachment)
            await waiter.wait(self._timeout_s, attachment.portal.check_of_wait())
        finally:
            run_to_end(self._withdraw, attachment)
        self._check_stored(attachment)

    def _listen(self, attachment: BusAttachment, waiter: ThreadWaiter | TaskWaiter) -> None:
        self._pending.wake = waiter.wake
        attachment.portal.call_at_end(self._pending.wake)

    def _add(self, attachment: BusAttachment) -> None:
        """On the node's loop, or in any thread once the appender has its own."""
        if attachment.has_ended:
            return
        try:
            self._appender = queues_of(attachment).appender
        except Exception as error:
            self._pending.error = error
            self._pending.wake()
            return
        self._appender.add(self._pending)
        if self._pending.is_withdrawn:
            self._appender.discard(self._pending)

    def _withdraw(self, attachment: BusAttachment) -> None:
        self._pending.is_withdrawn = True
        attachment.portal.forget_at_end(self._pending.wake)
        if self._appender is not None:
            self._appender.discard(self._pending)

    def _check_stored(self, attachment: BusAttachment) -> None:
        pending = self._pending
        may_be_stored = pending.open_commits_count > 0
        if pending.is_stored:
            if dropped := pending.cancelled_ids:
                log.warning(CANCELLED, dropped[0], pending.topic, f" and {len(dropped) - 1} more" * (len(dropped) > 1))
            return
        if isinstance(pending.error, ConfigError | UsageError) and not may_be_stored:
            raise type(pending.error)(f"{pending.error}. The message was not stored")
        cause = pending.error or (self._appender and self._appender.problem) or attachment.portal.error
        text = f"the store has not answered within {self._timeout_s:g} s" if cause is None else str(cause)
        raise EnqueueError(pending.messages[0].id, may_be_stored, text) from pending.error
