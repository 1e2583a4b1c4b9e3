"""ConnectionLender: treats each function in a thread as Django treats a request. An idle thread has no connection.

After its function, a set of connections is:

    held       for the next call of the same handler: in a transaction, under an iterator, or to save a reconnect.
               In the last case another handler may take it over, or under load each call would connect
    set aside  until its iterator has ended, if no handler holds it
    idle       as far as CONN_MAX_AGE allows, and up to a bound
    closed     otherwise; with Django's pool, that returns it
"""

import asyncio
import threading
from collections.abc import Callable

from django.apps import apps

from zmqcluster.integrations.django.connection_set import ConnectionSet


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
