"""Transactions on the current primary of a database, one at a time, across failovers.

A frozen server looks like a slow one: its kernel, or the pooler in front of it, still acknowledges packets. While an
answer is late, the client therefore searches for the primary again, and abandons the transaction if that is another
server.

``PostgresClient`` has one connection, and a transaction waits for its *turn* on it. ``SharedReads`` combines the reads
that wait at the same moment into one transaction.
"""

import asyncio
import math
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import Context
from copy import copy
from typing import NamedTuple

from zmqcluster.stores.postgres.connection import ROWS_PER_TURN, Connection, Statement
from zmqcluster.stores.postgres.failures import Rejected, Unfinished
from zmqcluster.stores.postgres.primary import PrimarySearch
from zmqcluster.stores.postgres.schema import HAS_ROWS, prepare_tables
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.postgres.values import Row

LATE_S = 1.0  # after so long without its answer, a transaction starts the search for another primary
ANSWER_S_MAX = 10.0  # without a byte sent or received, for a small request
# Finds a lock on a whole table of the store, as during a restore or VACUUM FULL. Such a lock stops all requests about
# the table, so a timeout then counts as an outage, and not as the fault of one request.
LOCKED_TABLE = Statement("""
SELECT relname::text, coalesce(pid, 0) FROM pg_locks JOIN pg_class c ON c.oid = relation
WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND relname ~ '^zmqcluster_' AND pg_table_is_visible(c.oid) AND locktype = 'relation'
    AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
""")
# The server keeps the locks of a client that is cut off until it notices, which by default takes two hours. These
# settings make that 8 s. They do nothing on a Unix socket.
DETECT_LOST_CLIENT = Statement("""
SELECT set_config('tcp_keepalives_idle', '3', false), set_config('tcp_keepalives_interval', '1', false),
    set_config('tcp_keepalives_count', '5', false), set_config('tcp_user_timeout', '8000', false)
""")
# Why a server refuses a connection until somebody corrects the URL or the database. libpq has no error codes for these.
REFUSED = re.compile(
    "authentication failed|no password supplied|does not exist|no such (database|user)|not permitted to log in|"
    "no pg_hba.conf entry|permission denied for database|invalid [a-z_]+ value"
)

READS_MAX = 500  # in one transaction; so many small ones delay a commit by some tens of milliseconds
ANSWERS_BYTES_MAX = 16 * 1024 * 1024  # of one transaction; they are all in memory until it has committed


class PostgresClient:
    """The client connects at the first transaction, and again at the next one after a failure.

    Attributes:
        reads: runs queries in transactions that they share with other queries.
        quickest_commit_s: the shortest commit on this connection, by which the store chooses the size of its batches.
    """

    def __init__(self, url: PostgresUrl, only_reads: Callable[[], bool] = lambda: False) -> None:
        self.quickest_commit_s = math.inf
        self._has_rows = False  # whether the tables of rows and mail were seen on this connection
        self._url = url
        self._only_reads = only_reads
        self._connection: Connection | None = None
        self._turn = asyncio.Lock()
        self.reads = SharedReads(self._turn, self._transact_in_turn, self.close)
        self._was_connected = False
        self._needed: set[str] = set()  # the SQL of statements that have proved needed: see ``_transact``
        self._watch: asyncio.TimerHandle | asyncio.Task[None] | None = None

    async def transact(self, *statements: Statement) -> list[list[Row]]:
        """See ``Connection.transact``."""
        async with self._turn:
            return await self._transact_in_turn(statements)

    async def has_rows(self) -> bool:
        """Whether the tables of rows and mail exist, and this role may use them. Raises as ``transact``."""
        if not self._has_rows:
            await self.transact()  # connects if necessary, and a new connection looks for the tables
        if not self._has_rows:
            self._has_rows = await self.reads.read(HAS_ROWS) == [(True,)]
        return self._has_rows

    def on_committed(self, duration_s: float) -> None:
        """Note how long a commit of states has taken."""
        if duration_s < self.quickest_commit_s:
            self.quickest_commit_s = duration_s

    def close(self) -> None:
        connection, self._connection = self._connection, None
        self.quickest_commit_s = math.inf  # the next primary may be farther away
        self._has_rows = False
        if connection is not None:
            connection.close()

    async def _transact_in_turn(self, statements: Sequence[Statement], bytes_max: float = math.inf) -> list[list[Row]]:
        if self._connection is not None and self._connection.was_dropped():
            self.close()
        is_prepared = self._connection is not None
        connection = self._connection or await connect_to_primary(self._url, was_connected=self._was_connected)
        self._connection = connection
        self._watch = asyncio.get_running_loop().call_later(LATE_S, self._on_late, connection)
        connection.limit_silence(ANSWER_S_MAX)
        try:
            if not is_prepared:
                self._has_rows = await prepare_session(connection, only_reads=self._only_reads())
                is_prepared = self._was_connected = True
            return await self._transact(connection, statements, bytes_max) if statements else []
        except BaseException as error:
            if not (is_prepared and isinstance(error, Rejected | Unfinished) and connection.is_idle):
                self.close()
            raise
        finally:
            self._watch.cancel()

    async def _transact(
        self, connection: Connection, statements: Sequence[Statement], bytes_max: float
    ) -> list[list[Row]]:
        """Send the cheaper ``is_needed`` query in place of a statement, until that query has once returned a row."""
        sent = [each if each.text in self._needed else each.is_needed or each for each in statements]
        try:
            answers = await connection.transact(*sent, bytes_max=bytes_max)
        except Unfinished as error:
            if connection.is_idle:
                for table, pid in (await connection.transact(LOCKED_TABLE))[0]:
                    raise OSError(f"{error}: the server process {pid} locks {table}") from None
            raise
        for position, statement in enumerate(statements):
            if sent[position] is not statement and answers[position]:
                self._needed.add(statement.text)
                return await self._transact(connection, statements, bytes_max)
        return answers

    def _on_late(self, connection: Connection) -> None:
        self._watch = asyncio.create_task(close_after_failover(connection, self._url))


