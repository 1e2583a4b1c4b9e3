"""The bytes of an index entry: its *key*, by which entries are sorted and found, and its *columns*, for SQL reports.

The key is the values of the indexed attributes, one after another, in an encoding that preserves their order:

    None                  tag; it is the lowest
    bytes, str            tag | the bytes, with each zero escaped | 00
    tuple                 tag | its items | 00
    int, Decimal, bool    tag | sign | exponent, 4 bytes | digits | 00; complemented if it is negative
    UUID, date, datetime  tag | a fixed number of bytes, as in the keys of a Table
    a member of an enum   its value

Equal numbers have equal bytes, whatever their types. A long value is cut, and ends with a hash: equality stays exact.

The columns are a JSON object. Both SQLite and PostgreSQL must be able to parse each one, or a query of the view fails.
"""

import math
import re
from collections.abc import Collection
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from json.encoder import encode_basestring
from typing import Any
from uuid import UUID

from zmqcluster.durable.rows.stored_format import (
    AFTER_ALL_KEYS,
    AWARE_TAG,
    DATE_TAG,
    ESCAPED_ZERO,
    ID_TAG,
    NAIVE_TAG,
    TERMINATOR,
    encode_table_key,
)
from zmqcluster.errors import UsageError

VALUE_BYTES_MAX = 200
HASH_BYTES = 16
NONE, BYTES, STR, TUPLE, NUMBER = (bytes([tag]) for tag in range(1, 6))
NEGATIVE, NOUGHT, POSITIVE = (NUMBER + bytes([sign]) for sign in range(3))
COMPLEMENT = bytes(range(255, -1, -1))
EXPONENT_BIAS = 2**31
FIXED_BYTES = {NONE: 1, ID_TAG: 17, DATE_TAG: 5, NAIVE_TAG: 9, AWARE_TAG: 9}  # with the tag
# The names are stored in catalogs. A subclass stands before its base.
TYPE_NAMES: dict[type[Any], str] = {
    str: "str", bool: "bool", int: "number", Decimal: "number", datetime: "datetime", date: "date",
    UUID: "uuid", bytes: "bytes", tuple: "tuple",
}

COLUMN_TYPES = (type(None), str, int, float, Decimal, date, UUID, bytes, Enum, list, tuple, dict)
NOT_IN_JSONB = re.compile("[\0\ud800-\udfff]")
DIGITS_MAX = 16_383  # of PostgreSQL's numeric, after the point


# --- keys


class EncodedValue(bytes):
    """A value as it stands in a key. A query takes it in place of the value."""

    __slots__ = ()


def type_name(cls: type[Any]) -> str | None:
    """Return which of TYPE_NAMES a class belongs to."""
    return next((name for base, name in TYPE_NAMES.items() if issubclass(cls, base)), None)


def encode_value(value: object, types: Collection[str]) -> bytes:
    """Return the bytes of a value in a key. ``types`` are those of TYPE_NAMES that the attribute may have.

    Raises:
        ValueError: the value is not None, and has another type. The error does not show the value.
    """
    encoded = _encoded(value, types)
    if "tuple" in types and encoded[:1] not in (TUPLE, NONE):
        raise ValueError(f"its type is {type(value).__qualname__}, and the index has tuple")
    if len(encoded) <= VALUE_BYTES_MAX:
        return encoded
    return encoded[:VALUE_BYTES_MAX] + AFTER_ALL_KEYS + blake2b(encoded, digest_size=HASH_BYTES).digest()


def first_value(key: bytes) -> EncodedValue:
    """Return the value with which a key, or the rest of one, begins."""
    try:
        end = _end_of(key, 0)
    except (ValueError, KeyError):  # a value that was cut has no end
        end = None
    if end is None or end > VALUE_BYTES_MAX:
        end = VALUE_BYTES_MAX + len(AFTER_ALL_KEYS) + HASH_BYTES
    return EncodedValue(key[:end])


