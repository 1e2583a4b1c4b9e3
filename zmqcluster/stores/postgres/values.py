"""Values in the binary format of PostgreSQL, as far as the store has them: text, integers, bytes, and their arrays."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import Any, NamedTuple

from psycopg.pq.abc import PGresult

__all__ = ["BIGINT", "BYTEA", "TEXT", "Array", "Row", "Value", "columns_of", "encode", "rows_in"]

BOOLEAN, BYTEA, BIGINT, SMALLINT, INTEGER, TEXT, TIMESTAMPTZ = 16, 17, 20, 21, 23, 25, 1184  # object ids of types
ARRAY_OF = {BYTEA: 1001, TEXT: 1009, BIGINT: 1016}
ARRAY_HEAD = struct.Struct("!iiIii")  # dimensions, may have NULL, type of the items, their count, the first index
LENGTH = struct.Struct("!i").pack
BIGINT_ITEM = struct.Struct("!iq").pack  # with its length
NULL = LENGTH(-1)


class Array(NamedTuple):
    """A parameter with ``items`` of one type; None is NULL, except in text."""

    item_type: int
    items: Sequence[Any]


Value = int | str | bytes | Array
Row = tuple[Any, ...]
DECODERS: dict[int, Callable[[bytes], Any]] = {
    BOOLEAN: any,
    **dict.fromkeys((SMALLINT, INTEGER, BIGINT, TIMESTAMPTZ), partial(int.from_bytes, signed=True)),
}


def encode(value: Value) -> tuple[int, bytes]:
    """Return the type and the bytes of a parameter."""
    if isinstance(value, str):
        return TEXT, value.encode()
    if not isinstance(value, Array):
        return (BIGINT, value.to_bytes(8, signed=True)) if isinstance(value, int) else (BYTEA, value)
    item_type, items = value
    head = ARRAY_HEAD.pack(1, True, item_type, len(items), 1)  # the server looks for NULL itself
    if len(items) > 1 and items[0] == items[-1] and items.count(items[0]) == len(items):  # such as the kind
        return ARRAY_OF[item_type], head + _encode_items(item_type, items[:1]) * len(items)
    return ARRAY_OF[item_type], head + _encode_items(item_type, items)


def _encode_items(item_type: int, items: Sequence[Any]) -> bytes:
    if item_type == BIGINT:
        return b"".join([NULL if item is None else BIGINT_ITEM(8, item) for item in items])
    fields = list(map(str.encode, items)) if item_type == TEXT else items
    if not all(fields):
        return b"".join([NULL if field is None else LENGTH(len(field)) + field for field in fields])
    parts = [b""] * (2 * len(fields))
    parts[::2], parts[1::2] = map(LENGTH, map(len, fields)), fields
    return b"".join(parts)


def columns_of(rows: Sequence[Row], types: Sequence[int]) -> list[Array]:
    """Return a parameter for each column of the rows, for ``unnest``."""
    columns = zip(*rows, strict=True) if rows else [()] * len(types)
    return [Array(item_type, items) for item_type, items in zip(types, columns, strict=True)]


def rows_in(result: PGresult) -> list[Row]:
    """Return the rows of a result in the binary format."""
    columns: list[list[Any]] = []
    for column in range(result.nfields):
        fields = map(result.get_value, range(result.ntuples), repeat(column))
        if result.ftype(column) == BYTEA:
            columns.append(list(fields))
        else:
            decoder = DECODERS.get(result.ftype(column), bytes.decode)
            columns.append([None if field is None else decoder(field) for field in fields])
    return list(zip(*columns, strict=True))