async def prepare_session(connection: Connection, *, only_reads: bool) -> bool:
    """Prepare a new connection for its first transaction. See ``prepare_tables`` for the result and the errors."""
    if connection.is_direct:  # the session behind a pooler is not ours, and its socket leads to the pooler
        await connection.transact(DETECT_LOST_CLIENT)
    return await prepare_tables(connection, only_reads=only_reads)


async def connect_to_primary(url: PostgresUrl, *, was_connected: bool) -> Connection:
    """Raises OSError, or Rejected if the server refuses a client that it has never accepted."""
    try:
        return await PrimarySearch(url).connect()
    except OSError as error:
        if was_connected or not REFUSED.search(str(error)):
            raise
        raise Rejected(f"the server refuses this node: {error}", "") from None


async def close_after_failover(connection: Connection, url: PostgresUrl) -> None:
    """Search for the primary until cancelled, and close the connection if that is another server."""
    while True:
        with suppress(OSError, Rejected):  # there is no other primary, so the transaction waits until its timeout
            primary = await PrimarySearch(url).connect()
            primary.close()
            if primary.server != connection.server:
                connection.close("no answer, and another server has become the primary")
                return
        await asyncio.sleep(LATE_S)


# --- the batching of reads
#
# Reads that wait for a connection at the same moment share one transaction, and one round trip.
#
#     read ──┐                                                       ┌──> its rows
#     read ──┼──> BEGIN, their preambles, their queries, COMMIT ─────┼──> its rows
#     read ──┘                                                       └──> its rows
#
# A *read* is a query, which may be repeated, after a *preamble* of settings and checks. Equal statements of preambles
# are sent once. Under READ COMMITTED each query has a snapshot of its own, as it would have alone. They share a
# transaction, and not only a pipeline, because a pooler may give its server connection to another client between two
# transactions.
#
# An outage fails all reads. After any other error the reads are sent again in *parts*, each a smaller transaction,
# until the read at fault is alone. Each part waits for its turn, so a commit waits for one round trip at most.
#
# The size of an answer is unknown until it comes. Answers beyond ANSWERS_BYTES_MAX are dropped as they arrive. Their
# reads are sent again, in parts of as many reads as have fitted into the first transaction.


class Read(NamedTuple):
    preamble: Sequence[Statement]
    query: Statement
    rows: asyncio.Future[list[Row]]


