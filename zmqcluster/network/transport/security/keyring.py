"""Keyring: the cookies of a node. The first is used, all are accepted, so a running cluster can change its cookie.

    [old]  --add(new), on every node-->  [old, new]  --use(new), on every node-->  [new, old]  --remove(old)-->  [new]

Between two steps each node accepts the cookie that any other node uses, so no connection fails for the lack of a key.
Existing connections continue, because each is encrypted with a session key of its own.

Invariants: never empty; no cookie twice; the first one, the primary, is never removed. All operations are idempotent.
Source: serf's keyring (install, use, remove); erlang:set_cookie/2 for the cookie of one node.
"""

from __future__ import annotations

from collections.abc import Callable

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.network.transport.security.key_derivation import CookieKey, derive_key

__all__ = ["KEYS_MAX", "Keyring"]

KEYS_MAX = 8  # a dial may have to try them all within SETUP_MS_MAX


class Keyring:
    """The cookies of a node. They may change at any time; a change applies to new connections.

    Args:
        cookies: the primary first; at least one. Deriving the keys of a cookie takes 50 ms, once per process.
    Raises:
        ConfigError: there is no cookie, one is empty, or there are more than 8.
    """

    def __init__(self, *cookies: str | bytes) -> None:
        if not cookies:
            raise ConfigError("a keyring has at least one cookie")
        self._keys = _limited(list(dict.fromkeys(derive_key(cookie) for cookie in cookies)))
        self._node_keys: dict[str, CookieKey] = {}  # those set by set_cookie
        self._watchers: list[Callable[[], None]] = []

    @property
    def primary(self) -> CookieKey:
        """The key that this node listens with."""
        return self._keys[0]

    @property
    def keys(self) -> tuple[CookieKey, ...]:
        """All accepted keys, the primary first."""
        return tuple(self._keys)

    def ids(self) -> tuple[str, ...]:
        """The ids of the keys, the primary's first. Compare nodes by them; they reveal no cookie."""
        return tuple(key.id for key in self._keys)

    def add(self, cookie: str | bytes) -> str:
        """Also accept ``cookie``; return its id.

        Raises:
            ConfigError: the cookie is empty, or the ninth.
        """
        key = derive_key(cookie)
        if key not in self._keys:
            self._change(_limited([*self._keys, key]))
        return key.id

    def use(self, cookie: str | bytes) -> str:
        """Make ``cookie`` the primary; return its id.

        Raises:
            UsageError: the cookie is not on the keyring: add it first, on every node.
            ConfigError: this system cannot change the key of an open port (only Linux can); nothing was changed.
        """
        key = derive_key(cookie)
        if key not in self._keys:
            raise UsageError(f"the cookie {key.id} is not on the keyring: add it first, on every node")
        if key != self.primary:
            self._change([key, *(each for each in self._keys if each != key)])
        return key.id

    def remove(self, cookie: str | bytes) -> str:
        """Refuse new connections with ``cookie``; return its id. Existing connections continue.

        Raises:
            UsageError: the cookie is the primary: use another first, on every node.
        """
        key = derive_key(cookie)
        if key == self.primary:
            raise UsageError(f"the cookie {key.id} is in use: first use another, on every node")
        if key in self._keys:
            self._change([each for each in self._keys if each != key])
        return key.id

    def set_cookie(self, node: str, cookie: str | bytes) -> None:
        """Dial ``node`` with ``cookie``, the one it listens with, instead of our own.

        Source: erlang:set_cookie/2. There one node must know the other's cookie; here each node must.
        """
        self._node_keys[node] = derive_key(cookie)

    def keys_for(self, node: str) -> tuple[CookieKey, ...]:
        """Return the keys to dial ``node`` with, in the order to try them."""
        node_key = self._node_keys.get(node)
        return (node_key,) if node_key else self.keys

    def find(self, mark: bytes) -> CookieKey | None:
        """Return the accepted key with this ``CookieKey.mark``."""
        return next((key for key in self._keys if key.mark == mark), None)

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_change`` after each change; if it raises, undo the change. Return a function to unwatch."""
        self._watchers.append(on_change)
        return lambda: self._watchers.remove(on_change)

    def _change(self, keys: list[CookieKey]) -> None:
        before, self._keys = self._keys, keys
        called = []
        try:
            for watcher in self._watchers:
                called.append(watcher)
                watcher()
        except BaseException:
            self._keys = before
            for watcher in called[:-1]:
                watcher()
            raise

    def __repr__(self) -> str:
        return f"<Keyring {' '.join(self.ids())}>"


def _limited(keys: list[CookieKey]) -> list[CookieKey]:
    if len(keys) > KEYS_MAX:
        raise ConfigError(f"a keyring has at most {KEYS_MAX} cookies: remove what is no longer used")
    return keys
