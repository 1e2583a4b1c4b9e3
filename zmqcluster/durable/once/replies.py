"""The stored replies of ``once`` calls: as rows, or in the state of their server if the store has no rows.

    ReplyRows     reads and writes the rows of one running server
    Generations   the counts of the generations, which are saved in the state
    KnownKeys     a filter in memory that shows that a key is new
    KeptReplies   the replies in the state

A *stamp* is the time of a call on the caller's clock. ``Workers`` send the same stamp with each retry.
call_fingerprints.py explains the *fingerprint* and the *checksum* of a call.

The rows are in the collection "zc.replies" of their server:

    key     generation (4 bytes), digest of the idempotency key (16), CRC-32 of the method (4), "r" for a refusal
    value   checksum of the arguments (4), stamp or fingerprint and position (8), the encoded reply

Only the stamp of a refusal is ever compared. Any other row has ``-(fingerprint << 32 | position)`` instead. The
position of the row in its generation tells expiry which replies are the last ones. Release 0.2 writes a stamp instead.
Releases before 0.10 write no fingerprint, and take one for a high position, so they keep the row for longer.

A *generation* is a group of rows that expire together:

    number - 2: expired        number - 1: previous        number: current
    deleted in slices          kept                        kept, and gets the new replies

A new generation begins when the current one has REPLIES_MAX replies and is as old as the *window*, ``once_window_s``.
Each reply of the previous one is then both outside the window and not among the last REPLIES_MAX, so that generation
expires. Digests are spread evenly, so a range of row keys holds a known share of the rows, and expiry needs no query.

A server that knows all its keys queries the store only for a repeated key. Any other server also queries for a new key,
and in the same request for the keys of the calls in its mailbox.

Without rows, the state has the last REPLIES_MAX replies, beside its attributes. Releases before 0.10 also keep a copy
of the rows there, for as long as the store is of format 1.

    "zc.replies"   {key: reply}, the latest last. A second method that is called with a key has "key\\0method"
    "zc.once"      bytes: a record for each reply, with hashes of its key, method and arguments, and its stamp
    "zc.once.fingerprints"   bytes: for the last records, a hash of the record and the fingerprint of its call
    "zc.dropped"   the highest stamp of a reply that was dropped

If a stamp is above those of all dropped replies, the reply to its call was not among them, whatever the clock skew.

Releases before 0.10 leave the fingerprints as they are, also when they replace a reply. So a fingerprint is found by
the hash of its whole record.

Release 0.1.0 writes only the first entry. A reply without a record comes from that release and, as it did there,
applies to every method. It gets a record with ANY_METHOD when it is copied to a row.
"""

import asyncio
import struct
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from hashlib import blake2b
from itertools import islice
from typing import Any, Final, NamedTuple
from zlib import crc32

from zmqcluster.core import Call, copy_value, current_scheduler, hash64
from zmqcluster.durable.rows.collection import reader_of
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import REPLIES, decode_or_keep
from zmqcluster.errors import EncodeError, StateNotEncodable, StateTooLarge
from zmqcluster.native.codec import encode_stored
from zmqcluster.support.constants import STATE_BYTES_MAX
from zmqcluster.support.node_local import NodeKey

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

WINDOW_S = 86_400.0  # unless the class has ``once_window_s``
DIGEST_BYTES = 16
DIGEST = slice(4, 4 + DIGEST_BYTES)  # the digest's place in the key of a row
AFTER_ALL = b"\xff" * 32  # appended to a prefix, it is above each key with that prefix
HEADER = struct.Struct(">Iq")
POSITION_BITS = 32
PREFETCH_MAX = 256  # calls in the mailbox whose keys are looked up together
ROWS_PER_QUERY = 64  # reading this many rows costs about as much as one query

GENERATIONS = "zc.once.rows"  # entry of the state: the fields of Generations, as a list
SLICE_ROWS = 16  # expired rows that each new one deletes, on average

KEYS_MAX = 4_096  # keys in the filter of one server: a search takes a few microseconds
NODE_KEYS_MAX = 4_000_000
FINGERPRINT_BYTES = 4


# --- replies in the state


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
        dropped = [0]  # the stamps of the dropped replies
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


# --- replies as rows


def window_s_of(fields: Any) -> float:
    """Return for how long a class keeps its replies at least."""
    return float(fields.defaults.get("once_window_s", getattr(fields.cls, "once_window_s", WINDOW_S)))


def position_of(value: bytes) -> int:
    """Return the position of a row in its generation, from 1; 0 if it is unknown."""
    return max(0, -int(HEADER.unpack_from(value)[1])) % (1 << POSITION_BITS)


def _digest_of(key: str) -> bytes:
    return blake2b(encoded_text(key.removesuffix(REFUSED)), digest_size=DIGEST_BYTES).digest()


def _suffix_of(key: str, method: int) -> bytes:
    return method.to_bytes(4) + b"r" * key.endswith(REFUSED)


def _range(generation: int, digest: bytes) -> tuple[bytes, bytes]:
    """Return the first row key, and the key after the last, of the rows of a generation that begin with ``digest``."""
    start = prefix_of(generation) + digest
    return start, start + AFTER_ALL


