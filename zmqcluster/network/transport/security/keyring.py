"""Keyring: the cookies of a node. The first is used, all are accepted, so a running cluster can change its cookie.

    [old]  --add(new), on every node-->  [old, new]  --use(new), on every node-->  [new, old]  --remove(old)-->  [new]

Between two steps each node accepts the cookie that any other node uses, so no connection fails for the lack of a key.
Existing connections continue, because each is encrypted with a session key of its own.

Invariants: never empty; no cookie twice; the first one, the primary, is never removed. All operations are idempotent.
Source: serf's keyring (install, use, remove); erlang:set_cookie/2 for the cookie of one node.
"""

from collections.abc import Callable

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.network.transport.security.key_derivation import CookieKey, derive_key

KEYS_MAX = 8  # a dial may have to try them all within SETUP_MS_MAX


class Keyring:
    """The cookies, or shared secrets, that one node accepts. Pass it as the node's ``cookie``.

    The cookies can be changed at any time. To change them on all nodes, use ``zc.keyring``.

    Args:
        *cookies: One to eight cookies, with the primary cookie first. Deriving the keys of a cookie takes 50 ms, once
            in each program.
    Raises:
        ConfigError: There is no cookie, a cookie is empty, or there are more than eight.
    """

    def __init__(self, *cookies: str | bytes) -> None:
        if not cookies:
            raise ConfigError("a keyring has at least one cookie")
        self._keys = _limited(list(dict.fromkeys(derive_key(cookie) for cookie in cookies)))
        self._node_keys: dict[str, CookieKey] = {}  # those set by set_cookie
        self._watchers: list[Callable[[], None]] = []

    @property
    def primary(self) -> CookieKey:
        """The key that is derived from the primary cookie. The node listens with this key."""
        return self._keys[0]

    @property
    def keys(self) -> tuple[CookieKey, ...]:
        """The keys of all accepted cookies, with the primary cookie's key first."""
        return tuple(self._keys)

    def ids(self) -> tuple[str, ...]:
        """The ids of the accepted cookies, with the primary cookie's id first. They reveal no cookie, so you can use
        them to compare nodes.
        """
        return tuple(key.id for key in self._keys)

    def add(self, cookie: str | bytes) -> str:
        """Accept a further cookie, and return its id.

        Args:
            cookie: The cookie.
        Raises:
            ConfigError: The cookie is empty, or the keyring already has eight cookies.
        """
        key = derive_key(cookie)
        if key not in self._keys:
            self._change(_limited([*self._keys, key]))
        return key.id

    def use(self, cookie: str | bytes) -> str:
        """Make a cookie the primary cookie, and return its id.

        Args:
            cookie: A cookie that is on the keyring.
        Raises:
            UsageError: The cookie is not on the keyring. Add it first, on every node.
            ConfigError: This system cannot change the key of an open port, which only Linux can. Nothing was changed.
        """
        key = derive_key(cookie)
        if key not in self._keys:
            raise UsageError(f"the cookie {key.id} is not on the keyring: add it first, on every node")
        if key != self.primary:
            self._change([key, *(each for each in self._keys if each != key)])
        return key.id

    def remove(self, cookie: str | bytes) -> str:
        """Refuse a cookie, and return its id. The node then disconnects peers that have none of the remaining cookies.

        Args:
            cookie: The cookie.
        Raises:
            UsageError: This is the primary cookie. First make another cookie the primary, on every node.
        """
        key = derive_key(cookie)
        if key == self.primary:
            raise UsageError(f"the cookie {key.id} is in use: first use another, on every node")
        if key in self._keys:
            self._change([each for each in self._keys if each != key])
        return key.id

    def set_cookie(self, node: str, cookie: str | bytes) -> None:
        """Connect to one node with that node's cookie, instead of the cookies of this keyring.

        Args:
            node: The name of the other node.
            cookie: The primary cookie of the other node.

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
