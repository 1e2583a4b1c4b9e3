"""ConnectionSet: the database connections that Django would keep in a thread, in a form that can change its thread.

One thread uses a set at a time. Source: close_old_connections and reset_queries of django.db.
"""

import logging
import threading
from collections.abc import Callable
from typing import Any
from weakref import ref

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from zmqcluster.integrations.django.private_names import ConnectionInternals, is_in_atomic

log = logging.getLogger("zmqcluster.node")

_thread = threading.local()  # ``track`` belongs to the set that this thread uses


class ConnectionSet:
    """At most one connection for each alias of DATABASES."""

    def __init__(self) -> None:
        self._wrappers: list[BaseDatabaseWrapper] = []
        self._cursors: list[ref[Any]] = []

    @property
    def is_connected(self) -> bool:
        return bool(self._connected())

    @property
    def is_in_transaction(self) -> bool:
        return any(is_in_atomic(each) or not ConnectionInternals(each).has_autocommit for each in self._connected())

    @property
    def has_open_cursor(self) -> bool:
        """Whether an iterator may fetch more rows."""
        return any(map(_is_open, self._cursors))

    @property
    def is_in_use(self) -> bool:
        return self.is_in_transaction or self.has_open_cursor

    @property
    def would_reconnect(self) -> bool:
        """Whether ``close_old`` would close a sound connection, and no pool waits for one."""
        connected = self._connected()
        if any(_has_errors(each) or each.settings_dict["OPTIONS"].get("pool") for each in connected):
            return False
        return any(each.settings_dict["CONN_MAX_AGE"] == 0 for each in connected)

    def call[T](self, function: Callable[[], T]) -> T:
        """Call ``function`` with these connections as those of its thread. Those that it opens join the set."""
        for each in self._wrappers:
            connections[each.alias] = each
        _thread.track, earlier = self._track, self._cursors
        try:
            return function()
        except BaseException:
            self._cursors = earlier  # the traceback keeps the function's own cursors alive
            raise
        finally:
            _thread.track = None
            self._take_from_thread()

    def close_old(self) -> bool:
        """Do what Django does before and after a request. Return whether that has closed a connection with an error."""
        failed = [each for each in self._connected() if _has_errors(each)]
        for internals in map(ConnectionInternals, self._wrappers):
            internals.clear_queries()
            _close_with(internals.close_if_old)
        return any(map(_has_errors, failed))

    def close_unusable(self) -> None:
        """Ping each connection, whatever its age."""
        for each in self._connected():
            internals = ConnectionInternals(each)
            internals.clear_queries()
            if not internals.ping():
                _close_with(each.close)

    def close(self) -> None:
        """Close all connections, which rolls their transactions back."""
        closed, self._wrappers, self._cursors = self._wrappers, [], []
        for each in closed:
            if is_in_atomic(each):
                log.warning("an atomic block of the database %r was never left, and is rolled back", each.alias)
            _close_with(each.close)

    def _connected(self) -> list[BaseDatabaseWrapper]:
        return [each for each in self._wrappers if each.connection is not None or is_in_atomic(each)]

    def _take_from_thread(self) -> None:
        for each in connections.all(initialized_only=True):
            internals = ConnectionInternals(each)
            if not internals.is_shared:  # else it is ours already, or another thread's
                internals.share()
                self._wrappers.append(each)
            if each in self._wrappers:
                del connections[each.alias]

    def _track[T](self, execute: Callable[..., T], sql: str, parameters: Any, many: bool, context: dict[str, Any]) -> T:
        if (cursor := ref(context["cursor"])) not in self._cursors:
            self._cursors = [*filter(_is_open, self._cursors), cursor]
        return execute(sql, parameters, many, context)


def _has_errors(connection: BaseDatabaseWrapper) -> bool:
    return ConnectionInternals(connection).has_errors


def _is_open(reference: ref[Any]) -> bool:
    """A cursor that cannot tell, as SQLite's, is open while it exists."""
    return (cursor := reference()) is not None and not getattr(cursor, "closed", False)


def _close_with(close: Callable[[], None]) -> None:
    """An error here must not fail a step that has had its effect."""
    try:
        close()
    except Error as error:
        log.warning("a database connection of Django could not be closed: %r", error)


def _track_cursors(connection: BaseDatabaseWrapper, **_: object) -> None:
    track = getattr(_thread, "track", None)
    if track is None:
        return
    wrappers = ConnectionInternals(connection).execute_wrappers
    if track not in wrappers:
        wrappers.insert(0, track)  # a ``with execute_wrapper()`` that is open will pop the last


connection_created.connect(_track_cursors)