class RowsOfKey(dict[bytes, bytes]):
    """The rows of one idempotency key, by the part of their key that follows the digest."""

    def find(self, method: str, key: str) -> Found:
        """Return the reply that ``method`` has given for ``key``, or MISSING, and its record."""
        for method_hash in (hash_of_method(method), ANY_METHOD):
            value = self.get(_suffix_of(key, method_hash))
            if value is not None:
                checksum, number = HEADER.unpack_from(value)
                record = ReplyRecord(0, method_hash, checksum, max(0, number), max(0, -number) >> POSITION_BITS)
                return decode_or_keep(value[HEADER.size :]), record
        return MISSING, None


class ReplyRows(Feature):
    """The replies of one running server.

    A read asks only the store. That is enough, because the state is settled between a ``keep`` and the next ``read``.
    """

    __slots__ = (
        *("_clock", "_known", "_may_load", "_prefetched", "_queries_count"),
        *("_reader", "_rows", "_state", "_window_s"),
    )

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._rows = state.pending_rows()
        self._reader = reader_of(state)
        self._window_s = window_s_of(state.fields)
        self._clock = hash64(f"{state.pid.node} {state.pid.incarnation}".encode()) >> 1
        self._known = KnownKeys()
        self._prefetched: dict[bytes, bool] = {}  # by digest: whether the key has rows
        self._queries_count = 0
        self._may_load = True
        if GENERATIONS not in state.extra_fields:
            self._known.fill(())

    def on_exit(self) -> None:
        self._known.clear()

    def is_new(self, key: str) -> bool:
        """Whether it is known without a query that ``key`` has no row."""
        digest = _digest_of(key)
        if not self._prefetched.get(digest, True):
            del self._prefetched[digest]
            return True
        return not self._known.may_have(digest)

    async def read(self, key: str) -> RowsOfKey:
        """Query the store for the rows of ``key``."""
        digest = _digest_of(key)
        generations = Generations.of(self._state.extra_fields)
        numbers = generations.kept_numbers()
        if not self._known.is_complete and digest not in self._prefetched:
            self._queries_count += 1
            if self._is_worth_loading(generations.kept_count):
                await self._load_keys(numbers)
            if not self._known.may_have(digest):
                return RowsOfKey()
            if not self._known.is_complete and next(self._waiting_keys(), None) is not None:
                await self._prefetch(digest, numbers)
        found = RowsOfKey()
        if self._prefetched.pop(digest, True):
            async for row_key, value in self._reader.scan(REPLIES, *[_range(number, digest) for number in numbers]):
                found[row_key[DIGEST.stop :]] = value
        return found

    def keep(self, key: str, record: ReplyRecord, reply: Any) -> None:
        """Add a reply to the running handler's writes, together with the replies that only the state has so far.

        Raises:
            StateNotEncodable, StateTooLarge: the reply cannot be stored.
        """
        entries = self._state.extra_fields
        writes = self._rows.writes()
        generations = Generations.of(entries)
        in_state = KeptReplies(entries)
        now_ms = int(self._state.writer.now_s() * 1000)
        in_state.record_dropped(generations.advance(self._clock, now_ms, self._window_s))
        for each in in_state.take_uncopied(is_first=GENERATIONS not in entries):
            self._put(generations, *each)
        self._put(generations, key, record, reply)
        expired = generations.take_slice()
        if expired is not None:
            writes.delete_range(REPLIES, *expired)
        generations.save(entries)

    def _put(self, generations: Generations, key: str, record: ReplyRecord, reply: Any) -> None:
        try:
            encoded, _ = encode_stored(reply)
        except EncodeError as error:
            raise StateNotEncodable(error.path.replace("message", f"{REPLIES}[{key!r}]", 1), error.problem) from None
        if len(encoded) > STATE_BYTES_MAX:
            raise StateTooLarge(*self._state.store_key, len(encoded), STATE_BYTES_MAX)
        digest = _digest_of(key)
        row_key = prefix_of(generations.number) + digest + _suffix_of(key, record.method)
        generations.add(record.stamp)
        number = record.stamp if key.endswith(REFUSED) else -(record.fingerprint << POSITION_BITS | generations.count)
        header = HEADER.pack(record.checksum, number)
        self._rows.writes().put(REPLIES, row_key, header + encoded)
        self._known.add(digest)
        self._prefetched.pop(digest, None)

    def _is_worth_loading(self, count: int) -> bool:
        """Whether to load all ``count`` keys into the filter now.

        A server that wakes for one call should read one row, so the keys are loaded once its queries have cost as much.
        """
        have_queries_cost_more = self._queries_count * ROWS_PER_QUERY >= count
        return self._may_load and have_queries_cost_more and self._known.has_room_for(count + 1)

    async def _load_keys(self, numbers: list[int]) -> None:
        pages = await asyncio.gather(
            *[self._reader.page(REPLIES, *_range(number, b""), KEYS_MAX) for number in numbers]
        )
        self._queries_count = 0
        self._may_load = not any(page.may_have_more for page in pages)  # else the replies are too large to load
        if self._may_load:
            self._known.fill([row_key[DIGEST] for page in pages for row_key, _ in page.items])

    async def _prefetch(self, digest: bytes, numbers: list[int]) -> None:
        """Find out whether this key and those of the next calls have rows."""
        wanted = [digest, *map(_digest_of, islice(self._waiting_keys(), PREFETCH_MAX))]
        answers = {each: self._prefetched[each] for each in wanted if each in self._prefetched}
        asked = [each for each in dict.fromkeys(wanted) if each not in answers]
        ranges = [_range(number, each) for each in asked for number in numbers]
        counts = iter(await asyncio.gather(*[self._reader.count(REPLIES, *each) for each in ranges]))
        self._prefetched = answers | {each: sum(islice(counts, len(numbers))) > 0 for each in asked}

    def _waiting_keys(self) -> Iterator[str]:
        """Yield the idempotency keys of the first calls in the server's mailbox."""
        for message in current_scheduler().messages_at(self._state.pid)[: 4 * PREFETCH_MAX]:
            match message:
                case Call((_, str(key), *_), method="@once"):
                    yield key
                case _:
                    pass


