"""Fork safety: a process forks only while it has no connection to a SQLite store. The next request connects again.

SQLite shares its locks and the index of the log among the connections of a process, so a child's new connection would
use those that it has inherited. It would wait forever for a transaction of its parent, or commit to an index that has
since been deleted, which loses the commit. Source: https://sqlite.org/howtocorrupt.html

A thread uses a connection only with a lock of its executor's ``StoreThreadLocks``. A fork takes them all.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from weakref import WeakSet

from zmqcluster.stores.sqlite.file import disconnect_all, is_any_connected
from zmqcluster.support.forks import ForkStage, guard_forks

__all__ = ["StoreThreadLocks"]

_stores: WeakSet[StoreThreadLocks] = WeakSet()
_stores_lock = threading.Lock()


class StoreThreadLocks:
    """A lock for each connection of a ``SqliteExecutor``."""

    def __init__(self) -> None:
        self.long_query = threading.Lock()
        self.request = threading.Lock()

    def register(self) -> None:
        """Call this before taking one."""
        if self not in _stores:
            with _stores_lock:
                _stores.add(self)


@contextmanager
def _disconnected() -> Iterator[None]:
    with _stores_lock, ExitStack() as held:
        for store in _stores:
            held.enter_context(store.long_query)  # all of these first, because a long query begins with a request
        for store in _stores:
            held.enter_context(store.request)
        disconnect_all()
        yield


guard_forks(ForkStage.SQLITE, _disconnected, is_any_connected)