class SharedReads:
    """The reads of one connection. A task sends them, so that a caller who is cancelled does not affect the others.

    Args:
        turn: is held during each transaction of the connection.
        transact: runs a transaction, with a bound on its answers: see ``Connection.transact``.
        abandon: ends the running transaction, for which nobody waits any more.
    """

    def __init__(
        self,
        turn: asyncio.Lock,
        transact: Callable[[Sequence[Statement], float], Awaitable[list[list[Row]]]],
        abandon: Callable[[], None],
    ) -> None:
        self._turn = turn
        self._transact = transact
        self._abandon = abandon
        self._waiting: list[Read] = []
        self._parts: list[list[Read]] = []  # taken from ``_waiting``, and not answered; the first is sent next
        self._is_sending = False
        self._sender: asyncio.Task[None] | None = None

    async def read(self, *statements: Statement) -> list[Row]:
        """Return the rows of the last statement. Raises as ``Connection.transact``."""
        loop = asyncio.get_running_loop()
        read = Read(statements[:-1], statements[-1], loop.create_future())
        self._waiting.append(read)
        if self._sender is None or self._sender.done():
            self._sender = loop.create_task(self._send_all(), context=Context())  # it belongs to no caller's process
        try:
            return await read.rows
        finally:
            read.rows.cancel()  # if its caller has ended without doing so
            if read.rows.cancelled() and self._is_sending and all(each.rows.done() for each in self._parts[0]):
                self._abandon()

    async def close(self) -> None:
        """Fail the reads that have no answer."""
        if self._sender is not None and not self._sender.done():
            self._sender.cancel()
            await asyncio.wait([self._sender])
        self._fail_all(OSError("the store was closed"))

    async def _send_all(self) -> None:
        try:
            while self._parts or self._waiting:
                await self._gather()
                await self._send_next()
        finally:
            self._fail_all(OSError("the store was closed"))

    async def _gather(self) -> None:
        """Let a burst of reads become complete: wait while each turn of the event loop adds some."""
        seen_count = 1
        while seen_count < len(self._waiting) < READS_MAX:
            seen_count = len(self._waiting)
            await asyncio.sleep(0)

    async def _send_next(self) -> None:
        """Send one transaction, and answer its reads or split them."""
        async with self._turn:
            if not self._parts:
                self._parts.append(self._waiting[:READS_MAX])
                del self._waiting[:READS_MAX]
            reads = [read for read in self._parts[0] if not read.rows.done()]
            statements = _statements_of(reads)
            bytes_max = ANSWERS_BYTES_MAX if len(reads) > 1 else math.inf
            self._is_sending = bool(reads)
            try:
                answers = await self._transact(statements, bytes_max) if reads else []
            except Exception as error:
                self._on_error(reads, error)
                return
            finally:
                self._is_sending = False
        del answers[: len(statements) - len(reads)]  # those of the preamble
        await _hand_out(reads[: len(answers)], answers)
        self._parts[:1] = _parts_of(reads[len(answers) :], max(1, len(answers)))

    def _on_error(self, reads: list[Read], error: Exception) -> None:
        is_outage = isinstance(error, OSError) and not isinstance(error, Unfinished)
        was_abandoned = all(read.rows.done() for read in reads)
        if was_abandoned:
            del self._parts[0]
        elif is_outage:
            while self._parts:
                _fail(self._parts.pop(), error)
        elif len(reads) == 1:
            _fail(self._parts.pop(0), error)
        else:
            # A refusal comes at once, so bisection finds the refused read soonest. After a timeout each read is sent
            # alone, because bisection would wait for that timeout again at each level.
            count = (len(reads) + 1) // 2 if isinstance(error, Rejected) else 1
            self._parts[:1] = _parts_of(reads, count)

    def _fail_all(self, error: OSError) -> None:
        for reads in (*self._parts, self._waiting):
            _fail(reads, error)
        self._parts = []
        self._waiting = []


def _parts_of(reads: list[Read], count: int) -> list[list[Read]]:
    return [reads[first : first + count] for first in range(0, len(reads), count)]


def _statements_of(reads: list[Read]) -> list[Statement]:
    preamble: list[Statement] = []
    for read in reads:
        preamble += [statement for statement in read.preamble if statement not in preamble]
    return preamble + [read.query for read in reads]


async def _hand_out(reads: list[Read], answers: list[list[Row]]) -> None:
    """Give each read its rows. Its caller decodes them, so large answers are spread over turns of the event loop."""
    rows_count = 0
    for read, rows in zip(reads, answers, strict=True):
        if rows_count >= ROWS_PER_TURN:
            rows_count = 0
            await asyncio.sleep(0)
        rows_count += len(rows)
        if not read.rows.done():
            read.rows.set_result(rows)


def _fail(reads: list[Read], error: Exception) -> None:
    """Fail the reads. Several get copies of the error, because each raise adds to its traceback."""
    for read in reads:
        if not read.rows.done():
            read.rows.set_exception(error if len(reads) == 1 else copy(error))
