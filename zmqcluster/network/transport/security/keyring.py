"""Keyring: the cookies of a node. The first is used, all are accepted, so a running cluster can change its cookie.

    [old]  --add(new), on every node-->  [old, new]  --use(new), on every node-->  [new, old]  --remove(old)-->  [new]

Between two steps each node accepts the cookie that any other node uses, so no connection fails for the lack of a key.
Existing connections continue, because each is encrypted with a session key of its own.

Invariants: never empty; no cookie twice; the first one, the primary, is never removed. All operations are idempotent.
Source: serf's keyring (install, use, remove); erlang:set_cookie/2 for the cookie of one node.
"""

import functools
import hashlib
import hmac
from collections.abc import Callable
from dataclasses import field

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.support.frozen import frozen

KEYS_MAX = 8  # a dial may have to try all keys within SETUP_MS_MAX

SALT = b"zmqcluster/curve/1"
COST, BLOCK_SIZE, PARALLELISM = 2**14, 8, 1  # of scrypt: 16 MiB and about 50 ms, once per process and cookie
STRONG_COST = 2**17  # 128 MiB and about 400 ms
STRONG_PREFIX = "scrypt17:"
MEMORY_BYTES_MAX = 2 * 128 * BLOCK_SIZE * STRONG_COST
KEY_BYTES = 32
ID_BYTES = 4  # size of the id in logs and handshakes; it reveals nothing that a guess at scrypt's cost would not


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
        self._node_keys: dict[str, CookieKey] = {}  # by node, from ``set_cookie``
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


# --- key derivation


@frozen
class CookieKey:
    """The keys derived from one cookie; equal cookies give equal keys.

    Attributes:
        id: eight hex digits, to name the key in logs.
        curve: the CURVE secret key.
        local: the password between nodes of one user on one host.
        proof: for the mutual authentication of connections without encryption.
        token: for the auth tokens of such connections.
        seal: for datagrams.
    """

    id: str
    curve: bytes = field(repr=False)
    local: bytes = field(repr=False)
    proof: bytes = field(repr=False)
    token: bytes = field(repr=False)
    seal: bytes = field(repr=False)

    @property
    def mark(self) -> bytes:
        """The id as it is sent, in 4 bytes."""
        return bytes.fromhex(self.id)


def derive_key(cookie: str | bytes) -> CookieKey:
    """Return the keys of a cookie; text and its UTF-8 bytes are the same cookie.

    All nodes of a cluster derive the same keys, one for each purpose:

        cookie --scrypt, salt of this version--> root --+--clamp--> CURVE key of both ends --libzmq--> public key
                                                        +--HMAC by purpose--> local, proof, token, seal, id

        cookie that begins with scrypt17: --scrypt of 8 times the cost--> root --HMAC--> all keys, CURVE's too

    The second way has the recommended cost. A listener has one CURVE key, so the cookie selects the way, and all nodes
    that have it agree.

    A stranger cannot derive the CURVE key, so it gets no further than the first handshake message, and nothing is
    parsed for it: not even the public key is ever sent in the clear. scrypt makes each guess expensive; a good cookie
    still has 20 random letters. Source: zguide ch. 5 "Ironhouse"; RFC 26, CurveZMQ; RFC 7748 §5 for the clamp; RFC 5869
    for the labels; the OWASP Password Storage Cheat Sheet for the costs.

    Raises:
        ConfigError: the cookie is empty, or neither text nor bytes.
    """
    if not isinstance(cookie, str | bytes):
        raise ConfigError(f"a cookie is text or bytes, not {type(cookie).__name__}")
    encoded = cookie.encode(errors="surrogateescape") if isinstance(cookie, str) else cookie
    if not encoded:
        raise ConfigError("the cookie is empty; give none for a node that only this host can reach")
    return _derive(encoded)


@functools.lru_cache(maxsize=64)
def _derive(cookie: bytes) -> CookieKey:
    is_strong = cookie.startswith(STRONG_PREFIX.encode())
    cost = STRONG_COST if is_strong else COST
    root = hashlib.scrypt(
        cookie, salt=SALT, n=cost, r=BLOCK_SIZE, p=PARALLELISM, maxmem=MEMORY_BYTES_MAX, dklen=KEY_BYTES
    )
    return CookieKey(
        _labelled(root, "id")[:ID_BYTES].hex(),
        _clamped(_labelled(root, "curve") if is_strong else root),
        _labelled(root, "local"),
        _labelled(root, "proof"),
        _labelled(root, "token"),
        _labelled(root, "seal"),
    )


def _labelled(root: bytes, purpose: str) -> bytes:
    return hmac.digest(root, b"zmqcluster/1 " + purpose.encode(), "sha256")


def _clamped(root: bytes) -> bytes:
    key = bytearray(root)
    key[0] &= 248
    key[31] = key[31] & 127 | 64
    return bytes(key)
