"""Which shard a key belongs to, and the names of shards and workers. All of this is part of the wire format."""

from __future__ import annotations

from zmqcluster.cluster.supervisor.protocol.child_moves import SHARD_PREFIX
from zmqcluster.core import hash64
from zmqcluster.errors import WORKER_PREFIX

__all__ = ["address_prefix", "count_of", "shard_id", "shard_of"]


def shard_of(key: str, count: int) -> int:
    return hash64(key) % count


def shard_id(number: int, count: int) -> str:
    """Return the id of a shard as a child of the cluster supervisor, which is also its name in the registry."""
    return f"{SHARD_PREFIX}{number}/{count}"


def count_of(child_id: str) -> int | None:
    """Return the number of shards in the layout of this child; None if it is not a shard."""
    count = child_id.rpartition("/")[2] if child_id.startswith(SHARD_PREFIX) else ""
    return int(count) if count.isdecimal() and len(count) < 10 else None


def address_prefix(kind: str) -> str:
    """The address of a worker is this prefix, a slash, and its key. The prefix has no slash."""
    return WORKER_PREFIX + kind.replace("%", "%25").replace("/", "%2F")
