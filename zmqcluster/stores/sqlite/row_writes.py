"""Writes of rows and mail, for SQLite: a few statements for each table, however many changes a batch has.

A batch is written optimistically: the counts of written rows show whether a change was stale or repeated, or has missed
a letter. Only then is its transaction rolled back, and repeated without the changes that a query finds.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from itertools import compress

from zmqcluster.stores.row_store import Letter, RowChange
from zmqcluster.stores.sql_rows import FORGET_STEP
from zmqcluster.stores.sqlite import state_writes
from zmqcluster.stores.sqlite.index_writes import write_entries
from zmqcluster.stores.sqlite.statements import read, write
from zmqcluster.stores.store import Change, Key

MISSING_LETTERS = """
SELECT json_group_array(column1) FROM (VALUES {rows}) WHERE column1 IS NOT NULL
AND NOT EXISTS (SELECT 1 FROM zmqcluster_mail WHERE kind = column2 AND name = column3 AND id = column4)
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


class RowConflict(sqlite3.IntegrityError):
    """A RowChange was not written. The caller rolls back, which is cheaper than a savepoint in every transaction."""


def save(
    database: sqlite3.Connection, changes: list[Change], *, has_tombstones: bool, checks_first: bool
) -> list[bool]:
    """Save changes with their rows, mail and index entries; return which were accepted.

    Raises:
        RowConflict: with ``checks_first`` only if the program's own trigger interferes.
    """
    if not has_tombstones and set(map(type, changes)) <= {Change}:
        return state_writes.save(database, changes)
    answers: list[bool] = []
    for part in _independent_parts(changes):
        answers += _check_and_save(database, part) if checks_first else _save_part(database, part)
    return answers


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
    if len({change.key for change in changes}) == len(changes):
        yield changes
        return
    part: dict[Key, Change] = {}
    for change in changes:
        if change.key in part:
            yield list(part.values())
            part = {}
        part[change.key] = change
    yield list(part.values())


def _save_part(database: sqlite3.Connection, changes: list[Change]) -> list[bool]:
    with_rows = [change for change in changes if isinstance(change, RowChange)]
    if with_rows and not (state_writes.save_numbered(database, with_rows) and _write_rows(database, with_rows)):
        raise RowConflict("a trigger ignores writes of states or of mail")
    accepted = [True] * len(changes)
    if len(with_rows) < len(changes):
        answers = iter(state_writes.save(database, [each for each in changes if not isinstance(each, RowChange)]))
        accepted = [isinstance(change, RowChange) or next(answers) for change in changes]
    write_entries(database, compress(changes, accepted))
    return accepted


def _check_and_save(database: sqlite3.Connection, changes: list[Change]) -> list[bool]:
    known = _answers_without_writing(database, [change for change in changes if isinstance(change, RowChange)])
    answers = iter(_save_part(database, [change for change in changes if change.key not in known]))
    return [known[change.key] if change.key in known else next(answers) for change in changes]


def _answers_without_writing(database: sqlite3.Connection, changes: list[RowChange]) -> dict[Key, bool]:
    """Return the changes that are refused (False) or repeated (True). All other ones are accepted."""
    checked = zip(changes, state_writes.check(database, changes), strict=True)
    known = {change.key: False for change, is_current in checked if not is_current}
    consumed = [(at, *each.key, bytearray(own_id)) for at, each in enumerate(changes) for own_id in each.rows.consumed]
    for _, positions in read(database, MISSING_LETTERS, "(?, ?, ?, ?)", consumed):
        known.update((changes[position].key, False) for position in positions)
    repeated = compress(changes, state_writes.find_repeated(database, changes))  # their letters are gone too
    return known | {change.key: True for change in repeated}


def _write_rows(database: sqlite3.Connection, changes: list[RowChange]) -> bool:
    """Write all but the states. Return False, with a part written, if a change misses a letter."""
    deleted: list[object] = []
    written: list[object] = []
    consumed: list[object] = []
    letters: list[Letter] = []
    for change in changes:
        kind, name = change.key
        _, life, ranges, rows, letter_ids, sent = change.rows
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
