"""Order-preserving encoding of the keys of a Table: the order of the bytes is the natural order of the keys.

    bytes, str   tag | the bytes or UTF-8, with 00 written as 00 FF | 00
    tuple        tag | its elements | 00
    int          tag of the sign | length | the magnitude, big-endian; both complemented if it is negative
    UUID         tag | 16 bytes
    date         tag | its ordinal, 4 bytes
    datetime     tag | microseconds since the year 1, 8 bytes; in UTC if it has a time zone

Keys of different types are ordered by their tags. Source: the tuple layer of FoundationDB, with other tags.
"""

from __future__ import annotations

from datetime import UTC, date, datetime, timedelta
from uuid import UUID

from zmqcluster.errors import DecodeError, UsageError

__all__ = ["AFTER_ALL_KEYS", "KEY_BYTES_MAX", "decode_table_key", "encode_table_key", "prefix_range"]

KEY_BYTES_MAX = 512
INT_BYTES_MAX = 255
END, BYTES, STR, TUPLE, NEGATIVE, INT, ID, DATE, NAIVE, AWARE = (bytes([tag]) for tag in range(10))
AFTER_ALL_KEYS = b"\xff"
ZERO = b"\x00\xff"
MICROSECOND = timedelta(microseconds=1)
FIRST_TIME = datetime.min


def encode_table_key(key: object) -> bytes:
    """Return the key of the row. Raises UsageError for a key of another type, or one that is too long."""
    encoded = _encoded(key)
    if len(encoded) > KEY_BYTES_MAX:
        raise UsageError(
            f"a key of a Table has at most {KEY_BYTES_MAX} bytes, and {key!r:.40}… has {len(encoded)}: use a hash of it"
        )
    return encoded


def prefix_range(prefix: object) -> tuple[bytes, bytes]:
    """Return the first key, and the key after the last, of the rows whose keys begin with ``prefix``."""
    if not isinstance(prefix, str | bytes | tuple):
        raise UsageError(f"prefix is a str, bytes or a tuple, not {prefix!r:.40}: for a range, use start= and stop=")
    start = encode_table_key(prefix)[:-1]
    if isinstance(prefix, tuple):
        return start, start + AFTER_ALL_KEYS
    stem = start.rstrip(b"\xff")
    return start, stem[:-1] + bytes([stem[-1] + 1])


def _encoded(key: object) -> bytes:
    if isinstance(key, str):
        return STR + key.encode("utf-8", "surrogatepass").replace(END, ZERO) + END
    if isinstance(key, int):
        size = (key.bit_length() + 7) // 8
        if size > INT_BYTES_MAX:
            raise UsageError(f"an int in a key of a Table has at most {INT_BYTES_MAX} bytes, and this has {size}")
        if key >= 0:
            return INT + size.to_bytes() + key.to_bytes(size)
        return NEGATIVE + bytes([INT_BYTES_MAX - size]) + (key + (1 << 8 * size) - 1).to_bytes(size)
    if isinstance(key, tuple):
        return TUPLE + b"".join(map(_encoded, key)) + END
    if isinstance(key, bytes):
        return BYTES + key.replace(END, ZERO) + END
    if isinstance(key, UUID):
        return ID + key.bytes
    if isinstance(key, datetime):
        return _encoded_time(key)
    if isinstance(key, date):
        return DATE + key.toordinal().to_bytes(4)
    raise UsageError(
        "a key of a Table is a str, int, bytes, UUID, date or datetime, or a tuple of these, "
        f"not the {type(key).__qualname__} {key!r:.40}"
    )


def _encoded_time(key: datetime) -> bytes:
    is_aware = key.utcoffset() is not None
    try:
        plain = (key.astimezone(UTC) if is_aware else key).replace(tzinfo=None)
    except OverflowError:
        raise UsageError(f"{key!r} cannot be a key of a Table: in UTC it is not in the years 1 to 9999") from None
    return (AWARE if is_aware else NAIVE) + ((plain - FIRST_TIME) // MICROSECOND).to_bytes(8)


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
    tag, at = encoded[at : at + 1], at + 1
    if tag in (STR, BYTES):
        end = encoded.index(END, at)
        while encoded.startswith(ZERO, end):
            end = encoded.index(END, end + 2)
        content = encoded[at:end].replace(ZERO, END)
        return content.decode("utf-8", "surrogatepass") if tag == STR else content, end + 1
    if tag in (INT, NEGATIVE):
        size = encoded[at] if tag == INT else INT_BYTES_MAX - encoded[at]
        number = int.from_bytes(encoded[at + 1 : at + 1 + size])
        return number if tag == INT else number - (1 << 8 * size) + 1, at + 1 + size
    if tag == TUPLE:
        parts = []
        while not encoded.startswith(END, at):
            part, at = _decoded(encoded, at)
            parts.append(part)
        return tuple(parts), at + 1
    if tag == ID:
        return UUID(bytes=encoded[at : at + 16]), at + 16
    if tag == DATE:
        return date.fromordinal(int.from_bytes(encoded[at : at + 4])), at + 4
    if tag in (NAIVE, AWARE):
        time = FIRST_TIME + int.from_bytes(encoded[at : at + 8]) * MICROSECOND
        return time.replace(tzinfo=UTC) if tag == AWARE else time, at + 8
    raise ValueError(tag)
