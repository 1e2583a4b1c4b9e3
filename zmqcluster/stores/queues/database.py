"""``QueueDatabase``: one connection to the tables of stored queues, and the transactions that it runs.

Most transactions are a list of statements, which ``read`` and ``write`` take. A statement is one text if both databases
understand it, and otherwise an ``Sql`` with a text for each. A transaction on the path of every message is instead a
``QueueTransaction``, which has a function for each database.

    :name       a parameter: an int, a str, bytes, or a list. SQLite gets a list as JSON, and PostgreSQL as an array
    :now_ms     in SQLite, the Unix time in ms. PostgreSQL has NOW_MS, so the clocks of the programs do not matter
    +column     in SQLite, it keeps an index from being used. PostgreSQL has an index of tasks on (+number, +queue)

The statistics of a queue often say that it is empty. PostgreSQL then takes any index with a column of the condition,
even as its last, and reads all of it. So each statement must fit only the index that is meant.
"""

import sqlite3
from typing import Any, NamedTuple, Protocol

from zmqcluster.stores.queues.records import queue_id

type SqliteConnection = sqlite3.Connection  # for the layers that import no database driver


class Sql(NamedTuple):
    """A statement that differs between the databases. An empty text for SQLite does nothing, and has no rows."""

    sqlite: str
    postgres: str


class TextList(list[str]):
    """A parameter that is an array of text in PostgreSQL. A plain list is an array of integers."""


Query = tuple[Sql | str, dict[str, Any]]
Rows = list[tuple[Any, ...]]

# A producer waits so long for SQLite's lock, and then starts over. So a caller with a short timeout learns the cause.
SHORT_LOCK_S = 1.0
STEP_BYTES_MAX = 16 * 2**20

NOW_MS = "(date_part('epoch', transaction_timestamp()) * 1000)::bigint"  # for PostgreSQL
LOCK = Sql(sqlite="", postgres="SELECT pg_advisory_xact_lock(:key)")  # SQLite has only one writer
# Held by whatever deletes messages, or adds tasks to existing ones. So no task loses its message.
MAINTENANCE: Query = (LOCK, {"key": queue_id("", "")})
# For a plain join to the tasks ``t``, or for max(), PostgreSQL would read all of a table that it believes to be empty.
JOIN_MESSAGE = "CROSS JOIN LATERAL (SELECT * FROM zmqcluster_messages WHERE number = t.number OFFSET 0) AS m"
# While PostgreSQL has an old snapshot, as during a dump, its index keeps the entries of deleted tasks. Work that goes
# in steps therefore continues from a cursor. From the head, each step would read all that was deleted before it.
FROM_CURSOR = "(t.due_ms, t.number) >= (:due_ms, :number)"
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


class StatementTimeout(NotCommitted):
    """The server has cancelled it. The cause may be an outage, or the size of this transaction."""


class Transact(Protocol):
    def __call__(self, *queries: Query, in_one_trip: bool = False) -> list[Rows]:
        """Commit the statements together, and return the rows of each. It blocks.

        The server takes no lock before it has the whole request. It does hold its locks while it sends the rows, so
        read large values in a second call, which takes none.

        Args:
            in_one_trip: save the second round trip that a transaction with the user's data otherwise takes. Only for
                statements without exclusive locks: see stores/postgres/queue_connection.py.
        """
        ...


class QueueTransaction[T](Protocol):
    """A change of the tables, written out for each database. Its methods may be called in any thread."""

    def run_on_sqlite(self, connection: SqliteConnection, now_ms: int) -> T:
        """Execute the statements. The connection is in a write transaction, which commits when this returns."""
        ...

    def run_on_postgres(self, transact: Transact) -> T:
        """Call ``transact``. If it is called twice, an error of the second call says nothing about the first."""
        ...


class QueueDatabase(Protocol):
    """It connects when necessary, and runs one transaction at a time. Every wait for the database has a limit.

    Attributes:
        can_block: whether it has ``run_blocking``. The database of the test kit works only on the event loop.

    Raises:
        NotCommitted: see there.
        OSError: a retry may succeed. The transaction may have been committed, or may still be.
        ConfigError: it was not committed, and somebody has to act.
    """

    can_block: bool

    async def read(self, *queries: Query) -> list[Rows]:
        """Return the rows of each query."""
        ...

    async def write(self, *queries: Query) -> list[Rows]:
        """Commit the statements together, and return the rows of each."""
        ...

    async def run[T](self, transaction: QueueTransaction[T], lock_s: float | None = None) -> T:
        """Commit the transaction, and return its result. If the caller is cancelled, it may still be committed.

        Args:
            lock_s: how long it waits for the lock of a SQLite file. The default is 10 s.
        """
        ...

    def run_blocking[T](self, transaction: QueueTransaction[T], lock_s: float | None = None) -> T:
        """``run`` in the calling thread, which must be neither that of an event loop, nor the main thread.

        In the main thread, Ctrl-C could interrupt it while it holds a lock.
        """
        ...

    async def close(self) -> None: ...
