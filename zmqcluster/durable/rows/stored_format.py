"""Stored format of Logs and Tables: what a reader needs who has the state and the rows, but not the class.

    in the state   "zc.life": 7                                                the life that owns the rows
                   "zc.rows": {"turns": ["log", "turns", 40, 52],              heads: type, collection, start, end
                               "users": ["table", "users#1", 0, 0]}
                   "zc.garbage": {"users": [first key, key after the last]}    rows that are being deleted
    a Log's row    the position as 8 bytes, big-endian  ->  the item           for start <= position < end
    a Table's row  the encoded key                      ->  the value

A *life* of a server lasts until it is forgotten. A *collection* is the name under which the store has the rows of one
Log or Table. One that was cleared or dropped is never used again in its life, so a position names one item for ever.
Values have the message encoding, with their notes. A row outside of the ``key_range`` of every head is garbage.

The keys of a Table are encoded so that the order of the bytes is the natural order of the keys:

    bytes, str   tag | the bytes or UTF-8, with 00 written as 00 FF | 00
    tuple        tag | its elements | 00
    int          tag of the sign | length | the magnitude, big-endian; both complemented if it is negative
    UUID         tag | 16 bytes
    date         tag | its ordinal, 4 bytes
    datetime     tag | microseconds since the year 1, 8 bytes; in UTC if it has a time zone

Keys of different types are ordered by their tags. Source: the tuple layer of FoundationDB, with other tags.
"""

from collections.abc import Mapping
from datetime import UTC, date, datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from zmqcluster.core import decode
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.state.state_format import noted_entries
from zmqcluster.errors import DecodeError, UsageError
from zmqcluster.native.brief_text import outline
from zmqcluster.native.codec import decode_stored, encode_stored

ROWS = "zc.rows"
GARBAGE = "zc.garbage"
DROPPED = "zc.rows.dropped"  # how many collections this life has given up; new ones have it in their name
LOG = "log"
TABLE = "table"
COLLECTION, START, END = 1, 2, 3  # in the list of a head

KEY_BYTES_MAX = 512
INT_BYTES_MAX = 255
TERMINATOR = b"\x00"
BYTES_TAG = b"\x01"
STR_TAG = b"\x02"
TUPLE_TAG = b"\x03"
NEGATIVE_TAG = b"\x04"
INT_TAG = b"\x05"
ID_TAG = b"\x06"
DATE_TAG = b"\x07"
NAIVE_TAG = b"\x08"
AWARE_TAG = b"\x09"
AFTER_ALL_KEYS = b"\xff"
ESCAPED_ZERO = b"\x00\xff"
MICROSECOND = timedelta(microseconds=1)
FIRST_TIME = datetime.min


class CollectionHead(NamedTuple):
    """What the state says of one Log or Table. It is saved as a list, to which a later release may add."""

    type: str
    collection: str
    start: int = 0
    end: int = 0

    @property
    def key_range(self) -> tuple[bytes, bytes]:
        """The first key, and the key after the last, of the rows in ``collection`` that count."""
        return (position_key(self.start), position_key(self.end)) if self.type == LOG else (b"", AFTER_ALL_KEYS)

    def decode_key(self, key: bytes) -> Any:
        """Return the position, or the key of a Table, that the key of a row stands for."""
        return int.from_bytes(key) if self.type == LOG else decode_table_key(key)


def heads_of(entries: Mapping[str, Any]) -> dict[str, CollectionHead]:
    """Return the Logs and Tables in the entries of a state, by the name of their attribute."""
    return {name: CollectionHead(*head[:4]) for name, head in entries.get(ROWS, {}).items()}


def saved_heads(state: bytes | None) -> tuple[int, dict[str, CollectionHead]]:
    """Return the life of a stored state, or 0, and its heads. It decodes no attribute. Raises DecodeError."""
    encoded = {} if state is None else noted_entries(state)
    entries: dict[str, Any] = {name: decode(encoded[name]) for name in (LIFE, ROWS) if name in encoded}
    return entries.get(LIFE, 0), heads_of(entries)


def position_key(position: int) -> bytes:
    return position.to_bytes(8)


def encode_value(value: object) -> bytes:
    """Return the bytes of an item or a value, with the names of its fields. Raises EncodeError."""
    return encode_stored(value)[0]


def decode_value(encoded: bytes) -> Any:
    """Return what ``encode_value`` was given, in the classes of this program. Raises DecodeError."""
    return decode_stored(encoded)


def encode_table_key(key: object) -> bytes:
    """Return the key of the row. Raises UsageError for a key of another type, or one that is too long."""
    encoded = _encoded(key)
    if len(encoded) > KEY_BYTES_MAX:
        raise UsageError(
            f"a key of a Table has at most {KEY_BYTES_MAX} bytes, and this one has {len(encoded)}: use a hash of it"
        )
    return encoded


