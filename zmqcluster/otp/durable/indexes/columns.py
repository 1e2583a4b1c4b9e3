"""JSON of the columns of an entry. Both databases must be able to parse each one, or a query of the view fails."""

from __future__ import annotations

import math
import re
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from json.encoder import encode_basestring
from typing import Any
from uuid import UUID

__all__ = ["COLUMN_TYPES", "json_of"]

COLUMN_TYPES = (type(None), str, int, float, Decimal, date, UUID, bytes, Enum, list, tuple, dict)
NOT_IN_JSONB = re.compile("[\0\ud800-\udfff]")
DIGITS_MAX = 16_383  # of PostgreSQL's numeric, after the point


def json_of(value: Any) -> str:
    """A Decimal becomes a number with all its digits, which ``json`` cannot write. Raises ValueError."""
    if isinstance(value, str):
        return encode_basestring(value if value.isprintable() else NOT_IN_JSONB.sub("\ufffd", value))
    if isinstance(value, int):
        return "true" if value is True else "false" if value is False else int.__repr__(value)
    if value is None:
        return "null"
    if isinstance(value, Enum):
        return json_of(value.value)
    if isinstance(value, Decimal):
        text = str(value)
        return text if value.is_finite() and abs(value.adjusted()) + len(text) < DIGITS_MAX else f'"{text}"'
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
