"""Which shard a key belongs to, and the addresses of workers. All of this is part of the wire format."""

from __future__ import annotations

from zmqcluster.core import hash64
from zmqcluster.errors import WORKER_PREFIX

__all__ = ["address_prefix", "shard_of"]


def shard_of(key: str, count: int) -> int:
    return hash64(key) % count


def address_prefix(kind: str) -> str:
    """The address of a worker is this prefix, a slash, and its key. The prefix has no slash."""
    return WORKER_PREFIX + kind.replace("%", "%25").replace("/", "%2F")
