"""CacheProxy: what ``caches[alias]`` is on a node. It forwards each call to the client of the calling thread.

Django keeps a client in each context. A process or task that inherits the context would use that client in another
thread at the same time, and each step would leave a new client to the garbage collector.
"""

import inspect
from contextvars import ContextVar
from functools import wraps
from types import MethodType
from typing import Any, cast

from django.conf import settings
from django.core.cache import BaseCache, caches

from zmqcluster.integrations.django.cache_pool import client_of_thread

# The attributes that the program has set, for each alias.
CHANGES: ContextVar[dict[str, dict[str, object]]] = ContextVar("zmqcluster.django_cache_changes")


def use_cache_proxies() -> None:
    """Replace the clients of the current context, and so of its later copies."""
    if settings.configured:
        for alias in caches:
            caches[alias] = cast(BaseCache, CacheProxy(alias))


class CacheProxy:
    """Its one attribute has a mangled name, so that it hides none of a backend."""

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
