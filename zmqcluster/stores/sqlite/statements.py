"""Execution of one SQL statement for many rows. ``{rows}`` in a statement stands for a list of ``row``.

See state_sql.py for why statements are few. The driver looks for an adapter for bytes and None, which takes longer than
saving the row, so callers pass a bytearray.
"""

import json
import math
import sqlite3
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import chain
from typing import Any

ROWS_MAX = 1_024  # of a statement: the connection keeps a prepared one for each power of two
NULL = math.nan  # SQLite binds it as NULL, and it needs no adapter


def read(
    database: sqlite3.Connection, statement: str, row: str, rows: Sequence[tuple[Any, ...]], *last: object
) -> Iterator[tuple[int, Any]]:
    """Execute a query about all rows, most often at once. Yield the position of a part's first row, and the answer.

    ``last`` are the values that follow those of the rows.
    """
    if not rows:
        return
    rows_max = _rows_max(database, len(rows[0]), len(last))
    for first in range(0, len(rows), rows_max):
        part = rows[first : first + rows_max]
        count = filled_up(len(part))
        values = [*chain.from_iterable(part), *[NULL] * len(rows[0]) * (count - len(part)), *last]
        yield first, json.loads(database.execute(prepared(statement, row, count), values).fetchone()[0])


def write(database: sqlite3.Connection, statement: str, row: str, values: list[object], *leading: object) -> int:
    """Execute a statement with all rows, in parts of 1, 2, 4, 8 ... rows. Return how many it has written.

    ``values`` are those of one row after another: a tuple for each row would keep the garbage collector busy.
    ``leading`` are the values that precede those of the rows in the statement.
    """
    first = written_count = 0
    width = row.count("?")
    if len(values) == width:
        return database.execute(prepared(statement, row, 1), (*leading, *values)).rowcount
    rows_max = _rows_max(database, width, len(leading))
    while first < len(values):
        count = 1 << min((len(values) - first) // width, rows_max).bit_length() - 1
        part = values[first : first + count * width]
        written_count += database.execute(prepared(statement, row, count), (*leading, *part)).rowcount
        first += len(part)
    return written_count


def by_column(*columns: str) -> str:
    """Return the result of a query as an array for each column, which takes half as long as one for each row."""
    return "json_array({})".format(", ".join(f"json_group_array({column})" for column in columns))


def filled_up(count: int) -> int:
    """Return how many rows a query gets. The padding matches nothing, and keeps the prepared statements few."""
    return 1 << (count - 1).bit_length()


@cache
def prepared(statement: str, row: str, count: int) -> str:
    """Return the statement for ``count`` rows."""
    return statement.format(rows=", ".join(row.format(position=position) for position in range(count)))


def _rows_max(database: sqlite3.Connection, values_count: int, others_count: int = 0) -> int:
    """Return how many rows of so many values a statement may have: a power of two."""
    values_max = database.getlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER) - others_count  # 999 before SQLite 3.32
    return 1 << min(values_max // values_count, ROWS_MAX).bit_length() - 1
