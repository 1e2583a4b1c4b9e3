"""Adapter for a connection of Django, or its alias."""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from zmqcluster.cluster.workers.mail.transactional.transaction import SyncTransaction
from zmqcluster.errors import ConfigError
from zmqcluster.stores.mail_insert import SERVER_START_US, Insert

__all__ = ["DjangoTransaction", "on_commit_first"]

# Unlike the INSERT, it cannot fail in another database, so the caller's transaction stays usable. On the store's own
# server the table exists, even if the transaction's snapshot is too old to show it in pg_class.
PROBE = f"""
SELECT 1 WHERE current_database() = %(database)s
    AND ({SERVER_START_US} = %(server_start_us)s OR EXISTS (SELECT FROM pg_class WHERE relname = 'zmqcluster_mail'))
"""
PROBED: set[str] = set()  # the aliases that have passed it


class _OurSavepoints(set[str]):
    """Marks our entries of ``run_on_commit``: Django rebuilds the tuples, but keeps their sets."""


def on_commit_first(connection: BaseDatabaseWrapper, callback: Callable[[], None], robust: bool = False) -> None:
    """Add a hook after our earlier ones, but before the user's: if one of those raises, Django drops the rest."""
    connection.on_commit(callback, robust)
    is_test = any(getattr(each, "_from_testcase", False) for each in connection.atomic_blocks)
    if connection.in_atomic_block and not is_test:  # captureOnCommitCallbacks finds new hooks by their position
        hooks: list[Any] = connection.run_on_commit
        savepoints, *rest = hooks.pop()
        insort(hooks, (_OurSavepoints(savepoints), *rest), key=lambda hook: not isinstance(hook[0], _OurSavepoints))


class DjangoTransaction(SyncTransaction):
    def __init__(self, connection: BaseDatabaseWrapper | str) -> None:
        if isinstance(connection, str) and connection not in connections:  # it is not shown: it may be a URL
            raise ConfigError(f"a string in using() is an alias of Django's DATABASES: {', '.join(connections)}")
        self._connection = connections[connection] if isinstance(connection, str) else connection
        self.is_postgres = self._connection.vendor == "postgresql"

    def begin(self) -> None:
        self._connection.validate_thread_sharing()
        self._connection.ensure_connection()  # in async code it raises, as a query does

    def execute(self, insert: Insert) -> bool:
        try:
            with self._connection.cursor() as cursor:
                if self._connection.alias not in PROBED:
                    cursor.execute(PROBE, {name: insert.values[name] for name in ("database", "server_start_us")})
                    if cursor.fetchone() is None:
                        return False
                    PROBED.add(self._connection.alias)
                cursor.execute(*insert)
                return cursor.fetchone() is not None
        except Exception:
            if self._connection.in_atomic_block:  # as after a failed ``save``, so that no hook runs
                self._connection.set_rollback(True)
            raise

    def on_commit(self, callback: Callable[[], None]) -> bool:
        connection = self._connection
        has_hook = connection.commit_on_exit if connection.in_atomic_block else connection.get_autocommit()
        if has_hook:
            on_commit_first(connection, callback)
        return has_hook
