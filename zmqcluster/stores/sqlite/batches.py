"""Loading of many states at once, for SQLite.

The GIL is released and reacquired for each statement and for each row of a result. While the event loop is busy, that
takes up to 5 ms each time. One statement therefore has many rows, and a result is one JSON text.

The GIL is held while such a text is read, which blocks the event loop, so large states are loaded in several parts.
"""

from __future__ import annotations

import json
import sqlite3

from zmqcluster.stores.sql_rows import PART_BYTES_MAX, SMALL_STATE_BYTES, parts_of_large
from zmqcluster.stores.sqlite.statements import filled_up, prepared
from zmqcluster.stores.store import Key, Saved

__all__ = ["load"]

LOAD = f"""
SELECT json_group_array(json_array(
    wanted.key, revision, version, length(state), CASE WHEN length(state) <= {SMALL_STATE_BYTES} THEN hex(state) END))
FROM json_each(?) AS wanted CROSS JOIN zmqcluster_state ON kind = ? AND name = wanted.value
"""  # the names are one text: preparing a statement with 1,000 of them would take longer than running it
LOAD_LARGE = "SELECT {rows}"  # one row, with three columns for each key
LARGE_ROW = ", ".join(
    f"(SELECT {column} FROM zmqcluster_state WHERE kind = ? AND name = ?)"
    for column in ("revision", "version", "state")
)


def load(database: sqlite3.Connection, keys: list[Key]) -> list[Saved]:
    """Return what is saved of each key."""
    found = [Saved(0, 0, None)] * len(keys)
    large = {}
    names_by_kind: dict[str, list[str | None]] = {}  # None at the positions of other kinds
    for position, (kind, name) in enumerate(keys):
        if "\0" in name:  # SQLite's JSON ends a text there
            large[position] = PART_BYTES_MAX
            continue
        if kind not in names_by_kind:
            names_by_kind[kind] = [None] * len(keys)
        names_by_kind[kind][position] = name
    for kind, names in names_by_kind.items():
        (rows,) = database.execute(LOAD, (json.dumps(names, ensure_ascii=False), kind)).fetchone()
        for position, revision, version, size_bytes, state in json.loads(rows):
            if state is None and size_bytes is not None:
                large[position] = size_bytes
            else:
                found[position] = Saved(revision, version, None if state is None else bytes.fromhex(state))
    for positions in parts_of_large(large):
        for position, saved in zip(positions, _load_large(database, [keys[each] for each in positions]), strict=True):
            found[position] = saved
    return found


def _load_large(database: sqlite3.Connection, keys: list[Key]) -> list[Saved]:
    """Return what is saved of each key, with one statement and as blobs: hex text would take ten times as long."""
    count = filled_up(len(keys))
    values = [*(value for key in keys for value in key * 3), *[None] * 6 * (count - len(keys))]
    row = database.execute(prepared(LOAD_LARGE, LARGE_ROW, count), values).fetchone()
    return [Saved(row[first] or 0, row[first + 1] or 0, row[first + 2]) for first in range(0, 3 * len(keys), 3)]
