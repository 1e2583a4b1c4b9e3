"""Values in the binary format of PostgreSQL, as far as the store has them: text, integers, bytes, and their arrays."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from psycopg.pq.abc import PGresult

__all__ = ["BIGINT", "BYTEA", "TEXT", "Array", "Row", "Value", "columns_of", "encode", "rows_in"]

BOOLEAN, BYTEA, BIGINT, SMALLINT, INTEGER, TEXT, TIMESTAMPTZ = 16, 17, 20, 21, 23, 25, 1184  # object ids of types
ARRAY_OF = {BYTEA: 1001, TEXT: 1009, BIGINT: 1016}
ARRAY_HEAD = struct.Struct("!iiIii")  # dimensions, has NULL, type of the items, their count, the first index
LENGTH = struct.Struct("!i").pack
NULL = LENGTH(-1)


class Array(NamedTuple):
    """A parameter with ``items`` of one type; None is NULL."""

    item_type: int
    items: Sequence[Any]


Value = int | str | bytes | Array
Row = tuple[Any, ...]


def _integer(field: bytes) -> int:
    return int.from_bytes(field, signed=True)


ENCODERS: dict[int, Callable[[Any], bytes]] = {BYTEA: bytes, TEXT: str.encode, BIGINT: struct.Struct("!q").pack}
DECODERS: dict[int, Callable[[bytes], Any]] = {
    BYTEA: bytes,
    BOOLEAN: any,
    **dict.fromkeys((SMALLINT, INTEGER, BIGINT, TIMESTAMPTZ), _integer),
}


def encode(value: Value) -> tuple[int, bytes]:
    """Return the type and the bytes of a parameter."""
    if not isinstance(value, Array):
        value_type = TEXT if isinstance(value, str) else BIGINT if isinstance(value, int) else BYTEA
        return value_type, ENCODERS[value_type](value)
    encoder = ENCODERS[value.item_type]
    parts = [ARRAY_HEAD.pack(1, None in value.items, value.item_type, len(value.items), 1)]
    for item in value.items:
        if item is None:
            parts.append(NULL)
        else:
            field = encoder(item)
            parts += (LENGTH(len(field)), field)
    return ARRAY_OF[value.item_type], b"".join(parts)


def columns_of(rows: Sequence[Row], types: Sequence[int]) -> list[Array]:
    """Return a parameter for each column of the rows, for ``unnest``."""
    columns = zip(*rows, strict=True) if rows else [()] * len(types)
    return [Array(item_type, items) for item_type, items in zip(types, columns, strict=True)]


def rows_in(result: PGresult) -> list[Row]:
    """Return the rows of a result in the binary format."""
    columns = []
    for column in range(result.nfields):
        decoder = DECODERS.get(result.ftype(column), bytes.decode)
        fields = (result.get_value(row, column) for row in range(result.ntuples))
        columns.append([None if field is None else decoder(field) for field in fields])
    return list(zip(*columns, strict=True))
