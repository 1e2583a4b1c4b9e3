"""The ``QueueDatabase`` of PostgreSQL. An event loop hands its transactions to a thread.

So a handler that blocks the loop cannot stop a transaction halfway.
"""

import asyncio
import threading
from collections.abc import Callable

from zmqcluster.errors import ConfigError
from zmqcluster.stores.postgres.client import ANSWER_S_MAX
from zmqcluster.stores.postgres.failures import QUERY_CANCELED, Rejected, RolledBack
from zmqcluster.stores.postgres.queue_connection import QueueConnection
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.queues.database import NotCommitted, Query, QueueTransaction, Rows, StatementTimeout, Transact
from zmqcluster.support.daemon_threads import DaemonThreads


class PostgresQueueDatabase:
    can_block = True

    def __init__(self, url: PostgresUrl, *, is_synced: bool) -> None:
        self._url = url
        self._is_synced = is_synced
        self._thread = DaemonThreads(1, "zmqcluster-queues")
        self._in_use = threading.Lock()
        self._connection: QueueConnection | None = None
        self._was_connected = False
        self._is_closed = False

    async def write(self, *queries: Query) -> list[Rows]:
        return await self._in_thread(lambda transact: transact(*queries))

    async def read(self, *queries: Query) -> list[Rows]:
        return await self._in_thread(lambda transact: transact(*queries, in_one_trip=True))

    async def run[T](self, transaction: QueueTransaction[T], lock_s: float | None = None) -> T:
        return await self._in_thread(transaction.run_on_postgres)

    def run_blocking[T](self, transaction: QueueTransaction[T], lock_s: float | None = None) -> T:
        self._check_open()
        return self._call(transaction.run_on_postgres)

    async def close(self) -> None:
        """It does not wait: a transaction that has been started closes the connection at its end."""
        self._is_closed = True
        self._thread.shutdown()
        self._disconnect_unless_used()

    async def _in_thread[T](self, work: Callable[[Transact], T]) -> T:
        self._check_open()
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._call, work)

    def _call[T](self, work: Callable[[Transact], T]) -> T:
        if not self._in_use.acquire(timeout=ANSWER_S_MAX):
            raise NotCommitted(f"{self._url}: an earlier transaction has not ended within {ANSWER_S_MAX:g} s")
        try:
            if self._connection is not None and self._connection.was_dropped():
                self._disconnect()
            self._connected()  # before ``work`` decides what to send
            return work(self._transact)
        finally:
            self._in_use.release()
            if self._is_closed:
                self._disconnect_unless_used()

    def _check_open(self) -> None:
        if self._is_closed:
            raise NotCommitted(f"{self._url} is closed")

    def _connected(self) -> QueueConnection:
        if self._connection is None:
            try:
                self._connection = QueueConnection(
                    self._url, is_synced=self._is_synced, was_connected=self._was_connected
                )
            except Rejected as error:
                raise ConfigError(f"{self._url}: {error}") from None
            except OSError as error:
                raise NotCommitted(f"{self._url}: {error}") from None
            self._was_connected = True
        return self._connection

    def _transact(self, *queries: Query, in_one_trip: bool = False) -> list[Rows]:
        connection = self._connected()
        try:
            return connection.transact(queries, in_one_trip=in_one_trip)
        except Rejected as error:
            raise ConfigError(f"{self._url}: {error}") from None
        except RolledBack as error:
            error_type = StatementTimeout if error.sqlstate == QUERY_CANCELED else NotCommitted
            raise error_type(f"{self._url}: {error}") from None
        except OSError as error:
            raise OSError(f"{self._url}: {error}") from None
        finally:
            if not connection.is_reusable:
                self._disconnect()

    def _disconnect_unless_used(self) -> None:
        if self._in_use.acquire(blocking=False):
            try:
                self._disconnect()
            finally:
                self._in_use.release()

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
