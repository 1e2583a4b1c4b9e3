"""Membership filter of a server's idempotency keys: it shows that a key is new without a query to the store.

It has a fingerprint of every key whose reply is a row. A server with too many keys has no filter, and neither has one
whose node has used up its budget.
"""

from __future__ import annotations

from collections.abc import Collection

from zmqcluster.core import current_scheduler
from zmqcluster.node_local import NodeKey

__all__ = ["KEYS_MAX", "NODE_KEYS_MAX", "KnownKeys"]

KEYS_MAX = 4_096  # of one server: a search takes a few microseconds
NODE_KEYS_MAX = 4_000_000
FINGERPRINT_BYTES = 4


class Budget:
    """The number of keys in all filters of a node."""

    def __init__(self) -> None:
        self.used_count = 0


BUDGET = NodeKey[Budget]("durable.known_keys")


class KnownKeys:
    """The filter of one server. Keys are given as their digests."""

    __slots__ = ("_budget", "_fingerprints")

    def __init__(self) -> None:
        self._budget = current_scheduler().node_local.setdefault(BUDGET, Budget())
        self._fingerprints: bytearray | None = None

    @property
    def is_complete(self) -> bool:
        """Whether it has all keys. Otherwise it has none."""
        return self._fingerprints is not None

    def has_room_for(self, count: int) -> bool:
        """Whether this many further keys fit."""
        own_count = len(self._fingerprints or b"") // FINGERPRINT_BYTES
        return own_count + count <= KEYS_MAX and self._budget.used_count + count <= NODE_KEYS_MAX

    def may_have(self, digest: bytes) -> bool:
        return self._fingerprints is None or digest[:FINGERPRINT_BYTES] in self._fingerprints

    def fill(self, digests: Collection[bytes]) -> None:
        """Begin with these keys, which are all that the server has."""
        self.clear()
        self._fingerprints = bytearray()
        for digest in digests:
            self.add(digest)

    def add(self, digest: bytes) -> None:
        if not self.has_room_for(1):
            self.clear()
        elif self._fingerprints is not None:
            self._fingerprints += digest[:FINGERPRINT_BYTES]
            self._budget.used_count += 1

    def clear(self) -> None:
        """Return the memory to the node's budget. Every key may then have a reply."""
        self._budget.used_count -= len(self._fingerprints or b"") // FINGERPRINT_BYTES
        self._fingerprints = None
