"""Idempotency keys: the replies that a durable server keeps of its calls with ``once``, beside its fields.

    "zc.replies"   {key: reply}, the latest last. A second method that is called with a key has "key\\0method"
    "zc.once"      bytes: a record for each reply, with hashes of its key, method and arguments, and its time

The release before the records reads and writes the first entry alone. A reply without a record is one of that release:
it counts for every method, as it did there.
"""

from __future__ import annotations

import struct
from typing import Any, Final, NamedTuple
from zlib import crc32

from zmqcluster import _core
from zmqcluster.core import encode, hash64
from zmqcluster.errors import EncodeError

__all__ = ["MISSING", "REPLIES_MAX", "KeptReplies", "Record", "hash_of_arguments"]

REPLIES, RECORDS = "zc.replies", "zc.once"
REPLIES_MAX = 1_000
RECORD = struct.Struct(">QIIq")
CLOCK_SKEW_MS_MAX = 2_000  # between the node of a caller and those of the server
MISSING: Final = object()


class Record(NamedTuple):
    """What is known of the call that has got a reply. ``arguments`` is 0 if they cannot be encoded."""

    key: int
    method: int
    arguments: int
    at_ms: int

    def may_be_since(self, unix_ms: int) -> bool:
        """Whether the reply may have been given at that time of the caller's clock, or later."""
        return self.at_ms >= unix_ms - CLOCK_SKEW_MS_MAX


def hash_of_arguments(arguments: tuple[Any, ...], keywords: dict[str, Any]) -> int:
    try:
        return crc32(encode((arguments, sorted(keywords.items()))))
    except EncodeError:
        return 0


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


class KeptReplies:
    """A view of the entries beside the fields of one server."""

    __slots__ = ("_entries",)

    def __init__(self, entries: dict[str, Any]) -> None:
        self._entries = entries

    def find(self, method: str, key: str) -> tuple[Any, Record | None]:
        """Return the reply that ``method`` has given for ``key``, or MISSING, and its record."""
        replies = self._entries.get(REPLIES, ())
        if (own_key := f"{key}\0{method}") in replies:
            return replies[own_key], self._record_of(own_key)
        if key in replies:
            record = self._record_of(key)
            if record is None or record.method == crc32(_encoded(method)):
                return replies[key], record
        return MISSING, None

    def keep(self, method: str, key: str, arguments: int, reply: Any, now_ms: int) -> None:
        """Keep a copy of the reply, which may be a part of the state. The oldest above REPLIES_MAX are dropped."""
        replies = self._entries.setdefault(REPLIES, {})
        if key in replies:
            key = f"{key}\0{method}"
        replies.pop(key, None)
        replies[key] = _core.copy_value(reply, may_be_partial=True)
        while len(replies) > REPLIES_MAX:
            del replies[next(iter(replies))]
        record = RECORD.pack(hash64(_encoded(key)), crc32(_encoded(method)), arguments, now_ms)
        self._entries[RECORDS] = self._entries.get(RECORDS, b"")[-(REPLIES_MAX - 1) * RECORD.size :] + record

    def has_all_since(self, unix_ms: int) -> bool:
        """Whether it is certain that no reply was dropped that was given at that time or later."""
        replies = self._entries.get(REPLIES, ())
        if len(replies) < REPLIES_MAX:
            return True
        records = {each[0]: each for each in RECORD.iter_unpack(self._entries.get(RECORDS, b""))}
        oldest = next((records[each] for key in replies if (each := hash64(_encoded(key))) in records), None)
        return oldest is not None and not Record(*oldest).may_be_since(unix_ms)

    def _record_of(self, key: str) -> Record | None:
        records: bytes = self._entries.get(RECORDS, b"")
        start = records.rfind(hash64(_encoded(key)).to_bytes(8))
        return None if start < 0 or start % RECORD.size else Record(*RECORD.unpack_from(records, start))
