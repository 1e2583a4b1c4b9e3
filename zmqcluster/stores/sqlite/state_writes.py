"""Fenced writes of states, for SQLite. See store.py and row_store.py of the parent folder for the rules.

    <shop@host 11.1> 4603631                 the column ``writer``, until that process has saved a RowChange
    <shop@host 11.1> 4603631#00000000002a    from then on, with the number of its last one

Release 0.2 had that number in the table ``zmqcluster_numbers``. Nobody reads it, because only the process that has sent
a change repeats it. The table stays, because release 0.3 deletes from it.
"""

import sqlite3
from collections.abc import Iterable, Sequence

from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.sql_rows import FORGET_STEP, FORGOTTEN_MS, REVISION_BITS, now_ms
from zmqcluster.stores.sqlite.statements import read, write
from zmqcluster.stores.store import Change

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
