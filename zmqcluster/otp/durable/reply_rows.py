"""Replies of ``once`` calls as rows, in the collection "zc.replies" of their server.

    key     generation (4 bytes), digest of the idempotency key (16), CRC-32 of the method (4), "r" for a refusal
    value   CRC-32 of the arguments (4), stamp or position (8), the encoded reply

Only the stamp of a refusal is ever compared. Any other row has its position in its generation instead, negated, which
tells expiry which replies are the last ones. Release 0.2 writes a stamp in each row.

A server that knows all its keys (known_keys.py) queries the store only for a repeated one. Any other server also
queries for a new key, and in the same request for the keys of the calls in its mailbox.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Iterator
from hashlib import blake2b
from itertools import islice
from typing import Any

from zmqcluster.constants import STATE_BYTES_MAX
from zmqcluster.core import Call, current_scheduler, hash64
from zmqcluster.errors import EncodeError, StateNotEncodable, StateTooLarge
from zmqcluster.native.codec import encode_noted
from zmqcluster.native.notes import warn_once
from zmqcluster.otp.durable.agenda import Feature
from zmqcluster.otp.durable.kept_replies import (
    ANY_METHOD,
    MISSING,
    REFUSED,
    Found,
    KeptReplies,
    ReplyRecord,
    encoded_text,
    hash_of_method,
)
from zmqcluster.otp.durable.known_keys import KEYS_MAX, KnownKeys
from zmqcluster.otp.durable.reply_generations import GENERATIONS, Generations, prefix_of
from zmqcluster.otp.durable.rows.server_rows import reader_of
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_format import REPLIES, decode_or_keep
from zmqcluster.runtime.process import is_duration

__all__ = ["ReplyRows", "RowsOfKey", "position_of", "window_s_of"]

WINDOW_S = 86_400.0  # unless the class has ``once_window_s``
DIGEST_BYTES = 16
DIGEST = slice(4, 4 + DIGEST_BYTES)  # of a row's key
AFTER_ALL = b"\xff" * 32  # appended to a prefix, it is above each key with that prefix
HEADER = struct.Struct(">Iq")
PREFETCH_MAX = 256  # calls in the mailbox whose keys are looked up together
ROWS_PER_QUERY = 64  # reading this many rows costs about as much as one query


def window_s_of(fields: Any) -> float:
    """A class of 0.1.0 may use this name for something else, so a wrong value is no error."""
    window_s = fields.defaults.get("once_window_s", getattr(fields.cls, "once_window_s", WINDOW_S))
    if is_duration(window_s):
        return float(window_s)
    warn_once(f"{fields.cls.__qualname__}.once_window_s is not a number of seconds, so replies are stored for a day")
    return WINDOW_S


def position_of(value: bytes) -> int:
    """Return the position of a row in its generation, from 1; 0 if it is unknown."""
    return max(0, -int(HEADER.unpack_from(value)[1]))


def _digest_of(key: str) -> bytes:
    return blake2b(encoded_text(key.removesuffix(REFUSED)), digest_size=DIGEST_BYTES).digest()


def _suffix_of(key: str, method: int) -> bytes:
    return method.to_bytes(4) + b"r" * key.endswith(REFUSED)


def _range(generation: int, digest: bytes) -> tuple[bytes, bytes]:
    start = prefix_of(generation) + digest
    return start, start + AFTER_ALL


class RowsOfKey(dict[bytes, bytes]):
    """The rows of one idempotency key, by the part of their key that follows the digest."""

    def find(self, method: str, key: str) -> Found:
        """As ``KeptReplies.find``."""
        for each in (hash_of_method(method), ANY_METHOD):
            if (value := self.get(_suffix_of(key, each))) is not None:
                return decode_or_keep(value[HEADER.size :]), ReplyRecord(0, each, *HEADER.unpack_from(value))
        return MISSING, None


class ReplyRows(Feature):
    """The replies of one running server. Its state is settled between a ``keep`` and the next ``read``."""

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
        digest, generations = _digest_of(key), Generations.of(self._state.extra_fields)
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
        """Add a reply to the running handler's writes, with the replies that only the state's blob has so far.

        Raises:
            StateNotEncodable, StateTooLarge: the reply cannot be stored.
        """
        entries, writes = self._state.extra_fields, self._rows.writes()
        generations, blob = Generations.of(entries), KeptReplies(entries)
        blob.record_dropped(generations.advance(self._clock, int(self._state.writer.now_s() * 1000), self._window_s))
        for each in blob.take_uncopied(is_first=GENERATIONS not in entries):
            self._put(generations, *each)
        self._put(generations, key, record, reply)
        if (expired := generations.take_slice()) is not None:
            writes.delete_range(REPLIES, *expired)
        generations.save(entries)

    def _put(self, generations: Generations, key: str, record: ReplyRecord, reply: Any) -> None:
        try:
            encoded, _ = encode_noted(reply)
        except EncodeError as error:
            raise StateNotEncodable(error.path.replace("message", f"{REPLIES}[{key!r}]", 1), error.problem) from None
        if len(encoded) > STATE_BYTES_MAX:
            raise StateTooLarge(*self._state.store_key, len(encoded), STATE_BYTES_MAX)
        digest = _digest_of(key)
        row_key = prefix_of(generations.number) + digest + _suffix_of(key, record.method)
        generations.add(record.stamp)
        header = HEADER.pack(record.arguments, record.stamp if key.endswith(REFUSED) else -generations.count)
        self._rows.writes().put(REPLIES, row_key, header + encoded)
        self._known.add(digest)
        self._prefetched.pop(digest, None)

    def _is_worth_loading(self, count: int) -> bool:
        """A server that wakes for one call reads one row. It loads all keys once its queries have cost as much."""
        return self._may_load and self._queries_count * ROWS_PER_QUERY >= count and self._known.has_room_for(count + 1)

    async def _load_keys(self, numbers: list[int]) -> None:
        pages = await asyncio.gather(
            *[self._reader.page(REPLIES, *_range(number, b""), KEYS_MAX) for number in numbers]
        )
        self._queries_count = 0
        self._may_load = not any(page.may_have_more for page in pages)  # else its replies are too large for that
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
        for message in current_scheduler().messages_at(self._state.pid)[: 4 * PREFETCH_MAX]:
            match message:
                case Call((_, str(key), *_), method="@once"):
                    yield key
                case _:
                    pass
