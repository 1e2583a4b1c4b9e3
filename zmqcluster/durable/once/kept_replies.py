"""Replies of ``once`` calls in the state of a durable server: the last REPLIES_MAX, beside its attributes.

A store without rows has the replies only here. A store with rows has them as rows (reply_rows.py). Releases before
0.10 keep a copy here for as long as the store is of format 1.

    "zc.replies"   {key: reply}, the latest last. A second method that is called with a key has "key\\0method"
    "zc.once"      bytes: a record for each reply, with hashes of its key, method and arguments, and its stamp
    "zc.once.fingerprints"   bytes: for the last records, a hash of the record and the fingerprint of its call
    "zc.dropped"   the highest stamp of a reply that was dropped

A *stamp* is the time of a call on the caller's clock. ``Workers`` send the same stamp with each retry. If a stamp is
above those of all dropped replies, the reply to its call was not among them, whatever the clock skew.

Releases before 0.10 leave the fingerprints as they are, also when they replace a reply. So a fingerprint is found by
the hash of its whole record.

Release 0.1.0 writes only the first entry. A reply without a record comes from that release and, as it did there,
applies to every method. It gets a record with ANY_METHOD when it is copied to a row.
"""

import struct
from typing import Any, Final, NamedTuple
from zlib import crc32

from zmqcluster.core import copy_value, hash64
from zmqcluster.durable.state.state_format import REPLIES

RECORDS = "zc.once"
FINGERPRINTS = "zc.once.fingerprints"
DROPPED = "zc.dropped"
REPLIES_MAX = 1_000
RECORD = struct.Struct(">QIIq")
FINGERPRINT = struct.Struct(">QI")
MISSING: Final = object()
ANY_METHOD = 0
REFUSED = "\0\0refused"  # ends the key under which a refusal is stored
STEP_KEY = "zc.step/"  # begins the key of a call that a job's step makes


class ReplyRecord(NamedTuple):
    """Hashes and stamp of a call whose reply is stored. Each of the last three is 0 if it is unknown."""

    key: int
    method: int
    checksum: int
    stamp: int
    fingerprint: int = 0


Found = tuple[Any, ReplyRecord | None]  # a reply or MISSING, and its record


def hash_of_method(name: str) -> int:
    return crc32(encoded_text(name))


