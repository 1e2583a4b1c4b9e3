"""Transactions of etcd v3, what they return, and what can go wrong.

    [is_absent("x")] ──all hold?──┬─ yes ─> [put("x", b"1", lease)]
                                  └─ no ──> [read("x")] ─────────────> TransactionResult(succeeded, revision, records)

This module needs no connection, and works without the extra ``zmqcluster[etcd]``.
"""

from base64 import b64encode
from dataclasses import dataclass
from typing import Any

from zmqcluster.errors import ClusterError

Step = dict[str, Any]  # a comparison or an operation, as JSON
NOT_FOUND = 5  # a code of gRPC


class EtcdUnanswered(ClusterError):
    """No etcd has answered: {0.problem}. The request may still be performed."""

    FIELDS = ("problem",)
    problem: str


class EtcdRefusal(ClusterError):
    """{0.endpoint}: {0.problem}"""

    FIELDS = ("endpoint", "problem", "code")
    endpoint: str
    problem: str
    code: int

    @property
    def is_lease_unknown(self) -> bool:
        """Whether the request was for a lease that has ended."""
        return self.code == NOT_FOUND


class WatchEnded(ClusterError):
    """The watch has ended: {0.problem}. Read what it watches, and watch again from the revision of the answer."""

    FIELDS = ("problem",)
    problem: str


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key and its value. ``created`` is the revision at which it came to exist, ``changed`` that of its last put."""

    key: str
    value: bytes
    created: int
    changed: int
    lease: int


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """A record was put or deleted. That of a deleted one has no value."""

    record: KeyValue
    is_deleted: bool


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """What a transaction did: whether all comparisons held, its revision, and the records that it has read."""

    succeeded: bool
    revision: int
    records: tuple[KeyValue, ...]


def is_absent(key: str) -> Step:
    return {"key": encode_bytes(key), "target": "CREATE", "create_revision": "0"}


def is_unchanged(key: str, revision: int) -> Step:
    """Whether the last put of ``key`` was at ``revision``."""
    return {"key": encode_bytes(key), "target": "MOD", "mod_revision": str(revision)}


def has_value(key: str, value: bytes) -> Step:
    return {"key": encode_bytes(key), "target": "VALUE", "value": encode_bytes(value)}


def put(key: str, value: bytes, lease: int = 0) -> Step:
    return {"request_put": {"key": encode_bytes(key), "value": encode_bytes(value), "lease": str(lease)}}


def read(key: str) -> Step:
    return {"request_range": {"key": encode_bytes(key)}}


def read_all(prefix: str) -> Step:
    """Read all records whose keys begin with ``prefix``."""
    end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
    return {"request_range": {"key": encode_bytes(prefix), "range_end": encode_bytes(end)}}


def delete(key: str) -> Step:
    return {"request_delete_range": {"key": encode_bytes(key)}}


def encode_bytes(text: str | bytes) -> str:
    """Return a key or a value as it is encoded in JSON."""
    return b64encode(text.encode() if isinstance(text, str) else text).decode()
