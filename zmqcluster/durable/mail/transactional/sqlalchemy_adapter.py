"""Adapters for SQLAlchemy, with any driver: they insert a letter in the user's transaction.

A *letter* is a stored message to a worker. For each send, an adapter gets three calls: ``begin`` finds the connection,
``execute`` runs the INSERT, and ``on_commit`` registers the callback that tells the receiver after the commit.
``on_commit`` returns False if it cannot call back: only a Session has an event that follows its commit.

An async send first passes its coroutine to ``expect``, so that a commit fails if the send was never awaited.

This is the one module that uses private names of SQLAlchemy.
"""

import inspect
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from sqlalchemy import Connection, Engine, MetaData, Table, event, insert, text
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, SessionTransaction
lazy from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession  # only for annotations: it needs greenlet

from zmqcluster.durable.mail.transactional.transaction import AsyncTransaction, SyncTransaction
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.runtime.lazy_nodes import current_test
from zmqcluster.stores.mail_insert import InsertStatement
from zmqcluster.support.private_names import private_attribute

log = logging.getLogger("zmqcluster.durable")

WRITE = insert(Table("zmqcluster_mail", MetaData()))  # only shown to ``Session.get_bind``
NO_BIND = (
    "the Session in using() has no bind for a table without a model. Give it one, with bind= or in its get_bind(), or "
    "pass the Connection of your rows: session.connection(bind_arguments=...). Nothing was sent"
)
MIXED_BINDS = (
    "the Session in using() has a transaction on one of its binds, but autocommit on the bind for a table without a "
    "model, so a rollback would not undo the message. Pass the Connection of your rows: "
    "session.connection(bind_arguments=...). Nothing was sent"
)


class AlchemyTransaction(SyncTransaction):
    """The transaction of a Session or a Connection. ``name`` names the send in errors and in the log."""

    def __init__(self, given: Session | Connection, name: str) -> None:
        self._given = given
        self._name = name

    def begin(self) -> None:
        given = self._given
        if isinstance(given, Session):
            self._bind = _bind_for_writes(given)
            self._connection = given.connection({"bind": self._bind})
        else:
            self._connection = given
        self.is_postgres = self._connection.dialect.name == "postgresql"
        self._is_autocommit = _is_autocommit(self._connection)
        if isinstance(given, Session) and self._is_autocommit:
            _check_other_binds(given)
            if not _is_flushing(given):
                given.flush()  # or the letter would be committed before rows that may yet be refused

    def execute(self, insert: InsertStatement) -> bool:
        statement = text(insert.text % {name: f":{name}" for name in insert.values})
        return self._connection.execute(statement, insert.values).first() is not None

    def on_commit(self, callback: Callable[[], None]) -> bool:
        if not isinstance(self._given, Session) or self._is_autocommit:
            return False
        # The owner of a Connection may roll back what its Session has committed. A test does so only to clean up.
        if isinstance(self._bind, Connection) and current_test() is None:
            return False
        hooks_of(self._given).add(self._given, callback, self._name)
        return True


class AsyncAlchemyTransaction(AsyncTransaction):
    """The transaction of an AsyncSession or an AsyncConnection. It runs the sync adapter through ``run_sync``."""

    def __init__(self, given: AsyncSession | AsyncConnection, name: str) -> None:
        self._given = given
        self._name = name

    def expect(self, sending: Coroutine[Any, Any, None]) -> None:
        session = getattr(self._given, "sync_session", None)
        if session is not None:
            hooks_of(session).sending[sending] = self._name

    async def begin(self) -> None:
        await self._given.run_sync(self._begin)

    def _begin(self, given: Session | Connection) -> None:
        self._sync = AlchemyTransaction(given, self._name)
        self._sync.begin()
        self.is_postgres = self._sync.is_postgres

    async def execute(self, insert: InsertStatement) -> bool:
        return await self._given.run_sync(lambda _: self._sync.execute(insert))

    def on_commit(self, callback: Callable[[], None]) -> bool:
        return self._sync.on_commit(callback)


