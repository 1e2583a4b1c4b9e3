"""Loading of many states at once, for SQLite.

The GIL is released and reacquired for each statement and for each row of a result. While the event loop is busy, that
takes up to 5 ms each time. One statement therefore has many rows, and a result is one row of texts.

The GIL is held while such a text is read, which blocks the event loop, so large states are loaded in several parts.
"""

import json
import sqlite3
from binascii import unhexlify
from collections import defaultdict

from zmqcluster.core import new_tuple
from zmqcluster.stores.sql_rows import PART_BYTES_MAX, SMALL_STATE_BYTES, parts_of_large
from zmqcluster.stores.sqlite.statements import by_column, filled_up, prepared
from zmqcluster.stores.store import Key, Saved

LEFT_OUT = "-"  # older releases of SQLite omit the separator after an empty first text
LOAD = f"""
SELECT {by_column("wanted.key", "revision", "version", "length(state)")},
    group_concat(CASE WHEN length(state) BETWEEN 1 AND {SMALL_STATE_BYTES} THEN hex(state) ELSE '{LEFT_OUT}' END)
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
    kinds, others = _by_kind(keys)
    large = dict.fromkeys(others, PART_BYTES_MAX)
    for kind, positions in kinds.items():
        columns, states = database.execute(LOAD, (_names(keys, positions), kind)).fetchone()
        if states is None:
            continue
        for index, revision, version, size_bytes, state in zip(*json.loads(columns), states.split(","), strict=True):
            if state != LEFT_OUT:
                found[positions[index]] = new_tuple(Saved, revision, version, unhexlify(state))
            elif size_bytes is None:
                found[positions[index]] = Saved(revision, version, None)
            else:
                large[positions[index]] = size_bytes
    for positions in parts_of_large(large):
        for position, saved in zip(positions, _load_large(database, [keys[each] for each in positions]), strict=True):
            found[position] = saved
    return found


def _by_kind(keys: list[Key]) -> tuple[dict[str, list[int]], list[int]]:
    """Return the positions of each kind, and apart from them those of names with a NUL, where SQLite's JSON ends."""
    kinds, others = defaultdict[str, list[int]](list), list[int]()
    for position, key in enumerate(keys):
        (others if "\0" in key[1] else kinds[key[0]]).append(position)
    return kinds, others


def _names(keys: list[Key], positions: list[int]) -> str:
    return json.dumps([keys[position][1] for position in positions], ensure_ascii=False)


def _load_large(database: sqlite3.Connection, keys: list[Key]) -> list[Saved]:
    """Return what is saved of each key, with one statement and as blobs: hex text would take ten times as long."""
    count = filled_up(len(keys))
    values = [*(value for key in keys for value in key * 3), *[None] * 6 * (count - len(keys))]
    row = database.execute(prepared(LOAD_LARGE, LARGE_ROW, count), values).fetchone()
    return [Saved(row[first] or 0, row[first + 1] or 0, row[first + 2]) for first in range(0, 3 * len(keys), 3)]
