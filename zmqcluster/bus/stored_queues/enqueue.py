"""The caller's side of ``enqueue``: it checks and encodes in its own thread, and waits for the commit.

The message bypasses the outbox, where it would wait for slow subscribers. The caller keeps the time limit itself, so
that holds even while the node's loop is blocked.
"""

from __future__ import annotations

import json
import os
import time
from contextlib import nullcontext
from typing import Any

from zmqcluster.bus.checks import checked_name, checked_seconds, checked_stored_topic, checked_timeout
from zmqcluster.bus.headers import checked_headers, encode_headers, with_carrier
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.appender import Appender, PendingMessage, appender_of
from zmqcluster.bus.values import encode_value
from zmqcluster.core import Delivery, TaskWaiter, ThreadWaiter, current_tracer
from zmqcluster.errors import ConfigError, EnqueueError, FrameTooLarge, UsageError
from zmqcluster.stores.queues.records import NewMessage
from zmqcluster.support.constants import MESSAGE_BYTES_MAX
from zmqcluster.support.interrupts import run_to_end

__all__ = ["EnqueueCall", "check_storable", "storable_ms"]

STORED_MS_MAX = 2**60
RETRIED_S_MAX = 86_400


def check_storable(*names: str) -> None:
    for name in names:
        if "\0" in name:
            raise ConfigError(f"{name!r:.100} has the character NUL, which a database cannot store")


def storable_ms(seconds: float) -> int:
    return int(min(seconds * 1000, STORED_MS_MAX))


def _new_id() -> str:
    """It begins with the time, so that new ids are neighbours in the store's index."""
    return f"{time.time_ns() // 1_000_000:012x}{os.urandom(10).hex()}"


class EnqueueCall:
    """It has the arguments of ``Bus.enqueue``, and raises for a bad one. Then call ``result`` or ``outcome``."""

    def __init__(
        self,
        lifetime: Lifetime,
        topic: object,
        value: object,
        message_id: object,
        headers: object,
        keep_s: object,
        timeout_s: object,
    ) -> None:
        topic = checked_stored_topic(topic)
        message_id = _new_id() if message_id is None else checked_name(message_id, "the id of a message")
        check_storable(lifetime.scope, topic, message_id)
        self._lifetime = lifetime
        self._timeout_s = checked_timeout(timeout_s)
        if not self._timeout_s:
            raise ConfigError("timeout_s=0 leaves no time for the commit: give some seconds, or None for no limit")
        # Only a message that is kept stops a retry from storing it again.
        keep_ms = storable_ms(max(checked_seconds(keep_s, "keep_s"), min(self._timeout_s, RETRIED_S_MAX)))
        encoded = encode_value(value)
        if len(encoded) > MESSAGE_BYTES_MAX:
            raise FrameTooLarge(len(encoded), MESSAGE_BYTES_MAX)
        self._span: Any = nullcontext()
        stored_headers, prefix = self._encode_headers(topic, checked_headers(headers))
        copy = Delivery(topic, prefix + encoded, time_ns=time.time_ns())
        self._pending = PendingMessage(NewMessage(message_id, topic, keep_ms, stored_headers, encoded), copy)
        self._appender: Appender | None = None

    def _encode_headers(self, topic: str, headers: dict[str, str]) -> tuple[str, bytes]:
        """Return them for the store, and for the copy. If the program traces, begin a span, and add its context."""
        prefix = encode_headers(headers, None)
        if (tracer := current_tracer()) is not None:
            self._span = tracer.start_publish(topic, headers)
            prefix = encode_headers(headers, self._span.carrier)
            headers = with_carrier(headers, self._span.carrier)
        return json.dumps(headers) if headers else "", prefix or b""

    def result(self) -> str:
        """Block until the message is stored, and return its id."""
        with self._span:
            attachment = self._lifetime.attachment()
            waiter = ThreadWaiter()
            try:
                self._submit(attachment, waiter)
                waiter.wait(self._timeout_s, attachment.portal.check_of_wait())
            finally:
                run_to_end(self._withdraw, attachment)
            return self._stored_id(attachment)

    async def outcome(self) -> str:
        """``result`` on any loop."""
        with self._span:
            attachment = await self._lifetime.async_attachment()
            waiter = TaskWaiter()
            try:
                self._submit(attachment, waiter)
                await waiter.wait(self._timeout_s, attachment.portal.check_of_wait())
            finally:
                run_to_end(self._withdraw, attachment)
            return self._stored_id(attachment)

    def _submit(self, attachment: BusAttachment, waiter: ThreadWaiter | TaskWaiter) -> None:
        self._pending.wake = waiter.wake
        attachment.portal.call_at_end(self._pending.wake)
        if attachment.endpoint.stored_queues is not None and attachment.portal.is_on_loop():
            self._add(attachment)
        else:
            attachment.portal.call_soon(self._add, attachment)

    def _withdraw(self, attachment: BusAttachment) -> None:
        self._pending.is_withdrawn = True
        attachment.portal.forget_at_end(self._pending.wake)
        if not self._pending.is_stored:
            attachment.portal.call_soon(self._discard)

    def _stored_id(self, attachment: BusAttachment) -> str:
        pending = self._pending
        may_be_stored = pending.open_commits_count > 0
        if pending.is_stored:
            return pending.message.id
        if isinstance(pending.error, ConfigError | UsageError) and not may_be_stored:
            raise type(pending.error)(f"{pending.error}. The message was not stored")
        cause = pending.error or pending.problem or attachment.portal.error
        text = f"the store has not answered within {self._timeout_s:g} s" if cause is None else str(cause)
        raise EnqueueError(pending.message.id, may_be_stored, text) from pending.error

    # --- on the node's loop

    def _add(self, attachment: BusAttachment) -> None:
        if attachment.has_ended:
            return
        try:
            self._appender = appender_of(attachment)
            self._appender.add(self._pending)
        except Exception as error:
            self._pending.error = error
            self._pending.wake()

    def _discard(self) -> None:
        if self._appender is not None:
            self._appender.discard(self._pending)
