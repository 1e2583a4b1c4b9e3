"""Adapters for SQLAlchemy, with any driver. Only a Session has an event that follows its commit."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, text
from sqlalchemy.orm import Session

from zmqcluster.cluster.workers.mail.transactional.session_hooks import hooks_of
from zmqcluster.cluster.workers.mail.transactional.transaction import AsyncTransaction, SyncTransaction
from zmqcluster.runtime.current_test import current_test
from zmqcluster.stores.mail_insert import Insert

if TYPE_CHECKING:  # it needs greenlet
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession

__all__ = ["AlchemyTransaction", "AsyncAlchemyTransaction"]


class AlchemyTransaction(SyncTransaction):
    def __init__(self, given: Session | Connection, name: str) -> None:
        self._given, self._name = given, name

    def begin(self) -> None:
        self._connection = self._given.connection() if isinstance(self._given, Session) else self._given
        self.is_postgres = self._connection.dialect.name == "postgresql"
        self._is_autocommit = self._connection._is_autocommit_isolation()
        if isinstance(self._given, Session) and self._is_autocommit and not self._given._flushing:
            self._given.flush()  # or the letter would be committed before rows that may yet be refused

    def execute(self, insert: Insert) -> bool:
        statement = text(insert.text % {name: f":{name}" for name in insert.values})
        return self._connection.execute(statement, insert.values).first() is not None

    def on_commit(self, callback: Callable[[], None]) -> bool:
        if not isinstance(self._given, Session) or self._is_autocommit:
            return False
        # The owner of a Connection may roll back what its Session has committed. A test does so only to clean up.
        if self._given.bind is self._connection and current_test() is None:
            return False
        hooks_of(self._given).add(self._given, callback, self._name)
        return True


class AsyncAlchemyTransaction(AsyncTransaction):
    def __init__(self, given: AsyncSession | AsyncConnection, name: str) -> None:
        self._given, self._name = given, name

    def expect(self, sending: Coroutine[Any, Any, None]) -> None:
        if (session := getattr(self._given, "sync_session", None)) is not None:
            hooks_of(session).sending[sending] = self._name

    async def begin(self) -> None:
        await self._given.run_sync(self._begin)

    def _begin(self, given: Session | Connection) -> None:
        self._sync = AlchemyTransaction(given, self._name)
        self._sync.begin()
        self.is_postgres = self._sync.is_postgres

    async def execute(self, insert: Insert) -> bool:
        return await self._given.run_sync(lambda _: self._sync.execute(insert))

    def on_commit(self, callback: Callable[[], None]) -> bool:
        return self._sync.on_commit(callback)