def prefix_range(prefix: object) -> tuple[bytes, bytes]:
    """Return the first key, and the key after the last, of the rows whose keys begin with ``prefix``."""
    if not isinstance(prefix, str | bytes | tuple):
        raise UsageError(f"prefix is a str, bytes or a tuple, not {outline(prefix)}: for a range, use start= and stop=")
    start = encode_table_key(prefix)[:-1]
    if isinstance(prefix, tuple):
        return start, start + AFTER_ALL_KEYS
    stem = start.rstrip(b"\xff")
    return start, stem[:-1] + bytes([stem[-1] + 1])


def _encoded(key: object) -> bytes:
    if isinstance(key, str):
        return STR_TAG + key.encode("utf-8", "surrogatepass").replace(TERMINATOR, ESCAPED_ZERO) + TERMINATOR
    if isinstance(key, int):
        size = (key.bit_length() + 7) // 8
        if size > INT_BYTES_MAX:
            raise UsageError(f"an int in a key of a Table has at most {INT_BYTES_MAX} bytes, and this has {size}")
        if key >= 0:
            return INT_TAG + size.to_bytes() + key.to_bytes(size)
        return NEGATIVE_TAG + bytes([INT_BYTES_MAX - size]) + (key + (1 << 8 * size) - 1).to_bytes(size)
    if isinstance(key, tuple):
        return TUPLE_TAG + b"".join(map(_encoded, key)) + TERMINATOR
    if isinstance(key, bytes):
        return BYTES_TAG + key.replace(TERMINATOR, ESCAPED_ZERO) + TERMINATOR
    if isinstance(key, UUID):
        return ID_TAG + key.bytes
    if isinstance(key, datetime):
        return _encoded_time(key)
    if isinstance(key, date):
        return DATE_TAG + key.toordinal().to_bytes(4)
    raise UsageError(
        "a key of a Table is a str, int, bytes, UUID, date or datetime, or a tuple of these, "
        f"not {type(key).__qualname__}"
    )


def _encoded_time(key: datetime) -> bytes:
    is_aware = key.utcoffset() is not None
    try:
        plain = (key.astimezone(UTC) if is_aware else key).replace(tzinfo=None)
    except OverflowError:
        raise UsageError("a datetime that is a key of a Table must be in the years 1 to 9999 in UTC") from None
    return (AWARE_TAG if is_aware else NAIVE_TAG) + ((plain - FIRST_TIME) // MICROSECOND).to_bytes(8)


def decode_table_key(encoded: bytes) -> object:
    """Return what ``encode_table_key`` was given; a datetime with a time zone in UTC. Raises DecodeError."""
    try:
        key, end = _decoded(encoded, 0)
        if end == len(encoded):
            return key
    except (ValueError, IndexError, OverflowError, RecursionError):
        pass
    raise DecodeError(0, f"{encoded!r:.60} is no key of a Table")


def _decoded(encoded: bytes, at: int) -> tuple[object, int]:
    """Return the key that begins at ``at``, and where it ends."""
    tag = encoded[at : at + 1]
    at += 1
    if tag in (STR_TAG, BYTES_TAG):
        end = encoded.index(TERMINATOR, at)
        while encoded.startswith(ESCAPED_ZERO, end):
            end = encoded.index(TERMINATOR, end + 2)
        content = encoded[at:end].replace(ESCAPED_ZERO, TERMINATOR)
        return content.decode("utf-8", "surrogatepass") if tag == STR_TAG else content, end + 1
    if tag in (INT_TAG, NEGATIVE_TAG):
        size = encoded[at] if tag == INT_TAG else INT_BYTES_MAX - encoded[at]
        number = int.from_bytes(encoded[at + 1 : at + 1 + size])
        return number if tag == INT_TAG else number - (1 << 8 * size) + 1, at + 1 + size
    if tag == TUPLE_TAG:
        parts = []
        while not encoded.startswith(TERMINATOR, at):
            part, at = _decoded(encoded, at)
            parts.append(part)
        return tuple(parts), at + 1
    if tag == ID_TAG:
        return UUID(bytes=encoded[at : at + 16]), at + 16
    if tag == DATE_TAG:
        return date.fromordinal(int.from_bytes(encoded[at : at + 4])), at + 4
    if tag in (NAIVE_TAG, AWARE_TAG):
        time = FIRST_TIME + int.from_bytes(encoded[at : at + 8]) * MICROSECOND
        return time.replace(tzinfo=UTC) if tag == AWARE_TAG else time, at + 8
    raise ValueError(tag)
