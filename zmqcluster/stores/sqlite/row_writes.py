"""Writes of rows and mail, for SQLite: a few statements for each table, however many changes a batch has.

A batch is written optimistically: the counts of written rows show whether a change was stale or repeated, or has missed
a letter. Only then is it rolled back, and written again without the changes that a query finds.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from itertools import compress

from zmqcluster.stores.row_store import Letter, RowChange
from zmqcluster.stores.sql_rows import FORGET_STEP
from zmqcluster.stores.sqlite import batches
from zmqcluster.stores.sqlite.index_writes import write_entries
from zmqcluster.stores.sqlite.statements import read, write
from zmqcluster.stores.store import Change, Key

__all__ = ["PUT_LETTERS", "PUT_ROWS", "remove_life", "replace_letter", "save"]

STALE_OR_REPEATED = """
SELECT json_group_array(json_array(column1, NOT coalesce(saved.writer <> column4 AND revision <> column5, 0)))
FROM (VALUES {rows})
LEFT JOIN zmqcluster_state AS saved ON saved.kind = column2 AND saved.name = column3
LEFT JOIN zmqcluster_numbers AS last ON last.kind = column2 AND last.name = column3
WHERE saved.writer <> column4 AND revision <> column5 OR last.writer = column4 AND number >= column6
"""
MISSING_LETTERS = """
SELECT json_group_array(column1) FROM (VALUES {rows}) WHERE column1 IS NOT NULL
AND NOT EXISTS (SELECT 1 FROM zmqcluster_mail WHERE kind = column2 AND name = column3 AND id = column4)
"""
PUT_NUMBERS = """
INSERT INTO zmqcluster_numbers (kind, name, writer, number) VALUES {rows}
ON CONFLICT (kind, name) DO UPDATE SET writer = excluded.writer, number = excluded.number
WHERE writer <> excluded.writer OR number < excluded.number
"""
DELETE_ROWS = """
DELETE FROM zmqcluster_rows WHERE rowid IN (
    SELECT stored.rowid FROM (VALUES {rows}) CROSS JOIN zmqcluster_rows AS stored
    ON kind = column1 AND name = column2 AND life = column3 AND collection = column4
        AND key >= column5 AND key < column6)
"""
PUT_ROWS = """
INSERT INTO zmqcluster_rows (kind, name, life, collection, key, value) VALUES {rows}
ON CONFLICT (kind, name, life, collection, key) DO UPDATE SET value = excluded.value
"""
DELETE_LETTERS = """
DELETE FROM zmqcluster_mail WHERE rowid IN (
    SELECT stored.rowid FROM (VALUES {rows}) CROSS JOIN zmqcluster_mail AS stored
    ON kind = column1 AND name = column2 AND id = column3)
"""
PUT_LETTERS = """
INSERT INTO zmqcluster_mail (kind, name, id, sender_kind, sender_name, due_ms, body) VALUES {rows}
ON CONFLICT (kind, name, id) DO UPDATE SET sender_kind = excluded.sender_kind, sender_name = excluded.sender_name,
    due_ms = excluded.due_ms, body = excluded.body
"""
DELETE_UNCHANGED_LETTER = """
DELETE FROM zmqcluster_mail
WHERE kind = ? AND name = ? AND id = ? AND sender_kind = ? AND sender_name = ? AND due_ms IS ? AND body = ?
"""
DELETE_LIFE = f"""
DELETE FROM zmqcluster_rows WHERE rowid IN (
    SELECT rowid FROM zmqcluster_rows WHERE kind = ? AND name = ? AND life = nullif(?, 0)
    ORDER BY collection, key LIMIT ?)
