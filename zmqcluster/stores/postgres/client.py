"""Transactions on the current primary of a database, one at a time, across failovers.

A frozen server looks like a slow one: its kernel, or the pooler in front of it, still acknowledges packets. While an
answer is late, the client therefore searches for the primary again, and abandons the transaction if that is another
server.
"""

import asyncio
import math
import re
from collections.abc import Callable, Sequence
from contextlib import suppress

from zmqcluster.stores.postgres.connection import Connection, Statement
from zmqcluster.stores.postgres.failures import Rejected, Unfinished
from zmqcluster.stores.postgres.primary import PrimarySearch
from zmqcluster.stores.postgres.schema import HAS_ROWS, prepare_tables
from zmqcluster.stores.postgres.shared_reads import SharedReads
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.postgres.values import Row

LATE_S = 1.0
ANSWER_S_MAX = 10.0  # without a byte sent or received, for a small request
# Such a lock stops all requests about its table, as during a restore or VACUUM FULL, so none of them is at fault.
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


class PostgresClient:
    """Connects at the first transaction, and at the next one after a failure. ``reads`` shares transactions."""

    def __init__(self, url: PostgresUrl, only_reads: Callable[[], bool] = lambda: False) -> None:
        self.quickest_commit_s = math.inf  # on this connection
        self._has_rows = False  # whether the tables of rows and mail were seen on this connection
        self._url = url
        self._only_reads = only_reads
        self._connection: Connection | None = None
        self._turn = asyncio.Lock()
        self.reads = SharedReads(self._turn, self._transact_in_turn, self.close)
        self._was_connected = False
        self._needed: set[str] = set()  # the statements whose ``is_needed`` has ever had a row
        self._watch: asyncio.TimerHandle | asyncio.Task[None] | None = None

    async def transact(self, *statements: Statement) -> list[list[Row]]:
        """See ``Connection.transact``."""
        async with self._turn:
            return await self._transact_in_turn(statements)

    async def has_rows(self) -> bool:
        """Whether the tables of rows and mail exist, and this role may use them. Raises as ``transact``."""
        if not self._has_rows:
            await self.transact()  # connects if necessary, and looks for them if it does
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
