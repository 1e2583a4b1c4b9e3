"""Key derivation: all nodes of a cluster derive the same keys from the cookie, one for each purpose.

    cookie --scrypt, salt of this version--> root --+--clamp--> CURVE key, of server and client --libzmq--> public key
                                                    +--HMAC, a label per purpose--> local, proof, token, seal, id

    cookie that begins with scrypt17: --scrypt of 8 times the cost--> root --HMAC--> all keys, CURVE's too

The second way has the recommended cost. A listener has one CURVE key, so the cookie selects the way, and all nodes that
have it agree.

A stranger cannot derive the CURVE key, so it gets no further than the first handshake message, and nothing is parsed
for it: not even the public key is ever sent in the clear. scrypt makes each guess expensive; a good cookie still has 20
random letters. Source: zguide ch. 5 "Ironhouse"; RFC 26, CurveZMQ; RFC 7748 §5 for the clamp; RFC 5869 for the labels;
the OWASP Password Storage Cheat Sheet for the costs.
"""

import functools
import hashlib
import hmac
from dataclasses import field

from zmqcluster.errors import ConfigError
from zmqcluster.support.frozen import frozen

SALT = b"zmqcluster/curve/1"
COST, BLOCK_SIZE, PARALLELISM = 2**14, 8, 1  # of scrypt: 16 MiB and about 50 ms, once per process and cookie
STRONG_COST = 2**17  # 128 MiB and about 400 ms
STRONG_PREFIX = "scrypt17:"
MEMORY_BYTES_MAX = 2 * 128 * BLOCK_SIZE * STRONG_COST
KEY_BYTES = 32
ID_BYTES = 4  # size of the id in logs and handshakes; it reveals nothing that a guess at scrypt's cost would not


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
