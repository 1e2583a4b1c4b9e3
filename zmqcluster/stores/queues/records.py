"""The records of stored queues. A *task* is one message in one queue. It is deleted when it is acknowledged.

    waiting ──> running ──> acknowledged
                 ^   ├────> failed ──> an operator retries or drops it
                 │   v
                 paused

A *paused* task waits for a retry, and a *failed* task is a dead letter. A task that has begun is never waiting again,
so an ordered queue knows which task nothing may pass. ``due_ms`` is the earliest time of the next attempt, or 0. While
a task is running, that column holds the token of its lease.
"""

from collections.abc import Collection, Sequence
from hashlib import blake2b
from typing import Literal, NamedTuple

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


# --- a consumer's request to its store, and the answer: see exchange.py


# Tasks that never had a delay or an attempt; tasks whose ``delay_s`` has passed; tasks whose backoff has passed.
Source = Literal["new", "delayed", "retry"]

FETCH_BYTES_MAX = 4 * 2**20  # a fetch ends with the message that reaches this size
BACKOFF_MS_MAX = 3_600_000  # a longer backoff shows that the database's clock was set back
UNLIMITED = 2**62


class Fetch(NamedTuple):
    """Lease up to ``count_max`` tasks of one source.

    Attributes:
        after_number: Skip the new tasks up to this message number.
        from_due_ms: Skip the delayed tasks and retries that were due before this time.
        allows_suspect: Whether a suspected poison message may be among them.
    """

    source: Source
    count_max: int
    after_number: int = 0
    from_due_ms: int = 0
    allows_suspect: bool = False

    @property
    def index_range(self) -> tuple[str, int, int, int]:
        """The state, the due time and number after which the range starts, and the latest due time."""
        if self.source == "new":
            return WAITING, 0, self.after_number, 0
        if self.source == "delayed":
            return WAITING, max(1, self.from_due_ms), 0, UNLIMITED
        return PAUSED, self.from_due_ms, 0, UNLIMITED


class QueueLookahead(NamedTuple):
    """Find the first task of each source, after the fetch. The attributes are those of ``Fetch``."""

    after_number: int = 0
    from_due_ms: int = 0
    allows_suspect: bool = True


class Heartbeat(NamedTuple):
    """Renew the consumer's leases, and release those that it does not know of, as after a lost answer.

    Attributes:
        running: The numbers of the messages whose attempts are running. If another consumer has reclaimed such a task
            and nobody has fetched it yet, the consumer gets its lease back.
        held: Those numbers, and the numbers of the messages whose outcomes are not saved yet.
    """

    running: list[int]
    held: list[int]


class Exchange(NamedTuple):
    """The parts run in this order: outcomes, heartbeat, fetch, lookahead.

    Attributes:
        number: Rises with each exchange of that consumer. It is the token of new leases, and the heartbeat's value.
        is_ordered: What the consumer believes. Nothing is fetched if the stored queue differs.
        skipped: The numbers of the messages that the fetch and the lookahead leave to other consumers, because an
            overdue attempt of this consumer still holds them.
    """

    queue: int
    holder: str
    number: int
    is_ordered: bool
    outcomes: Sequence[TaskOutcome] = ()
    fetch: Fetch | None = None
    lookahead: QueueLookahead | None = None
    heartbeat: Heartbeat | None = None
    skipped: Sequence[int] = ()


class Outlook(NamedTuple):
    """The answer to a ``QueueLookahead``. None stands for an empty source. Times are by the database's clock."""

    now_ms: int
    new_number: int | None
    delayed_due_ms: int | None
    retry_due_ms: int | None
    is_retry_suspect: int | None


class HeartbeatResult(NamedTuple):
    """What a consumer learns with each heartbeat.

    Attributes:
        heartbeats: The last heartbeat of every other holder of a lease.
        is_ordered: None if the queue is gone, or its backfill has not ended.
    """

    heartbeats: dict[str, int]
    is_ordered: bool | None
    has_expired_messages: bool


class ExchangeResult(NamedTuple):
    """The answer to an ``Exchange``.

    Attributes:
        is_full: Whether the fetch has reached its limit of messages or bytes, so its source may have more.
        unsaved: The leases whose outcomes must be sent again, with ``is_repeated``.
    """

    fetched: list[FetchedMessage]
    is_full: bool
    unsaved: Collection[TaskLease]
    outlook: Outlook | None
    heartbeat: HeartbeatResult | None


def outcome_values(exchange: Exchange, outcome: TaskOutcome) -> dict[str, object]:
    """Return the parameters of the statements that save one outcome, on either database."""
    lease = outcome.lease
    is_release = outcome.state == RELEASED
    return {
        "queue": exchange.queue,
        "number": lease.number,
        "holder": lease.holder,
        "token": lease.token,
        "id": lease.id,
        "topic": lease.topic,
        "time_ms": lease.time_ms,
        "state": FAILED if outcome.state == FAILED else PAUSED,
        "backoff_ms": outcome.backoff_ms,
        "failures": int(not is_release),
        "error": outcome.error,
        "is_suspect": lease.is_suspect if is_release else int(outcome.is_suspect),
        "last_heartbeat": UNLIMITED if outcome.last_heartbeat is None else outcome.last_heartbeat,
        # So that an earlier heartbeat which commits late does not take this for a reclaimed lease.
        "heartbeat": exchange.number if outcome.last_heartbeat is None else 0,
    }
