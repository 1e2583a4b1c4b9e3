"""Adapter for a connection of Django: it inserts a letter in its transaction, and calls back after the commit.

A *letter* is a stored message to a worker. A *hook* is the callback for one letter, which a rollback must drop.

Django's ``on_commit`` ignores a savepoint that ``atomic()`` did not make, and is refused without autocommit (in a
*manual* transaction). No signal reports either, and ``execute_wrapper`` sees neither a commit nor a rollback. So from
our first hook until the end of that transaction, the public methods in ``OBSERVED`` are wrapped on that one connection.
"""

import atexit
import logging
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import ConnectionProxy
lazy import psycopg  # used only with a store in PostgreSQL, for which the extra is installed

from zmqcluster.durable.mail.transactional.transaction import SyncTransaction
from zmqcluster.errors import ConfigError
from zmqcluster.integrations.django.private_names import is_in_atomic, is_manual, move_hooks_first
from zmqcluster.stores.mail_insert import SERVER_START_US, InsertStatement
lazy from zmqcluster.durable.mail.transactional.psycopg_adapter import PsycopgTransaction

log = logging.getLogger("zmqcluster.durable")

# Unlike the INSERT, it cannot fail in another database, so the caller's transaction stays usable. On the store's own
# server the table exists, even if the transaction's snapshot is too old to show it in pg_class.
PROBE = f"""
SELECT 1 WHERE current_database() = %(database)s
    AND ({SERVER_START_US} = %(server_start_us)s OR EXISTS (SELECT FROM pg_class WHERE relname = 'zmqcluster_mail'))
"""
PROBED: set[str] = set()  # the aliases that have passed it


class DjangoTransaction(SyncTransaction):
    def __init__(self, connection: BaseDatabaseWrapper | str) -> None:
        if isinstance(connection, str) and connection not in connections:  # it is not shown: it may be a URL
            raise ConfigError(f"a string in using() is an alias of Django's DATABASES: {', '.join(connections)}")
        if isinstance(connection, ConnectionProxy):
            connection = connection.alias
        self._connection = connections[connection] if isinstance(connection, str) else connection
        self.is_postgres = self._connection.vendor == "postgresql"

    def begin(self) -> None:
        self._connection.validate_thread_sharing()
        self._connection.ensure_connection()  # in async code it raises, as a query does

    def execute(self, insert: InsertStatement) -> bool:
        try:
            with self._connection.cursor() as cursor:
                if self._connection.alias not in PROBED:
                    cursor.execute(PROBE, {name: insert.values[name] for name in ("database", "server_start_us")})
                    if cursor.fetchone() is None:
                        return False
                    PROBED.add(self._connection.alias)
                driver = self._connection.connection
                if not isinstance(driver, psycopg.Connection):  # psycopg2
                    cursor.execute(*insert)
                    return cursor.fetchone() is not None
                # By default, Django's cursor puts the values into the statement's text, which monitoring roles see.
                self._connection.validate_no_broken_transaction()
                with self._connection.wrap_database_errors:
                    return PsycopgTransaction(driver).execute(insert)
        except Exception:
            if is_in_atomic(self._connection):  # as after a failed ``save``, so that no hook runs
                self._connection.set_rollback(True)
            raise

    def on_commit(self, callback: Callable[[], None]) -> bool:
        if is_manual(self._connection):
            return False
        after_commit(self._connection, callback)
        return True


OBSERVED = ("commit", "rollback", "close", "set_autocommit", "savepoint", "savepoint_rollback")
ATTRIBUTE = "zmqcluster_hooks"
IDLE = 0  # libpq's PQTRANS_IDLE
ABORTED = 3  # libpq's PQTRANS_INERROR
NEVER_COMMITTED = "the transaction on %(alias)r was never committed, so its writes and %(count)d task(s) are dropped"
ROLLED_BACK = "a rollback on %(alias)r drops %(count)d task(s) that were enqueued with autocommit off"
COMMIT_FAILED = "the commit on %(alias)r has failed, which drops its tasks and messages"

_MANUAL: set[TransactionHooks] = set()  # those of open manual transactions


def after_commit(connection: BaseDatabaseWrapper, callback: Callable[[], None]) -> None:
    """Call back after the commit of what has been written so far; with autocommit and outside of ``atomic()``, at once.

    Our hooks run before the user's: if one of those raises, Django drops the rest.
    """
    if is_in_atomic(connection) or is_manual(connection):
        hooks = getattr(connection, ATTRIBUTE, None) or TransactionHooks(connection)
        hooks.add(callback)
    else:
        callback()


def waiting_callbacks(connection: BaseDatabaseWrapper) -> list[Callable[[], None]]:
    """Return the callbacks of ``after_commit`` that wait for the open transaction."""
    hooks: TransactionHooks | None = getattr(connection, ATTRIBUTE, None)
    return [] if hooks is None else [hook.callback for hook in hooks.waiting]


def has_writes(connection: BaseDatabaseWrapper) -> bool:
    """Return whether PostgreSQL or SQLite has uncommitted writes, without beginning a transaction; else False."""
    driver = connection.connection
    if driver is None:
        return False
    if connection.vendor == "sqlite":
        return bool(driver.in_transaction)  # only a write or a savepoint begins one
    if connection.vendor != "postgresql":
        return False
    try:
        with connection.wrap_database_errors:
            if driver.info.transaction_status == IDLE:
                return False
            with driver.cursor() as cursor:
                cursor.execute("SELECT txid_current_if_assigned()")
                return cursor.fetchone()[0] is not None
    except Error:  # the transaction has failed, and the program's next statement reports that
        return True


