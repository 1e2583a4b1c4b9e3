"""``QueueDatabase``: one connection to the tables of stored queues.

A transaction is a list of statements with no code between them, so that it is one round trip to PostgreSQL. Both
databases run the same statements. These are written for PostgreSQL, and SQLite, which has one writer, omits the locks.

    :name             a parameter: an int, a str, or in ``= ANY(:name)`` a list of ints
    :now_ms           the Unix time by the database's clock, so the clocks of the programs do not matter
    +number           finds tasks by their message. Before any other column, a plus sign keeps an index from being used

The statistics of a queue often say that it is empty. PostgreSQL then takes any index with a column of the condition,
even as its last, and reads all of it. So each statement must fit only the index that is meant.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from zmqcluster.stores.queues.records import NewMessage, queue_id

__all__ = [
    "JOIN_MESSAGE",
    "LAST_NUMBER",
    "LOCK",
    "MAINTENANCE",
    "NOW_MS",
    "VERSION",
    "MessageBatch",
    "NotCommitted",
    "Query",
    "QueueDatabase",
    "Rows",
    "Sql",
    "scope_lock_key",
    "within_step",
]


class Sql(NamedTuple):
    """A statement that differs between the databases. An empty text for SQLite does nothing, and has no rows."""

    sqlite: str
    postgres: str


Query = tuple[Sql | str, dict[str, Any]]
Rows = list[tuple[Any, ...]]

STEP_BYTES_MAX = 16 * 2**20

NOW_MS = "(date_part('epoch', statement_timestamp()) * 1000)::bigint"  # for PostgreSQL
LOCK = Sql(sqlite="", postgres="SELECT pg_advisory_xact_lock(:key)")  # SQLite has only one writer
# Held by whatever deletes messages, or adds tasks to existing ones. So no task loses its message.
MAINTENANCE: Query = (LOCK, {"key": queue_id("", "")})
# All queues of a scope get a new random version when one of them changes.
VERSION = "SELECT coalesce((SELECT version FROM zmqcluster_queues WHERE scope = :scope LIMIT 1), 0)"
# For a plain join to the tasks ``t``, or for max(), PostgreSQL would read all of a table that it believes to be empty.
JOIN_MESSAGE = "CROSS JOIN LATERAL (SELECT * FROM zmqcluster_messages WHERE number = t.number OFFSET 0) AS m"
LAST_NUMBER = "SELECT coalesce((SELECT number FROM zmqcluster_messages ORDER BY number DESC LIMIT 1), 0)"


def scope_lock_key(scope: str) -> int:
    """An append shares this lock, and a change of a queue takes it alone. So a late commit misses no new queue."""
    return queue_id(scope, "")


def within_step(rows: Rows) -> Rows:
    """Return the first rows, as many as one short transaction may change. Each ends with the size of a value."""
    total_bytes = 0
    for count, row in enumerate(rows, 1):
        total_bytes += row[-1]
        if total_bytes >= STEP_BYTES_MAX:
            return rows[:count]
    return rows


class NotCommitted(OSError):
    """A transaction has certainly had no effect, and a retry may succeed."""


class MessageBatch(NamedTuple):
    """``queues`` has the ids of the queues that match each topic, as of that ``version``."""

    scope: str
    publisher: str
    version: int
    messages: list[NewMessage]
    queues: dict[str, list[int]]


class QueueDatabase(Protocol):
    """It connects when necessary, and runs one transaction at a time.

    Raises:
        NotCommitted: see there.
        OSError: a retry may succeed. The transaction may have been committed, or may still be.
        ConfigError: it was not committed, and somebody has to act.
    """

    async def read(self, *queries: Query) -> list[Rows]:
        """Return the rows of each query."""
        ...

    async def write(self, *queries: Query) -> list[Rows]:
        """Commit the statements together, and return the rows of each."""
        ...

    async def append(self, batch: MessageBatch) -> Sequence[tuple[str, str]] | None:
        """Store the messages with their tasks. Return the id and topic of each new one; None for a stale version."""
        ...

    async def close(self) -> None: ...
