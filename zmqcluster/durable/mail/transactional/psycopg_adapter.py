"""Adapters for psycopg 3: they insert a stored message (a *letter*) in the user's transaction.

They ignore the row and cursor factories of the connection. They prepare no statement, because a pooler may refuse that.
"""

from typing import Any

from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor
from psycopg.rows import tuple_row

from zmqcluster.durable.mail.transactional.transaction import AsyncTransaction, SyncTransaction
from zmqcluster.stores.mail_insert import InsertStatement


class PsycopgTransaction(SyncTransaction):
    def __init__(self, connection: Connection[Any]) -> None:
        self._connection = connection

    def execute(self, insert: InsertStatement) -> bool:
        text = insert.text.encode(self._connection.info.encoding)
        with Cursor(self._connection, row_factory=tuple_row) as cursor:
            return cursor.execute(text, insert.values, prepare=False).fetchone() is not None


class AsyncPsycopgTransaction(AsyncTransaction):
    def __init__(self, connection: AsyncConnection[Any]) -> None:
        self._connection = connection

    async def execute(self, insert: InsertStatement) -> bool:
        text = insert.text.encode(self._connection.info.encoding)
        async with AsyncCursor(self._connection, row_factory=tuple_row) as cursor:
            await cursor.execute(text, insert.values, prepare=False)
            return await cursor.fetchone() is not None
