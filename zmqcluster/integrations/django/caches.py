"""Django's caches on a node. A client serves one thread at a time, because that of memcached is not thread-safe.

Django keeps a client in each context. A process or task that inherits the context would use that client in another
thread at the same time, and each step would leave a new client to the garbage collector. So ``caches[alias]`` is a
CacheProxy, which forwards each call to the client of the calling thread.

Each function in a thread borrows a CacheSet from a pool. After the function, the set is closed, as after a request;
only the set of a handler stays open for its next call, or for another handler's. A closed set is used again, because
``close`` does nothing for Redis, where a new client would be one more connection. Any other thread, such as that of an
event loop, has a set until the thread ends.

All nodes of the process share the pool, which has no more sets than were once in use at the same time.
Single operations on a list or dict are atomic, so there is no lock that a fork could copy.
"""

import inspect
import logging
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import wraps
from types import MethodType
from typing import Any, cast

from django.conf import settings
from django.core.cache import BaseCache, caches

from zmqcluster.support.forks import reset_in_child

log = logging.getLogger("zmqcluster.node")

# The attributes that the program has set, for each alias.
CHANGES: ContextVar[dict[str, dict[str, object]]] = ContextVar("zmqcluster.django_cache_changes")


# --- the pool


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


# --- the proxy


def use_cache_proxies() -> None:
    """Replace the clients of the current context, and so of its later copies."""
    if settings.configured:
        for alias in caches:
            caches[alias] = cast(BaseCache, CacheProxy(alias))


class CacheProxy:
    """Stands for ``caches[alias]``. Its one attribute has a mangled name, so that it hides none of a backend."""

    __slots__ = ("__alias",)
    __alias: str

    def __init__(self, alias: str) -> None:
        object.__setattr__(self, "_CacheProxy__alias", alias)

    @property  # type: ignore[misc]
    def __class__(self) -> type[BaseCache]:  # type: ignore[override]
        """The backend's class, for ``isinstance`` and ``super``."""
        return type(client_of_thread(self.__alias))

    def __getattr__(self, name: str) -> Any:
        """A method chooses its client at the call: ``aget`` looks ``get`` up on the loop, and calls it in a thread."""
        if name in (changes := _changes_of(self.__alias)):
            return changes[name]
        client = client_of_thread(self.__alias)
        method = getattr(type(client), name, None)
        if changes and isinstance(method, property):
            # Such as django-redis's ``client``, which keeps its backend and reads the prefix from it later.
            return getattr(self.__copy__(), name)
        if not inspect.isfunction(method):
            return getattr(client, name)
        if inspect.iscoroutinefunction(method) and name not in vars(client):
            return MethodType(method, self)

        @wraps(method)
        def forward(proxy: CacheProxy, /, *arguments: Any, **keywords: Any) -> Any:
            return _call(proxy.__alias, name, arguments, keywords)

        return MethodType(forward, self)

    def __setattr__(self, name: str, value: object) -> None:
        """Only this context and its later copies see the value, so a ``key_prefix`` reaches no other handler."""
        _set_changes(self.__alias, _changes_of(self.__alias) | {name: value})

    def __delattr__(self, name: str) -> None:
        changes = _changes_of(self.__alias).copy()
        if name not in changes:
            raise AttributeError(f"{name!r} was not set on the cache {self.__alias!r}")
        del changes[name]
        _set_changes(self.__alias, changes)

    def __contains__(self, key: str) -> bool:
        return bool(_call(self.__alias, "__contains__", (key,), {}))

    def __copy__(self) -> BaseCache:
        """Return a client of its own: another proxy would share its attributes with this one."""
        client: BaseCache = caches.create_connection(self.__alias)
        vars(client).update(_changes_of(self.__alias))
        return client

    def __reduce__(self) -> tuple[type[CacheProxy], tuple[str]]:
        return CacheProxy, (self.__alias,)


def _changes_of(alias: str) -> dict[str, object]:
    return CHANGES.get({}).get(alias, {})


def _set_changes(alias: str, changes: dict[str, object]) -> None:
    CHANGES.set(CHANGES.get({}) | {alias: changes})


def _call(alias: str, method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
    """Call a method of this thread's client, which has the attributes of this context meanwhile."""
    client = client_of_thread(alias)
    changes = _changes_of(alias)
    attributes = vars(client)
    # The program may have replaced the method with a wrapper, which is now calling the original.
    original = getattr(client, method)
    if method in changes and original is changes[method]:  # an outer call has put the wrapper on the client
        original = MethodType(getattr(type(client), method), client)
    replaced = {name: attributes[name] for name in changes if name in attributes}
    attributes.update(changes)
    try:
        result = original(*arguments, **keywords)
        if changes and inspect.isgenerator(result):
            # Such as django-redis's ``iter_keys``. Later the client has other attributes, and perhaps another thread.
            items = list(result)
            return (item for item in items)
        return result
    finally:
        for name in changes:
            attributes.pop(name, None)
        attributes.update(replaced)
