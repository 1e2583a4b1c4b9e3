"""The records of stored queues. A *task* is one message in one queue. It is deleted when it is acknowledged.

    waiting ──> running ──> acknowledged
                 ^   ├────> failed ──> an operator retries or drops it
                 │   v
                 paused

A *paused* task waits for a retry, and a *failed* task is a dead letter. A task that has begun is never waiting again,
so an ordered queue knows which task nothing may pass. ``due_ms`` is the earliest time of the next attempt, or 0. While
a task is running, that column holds the token of its lease.
"""

from hashlib import blake2b
from typing import NamedTuple

# The states of a task.
FAILED = "failed"
PAUSED = "paused"
RUNNING = "running"
WAITING = "waiting"
# These are only outcomes of an attempt.
ACKNOWLEDGED = "acknowledged"
RELEASED = "released"  # the task is paused and due, and the attempt does not count

# Among the stored headers of a result that has the id of the handled message: see bus/stored_queues/message_ids.py.
ORIGIN_HEADER = "zc.origin"


def queue_id(scope: str, name: str) -> int:
    """Return the number by which the tables know a queue. It is part of the stored format."""
    return int.from_bytes(blake2b(f"{scope}\0{name}".encode(), digest_size=8).digest(), signed=True)


def cancelled_scope(scope: str) -> str:
    """Return the scope of the tombstones of cancelled messages. It is part of the stored format.

    A tombstone is an empty message with the id, topic and expiry of the cancelled one. No queue has its scope.
    """
    return f"{scope}\x1fcancelled"


class QueueDefinition(NamedTuple):
    """``topics`` are topics and patterns, sorted. A deleted queue has none."""

    scope: str
    name: str
    topics: tuple[str, ...]
    is_ordered: bool

    @property
    def id(self) -> int:
        return queue_id(self.scope, self.name)


class NewMessage(NamedTuple):
    """``headers`` is a JSON object, or empty. ``value`` is encoded as it is for ``publish``."""

    id: str
    topic: str
    keep_ms: int
    headers: str
    value: bytes
    delay_ms: int = 0


class TaskLease(NamedTuple):
    """A consumer's right to finish a task.

    Attributes:
        number: The number of the message. SQLite reuses numbers, so only ``id``, ``topic`` and ``time_ms`` identify it.
        holder: Names the consumer. No other consumer has that text, even after a restart.
        token: The number of the exchange in which the consumer fetched the task.
        failed_count: How many earlier attempts have failed.
        is_suspect: 1 for a suspected poison message, which runs alone in its consumer, otherwise 0.
    """

    number: int
    holder: str
    token: int
    failed_count: int
    is_suspect: int
    id: str
    topic: str
    time_ms: int
    expires_ms: int


class FetchedMessage(NamedTuple):
    lease: TaskLease
    publisher: str
    headers: str
    value: bytes


class TaskOutcome(NamedTuple):
    """The end of an attempt.

    Attributes:
        state: ACKNOWLEDGED, RELEASED, PAUSED or FAILED.
        is_suspect: Whether a PAUSED or FAILED task becomes a suspected poison message.
        last_heartbeat: Set if another consumer reclaims the lease. That has no effect after a later heartbeat.
        is_repeated: Whether an earlier exchange has left this outcome unsaved.
    """

    lease: TaskLease
    state: str
    backoff_ms: int = 0
    error: str = ""
    is_suspect: bool = False
    last_heartbeat: int | None = None
    is_repeated: bool = False
