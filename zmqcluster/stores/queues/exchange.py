"""An *exchange* is a consumer's transaction: it saves the outcomes of finished attempts, and fetches further messages.

Every few seconds an exchange also carries a *heartbeat*, which renews the consumer's leases and reads the heartbeats of
the other consumers. The column ``beat`` stores it.

Invariant: an exchange may be committed however late, and an outcome more than once, because each change names its
lease. The exception is a *late acknowledgement*: in an unordered queue, a success completes the message even if the
lease has gone to another consumer. That change names the message's id, topic and time.

records.py has the request and the answer. exchange_sqlite.py and exchange_postgres.py have the statements.
"""

import sqlite3
from typing import NamedTuple

from zmqcluster.stores.queues.database import QueueDatabase, Sql, Transact
from zmqcluster.stores.queues.exchange_postgres import exchange_on_postgres
from zmqcluster.stores.queues.exchange_sqlite import exchange_on_sqlite
from zmqcluster.stores.queues.records import Exchange, ExchangeResult, TaskLease

LEASES = Sql(
    sqlite="""
    SELECT t.number, holder, token, failed_count, is_suspect, id, topic, time_ms, expires_ms, error
    FROM zmqcluster_tasks t CROSS JOIN zmqcluster_messages m ON m.number = t.number
    WHERE queue = :queue AND state = 'running' AND holder = :holder AND beat <= :last_heartbeat
    """,
    postgres="""
    SELECT t.number, holder, token, failed_count, is_suspect, id, topic, time_ms, expires_ms, error
    FROM zmqcluster_tasks t CROSS JOIN LATERAL (SELECT * FROM zmqcluster_messages WHERE number = t.number OFFSET 0) m
    WHERE queue = :queue AND state = 'running' AND holder = :holder AND beat <= :last_heartbeat
    """,
)


class ExchangeTransaction(NamedTuple):
    """Pass it to ``QueueDatabase.run`` or ``run_blocking``."""

    exchange: Exchange

    def run_on_sqlite(self, connection: sqlite3.Connection, now_ms: int) -> ExchangeResult:
        return exchange_on_sqlite(self.exchange, connection, now_ms)

    def run_on_postgres(self, transact: Transact) -> ExchangeResult:
        return exchange_on_postgres(self.exchange, transact)


async def leases_of(database: QueueDatabase, queue: int, holder: str, last_heartbeat: int) -> dict[TaskLease, str]:
    """Return the leases that ``holder`` has not renewed since ``last_heartbeat``, each with its task's last error."""
    [rows] = await database.read((LEASES, {"queue": queue, "holder": holder, "last_heartbeat": last_heartbeat}))
    return {TaskLease._make(row[:-1]): row[-1] for row in sorted(rows)}
