"""Fork safety: a process forks only while it has no connection to a SQLite store. The next request connects again.

SQLite shares its locks and the index of the log among the connections of a process, so a child's new connection would
use those that it has inherited. It would wait forever for a transaction of its parent, or commit to an index that has
since been deleted, which loses the commit. Source: https://sqlite.org/howtocorrupt.html

A thread uses a connection only with a lock of its executor's ``StoreThreadLocks``. A fork takes them all.

A fork in C, such as uWSGI's, runs no hook before the fork, so the child inherits open connections. The locks then tell
exactly whether one was in use. An idle connection is as harmless as one of the program: see ``check_index``. If one was
in use, SQLite's own locks are lost, so the child and its descendants refuse all SQLite stores.
"""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from weakref import WeakSet

from zmqcluster.errors import UsageError
from zmqcluster.stores.sqlite.file import disconnect_all, keep_inherited
from zmqcluster.support.forks import ForkStage, guard_forks, reset_in_child

INTERRUPTED = (
    "this process was forked during a request of its parent to a SQLite store, and without Python's hook before the "
    "fork, so it cannot use SQLite. Start uWSGI with --lazy-apps or --py-call-uwsgi-fork-hooks"
)

_stores: WeakSet[StoreThreadLocks] = WeakSet()
_stores_lock = threading.Lock()
_was_interrupted = False


class StoreThreadLocks:
    """A lock for each connection of a ``SqliteExecutor``."""

    def __init__(self) -> None:
        self.long_query = threading.Lock()
        self.request = threading.Lock()

    def register(self) -> None:
        """Call this before taking one. Raises UsageError if a fork has interrupted a request."""
        if self not in _stores:
            if _was_interrupted:
                raise UsageError(INTERRUPTED)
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


def _after_fork() -> None:
    """The child has left the guard, so there is something to do only if the fork has skipped that guard."""
    global _stores_lock, _was_interrupted
    _stores_lock = threading.Lock()
    if any(store.long_query.locked() or store.request.locked() for store in _stores):
        _was_interrupted = True
        _stores.clear()
    keep_inherited()


guard_forks(ForkStage.SQLITE, _disconnected)
reset_in_child(_after_fork)
