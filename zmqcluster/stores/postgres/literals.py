"""Values in the text format of PostgreSQL, for its simple query protocol: see queue_connection.py.

The user's data never becomes a literal: see bound_values.py. A literal means the same whatever the server's settings
are. The client's encoding is UTF-8.
"""

from binascii import unhexlify
from collections.abc import Callable
from functools import cache
from typing import Any

from psycopg.pq.abc import PGresult

from zmqcluster.stores.postgres.failures import Rejected
from zmqcluster.stores.postgres.values import BIGINT, BOOLEAN, BYTEA, INTEGER, SMALLINT, Row
from zmqcluster.stores.queues.database import TextList

TYPE_NAMES: dict[type, bytes] = {list: b"bigint[]", TextList: b"text[]", bytes: b"bytea"}
DECODERS: dict[int, Callable[[bytes], Any]] = {
    BOOLEAN: b"t".__eq__,
    BYTEA: lambda field: unhexlify(memoryview(field)[2:]),
    **dict.fromkeys((SMALLINT, INTEGER, BIGINT), int),
}


def type_name(value: object) -> bytes:
    return b"bigint" if isinstance(value, int) else b"text" if isinstance(value, str) else TYPE_NAMES[type(value)]


def typed_literal(value: object) -> bytes:
    """``literal`` for a statement that is not prepared, so the server does not know the types of its parameters."""
    return b"%b::%b" % (literal(value), type_name(value))


def literal(value: Any) -> bytes:
    """Return an argument of EXECUTE. Raises as ``text_form``."""
    if isinstance(value, int):
        return b"'%d'" % value
    return b"E'%b'" % text_form(value).replace(b"\\", b"\\\\").replace(b"'", b"''")


def text_form(value: Any) -> bytes:
    """Return a value as PostgreSQL reads it. Raises Rejected for a text that it cannot store."""
    if isinstance(value, int):
        return b"%d" % value
    if isinstance(value, str):
        text = value
    elif isinstance(value, bytes):
        text = "\\x" + value.hex()
    elif isinstance(value, TextList):
        items = ['"' + each.replace("\\", "\\\\").replace('"', '\\"') + '"' for each in value]
        text = "{" + ",".join(items) + "}"
    else:
        return b"{%b}" % b",".join([b"%d" % each for each in value])
    if "\0" in text:  # in a literal, it would end the request
        raise Rejected("a text has the character NUL, which PostgreSQL cannot store", "")
    return text.encode()


def text_rows(result: PGresult) -> list[Row]:
    """Return the rows of a result. A value that is no integer, boolean or binary value stays text."""
    if not result.ntuples:
        return []
    columns = _columns_of(tuple(map(result.ftype, range(result.nfields))))
    value_at = result.get_value
    return [
        tuple([None if (field := value_at(row, column)) is None else decode(field) for column, decode in columns])
        for row in range(result.ntuples)
    ]


@cache
def _columns_of(types: tuple[int, ...]) -> list[tuple[int, Callable[[bytes], Any]]]:
    """Return the position and the decoder of each column."""
    return [(column, DECODERS.get(type_id, bytes.decode)) for column, type_id in enumerate(types)]
