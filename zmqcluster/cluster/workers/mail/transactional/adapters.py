"""Choice of the adapter for a connection. It imports no library that the program has not imported."""

from __future__ import annotations

import sys
from typing import Any

from zmqcluster.cluster.workers.mail.transactional.transaction import AsyncTransaction, SyncTransaction
from zmqcluster.errors import ConfigError

__all__ = ["transaction_of"]

UNKNOWN = (
    "using() takes a connection or alias of Django, a Session or Connection of SQLAlchemy, or a connection of "
    "psycopg 3; not an object of type {0.__module__}.{0.__qualname__}. Nothing was sent"
)


def transaction_of(given: Any, name: str) -> SyncTransaction | AsyncTransaction:
    """``name`` is that of the send, for errors. Raises ConfigError."""
    if _is(given, "sqlalchemy.orm", "scoped_session") or _is(given, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        given = given()
    is_async = _is(given, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection")
    if is_async or _is(given, "sqlalchemy.orm", "Session") or _is(given, "sqlalchemy", "Connection"):
        from zmqcluster.cluster.workers.mail.transactional.sqlalchemy_adapter import (
            AlchemyTransaction,
            AsyncAlchemyTransaction,
        )

        return AsyncAlchemyTransaction(given, name) if is_async else AlchemyTransaction(given, name)
    if _is(given, "psycopg", "Connection", "AsyncConnection"):
        from zmqcluster.cluster.workers.mail.transactional.psycopg_adapter import (
            AsyncPsycopgTransaction,
            PsycopgTransaction,
        )

        return PsycopgTransaction(given) if _is(given, "psycopg", "Connection") else AsyncPsycopgTransaction(given)
    if _is_of_django(given):
        from zmqcluster.cluster.workers.mail.transactional.django_adapter import DjangoTransaction

        return DjangoTransaction(given)
    raise ConfigError(UNKNOWN.format(type(given)))


def _is_of_django(given: object) -> bool:
    if "django.db" not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return False
    is_proxy = _is(given, "django.utils.connection", "ConnectionProxy")
    return is_proxy or isinstance(given, str) or _is(given, "django.db.backends.base.base", "BaseDatabaseWrapper")


def _is(given: object, module: str, *classes: str) -> bool:
    return any(isinstance(given, getattr(sys.modules.get(module), name, ())) for name in classes)
