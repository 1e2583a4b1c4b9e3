"""Stored format of Logs and Tables: what a reader needs who has the state and the rows, but not the class.

    in the state   "zc.life": 7                                                see stores/row_store.py
                   "zc.rows": {"turns": ["log", "turns", 40, 52],              type, collection, start, end
                               "notes": ["table", "notes#1", 0, 0]}
                   "zc.garbage": {"notes": [first key, key after the last]}    rows that are being deleted
    a Log's row    the position as 8 bytes, big-endian  ->  the item           for start <= position < end
    a Table's row  the key, see table_keys.py           ->  the value

Values have the message encoding, with their notes. A row outside of the ``key_range`` of every head is garbage. A
collection that was cleared or dropped is never used again in its life, so a position names one item for ever.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from zmqcluster.core import decode
from zmqcluster.native.codec import encode_noted
from zmqcluster.otp.durable.rows.table_keys import AFTER_ALL_KEYS, decode_table_key, encode_table_key

__all__ = [
    "DROPPED",
    "GARBAGE",
    "LOG",
    "ROWS",
    "TABLE",
    "Head",
    "decode_value",
    "encode_value",
    "heads_of",
    "position_key",
]

ROWS = "zc.rows"
GARBAGE = "zc.garbage"
DROPPED = "zc.rows.dropped"  # how many collections this life has given up; new ones have it in their name
LOG, TABLE = "log", "table"


class Head(NamedTuple):
    """What the state says of one Log or Table. It is saved as a list, to which a later release may add."""

    type: str
    collection: str
    start: int = 0
    end: int = 0

    @property
    def key_range(self) -> tuple[bytes, bytes]:
        """The first key, and the key after the last, of the rows in ``collection`` that count."""
        return (position_key(self.start), position_key(self.end)) if self.type == LOG else (b"", AFTER_ALL_KEYS)

    def encode_key(self, key: Any) -> bytes:
        """Return the key of the row of a position, or of a key of a Table."""
        return position_key(key) if self.type == LOG else encode_table_key(key)

    def decode_key(self, key: bytes) -> Any:
        """Return what ``encode_key`` was given."""
        return int.from_bytes(key) if self.type == LOG else decode_table_key(key)


def heads_of(entries: Mapping[str, Any]) -> dict[str, Head]:
    """Return the Logs and Tables in the entries of a state, by the name of their attribute."""
    return {name: Head(*head[:4]) for name, head in entries.get(ROWS, {}).items()}


def position_key(position: int) -> bytes:
    return position.to_bytes(8)


def encode_value(value: object) -> bytes:
    """Return the bytes of an item or a value, with the names of its fields. Raises EncodeError."""
    return encode_noted(value)[0]


def decode_value(encoded: bytes) -> Any:
    """Return what ``encode_value`` was given, in the classes of this program. Raises DecodeError."""
    return decode(encoded)