def _end_of(key: bytes, at: int) -> int:
    """Return the position after the value that begins at ``at``."""
    tag = key[at : at + 1]
    if tag in (STR, BYTES):
        end = key.index(TERMINATOR, at)
        while key.startswith(ESCAPED_ZERO, end):
            end = key.index(TERMINATOR, end + len(ESCAPED_ZERO))
        return end + 1
    if tag == NUMBER:
        if key.startswith(NOUGHT, at):
            return at + len(NOUGHT)
        last = TERMINATOR if key.startswith(POSITIVE, at) else TERMINATOR.translate(COMPLEMENT)
        return key.index(last, at + len(POSITIVE) + 4) + 1  # after the exponent
    if tag == TUPLE:
        at += 1
        while not key.startswith(TERMINATOR, at):
            at = _end_of(key, at)
        return at + 1
    return at + FIXED_BYTES[tag]


def _encoded(value: Any, types: Collection[str]) -> bytes:
    name = TYPE_NAMES.get(type(value))
    if name not in types:
        if value is None:
            return NONE
        if isinstance(value, Enum):
            return _encoded(value.value, types)
        name = _accepted_type(value, types)
    if name == "str":
        return STR + str.encode(value, "utf-8", "surrogatepass").replace(TERMINATOR, ESCAPED_ZERO) + TERMINATOR
    if name in ("number", "bool"):
        return _encoded_number(value)
    if name == "bytes":
        return BYTES + bytes.replace(value, TERMINATOR, ESCAPED_ZERO) + TERMINATOR
    if name == "tuple":
        return TUPLE + b"".join([_encoded(each, types) for each in value]) + TERMINATOR
    try:
        return encode_table_key(value)
    except UsageError:
        raise ValueError("in UTC it is not in the years 1 to 9999") from None


def _accepted_type(value: object, types: Collection[str]) -> str:
    """Return which of ``types`` a value counts as, although its own class is not one of them. Raises ValueError."""
    name = "number" if isinstance(value, float | bool) else type_name(type(value))
    if name == "number" and "bool" in types and value in (0, 1):
        return name
    if name is not None and name in types:
        return name
    raise ValueError(f"its type is {type(value).__qualname__}, and the index has {' or '.join(types)}")


def _encoded_number(value: float | Decimal) -> bytes:
    if not value:
        return NOUGHT
    if isinstance(value, int):
        digits = b"%d" % abs(value)
        exponent = len(digits) - 1
    else:
        exact = value if isinstance(value, Decimal) else Decimal(str(value))
        exponent = exact.adjusted()
        if not exact.is_finite() or abs(exponent) >= EXPONENT_BIAS:
            raise ValueError("it is not a finite number")
        digits = "".join(map(str, exact.as_tuple().digits)).encode()
    magnitude = (exponent + EXPONENT_BIAS).to_bytes(4) + digits.rstrip(b"0") + TERMINATOR
    return POSITIVE + magnitude if value > 0 else NEGATIVE + magnitude.translate(COMPLEMENT)


# --- columns


def json_of(value: Any) -> str:
    """Return the JSON of a column. Raises ValueError.

    The module ``json`` is not used, because it cannot write a Decimal as a number with all its digits.
    """
    if isinstance(value, str):
        return encode_basestring(value if value.isprintable() else NOT_IN_JSONB.sub("\ufffd", value))
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return int.__repr__(value)  # also for a member of an IntEnum
    if value is None:
        return "null"
    if isinstance(value, Enum):
        return json_of(value.value)
    if isinstance(value, Decimal):
        text = str(value)
        fits_a_number = value.is_finite() and abs(value.adjusted()) + len(text) < DIGITS_MAX
        return text if fits_a_number else f'"{text}"'
    if isinstance(value, float):
        return float.__repr__(value) if math.isfinite(value) else f'"{Decimal(value)}"'
    if isinstance(value, list | tuple):
        return f"[{','.join(map(json_of, value))}]"
    if isinstance(value, dict):
        return "{" + ",".join([f"{_json_of_key(key)}:{json_of(each)}" for key, each in value.items()]) + "}"
    return f'"{_text_of(value)}"'


def _json_of_key(key: object) -> str:
    text = json_of(key)
    return text if text.startswith('"') else encode_basestring(text)


def _text_of(value: object) -> str:
    if isinstance(value, datetime):  # in UTC and of one length, so that SQLite orders it as text
        is_convertible = value.utcoffset() is not None and datetime.min.year < value.year < datetime.max.year
        return (value.astimezone(UTC) if is_convertible else value).isoformat(timespec="microseconds")
    if isinstance(value, date | UUID):
        return str(value)
    if isinstance(value, bytes):
        return value.hex()
    raise ValueError(f"a column cannot hold the type {type(value).__qualname__}")
