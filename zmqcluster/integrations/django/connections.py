"""Django's database connections on a node. Each function in a thread is treated as Django treats a request.

A ConnectionSet has the connections that Django would keep in a thread, in a form that can change its thread. One thread
uses a set at a time. The ConnectionLender lends a set to each function, so an idle thread has no connection. After its
function, a set is:

    held       for the next call of the same handler: in a transaction, under an iterator, or to save a reconnect.
               In the last case another handler may take it over, or under load each call would connect
    set aside  until its iterator has ended, if no handler holds it
    idle       as far as CONN_MAX_AGE allows, and up to a bound
    closed     otherwise; with Django's pool, that returns it

Source: close_old_connections and reset_queries of django.db.
"""

import asyncio
import logging
import threading
from collections.abc import Callable
from typing import Any
from weakref import ref

from django.apps import apps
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


class ConnectionLender:
    """Keeps at most ``idle_max`` idle sets, and holds as many only to save a reconnect. It is thread-safe."""

    def __init__(self, idle_max: int) -> None:
        self._idle_max = idle_max
        self._lock = threading.Lock()
        self._idle: list[ConnectionSet] = []
        self._set_aside: list[ConnectionSet] = []
        self._held: dict[object, ConnectionSet] = {}
        self._is_closed = False

    def call[T](self, function: Callable[[], T], holder: object = None) -> T:
        """Call ``function`` in this thread. A ``holder`` makes one call at a time, and later calls ``release``."""
        if not apps.ready or asyncio._get_running_loop() is not None:  # the latter: no thread can start any more
            return function()
        lent = self._pop_held(holder) or (None if holder is None else self._take_over()) or self._take()
        try:
            return lent.call(function)
        finally:
            if holder is None or not self._hold(holder, lent):
                self._take_back(lent)
            self._sweep()

    def held_by(self, holder: object) -> ConnectionSet | None:
        return self._held.get(holder)

    def release(self, holder: object) -> None:
        if (held := self._pop_held(holder)) is not None:
            self._take_back(held)

    def close(self) -> None:
        """Close all connections; those of a running function, when it ends."""
        with self._lock:
            unused = [*self._idle, *self._set_aside, *self._held.values()]
            self._idle, self._set_aside, self._held, self._is_closed = [], [], {}, True
        for each in unused:
            each.close()

    def _pop_held(self, holder: object) -> ConnectionSet | None:
        with self._lock:
            return self._held.pop(holder, None)

    def _take_over(self) -> ConnectionSet | None:
        with self._lock:
            spare = (holder for holder, held in self._held.items() if held.would_reconnect and not held.is_in_use)
            taken = self._held.pop(next(spare, None), None)
        if taken is not None:
            taken.close_unusable()
        return taken

    def _take(self) -> ConnectionSet:
        self._sweep()
        with self._lock:
            taken = self._idle.pop() if self._idle else ConnectionSet()
        taken.close_old()
        return taken

    def _hold(self, holder: object, lent: ConnectionSet) -> bool:
        with self._lock:
            is_worth_it = len(self._held) < self._idle_max and lent.would_reconnect
            if not self._is_closed and (is_worth_it or lent.is_in_use):
                self._held[holder] = lent
            return holder in self._held

    def _take_back(self, lent: ConnectionSet) -> None:
        if lent.is_in_transaction or not self._keep(lent):
            lent.close()

    def _keep(self, lent: ConnectionSet) -> bool:
        is_read = lent.has_open_cursor
        if not is_read and lent.close_old():
            self._close_idle()  # after a failover, each of them would fail one more call
        with self._lock:
            is_kept = not self._is_closed and lent.is_connected and (is_read or len(self._idle) < self._idle_max)
            if is_kept:
                (self._set_aside if is_read else self._idle).append(lent)
            return is_kept

    def _close_idle(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, []
        for each in idle:
            each.close()

    def _sweep(self) -> None:
        with self._lock:
            set_aside, self._set_aside = self._set_aside, []
        for each in set_aside:
            self._take_back(each)
