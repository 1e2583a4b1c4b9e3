"""The SQL for states on SQLite: it loads and writes many states at once.

The GIL is released and reacquired for each statement and for each row of a result. While the event loop is busy, that
takes up to 5 ms each time. One statement therefore has many rows, and a result is one row of texts.

The GIL is held while such a text is read, which blocks the event loop, so large states are loaded in several parts.
"""

import json
import sqlite3
from binascii import unhexlify
from collections import defaultdict
from collections.abc import Iterable, Sequence

from zmqcluster.core import new_tuple
from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.sql_rows import (
    FORGET_STEP,
    FORGOTTEN_MS,
    PART_BYTES_MAX,
    REVISION_BITS,
    SMALL_STATE_BYTES,
    now_ms,
    parts_of_large,
)
from zmqcluster.stores.sqlite.statements import by_column, filled_up, prepared, read, write
from zmqcluster.stores.store import Change, Key, Saved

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


# --- fenced writes. See store.py and row_store.py of the parent folder for the rules
#
#     <shop@host 11.1> 4603631                 the column ``writer``, until that process has saved a RowChange
#     <shop@host 11.1> 4603631#00000000002a    from then on, with the number of its last one
#
# Release 0.2 had that number in the table ``zmqcluster_numbers``. Nobody reads it, because only the process that has
# sent a change repeats it. The table stays, because release 0.3 deletes from it.


STEM = "substr({0}, 1, length({0}) - 12)"  # of a writer with a number: all up to the "#"
SAVED_STEM, NEW_STEM = STEM.format("saved.writer"), STEM.format("excluded.writer")
IS_WRITER = f"(saved.writer = {{0}} OR {SAVED_STEM} = {{0}} || '#')"
MAY_TAKE_OVER = f"""saved.revision = excluded.revision - 1
    OR excluded.state IS NULL AND saved.revision < excluded.revision + {FORGET_STEP} - 1"""
UPSERT = f"""
INSERT INTO zmqcluster_state AS saved (kind, name, writer, revision, version, state, wake_ms)
SELECT column1, column2, column3, column4, column5, column6, nullif(column7, -1) FROM (VALUES {{rows}}) WHERE 1
ON CONFLICT (kind, name) DO UPDATE
SET revision = saved.revision + CASE WHEN excluded.state IS NULL THEN {FORGET_STEP} ELSE 1 END,
    version = excluded.version, state = excluded.state, wake_ms = excluded.wake_ms"""
SAVE = f"""{UPSERT},
    writer = CASE WHEN {IS_WRITER.format("excluded.writer")} THEN saved.writer ELSE excluded.writer END
WHERE {IS_WRITER.format("excluded.writer")} OR {MAY_TAKE_OVER}
"""
SAVE_NUMBERED = f"""{UPSERT}, writer = excluded.writer
WHERE CASE WHEN {SAVED_STEM} = {NEW_STEM} THEN saved.writer < excluded.writer
    ELSE saved.writer || '#' = {NEW_STEM} OR {MAY_TAKE_OVER} END
"""
SAVED_ROW = "(?, ?, ?, ?, ?, ?, ?)"  # an expression in each row would make the prepared statements 60 % larger
POSITIONS = """
SELECT json_group_array(column1) FROM (VALUES {rows})
CROSS JOIN zmqcluster_state AS saved ON kind = column2 AND name = column3
"""
STALE = f"{POSITIONS} WHERE NOT {IS_WRITER.format('column4')} AND revision <> column5"
WRITTEN = f"{POSITIONS} WHERE {IS_WRITER.format('column4')}"
REPEATED = f"{POSITIONS} WHERE {SAVED_STEM} = {STEM.format('column4')} AND saved.writer >= column4"


def save(database: sqlite3.Connection, changes: list[Change]) -> list[bool]:
    """Save changes without rows; return which were accepted."""
    if write(database, SAVE, SAVED_ROW, _values_of(changes)) == len(changes):
        return [True] * len(changes)
    return _matches(database, WRITTEN, "({position}, ?, ?, ?)", [(*each.key, each.writer) for each in changes])


def save_numbered(database: sqlite3.Connection, changes: list[RowChange]) -> bool:
    """Save the states of changes with rows. Return False, with the others written, if one is stale or repeated."""
    values = _values_of(changes)
    values[2::7] = map(_numbered_writer, changes)
    return write(database, SAVE_NUMBERED, SAVED_ROW, values) == len(changes)


def check(database: sqlite3.Connection, changes: Sequence[Change]) -> list[bool]:
    """Return which changes would be accepted."""
    claims = [(*change.key, change.writer, change.loaded) for change in changes]
    return [not is_stale for is_stale in _matches(database, STALE, "({position}, ?, ?, ?, ?)", claims)]


def find_repeated(database: sqlite3.Connection, changes: list[RowChange]) -> list[bool]:
    """Return for each change whether the state shows it, or a later one of its writer."""
    claims = [(*change.key, _numbered_writer(change)) for change in changes]
    return _matches(database, REPEATED, "({position}, ?, ?, ?)", claims)


def _numbered_writer(change: RowChange) -> str:
    return f"{change.writer}#{change.rows.number.to_bytes(6).hex()}"


def _values_of(changes: Iterable[Change]) -> list[object]:
    """As ``sql_rows.rows_of``, in the form that ``write`` takes."""
    first_revision, forgotten_ms = now_ms() << REVISION_BITS, FORGOTTEN_MS + now_ms()
    values: list[object] = []
    for (kind, name), writer, loaded, version, state, wake_ms in changes:
        revision = (loaded or first_revision) + 1
        if state is None:
            values += kind, name, writer, revision, version, None, forgotten_ms
        else:
            values += kind, name, writer, revision, version, bytearray(state), -1 if wake_ms is None else wake_ms
    return values


def _matches(database: sqlite3.Connection, query: str, row: str, claims: Sequence[tuple[object, ...]]) -> list[bool]:
    answers = [False] * len(claims)
    for first, positions in read(database, query, row, claims):
        for position in positions:
            answers[first + position] = True
    return answers