AND NOT EXISTS (SELECT 1 FROM zmqcluster_state WHERE kind = ? AND name = ? AND revision >= ? + {FORGET_STEP})
"""


def save(database: sqlite3.Connection, changes: list[Change], *, has_tombstones: bool) -> list[bool]:
    """Save changes with their rows, mail and index entries; return which were accepted."""
    if not has_tombstones and set(map(type, changes)) <= {Change}:
        return batches.save(database, changes)
    return [answer for part in _independent_parts(changes) for answer in _save_part(database, part)]


def replace_letter(database: sqlite3.Connection, old: Letter, new: Letter | None) -> bool:
    """See ``RowStore.replace_letter``."""
    if not database.execute(DELETE_UNCHANGED_LETTER, (*old.to, old.id, *old.sender, old.due_ms, old.body)).rowcount:
        return False
    _put_letters(database, [] if new is None else [new])
    return True


def remove_life(database: sqlite3.Connection, key: Key, life: int, count_max: int, loaded: int | None) -> int:
    """See ``RowStore.remove_life``."""
    return database.execute(DELETE_LIFE, (*key, life, count_max, *key, loaded)).rowcount


def _independent_parts(changes: list[Change]) -> Iterator[list[Change]]:
    """Split a batch before each change whose key has changed earlier in it. Most batches are one part."""
    part: dict[Key, Change] = {}
    for change in changes:
        if change.key in part:
            yield list(part.values())
            part = {}
        part[change.key] = change
    yield list(part.values())


def _save_part(database: sqlite3.Connection, changes: list[Change]) -> list[bool]:
    if not any(isinstance(change, RowChange) for change in changes):
        return _save_states(database, changes)
    database.execute("SAVEPOINT part")  # the commit releases it
    if _write_rows(database, changes) and all(accepted := _save_states(database, changes)):
        return accepted
    database.execute("ROLLBACK TO part")
    known = _answers_without_writing(database, changes)
    new = [change for position, change in enumerate(changes) if position not in known]
    if not _write_rows(database, new):
        raise sqlite3.IntegrityError("a trigger ignores writes of numbers or of mail")
    answers = iter(_save_states(database, new))
    return [known[position] if position in known else next(answers) for position in range(len(changes))]


def _save_states(database: sqlite3.Connection, changes: list[Change]) -> list[bool]:
    accepted = batches.save(database, changes)
    write_entries(database, compress(changes, accepted))
    return accepted


def _answers_without_writing(database: sqlite3.Connection, changes: list[Change]) -> dict[int, bool]:
    """Return by position the RowChanges that are refused (False) or repeated (True). All other ones are accepted."""
    with_rows = [(position, change) for position, change in enumerate(changes) if isinstance(change, RowChange)]
    consumed = [(at, *each.key, bytearray(letter_id)) for at, each in with_rows for letter_id in each.rows.consumed]
    known: dict[int, bool] = {}
    for _, positions in read(database, MISSING_LETTERS, "(?, ?, ?, ?)", consumed):
        known.update(dict.fromkeys(positions, False))
    claims = [(at, *each.key, each.writer, each.loaded, each.rows.number) for at, each in with_rows]
    for _, found in read(database, STALE_OR_REPEATED, "(?, ?, ?, ?, ?, ?)", claims):
        known.update((position, bool(is_repeated)) for position, is_repeated in found)  # its letters are gone
    return known


def _write_rows(database: sqlite3.Connection, changes: list[Change]) -> bool:
    """Write all but the states. Return False, with a part written, if a change is repeated or misses a letter."""
    numbers: list[object] = []
    deleted: list[object] = []
    written: list[object] = []
    consumed: list[object] = []
    letters: list[Letter] = []
    for change in changes:
        if not isinstance(change, RowChange):
            continue
        kind, name = change.key
        number, life, ranges, rows, letter_ids, sent = change.rows
        numbers += kind, name, change.writer, number
        for collection, start, end in ranges:
            deleted += kind, name, life, collection, bytearray(start), bytearray(end)
        for collection, key, value in rows:
            if value is None:
                deleted += kind, name, life, collection, bytearray(key), bytearray(key + b"\0")
            else:
                written += kind, name, life, collection, bytearray(key), bytearray(value)
        if letter_ids:
            for letter_id in dict.fromkeys(letter_ids):
                consumed += kind, name, bytearray(letter_id)
        letters += sent
    if 4 * write(database, PUT_NUMBERS, "(?, ?, ?, ?)", numbers) < len(numbers):
        return False
    if 3 * write(database, DELETE_LETTERS, "(?, ?, ?)", consumed) < len(consumed):
        return False
    write(database, DELETE_ROWS, "(?, ?, ?, ?, ?, ?)", deleted)
    write(database, PUT_ROWS, "(?, ?, ?, ?, ?, ?)", written)
    _put_letters(database, letters)
    return True


def _put_letters(database: sqlite3.Connection, letters: Iterable[Letter]) -> None:
    values: list[object] = []
    for (kind, name), letter_id, (sender_kind, sender_name), due_ms, body in letters:
        values += kind, name, bytearray(letter_id), sender_kind, sender_name, due_ms, bytearray(body)
    write(database, PUT_LETTERS, "(?, ?, ?, ?, ?, ?, ?)", values)