def _is_aborted(connection: BaseDatabaseWrapper) -> bool:
    """Return whether a statement has failed on PostgreSQL, which then answers a commit with a silent rollback."""
    driver = connection.connection
    return connection.vendor == "postgresql" and driver is not None and driver.info.transaction_status == ABORTED


@dataclass(slots=True)
class Hook:
    callback: Callable[[], None]
    is_dropped: bool = False

    def __call__(self) -> None:
        """Call back, and only log an error: the caller would take it for a rollback, and later hooks would not run."""
        if self.is_dropped:
            return
        try:
            self.callback()
        except Exception:
            log.exception("a transaction is committed, but its hook %r has failed", self.callback)


class TransactionHooks:
    """Our hooks in one transaction. Django runs those of an ``atomic()``, and this class those of a manual one."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self.waiting: list[Hook] = []
        self._connection = connection
        self._is_manual = is_manual(connection)
        self._pid = os.getpid()
        self._count_at_savepoint: dict[str, int] = {}
        self._replaced = {name: vars(connection)[name] for name in OBSERVED if name in vars(connection)}
        self._wrappers = {name: partial(getattr(self, f"_{name}"), getattr(connection, name)) for name in OBSERVED}
        vars(connection).update(self._wrappers, **{ATTRIBUTE: self})
        if self._is_manual:
            _MANUAL.add(self)
            _register_exit()

    def add(self, callback: Callable[[], None]) -> None:
        hook = Hook(callback)
        self.waiting.append(hook)
        if not self._is_manual:
            self._connection.on_commit(hook)

    # --- the wrappers; ``plain`` is Django's method

    def _commit(self, plain: Callable[[], None]) -> None:
        if is_in_atomic(self._connection):  # Django refuses it, and the transaction goes on
            plain()
            return
        # Not earlier: TestCase, which never commits, finds new hooks by their position in captureOnCommitCallbacks.
        move_hooks_first(self._connection, lambda callback: isinstance(callback, Hook))
        is_aborted = _is_aborted(self._connection)
        try:
            plain()
        except Error:
            if self._is_manual and not has_writes(self._connection):  # SQLite keeps them for another try
                self._drop(COMMIT_FAILED)
            raise
        if is_aborted:
            self._drop(COMMIT_FAILED)
        else:
            self._run(self._end())

    def _rollback(self, plain: Callable[[], None]) -> None:
        plain()
        if self._is_manual:  # the task may belong to no write, or to one that a COMMIT in SQL has kept
            self._drop(ROLLED_BACK)
        else:
            self._end()

    def _close(self, plain: Callable[[], None]) -> None:
        is_lost = self._is_losing_writes()
        try:
            plain()
        finally:
            self._abandon(is_lost)

    def _set_autocommit(self, plain: Callable[..., None], autocommit: bool, *args: Any, **kwargs: Any) -> None:
        plain(autocommit, *args, **kwargs)
        if autocommit:  # with uncommitted writes, a driver either commits here or raises
            self._run(self._end())

    def _savepoint(self, plain: Callable[[], str | None]) -> str | None:
        sid = plain()
        if sid is not None:
            self._count_at_savepoint[sid] = len(self.waiting)
        return sid

    def _savepoint_rollback(self, plain: Callable[[str | None], None], sid: str | None) -> None:
        plain(sid)
        if sid is None:  # the database has no savepoints, so nothing was undone
            return
        kept_count = self._count_at_savepoint.get(sid, 0)  # an unknown savepoint is older than our first hook
        for hook in self.waiting[kept_count:]:
            hook.is_dropped = True
        del self.waiting[kept_count:]

    # --- the end of the transaction

    def on_exit(self) -> None:
        self._abandon(self._is_losing_writes())

    def _is_losing_writes(self) -> bool:
        return self._owns_hooks() and (is_in_atomic(self._connection) or has_writes(self._connection))

    def _abandon(self, is_lost: bool) -> None:
        """End without a commit or a rollback. If nothing was written, the program had no reason to commit."""
        if is_lost:
            self._drop(NEVER_COMMITTED)
        else:
            self._run(self._end())

    def _drop(self, warning: str) -> None:
        """End the transaction so that no hook runs, not even one that Django has."""
        hooks = self._end()
        for hook in hooks:
            hook.is_dropped = True
        if hooks:
            log.warning(warning, {"alias": self._connection.alias, "count": len(hooks)})

    def _owns_hooks(self) -> bool:
        """Return whether they are run here, and not by Django or by the parent of a fork."""
        return self._is_manual and os.getpid() == self._pid

    def _run(self, hooks: list[Hook]) -> None:
        if self._owns_hooks():
            for hook in hooks:
                hook()

    def _end(self) -> list[Hook]:
        """Restore the connection, and return the hooks that were waiting."""
        attributes = vars(self._connection)
        for name, ours in {**self._wrappers, ATTRIBUTE: self}.items():
            if attributes.get(name) is not ours:  # a mock covers it and may restore it, which does no harm
                continue
            del attributes[name]
            if name in self._replaced:
                attributes[name] = self._replaced[name]
        _MANUAL.discard(self)
        hooks = self.waiting
        self.waiting = []
        return hooks


@cache
def _register_exit() -> None:
    """Register after the client has, so that it still runs when the hooks do."""
    atexit.register(_on_exit)


def _on_exit() -> None:
    while _MANUAL:
        _MANUAL.pop().on_exit()
