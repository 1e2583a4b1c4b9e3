"""The SQL for rows and mail on SQLite. The caller has begun a transaction, so a query sees one commit.

A query has two steps, each with few statements and JSON for a result (see state_sql.py). The first finds the row ids
and sizes for all ranges, which says where each page ends. The second loads just these rows.

A limit is ``? + 0``, because recent versions of SQLite prepare a statement again whenever a bare limit is bound.
"""

import json
import sqlite3
from binascii import unhexlify
from collections.abc import Iterable, Iterator, Sequence
from itertools import compress, islice
from typing import Any

from zmqcluster.core import new_pair, new_tuple
from zmqcluster.stores.row_store import (
    PAGE_BYTES_MAX,
    InboxRange,
    Letter,
    LetterRange,
    Page,
    RowChange,
    RowRange,
    StoredRow,
)
from zmqcluster.stores.sql_rows import FORGET_STEP, MAIL_KINDS, PART_BYTES_MAX, STATE_KINDS
from zmqcluster.stores.sqlite import state_sql
from zmqcluster.stores.sqlite.index_sql import write_entries
from zmqcluster.stores.sqlite.statements import by_column, read, write
from zmqcluster.stores.store import Change, Key

Found = Sequence[Sequence[int]]  # the row id and the size of each result

LISTED_COUNT = 500  # in a page of a listing
HEX_BYTES_MAX = 32 * 1024  # a larger value is loaded as a blob, with a statement of its own
ROW_BYTES = 256  # what a row counts in a part beside its value
SORTED_MAX = 500  # delayed letters that are due, see FIND_LETTERS

FOUND = "SELECT json_group_array(json_array(place, size)) FROM"
FOR_EACH_RANGE = """
WITH wanted AS (VALUES {{rows}})
SELECT json_group_array(json_array(column1, json({}))) FROM wanted WHERE column1 IS NOT NULL
"""
IN_RANGE = """
FROM zmqcluster_rows
WHERE kind = column2 AND name = column3 AND life = column4 AND collection = column5 AND key >= column6 AND key < column7
"""
RANGE = "(?, ?, ?, ?, ?, ?, ?)"
COUNT_ROWS = FOR_EACH_RANGE.format(f"(SELECT count(*) {IN_RANGE})")
ROWS = "SELECT rowid AS place, length(value) AS size"
FIND_ROWS = FOR_EACH_RANGE.format(f"({FOUND} ({ROWS} {IN_RANGE} ORDER BY key LIMIT ? + 0))")
FIND_ROWS_REVERSED = FOR_EACH_RANGE.format(f"({FOUND} ({ROWS} {IN_RANGE} ORDER BY key DESC LIMIT ? + 0))")
LETTERS = "SELECT id, rowid AS place, length(body) AS size FROM zmqcluster_mail"
IN_INBOX = """
kind = column2 AND name = column3 AND id > column5
AND (column6 = '' OR NOT instr(column6, ' ' || hex(sender_kind) || '.' || hex(sender_name) || ' '))
"""
# In the order of the ids, a search passes all letters that are not due. So it merges the immediate letters with the
# delayed ones that are due, unless these are too many to sort.
FIND_LETTERS = FOR_EACH_RANGE.format(f"""
CASE WHEN NOT EXISTS (
    SELECT 1 FROM zmqcluster_mail INDEXED BY zmqcluster_mail_delayed
    WHERE kind = column2 AND name = column3 AND due_ms <> 0 AND due_ms <= column4 LIMIT 1 OFFSET {SORTED_MAX})
THEN ({FOUND} (
    {LETTERS} INDEXED BY zmqcluster_mail_due WHERE {IN_INBOX} AND due_ms = 0 AND 0 <= column4
    UNION ALL
    {LETTERS} INDEXED BY zmqcluster_mail_delayed WHERE {IN_INBOX} AND due_ms <> 0 AND due_ms <= column4
    ORDER BY id LIMIT ? + 0))
ELSE ({FOUND} (
    {LETTERS} INDEXED BY zmqcluster_mail_ids WHERE {IN_INBOX} AND due_ms <= column4 ORDER BY id LIMIT ? + 0))
END
""")
LIST_ROWS = f"""
{FOUND} ({ROWS} FROM zmqcluster_rows
    WHERE kind = ? AND name = ? AND life = nullif(?, 0) AND (collection, key) >= (?, ?)
    ORDER BY collection, key LIMIT ? + 0)
"""
LIST_LETTERS = f"{FOUND} ({LETTERS} WHERE {{}} ORDER BY kind, name, id LIMIT ? + 0)"
LOAD = "SELECT {} FROM json_each(?) AS wanted CROSS JOIN {} AS stored ON stored.rowid = wanted.value"
SMALL = f"CASE WHEN length({{0}}) <= {HEX_BYTES_MAX} THEN hex({{0}}) END"
LOAD_ROWS = LOAD.format(by_column("collection", "hex(stored.key)", SMALL.format("stored.value")), "zmqcluster_rows")
LOAD_LETTERS = LOAD.format(
    by_column("kind", "name", "hex(stored.id)", "sender_kind", "sender_name", "due_ms", SMALL.format("body")),
    "zmqcluster_mail",
)
LARGE_VALUE = "SELECT value FROM zmqcluster_rows WHERE rowid = ?"
LARGE_BODY = "SELECT body FROM zmqcluster_mail WHERE rowid = ?"
NEXT_LIFE = """
coalesce(
    (SELECT rowid FROM zmqcluster_rows WHERE kind = :kind AND name = {0} AND life > {1} ORDER BY life LIMIT 1),
    (SELECT rowid FROM zmqcluster_rows WHERE kind = :kind AND name > {0} AND :is_any_name ORDER BY name, life LIMIT 1))
"""
LIVES = f"""
WITH RECURSIVE found (place) AS (
    SELECT {NEXT_LIFE.format(":name", ":life")}
    UNION ALL
    SELECT {NEXT_LIFE.format("last.name", "last.life")}
    FROM found CROSS JOIN zmqcluster_rows AS last ON last.rowid = place
    LIMIT {LISTED_COUNT})
SELECT json_group_array(json_array(name, life)) FROM found CROSS JOIN zmqcluster_rows AS stored ON stored.rowid = place
"""  # a loose index scan: two searches for each life, however many rows it has
PARKED = "FROM zmqcluster_mail INDEXED BY zmqcluster_mail_due WHERE kind = :kind AND due_ms IS NULL"
COUNT_PARKED = f"""
SELECT json_array((SELECT count(*) {PARKED}), json_group_array(name))
FROM (SELECT DISTINCT name {PARKED} ORDER BY name LIMIT :count + 0)
"""
COUNTED = """(
    SELECT name FROM zmqcluster_mail INDEXED BY zmqcluster_mail_due
    WHERE kind = :kind AND due_ms BETWEEN :first_ms AND :last_ms AND id >= :start AND id < :end LIMIT :count + 0)
"""
COUNT_LETTERS = f"""
SELECT json_array((SELECT count(*) FROM {COUNTED}), json_group_array(name))
FROM (SELECT DISTINCT name FROM {COUNTED} LIMIT :names + 0)
"""
INBOXES = """
SELECT json_group_array(json_array(name, count)) FROM (
    SELECT name, count(*) AS count FROM zmqcluster_mail INDEXED BY zmqcluster_mail_due
    WHERE kind = ? AND due_ms <= ? GROUP BY name ORDER BY name)
"""


