"""Stored format of Logs and Tables: what a reader needs who has the state and the rows, but not the class.

    in the state   "zc.life": 7                                                see stores/row_store.py
                   "zc.rows": {"turns": ["log", "turns", 40, 52],              type, collection, start, end
                               "users": ["table", "users#1", 0, 0]}
                   "zc.garbage": {"users": [first key, key after the last]}    rows that are being deleted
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
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.table_keys import AFTER_ALL_KEYS, decode_table_key
from zmqcluster.otp.durable.state_format import noted_entries

__all__ = [
    "COLLECTION",
    "DROPPED",
    "END",
    "GARBAGE",
    "LOG",
    "ROWS",
    "START",
    "TABLE",
    "Head",
    "decode_value",
    "encode_value",
    "heads_of",
    "position_key",
    "saved_heads",
]

ROWS = "zc.rows"
GARBAGE = "zc.garbage"
DROPPED = "zc.rows.dropped"  # how many collections this life has given up; new ones have it in their name
LOG, TABLE = "log", "table"
COLLECTION, START, END = 1, 2, 3  # in the list of a head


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

    def decode_key(self, key: bytes) -> Any:
        """Return the position, or the key of a Table, that the key of a row stands for."""
        return int.from_bytes(key) if self.type == LOG else decode_table_key(key)


def heads_of(entries: Mapping[str, Any]) -> dict[str, Head]:
    """Return the Logs and Tables in the entries of a state, by the name of their attribute."""
    return {name: Head(*head[:4]) for name, head in entries.get(ROWS, {}).items()}


def saved_heads(state: bytes | None) -> tuple[int, dict[str, Head]]:
    """Return the life of a stored state, or 0, and its heads. It decodes no attribute. Raises DecodeError."""
    encoded = {} if state is None else noted_entries(state)
    entries: dict[str, Any] = {name: decode(encoded[name]) for name in (LIFE, ROWS) if name in encoded}
    return entries.get(LIFE, 0), heads_of(entries)


def position_key(position: int) -> bytes:
    return position.to_bytes(8)


def encode_value(value: object) -> bytes:
    """Return the bytes of an item or a value, with the names of its fields. Raises EncodeError."""
    return encode_noted(value)[0]


def decode_value(encoded: bytes) -> Any:
    """Return what ``encode_value`` was given, in the classes of this program. Raises DecodeError."""
    return decode(encoded)