def prefix_of(number: int) -> bytes:
    """Return the first bytes of the row keys of a generation."""
    return number.to_bytes(4)


@dataclass
class Generations:
    """The generations of one server's replies. The stamp of a generation is the highest stamp of its replies.

    Age is measured with the monotonic clock of a node, never with the wall clock, which may jump. The time between two
    replies on different nodes is not counted, so an age is never too high. The sweep ends the generations of a server
    that moves often or is not called any more.
    """

    number: int = 0
    count: int = 0
    stamp: int = 0
    previous_count: int = 0
    previous_stamp: int = 0
    expired_count: int = 0
    deleted_count: int = 0  # how many of the expired rows are deleted
    age_ms: int = 0  # the age of the current generation
    clock: int = 0  # identifies the clock that showed ``clock_ms`` at the last reply
    clock_ms: int = 0

    @classmethod
    def of(cls, entries: dict[str, Any]) -> Generations:
        """Return the generations in the extra fields of a server."""
        return cls(*entries.get(GENERATIONS, ()))

    def save(self, entries: dict[str, Any]) -> None:
        entries[GENERATIONS] = [*vars(self).values()]

    @property
    def kept_count(self) -> int:
        return self.count + self.previous_count

    def kept_numbers(self) -> list[int]:
        """Return the generations whose rows are valid, the oldest first."""
        return [self.number - 1, self.number] if self.previous_count else [self.number]

    def add(self, stamp: int) -> None:
        """Count a new row of the current generation."""
        self.count += 1
        self.stamp = max(self.stamp, stamp)

    def advance(self, clock: int, now_ms: int, window_s: float) -> int:
        """Begin a new generation if that is due. Return the highest stamp that has expired by this, or 0."""
        if clock == self.clock:
            self.age_ms += max(0, now_ms - self.clock_ms)
        self.clock = clock
        self.clock_ms = now_ms
        is_full = self.count >= REPLIES_MAX
        is_old = self.age_ms > window_s * 1000
        is_deleting = self.deleted_count < self.expired_count
        if is_full and is_old and not is_deleting:
            return self.begin_next()
        return 0

    def begin_next(self) -> int:
        """Let the previous generation expire, and return its stamp."""
        expired_stamp = self.previous_stamp
        self.expired_count = self.previous_count
        self.previous_count = self.count
        self.previous_stamp = self.stamp
        self.number += 1
        self.count = self.stamp = self.deleted_count = self.age_ms = 0
        return expired_stamp

    def take_slice(self) -> tuple[bytes, bytes] | None:
        """Return the next range of expired row keys to delete, if there is one."""
        if self.deleted_count >= self.expired_count:
            return None
        start = self._first_undeleted()
        self.deleted_count = min(self.deleted_count + SLICE_ROWS, self.expired_count)
        return start, self._first_undeleted()

    def on_expired_deleted(self) -> None:
        """Note that all expired rows are deleted at once, so that no slice is left."""
        self.deleted_count = self.expired_count

    def _first_undeleted(self) -> bytes:
        """Return the row key up to which the expired generation is deleted: its number, then a share of all digests."""
        share = (self.deleted_count << 64) // self.expired_count
        return (((self.number - 2) << 64) + share).to_bytes(12)


class FilterBudget:
    """The number of keys in all filters of a node."""

    def __init__(self) -> None:
        self.used_count = 0


BUDGET = NodeKey[FilterBudget]("durable.known_keys")


class KnownKeys:
    """Membership filter of one server's idempotency keys. It shows that a key is new without a query to the store.

    It has a fingerprint of every key whose reply is a row, or it is empty and shows nothing. That is the case if the
    server has too many keys, or if its node has used up its budget. Keys are given as their digests.
    """

    __slots__ = ("_budget", "_fingerprints")

    def __init__(self) -> None:
        self._budget = current_scheduler().node_local.setdefault(BUDGET, FilterBudget())
        self._fingerprints: bytearray | None = None

    @property
    def is_complete(self) -> bool:
        """Whether the filter has all keys. Otherwise it has none."""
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