def encoded_text(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


class KeptReplies:
    """A view of the stored replies in the extra fields of one server."""

    __slots__ = ("_entries",)

    def __init__(self, entries: dict[str, Any]) -> None:
        self._entries = entries

    def find(self, method: str, key: str) -> Found:
        """Return the reply that ``method`` has given for ``key``, or MISSING, and its record."""
        replies: dict[str, Any] = self._entries.get(REPLIES, {})
        own_key = f"{key}\0{method}"
        if own_key in replies:
            return replies[own_key], self._record_of(own_key)
        if key in replies:
            record = self._record_of(key)
            if record is None or record.method in (ANY_METHOD, hash_of_method(method)):
                return replies[key], record
        return MISSING, None

    @property
    def _records(self) -> bytes:
        records: bytes = self._entries.get(RECORDS, b"")
        return records

    def __len__(self) -> int:
        return len(self._entries.get(REPLIES, ()))

    def keep(self, method: str, key: str, record: ReplyRecord, reply: Any) -> int:
        """Keep a copy of the reply, which may be a part of the state, and drop the oldest above REPLIES_MAX.

        Return the highest stamp of those that were dropped, or 0.
        """
        replies = self._entries.setdefault(REPLIES, {})
        dropped = [0]  # their stamps
        if key in replies:  # another method has a reply for this key
            key = f"{key}\0{method}"
        if key in replies:
            dropped.append(self._drop(key))
        replies[key] = copy_value(reply, may_be_partial=True)
        while len(replies) > REPLIES_MAX:
            dropped.append(self._drop(next(iter(replies))))
        packed = RECORD.pack(hash64(encoded_text(key)), record.method, record.checksum, record.stamp)
        self._entries[RECORDS] = self._records + packed
        if record.fingerprint:
            fingerprints = self._entries.get(FINGERPRINTS, b"") + FINGERPRINT.pack(hash64(packed), record.fingerprint)
            self._entries[FINGERPRINTS] = fingerprints[-REPLIES_MAX * FINGERPRINT.size :]
        while len(self._entries[RECORDS]) > REPLIES_MAX * RECORD.size:  # 0.1.0 has dropped their replies
            dropped.append(self._drop_record(0))
        return max(dropped)

    def clear(self) -> None:
        """Remove all replies, because rows have them."""
        self._entries.pop(REPLIES, None)
        self._entries.pop(RECORDS, None)
        self._entries.pop(FINGERPRINTS, None)

    def record_dropped(self, stamp: int) -> None:
        """Record that a reply with this stamp is stored nowhere any more."""
        if stamp > self._entries.get(DROPPED, 0):
            self._entries[DROPPED] = stamp

    def may_have_dropped(self, stamp: int) -> bool:
        """Whether the reply of the call with this stamp may be among those that were dropped."""
        return bool(stamp <= self._entries.get(DROPPED, 0))

    def has_foreign(self) -> bool:
        """Whether release 0.1.0 has added replies, which have no records.

        The last reply then has no record. If 0.1.0 has repeated a key that still has a record, the first one has none.
        """
        replies = self._entries.get(REPLIES)
        if not replies:
            return False
        is_last_recorded = self._start_of_record(next(reversed(replies))) == len(self._records) - RECORD.size
        if not is_last_recorded:
            return True
        first_key = next(iter(replies))
        return hash64(encoded_text(first_key)).to_bytes(8) not in self._records

    def take_uncopied(self, *, is_first: bool) -> list[tuple[str, ReplyRecord, Any]]:
        """Return the key, record and reply of each reply that is no row yet. The caller must now write these rows.

        Those are the replies without a record, or all replies if the server writes its first row (``is_first``).
        """
        if not (self.has_foreign() or (is_first and self)):
            return []
        found = {each[0]: ReplyRecord(*each) for each in RECORD.iter_unpack(self._records)}
        uncopied: list[tuple[str, ReplyRecord, Any]] = []
        records: list[bytes] = []
        for key, reply in self._entries[REPLIES].items():
            key_hash = hash64(encoded_text(key))
            is_copied = key_hash in found and not is_first
            record = found.pop(key_hash, None) or ReplyRecord(key_hash, ANY_METHOD, 0, 0)
            records.append(RECORD.pack(*record[:4]))
            if not is_copied:
                bare, separator, method = key.rpartition("\0")
                has_method_suffix = bool(separator) and hash_of_method(method) == record.method
                uncopied.append((bare if has_method_suffix else key, self._with_fingerprint(record), reply))
        if is_first:  # 0.1.0 has dropped the replies of the remaining records
            self.record_dropped(max((record.stamp for record in found.values()), default=0))
        self._entries[RECORDS] = b"".join(records)
        return uncopied

    def _drop(self, key: str) -> int:
        """Remove a reply and its record; return its stamp, or 0."""
        del self._entries[REPLIES][key]
        start = self._start_of_record(key)
        return 0 if start is None else self._drop_record(start)

    def _drop_record(self, start: int) -> int:
        records = self._records
        self._entries[RECORDS] = records[:start] + records[start + RECORD.size :]
        return ReplyRecord(*RECORD.unpack_from(records, start)).stamp

    def _record_of(self, key: str) -> ReplyRecord | None:
        start = self._start_of_record(key)
        return None if start is None else self._with_fingerprint(ReplyRecord(*RECORD.unpack_from(self._records, start)))

    def _with_fingerprint(self, record: ReplyRecord) -> ReplyRecord:
        fingerprints = self._entries.get(FINGERPRINTS, b"")
        start = fingerprints.rfind(hash64(RECORD.pack(*record[:4])).to_bytes(8))
        if start < 0 or start % FINGERPRINT.size:
            return record
        return record._replace(fingerprint=FINGERPRINT.unpack_from(fingerprints, start)[1])

    def _start_of_record(self, key: str) -> int | None:
        """Return the offset of the record of ``key``, if it has one."""
        start = self._records.rfind(hash64(encoded_text(key)).to_bytes(8))
        return None if start < 0 or start % RECORD.size else start
