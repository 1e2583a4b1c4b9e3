"""The caller's side of ``enqueue``: it checks and encodes in its own thread, and stores a chunk of one message."""

import json
import math
import time
from collections.abc import Coroutine, Iterable
from contextlib import AbstractContextManager, nullcontext
from functools import lru_cache
from typing import Any, NamedTuple

from zmqcluster.bus.checks import checked_seconds, checked_stored_topic, checked_timeout
from zmqcluster.bus.headers import checked_headers, encode_headers, with_carrier
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.chunk import store_in_task, store_in_thread
from zmqcluster.bus.stored_queues.group_commit import PendingMessages
from zmqcluster.bus.stored_queues.message_ids import check_storable, checked_id, new_id, note_results
from zmqcluster.bus.values import encode_value
from zmqcluster.core import Delivery, current_tracer, new_tuple, split_enum_values
from zmqcluster.errors import ConfigError, FrameTooLarge
from zmqcluster.native.codec import ENUM_HEADER, with_enum_header
from zmqcluster.runtime.wall_clock import DELAY_S_MAX
from zmqcluster.stores.queues.records import NewMessage
from zmqcluster.support.constants import MESSAGE_BYTES_MAX

STORED_MS_MAX = 2**60
RETRIED_S_MAX = 86_400
YEAR_S = 365.25 * 86_400
COMMON_YEAR_S = 365 * 86_400
TIMESTAMP_RANGE_S = 5 * YEAR_S  # a delay that is this close to the current Unix time is refused
# The Unix time of 2032. A greater whole number is accepted, so that no constant begins to fail as the years pass.
WHOLE_TIMESTAMP_S_MAX = 1_956_528_000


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
    is_near_now = delay_s > 2 * TIMESTAMP_RANGE_S and abs(delay_s - time.time()) < TIMESTAMP_RANGE_S
    if is_near_now and not _may_mean_never(delay_s):
        raise ConfigError(
            f"delay_s is a number of seconds from now, but {delay_s:.0f} looks like a Unix time, and would delay the "
            f"message by {delay_s / YEAR_S:.0f} years. For a point in time, write delay_s=due_time - time.time()"
        )
    return math.ceil(delay_s * 1000) + 1  # the store's clock is rounded, which must not make a message early


def _may_mean_never(delay_s: float) -> bool:
    is_whole_years = delay_s % YEAR_S == 0 or delay_s % COMMON_YEAR_S == 0
    return is_whole_years or (delay_s >= WHOLE_TIMESTAMP_S_MAX and round(delay_s, 3) % 1 == 0)


class EnqueueOptions(NamedTuple):
    """The checked arguments that all messages of one call share.

    Attributes:
        stored_headers: The headers as JSON, or empty.
        prefix: The headers as they precede the value in a copy for subscribers.
    """

    topic: str
    delay_ms: int
    keep_ms: int
    timeout_s: float
    headers: dict[str, str]
    stored_headers: str = ""
    prefix: bytes = b""

    def with_headers(self, headers: dict[str, str], carrier: dict[str, str] | None = None) -> EnqueueOptions:
        """``carrier`` is the context of a trace. Raises ConfigError."""
        prefix = encode_headers(headers, carrier) or b""
        if carrier is not None:
            headers = with_carrier(headers, carrier)
        return EnqueueOptions(*self[:4], headers, json.dumps(headers) if headers else "", prefix)

    def start_span(self) -> tuple[AbstractContextManager[Any], EnqueueOptions]:
        """If the program traces, begin a span. Return the span, and the options with its context in their headers."""
        if (tracer := current_tracer()) is None:
            return nullcontext(), self
        span: Any = tracer.start_publish(self.topic, self.headers)
        return span, self.with_headers(self.headers, span.carrier)

    def chunk(self, messages: Iterable[tuple[str, bytes]], *, refuses_reuse: bool = False) -> PendingMessages:
        """Each message is an id and the result of ``checked_value``."""
        topic, delay_ms, keep_ms, timeout_s, _, shared_headers, shared_prefix = self
        time_ns = time.time_ns()
        stored = []
        copies = []
        size_bytes = 0
        for message_id, payload in messages:
            headers, prefix = shared_headers, shared_prefix
            enum_values, value = split_enum_values(payload)
            if enum_values is not None:
                enum_values = enum_values.rstrip()
                headers = json.dumps(self.headers | {ENUM_HEADER: enum_values})
                prefix = with_enum_header(prefix, enum_values)
            stored.append(new_tuple(NewMessage, message_id, topic, keep_ms, headers, value, delay_ms))
            copies.append(Delivery(topic, prefix + value, time_ns=time_ns))
            size_bytes += len(value) + len(headers)
        return PendingMessages(topic, stored, copies, size_bytes, timeout_s, refuses_reuse)


def checked_options(
    scope: str, topic: object, headers: object, delay_s: object, keep_s: object, timeout_s: object
) -> EnqueueOptions:
    """Raises ConfigError."""
    try:
        options = _remembered_options(scope, topic, delay_s, keep_s, timeout_s)
    except TypeError:  # an argument cannot be hashed. Its error is raised below, without this one as its context
        options = None
    options = options or _plain_options(scope, topic, delay_s, keep_s, timeout_s)
    return options if headers is None else options.with_headers(checked_headers(headers))


def _plain_options(scope: str, topic: object, delay_s: object, keep_s: object, timeout_s: object) -> EnqueueOptions:
    text = checked_stored_topic(topic)
    check_storable(scope, text)
    limit_s = checked_timeout(timeout_s)
    if not limit_s:
        raise ConfigError("timeout_s=0 leaves no time for the commit: give some seconds, or None for no limit")
    # Only a message that is retained stops a retry from storing it again.
    keep_ms = storable_ms(max(checked_seconds(keep_s, "keep_s"), min(limit_s, RETRIED_S_MAX)))
    return EnqueueOptions(text, _checked_delay_ms(delay_s), keep_ms, limit_s, {})


_remembered_options = lru_cache(maxsize=1024, typed=True)(_plain_options)  # a program repeats few combinations


def enqueue_in_thread(lifetime: Lifetime, options: EnqueueOptions, value: object, message_id: object) -> str:
    """Block until the message is stored, and return its id."""
    message = (new_id() if message_id is None else checked_id(message_id), checked_value(value))
    span, options = options.start_span()
    with span:
        chunk = options.chunk([message]) if message_id is None else _chunk_with_id(lifetime, options, message)
        return store_in_thread(lifetime, chunk)


def enqueue_in_task(
    lifetime: Lifetime, options: EnqueueOptions, value: object, message_id: object
) -> Coroutine[Any, Any, str]:
    """``enqueue_in_thread`` on any loop. It raises for a bad argument before its result is awaited."""
    message = (new_id() if message_id is None else checked_id(message_id), checked_value(value))
    span = None
    if current_tracer() is not None:
        span, options = options.start_span()
    chunk = options.chunk([message]) if message_id is None else _chunk_with_id(lifetime, options, message)
    return store_in_task(lifetime, chunk) if span is None else _store_in_span(lifetime, chunk, span)


def _chunk_with_id(lifetime: Lifetime, options: EnqueueOptions, message: tuple[str, bytes]) -> PendingMessages:
    chunk = options.chunk([message], refuses_reuse=True)
    note_results(lifetime.scope, chunk)
    return chunk


async def _store_in_span(lifetime: Lifetime, chunk: PendingMessages, span: AbstractContextManager[Any]) -> str:
    with span:
        return await store_in_task(lifetime, chunk)
