"""Values in the binary format of PostgreSQL, as far as the store has them: text, integers, bytes, and their arrays."""

import struct
from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Any, NamedTuple

from psycopg.pq.abc import PGresult

from zmqcluster.core import new_pair

BOOLEAN, BYTEA, BIGINT, SMALLINT, INTEGER, TEXT, TIMESTAMPTZ = 16, 17, 20, 21, 23, 25, 1184  # object ids of types
ARRAY_OF = {BYTEA: 1001, TEXT: 1009, BIGINT: 1016}
ARRAY_HEAD = struct.Struct("!iiIii").pack  # dimensions, may have NULL, type of the items, their count, the first index
LENGTH = struct.Struct("!i").pack
BIGINT_ITEM = struct.Struct("!iq").pack  # with its length
NULL = LENGTH(-1)
SHORT_LENGTHS = [*map(LENGTH, range(1_024))]


class Array(NamedTuple):
    """A parameter with ``items`` of one type; None is NULL, except in text."""

    item_type: int
    items: Sequence[Any]


Value = int | str | bytes | Array
Row = tuple[Any, ...]
DECODERS: dict[int, Callable[[bytes], Any]] = {
    BOOLEAN: any,
    **dict.fromkeys((SMALLINT, INTEGER, BIGINT, TIMESTAMPTZ), lambda field: int.from_bytes(field, signed=True)),
}


def type_of(value: Value) -> int:
    if isinstance(value, Array):
        return ARRAY_OF[value.item_type]
    return TEXT if isinstance(value, str) else BIGINT if isinstance(value, int) else BYTEA


def encode(value: Value) -> bytes:
    """Return the bytes of a parameter."""
    if isinstance(value, Array):
        item_type, items = value
        count = len(items)
        head = ARRAY_HEAD(1, True, item_type, count, 1)  # the server looks for NULL itself
        if count and items[0] == items[-1] and items.count(items[0]) == count:  # such as the kind
            return head + _encode_item(item_type, items[0]) * count
        return head + _encode_items(item_type, items)
    if isinstance(value, str):
        return value.encode()
    return value.to_bytes(8, signed=True) if isinstance(value, int) else value


def _encode_item(item_type: int, item: Any) -> bytes:
    if item is None:
        return NULL
    if item_type == BIGINT:
        return BIGINT_ITEM(8, item)
    field: bytes = item.encode() if item_type == TEXT else item
    return LENGTH(len(field)) + field


def _encode_items(item_type: int, items: Sequence[Any]) -> bytes:
    if item_type == BIGINT:
        return b"".join([NULL if item is None else BIGINT_ITEM(8, item) for item in items])
    fields = [*map(str.encode, items)] if item_type == TEXT else items
    parts = [b""] * (2 * len(fields))
    try:
        parts[::2], parts[1::2] = [SHORT_LENGTHS[len(field)] for field in fields], fields
    except (IndexError, TypeError):  # a long one, or NULL
        parts = [NULL if field is None else LENGTH(len(field)) + field for field in fields]
    return b"".join(parts)


def columns_of(rows: Sequence[Row], types: Sequence[int]) -> list[Array]:
    """Return a parameter for each column of the rows, for ``unnest``."""
    columns = zip(*rows, strict=True) if rows else [()] * len(types)
    return [new_pair(Array, item_type, items) for item_type, items in zip(types, columns, strict=True)]


def bytes_in(result: PGresult) -> int:
    """Return the size of the binary values of a result, which are its states, rows and letters."""
    columns = [column for column in range(result.nfields) if result.ftype(column) == BYTEA]
    return sum(len(result.get_value(row, column) or b"") for column in columns for row in range(result.ntuples))


def rows_in(result: PGresult) -> list[Row]:
    """Return the rows of a result in the binary format."""
    rows, value_at = range(result.ntuples), result.get_value
    columns: list[list[Any]] = []
    for column in range(result.nfields if rows else 0):
        column_type, fields = result.ftype(column), map(value_at, rows, repeat(column))
        if column_type == BYTEA:
            columns.append(list(fields))
        else:
            decoder = DECODERS.get(column_type, bytes.decode)
            columns.append([None if field is None else decoder(field) for field in fields])
    return list(zip(*columns, strict=True))
