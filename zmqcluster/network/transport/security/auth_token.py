"""Auth tokens: a connection without encryption shows one before any of its frames is read.

    u32 key id | u64 stamp_ms | 16 random | HMAC of these and the ZAP domain          in hex, as the password of PLAIN

A token proves that somebody had the cookie moments ago. It is valid once at each node, until the node restarts: it
names no receiver, because nodes of the last release would then refuse it. It keeps strangers from sending and
subscribing, but not those who record one and use it at another node within two minutes. It does not authenticate the
peer: that is done over the open connection, in both directions, by ``mutual_auth``.
"""

import hmac
import struct
import threading
from collections.abc import Callable

from zmqcluster.network.transport.security.key_derivation import ID_BYTES, CookieKey
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.network.transport.security.replay_guard import ReplayGuard

TOKEN_USER = b"zmqcluster/1"
WINDOW_MS = 120_000  # clocks of machines without NTP drift apart by seconds a day
TOKENS_MAX = 65_536  # remembered per window; a node that reconnects 100 times a second uses fewer
HEAD = struct.Struct(f">{ID_BYTES}sQ16s")
MAC_BYTES = 32


def make_token(key: CookieKey, domain: bytes, stamp_ms: int, nonce: bytes) -> bytes:
    """Return a token for the ZAP domain ``domain``; ``nonce`` is 16 random bytes."""
    head = HEAD.pack(key.mark, stamp_ms, nonce)
    return (head + _mac(key, domain, head)).hex().encode()


def _mac(key: CookieKey, domain: bytes, head: bytes) -> bytes:
    return hmac.digest(key.token, b"ticket " + domain + b"\0" + head, "sha256")


class TokenVerifier:
    """Verifies the tokens of one node's peers, in any thread.

    Args:
        keyring: a token made with any of its keys is valid.
        clock_ms: the time of day, which all nodes share.
    """

    def __init__(self, keyring: Keyring, clock_ms: Callable[[], int]) -> None:
        self._keyring = keyring
        self._clock_ms = clock_ms
        self._replay_guard = ReplayGuard(WINDOW_MS, TOKENS_MAX)
        self._lock = threading.Lock()

    def refusal(self, domain: bytes, token: bytes) -> str | None:
        """Return why ``token`` is refused. None: it is valid, and will be refused as a replay from now on."""
        try:
            content = bytes.fromhex(token.decode("ascii"))
        except ValueError:
            return "no auth token"
        if len(content) != HEAD.size + MAC_BYTES:
            return "no auth token"
        key_id, stamp_ms, nonce = HEAD.unpack_from(content)
        key = self._keyring.find(key_id)
        if key is None or not hmac.compare_digest(_mac(key, domain, content[: HEAD.size]), content[HEAD.size :]):
            return "another cookie than ours"
        with self._lock:
            return self._replay_guard.refusal(nonce, stamp_ms, self._clock_ms())
