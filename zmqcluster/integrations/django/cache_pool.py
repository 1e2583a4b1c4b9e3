"""A pool of the clients of Django's caches. Each serves one thread at a time: that of memcached is not thread-safe.

Each function in a thread borrows a CacheSet. After the function, the set is closed, as after a request; only that of a
handler stays open for its next call, or for another handler's. A closed set is used again, because ``close`` does
nothing for Redis, where a new client would be one more connection. Any other thread, such as that of an event loop, has
a set until it ends.

All nodes of the process share the pool. It has no more sets than were once in use at the same time.
Single operations on a list or dict are atomic, so there is no lock that a fork could copy.
"""

import logging
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.core.cache import BaseCache, caches

from zmqcluster.support.forks import reset_in_child

log = logging.getLogger("zmqcluster.node")


class CacheSet:
    """At most one client for each alias of CACHES."""

    def __init__(self) -> None:
        self._settings: dict[str, Any] | None = None
        self._clients: dict[str, BaseCache] = {}
        self.used: set[str] = set()  # the aliases, since the last ``close``

    def client(self, alias: str) -> BaseCache:
        if self._settings is not caches.settings:  # a test has overridden them
            self.close()
            self._settings = caches.settings
            self._clients = {}
        if alias not in self._clients:
            self._clients[alias] = caches.create_connection(alias)
        self.used.add(alias)
        return self._clients[alias]

    def close(self) -> None:
        """Close the clients that were used. An error here must not fail a step that has had its effect."""
        while self.used:
            alias = self.used.pop()
            try:
                self._clients[alias].close()
            except Exception as error:
                log.warning("the cache %r of Django could not be closed: %r", alias, error)
                del self._clients[alias]


class ThreadLoan:
    """The set of a thread that the node does not manage. It returns to the pool with the thread's local variables."""

    def __init__(self) -> None:
        self.caches = _take(None)
        weakref.finalize(self, _take_back, self.caches).atexit = False  # a daemon thread may still use it then


_closed: list[CacheSet] = []
_held: dict[object, CacheSet] = {}
_thread = threading.local()  # ``lent`` is the set of the running function, ``loan`` a ThreadLoan


def client_of_thread(alias: str) -> BaseCache:
    """Return the client that only the calling thread uses."""
    lent: CacheSet | None = getattr(_thread, "lent", None)
    if lent is not None:
        return lent.client(alias)
    loan: ThreadLoan | None = getattr(_thread, "loan", None)
    if loan is None:
        loan = _thread.loan = ThreadLoan()
    return loan.caches.client(alias)


def call_with_caches[T](function: Callable[[], T], holder: object = None) -> T:
    """Call ``function`` in this thread. For a ``holder``, its clients stay open until ``release_caches``."""
    outer = getattr(_thread, "lent", None)  # in virtual time, all functions run in one thread
    lent = _thread.lent = _take(holder)
    try:
        return function()
    finally:
        _thread.lent = outer
        is_held = holder is not None and lent.used and _held.setdefault(holder, lent) is lent
        if not is_held:
            _take_back(lent)


def holds_caches(holder: object) -> bool:
    return holder in _held


def release_caches(holder: object) -> None:
    if (held := _held.pop(holder, None)) is not None:
        _take_back(held)


def release_all_caches() -> None:
    for holder in _held.copy():
        release_caches(holder)


def _take(holder: object) -> CacheSet:
    if holder is not None:
        with suppress(KeyError):
            return _held.pop(holder, None) or _held.popitem()[1]
    with suppress(IndexError):
        return _closed.pop()
    return CacheSet()


def _take_back(lent: CacheSet) -> None:
    lent.close()
    _closed.append(lent)


def _forget_sets() -> None:
    """A forked child must not use the connections of its parent."""
    vars(_thread).clear()
    _held.clear()
    _closed.clear()


reset_in_child(_forget_sets)