def read_rows(database: sqlite3.Connection, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
    """See ``RowStore.read_rows``."""
    groups: dict[tuple[bool, int], list[tuple[Any, ...]]] = {}  # LIMIT cannot differ within a statement
    for position, wanted in enumerate(ranges):
        groups.setdefault((wanted.is_reversed, wanted.count_max), []).append(_values_of(position, wanted))
    found: dict[int, Found] = {}
    for (is_reversed, count_max), rows in groups.items():
        for _, part in read(database, FIND_ROWS_REVERSED if is_reversed else FIND_ROWS, RANGE, rows, count_max):
            found.update(part)
    pages = [_page_of(found[position], wanted.count_max) for position, wanted in enumerate(ranges)]
    return [Page([row[1:] for row in items], may_have_more) for items, may_have_more in _load_rows(database, pages)]


def count_rows(database: sqlite3.Connection, ranges: list[RowRange]) -> list[int]:
    """See ``RowStore.count_rows``."""
    rows = [_values_of(position, wanted) for position, wanted in enumerate(ranges)]
    counts = {position: count for _, part in read(database, COUNT_ROWS, RANGE, rows) for position, count in part}
    return [counts[position] for position in range(len(ranges))]


def rows_of(database: sqlite3.Connection, key: Key, life: int, last: StoredRow | None) -> Page[StoredRow]:
    """Return the rows of a life that follow ``last``."""
    start = ("", b"") if last is None else (last.collection, last.key + b"\0")
    found = _answer(database, LIST_ROWS, (*key, life, *start, LISTED_COUNT))
    return _load_rows(database, [_page_of(found, LISTED_COUNT)])[0]


def lives(
    database: sqlite3.Connection, kind: str, name: str | None, last: tuple[str, int] | None
) -> Page[tuple[str, int]]:
    """Return the names and lives that follow ``last``. Life 0 is among them, so that the work for a page is bounded."""
    last_name, last_life = last or (name or "", 0)
    found = _answer(database, LIVES, {"kind": kind, "name": last_name, "life": last_life, "is_any_name": name is None})
    return Page([(each, life) for each, life in found], len(found) == LISTED_COUNT)


def read_mail(database: sqlite3.Connection, ranges: list[InboxRange]) -> list[Page[Letter]]:
    """See ``RowStore.read_mail``."""
    if (short := read_short_inboxes(database, ranges)) is not None:
        pairs = zip(short, ranges, strict=True)
        return [new_pair(Page, items[: each.count_max], len(items) >= each.count_max) for items, each in pairs]
    encoding = database.execute("PRAGMA encoding").fetchone()[0] if any(each.skipped for each in ranges) else ""
    groups: dict[int, list[tuple[Any, ...]]] = {}
    for position, (key, until_ms, count_max, after, skipped) in enumerate(ranges):
        senders = "".join(f" {kind.encode(encoding).hex()}.{name.encode(encoding).hex()} " for kind, name in skipped)
        groups.setdefault(count_max, []).append((position, *key, until_ms, bytearray(after), senders.upper()))
    found: dict[int, Found] = {}
    for count_max, rows in groups.items():
        for _, part in read(database, FIND_LETTERS, "(?, ?, ?, ?, ?, ?)", rows, count_max, count_max):
            found.update(part)
    return _load_letters(database, [_page_of(found[position], each.count_max) for position, each in enumerate(ranges)])


def inboxes(database: sqlite3.Connection, kind: str, until_ms: int) -> list[tuple[str, int]]:
    """See ``RowStore.inboxes``. It is one query, because the index has the order of the times."""
    return [(name, count) for name, count in _answer(database, INBOXES, (kind, until_ms))]


def letters(database: sqlite3.Connection, kind: str | None, name: str | None, last: Letter | None) -> Page[Letter]:
    """Return the letters that follow ``last``."""
    start = (kind or "", name or "", b"") if last is None else (*last.to, last.id + b"\0")
    values: tuple[object, ...]
    if kind is None:
        condition, values = "(kind, name, id) >= (?, ?, ?) AND name = coalesce(?, name)", (*start, name)
    elif name is None:
        condition, values = "kind = ? AND (name, id) >= (?, ?)", start
    else:
        condition, values = "kind = ? AND name = ? AND id >= ?", start
    found = _answer(database, LIST_LETTERS.format(condition), (*values, LISTED_COUNT))
    return _load_letters(database, [_page_of(found, LISTED_COUNT)])[0]


def count_parked(database: sqlite3.Connection, kind: str, names_max: int) -> tuple[int, list[str]]:
    count, names = _answer(database, COUNT_PARKED, {"kind": kind, "count": names_max})
    return count, names


def count_letters(
    database: sqlite3.Connection, wanted: LetterRange, count_max: int, names_max: int
) -> tuple[int, list[str]]:
    count, names = _answer(database, COUNT_LETTERS, {**wanted._asdict(), "count": count_max, "names": names_max})
    return count, names


def mail_kinds(database: sqlite3.Connection) -> list[str]:
    return [kind for (kind,) in database.execute(MAIL_KINDS)]


def kinds(database: sqlite3.Connection) -> list[str]:
    return [kind for (kind,) in database.execute(STATE_KINDS)]


def _answer(database: sqlite3.Connection, statement: str, values: tuple[object, ...] | dict[str, object]) -> Any:
    return json.loads(database.execute(statement, values).fetchone()[0])


def _values_of(position: int, wanted: RowRange) -> tuple[Any, ...]:
    return position, *wanted.key, wanted.life, wanted.collection, bytearray(wanted.start), bytearray(wanted.end)


def _page_of(found: Found, count_max: int) -> tuple[Found, bool]:
    page_bytes = 0
    for count, (_, size_bytes) in enumerate(found, 1):
        page_bytes += size_bytes
        if page_bytes > PAGE_BYTES_MAX:
            return found[:count], True
    return found, len(found) == count_max


def _load_rows(database: sqlite3.Connection, pages: list[tuple[Found, bool]]) -> list[Page[StoredRow]]:
    loaded = _load(database, LOAD_ROWS, LARGE_VALUE, pages)
    rows = (new_tuple(StoredRow, collection, unhexlify(key), value) for collection, key, value in loaded)
    return [Page([*islice(rows, len(found))], may_have_more) for found, may_have_more in pages]


def _load_letters(database: sqlite3.Connection, pages: list[tuple[Found, bool]]) -> list[Page[Letter]]:
    made = (
        new_tuple(Letter, new_pair(Key, kind, name), unhexlify(own_id), new_pair(Key, of, by), due_ms, body)
        for kind, name, own_id, of, by, due_ms, body in _load(database, LOAD_LETTERS, LARGE_BODY, pages)
    )
    return [Page([*islice(made, len(found))], may_have_more) for found, may_have_more in pages]


def _load(
    database: sqlite3.Connection, query: str, query_of_large: str, pages: list[tuple[Found, bool]]
) -> Iterator[tuple[Any, ...]]:
    """Yield the columns and then the value of each row of the pages."""
    for places in _parts_of(pages):
        *columns, small = _answer(database, query, (json.dumps(places),))
        values = [
            database.execute(query_of_large, (place,)).fetchone()[0] if value is None else unhexlify(value)
            for place, value in zip(places, small, strict=True)
        ]
        yield from zip(*columns, values, strict=True)


def _parts_of(pages: list[tuple[Found, bool]]) -> Iterator[list[int]]:
    """Yield the row ids in parts whose JSON blocks the event loop for a few milliseconds at most."""
    part: list[int] = []
    part_bytes = 0
    for found, _ in pages:
        for place, size_bytes in found:
            part.append(place)
            part_bytes += ROW_BYTES + size_bytes
            if part_bytes > PART_BYTES_MAX:
                yield part
                part, part_bytes = [], 0
    if part:
        yield part


# --- inboxes that have only a few small letters, as most do
#
# They are read in one statement.
#
# The general query takes three times as long, because it must bound each page and pass delayed letters.


LETTERS_PER_INBOX, LETTERS_MIN, LETTERS_MAX = 4, 32, 3_000  # of a statement, whose bodies thus fit into one page
BODY_BYTES_MAX = 256
ALL_LETTERS = f"""
SELECT {by_column("column1", "hex(id)", "sender_kind", "sender_name", "due_ms", "small")} FROM (
    SELECT column1, id, sender_kind, sender_name, due_ms,
        CASE WHEN length(body) <= {BODY_BYTES_MAX} THEN hex(body) END AS small
    FROM (VALUES {{rows}}) CROSS JOIN zmqcluster_mail INDEXED BY zmqcluster_mail_ids
    ON kind = column2 AND name = column3 LIMIT ? + 0)
"""


def read_short_inboxes(database: sqlite3.Connection, ranges: list[InboxRange]) -> list[list[Letter]] | None:
    """Return all letters in each range, by id; None if they are too many or too large."""
    count_max = min(LETTERS_MIN + LETTERS_PER_INBOX * len(ranges), LETTERS_MAX)
    found: list[list[Letter]] = [[] for _ in ranges]
    for first, columns in read(database, ALL_LETTERS, "({position}, ?, ?)", [each.key for each in ranges], count_max):
        if len(columns[0]) == count_max:
            return None
        for position, hex_id, kind, name, due_ms, body in sorted(zip(*columns, strict=True)):
            key, until_ms, _, after, skipped = ranges[first + position]
            if body is None or skipped:
                return None
            if due_ms is not None and due_ms <= until_ms and (letter_id := unhexlify(hex_id)) > after:
                letter = new_tuple(Letter, key, letter_id, new_pair(Key, kind, name), due_ms, unhexlify(body))
                found[first + position].append(letter)
    return found


# --- writes
#
# There are a few statements for each table, however many changes a batch has.
#
# A batch is written optimistically: the counts of written rows show whether a change was stale or repeated, or has
# missed a letter. Only then is its transaction rolled back, and repeated without the changes that a query finds.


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
        return state_sql.save(database, changes)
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
    if with_rows and not (state_sql.save_numbered(database, with_rows) and _write_rows(database, with_rows)):
        raise RowConflict("a trigger ignores writes of states or of mail")
    accepted = [True] * len(changes)
    if len(with_rows) < len(changes):
        answers = iter(state_sql.save(database, [each for each in changes if not isinstance(each, RowChange)]))
        accepted = [isinstance(change, RowChange) or next(answers) for change in changes]
    write_entries(database, compress(changes, accepted))
    return accepted


def _check_and_save(database: sqlite3.Connection, changes: list[Change]) -> list[bool]:
    known = _answers_without_writing(database, [change for change in changes if isinstance(change, RowChange)])
    answers = iter(_save_part(database, [change for change in changes if change.key not in known]))
    return [known[change.key] if change.key in known else next(answers) for change in changes]


def _answers_without_writing(database: sqlite3.Connection, changes: list[RowChange]) -> dict[Key, bool]:
    """Return the changes that are refused (False) or repeated (True). All other ones are accepted."""
    checked = zip(changes, state_sql.check(database, changes), strict=True)
    known = {change.key: False for change, is_current in checked if not is_current}
    consumed = [(at, *each.key, bytearray(own_id)) for at, each in enumerate(changes) for own_id in each.rows.consumed]
    for _, positions in read(database, MISSING_LETTERS, "(?, ?, ?, ?)", consumed):
        known.update((changes[position].key, False) for position in positions)
    repeated = compress(changes, state_sql.find_repeated(database, changes))  # their letters are gone too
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