def _bind_for_writes(session: Session) -> Engine | Connection:
    """Return the bind that the Session would use for an INSERT in a flush. Raises ConfigError.

    A ``get_bind`` that routes reads elsewhere recognises a write by its statement, or by ``_flushing``, as in
    SQLAlchemy's manual. Only a flush of changed objects sets that attribute, so there is no public way to ask.
    """
    was_flushing = _is_flushing(session)
    session._flushing = True
    try:
        return session.get_bind(clause=WRITE)
    except (UnboundExecutionError, AssertionError) as error:  # a ShardedSession asserts that there is a model
        raise ConfigError(NO_BIND) from error
    finally:
        session._flushing = was_flushing


def _check_other_binds(session: Session) -> None:
    """Raise ConfigError unless all binds have autocommit. A Session shows them from SQLAlchemy 2.1 on."""
    for bind in getattr(session, "binds", {}).values():
        if not _is_autocommit(session.connection({"bind": bind})):
            raise ConfigError(MIXED_BINDS)


def _is_flushing(session: Session) -> bool:
    return bool(private_attribute("SQLAlchemy", session, "_flushing"))


def _is_autocommit(connection: Connection) -> bool:
    """Whether SQLAlchemy's isolation level is AUTOCOMMIT.

    The public ``detect_autocommit_setting`` asks the driver instead. It also says yes for SQLite in the setup of
    SQLAlchemy's manual, where an event emits BEGIN.
    """
    return bool(private_attribute("SQLAlchemy", connection, "_is_autocommit_isolation")())


ENTRY = "zmqcluster.hooks"  # of ``Session.info``
NOT_AWAITED = "{}(...) was not awaited before the commit, so nothing is committed: write await before it"
DISCARDED = "%s(...) has sent nothing: its Session was closed, and no commit() or rollback() came after the send"


def hooks_of(session: Session) -> SessionHooks:
    hooks: SessionHooks = session.info.get(ENTRY) or session.info.setdefault(ENTRY, SessionHooks(session))
    return hooks


class SessionHooks:
    """Commit hooks for a Session, with the rules of Django's ``on_commit``.

    The event ``after_commit`` also follows a savepoint, whose callbacks then pass to the enclosing transaction.
    ``sending`` has the coroutines that must end before the commit, with their names.
    """

    def __init__(self, session: Session) -> None:
        self.sending: dict[Coroutine[Any, Any, None], str] = {}
        self._callbacks: dict[SessionTransaction | None, list[tuple[Callable[[], None], str]]] = {}
        self._committed: SessionTransaction | None = None
        event.listen(session, "before_commit", self._check_awaited)
        event.listen(session, "after_commit", self._on_commit)
        event.listen(session, "after_rollback", self._on_rollback)
        event.listen(session, "after_transaction_end", self._on_end)

    def add(self, session: Session, callback: Callable[[], None], name: str) -> None:
        self._callbacks.setdefault(_innermost(session), []).append((callback, name))

    def _check_awaited(self, _: Session) -> None:
        for sending, name in self.sending.items():
            if inspect.getcoroutinestate(sending) != inspect.CORO_CLOSED:
                raise UsageError(NOT_AWAITED.format(name))
        self.sending.clear()

    def _on_commit(self, session: Session) -> None:
        self._committed = _innermost(session)

    def _on_rollback(self, session: Session) -> None:
        self._callbacks.pop(_innermost(session), None)

    def _on_end(self, session: Session, ended: SessionTransaction) -> None:
        callbacks = self._callbacks.pop(ended, [])
        committed = self._committed
        self._committed = None
        if ended.parent is None:
            self._close_unawaited()
        if ended is committed and ended.nested:
            self._callbacks.setdefault(_innermost(session), []).extend(callbacks)
        elif ended is committed:
            for callback, _ in callbacks:
                callback()
        elif callbacks and not ended.nested:
            log.warning(DISCARDED, callbacks[0][1])

    def _close_unawaited(self) -> None:
        """Close the sends that were never awaited, because they would write in the next transaction."""
        for sending in self.sending:
            if inspect.getcoroutinestate(sending) == inspect.CORO_CREATED:
                sending.close()
        self.sending.clear()


def _innermost(session: Session) -> SessionTransaction | None:
    return session.get_nested_transaction() or session.get_transaction()
