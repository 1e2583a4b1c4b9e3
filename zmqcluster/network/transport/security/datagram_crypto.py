"""Datagram authentication: only nodes with the cookie can write datagrams, and a recorded one is refused.

    u8 2 | u32 key id | u64 stamp_ms | 16 random | content | 16 tag              big endian

The tag is HMAC-SHA256 of all before it, with a key that is derived from the cookie. By the timestamp and the random
nonce each datagram is accepted once, and only within a window. The primary key of the keyring signs, any of its keys
verifies, so no datagram is lost while the cookie changes. Source: memberlist's keyring, whose packets can be replayed.

The content is not encrypted, because it is no secret: it names a node and asks whether it is alive.

Rule: the content is not read before the tag is verified, and nothing of a datagram with a wrong tag is remembered.
"""

import hmac
import secrets
import struct
from collections.abc import Callable

from zmqcluster.errors import DatagramRefused
from zmqcluster.network.transport.security.keyring import ID_BYTES, CookieKey, Keyring
from zmqcluster.network.transport.security.login import ReplayGuard

FORM = 2  # the first byte; 1 is reserved, because nodes that are too old to join send it
NONCE_BYTES, TAG_BYTES = 16, 16
WINDOW_MS = 120_000  # as for auth tokens: clocks drift apart by seconds a day
DATAGRAMS_MAX = 262_144  # remembered per window; all were signed by nodes of the cluster
HEAD = struct.Struct(f">B{ID_BYTES}sQ{NONCE_BYTES}s")
OVERHEAD_BYTES = HEAD.size + TAG_BYTES


class DatagramCrypto:
    """Signs and verifies the datagrams of one node.

    Args:
        clock_ms: the time of day, which all nodes share.
    """

    def __init__(self, keyring: Keyring, clock_ms: Callable[[], int]) -> None:
        self._keyring = keyring
        self._clock_ms = clock_ms
        self._replay_guard = ReplayGuard(WINDOW_MS, DATAGRAMS_MAX)

    def seal(self, content: bytes) -> bytes:
        """Return the signed datagram for ``content``. Equal contents give different datagrams."""
        key = self._keyring.primary
        sealed = HEAD.pack(FORM, key.mark, self._clock_ms(), secrets.token_bytes(NONCE_BYTES)) + content
        return sealed + _tag(key, sealed)

    def open(self, datagram: bytes) -> bytes:
        """Return the content.

        Raises:
            DatagramRefused: the datagram has another cookie, was changed in transit, is too old, or is a replay.
        """
        if len(datagram) < OVERHEAD_BYTES:
            raise DatagramRefused("it is not signed")
        form, key_id, stamp_ms, nonce = HEAD.unpack_from(datagram)
        key = self._keyring.find(key_id) if form == FORM else None
        sealed, tag = datagram[:-TAG_BYTES], datagram[-TAG_BYTES:]
        if key is None or not hmac.compare_digest(tag, _tag(key, sealed)):
            raise DatagramRefused("another cookie than ours, or it was changed in transit")
        if problem := self._replay_guard.refusal(nonce, stamp_ms, self._clock_ms()):
            raise DatagramRefused(problem)
        return sealed[HEAD.size :]


def _tag(key: CookieKey, sealed: bytes) -> bytes:
    return hmac.digest(key.seal, b"tag" + sealed, "sha256")[:TAG_BYTES]
