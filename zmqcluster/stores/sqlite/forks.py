"""Fork safety: a process forks only while it has no connection to a SQLite store. The next request connects again.

SQLite shares its locks and the index of the log among the connections of a process, so a child's new connection would
use those that it has inherited. It would wait forever for a transaction of its parent, or commit to an index that has
since been deleted, which loses the commit. Source: https://sqlite.org/howtocorrupt.html

A thread uses a connection only with ``NO_FORK``, or with a lock of a ``StoreThreadLocks``. A fork takes them all.
"""

from __future__ import annotations

import os
import threading
from contextlib import ExitStack
from weakref import WeakSet

from zmqcluster.stores.sqlite.file import disconnect_all

__all__ = ["NO_FORK", "StoreThreadLocks"]

NO_FORK = threading.Lock()  # for stored queues. They take it after the lock of the file, so a fork takes it last

_stores: WeakSet[StoreThreadLocks] = WeakSet()
_stores_lock = threading.Lock()
_forking = threading.local()


class StoreThreadLocks:
    """A lock for each thread of a ``SqliteStore``."""

    def __init__(self) -> None:
        self.long_query = threading.Lock()
        self.request = threading.Lock()

    def register(self) -> None:
        """Call this before taking one."""
        if self not in _stores:
            with _stores_lock:
                _stores.add(self)


def _before_fork() -> None:
    held = _forking.held = ExitStack()
    held.enter_context(_stores_lock)
    for store in _stores:
        held.enter_context(store.long_query)  # first, because it begins with a request
        held.enter_context(store.request)
    held.enter_context(NO_FORK)
    disconnect_all()


def _after_fork() -> None:
    if hasattr(_forking, "held"):  # another thread may have imported this module during the fork
        _forking.held.close()


# The latest hook runs first. So this one precedes that of fork_cleanup.py, whose lock a request may need.
os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
