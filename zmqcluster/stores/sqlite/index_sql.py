"""The SQL for index entries and catalogs on SQLite. A query that loads states sees a single commit.

Both are rows with ``life = 0``. That is a literal in each statement, because the database index is partial. Results are
JSON, as in state_sql.py, and have the small states. Larger ones are loaded once it is known where the page ends.
"""

import json
import sqlite3
from binascii import unhexlify
from collections.abc import Iterable, Sequence
from itertools import compress
from typing import Any

from zmqcluster.stores.index_store import Hit, IndexedState, IndexRange, Repair
from zmqcluster.stores.row_store import PAGE_BYTES_MAX, Entries, IndexedChange, Page
from zmqcluster.stores.sql_rows import CATALOG_NAME, SMALL_STATE_BYTES
from zmqcluster.stores.sqlite import state_sql
from zmqcluster.stores.sqlite.statements import read, write
from zmqcluster.stores.store import Change, Key, Saved

Row = list[Any]  # a name, the columns of SAVED, and one more
_new = tuple.__new__  # faster than the constructor of a NamedTuple

ORPHANS_COUNT = 500  # in a page

CATALOG = "zc.catalog"
IS_CATALOG = f"name = '{CATALOG_NAME}' AND life = 0 AND collection = '{CATALOG}' AND key = x''"
IS_ENTRY = f"life = 0 AND collection <> '{CATALOG}'"  # a server may have the name of the catalog
CATALOG_OF = f"(SELECT hex(value) FROM zmqcluster_rows WHERE kind = {{}} AND {IS_CATALOG})"
CATALOGS = f"SELECT json_group_array(json_array(column1, {CATALOG_OF.format('column1')})) FROM (VALUES {{rows}})"
KINDS = """
WITH RECURSIVE found (last) AS (
    SELECT min(kind) FROM zmqcluster_rows
    UNION ALL
    SELECT (SELECT min(kind) FROM zmqcluster_rows WHERE kind > last) FROM found WHERE last IS NOT NULL)
SELECT json_group_array(last) FROM found WHERE last IS NOT NULL
"""  # a loose index scan: one search for each kind
SAVED = f"""coalesce(revision, 0), coalesce(version, 0), length(state),
    CASE WHEN length(state) <= {SMALL_STATE_BYTES} THEN hex(state) END"""
IN_INDEX = "FROM zmqcluster_rows WHERE kind = :kind AND life = 0 AND collection = :index"
HITS = f"""
SELECT {CATALOG_OF.format(":kind")}, json_group_array(json_array(hit.name, {SAVED}, hex(key))) FROM (
    SELECT key, name {IN_INDEX} AND (key, name) >= (:start, :start_name) AND (key, name) < (:end, :end_name)
    ORDER BY {{}} LIMIT :count + 0) AS hit
LEFT JOIN zmqcluster_state AS saved ON saved.kind = :kind AND saved.name = hit.name
"""
FIND, FIND_REVERSED = HITS.format("key, name"), HITS.format("key DESC, name DESC")
COUNT = f"""
SELECT {CATALOG_OF.format(":kind")}, count(*)
FROM (SELECT 1 {IN_INDEX} AND key >= :start AND key < :end LIMIT :count + 0)
"""
WITH_ENTRIES = f"""
SELECT json_group_array(json_array(column2, {SAVED}, json((
    SELECT json_group_array(json_array(collection, hex(key), hex(value))) FROM zmqcluster_rows
    WHERE kind = column1 AND name = column2 AND {IS_ENTRY}))))
"""
HAS_STATE = "typeof(state) <> 'null'"  # which never reads the blob
SCAN = f"""{WITH_ENTRIES} FROM (
    SELECT kind AS column1, name AS column2 FROM zmqcluster_state
    WHERE kind = ? AND name > ? AND {HAS_STATE} ORDER BY name LIMIT ? + 0)
CROSS JOIN zmqcluster_state ON kind = column1 AND name = column2
"""
LOAD = f"""{WITH_ENTRIES} FROM (VALUES {{rows}})
LEFT JOIN zmqcluster_state ON kind = column1 AND name = column2 WHERE column1 IS NOT NULL
"""
COUNT_STATES = f"SELECT count(*) FROM zmqcluster_state WHERE kind = ? AND {HAS_STATE}"
ORPHANS = f"""
SELECT json_group_array(name) FROM (
    SELECT DISTINCT name FROM zmqcluster_rows AS entry WHERE kind = ? AND name >= ? AND +{IS_ENTRY}
    AND NOT EXISTS (SELECT 1 FROM zmqcluster_state WHERE kind = entry.kind AND name = entry.name AND {HAS_STATE})
    ORDER BY name LIMIT {ORPHANS_COUNT})
"""  # the plus sign rules out the partial index, with which each page would sort all entries


def has_indexes(database: sqlite3.Connection) -> bool:
    """See ``IndexStore.has_indexes``."""
    return bool(database.execute("SELECT count(*) FROM sqlite_master WHERE name = 'zmqcluster_entries'").fetchone()[0])


def catalogs(database: sqlite3.Connection, kinds: list[str] | None) -> dict[str, str]:
    """See ``IndexStore.catalogs``."""
    wanted = json.loads(database.execute(KINDS).fetchone()[0]) if kinds is None else kinds
    found = (row for _, part in read(database, CATALOGS, "(?)", [(kind,) for kind in wanted]) for row in part)
    return {kind: text for kind, stored in found if (text := _text_of(stored)) is not None}


def read_index(database: sqlite3.Connection, wanted: IndexRange) -> tuple[str | None, Page[Hit]]:
    """See ``IndexStore.read_index``. Without large states it is one statement, which needs no transaction."""
    catalog, found = database.execute(FIND_REVERSED if wanted.is_reversed else FIND, _values_of(wanted)).fetchone()
    rows = json.loads(found)
    small = [
        _new(Hit, (unhexlify(key), name, _new(Saved, (revision, version, unhexlify(state)))))
        for name, revision, version, _, state, key in rows
        if state is not None
    ]
    if len(small) == len(rows) and len(found) <= PAGE_BYTES_MAX:  # as nearly always
        return _text_of(catalog), Page(small, len(rows) == wanted.count_max)
    rows, may_have_more = _page_of(rows, wanted.count_max)
    large = _large_keys(wanted.kind, rows)
    if large and not database.in_transaction:
        with database:
            database.execute("BEGIN")
            return read_index(database, wanted)
    states = _states_of(database, rows, large)
    hits = [_new(Hit, (unhexlify(row[-1]), row[0], saved)) for row, saved in zip(rows, states, strict=True)]
    return _text_of(catalog), Page(hits, may_have_more)


def count_index(database: sqlite3.Connection, wanted: IndexRange, count_max: int = -1) -> tuple[str | None, int]:
    """See ``IndexStore.count_index``. It stops at ``count_max``, unless that is negative."""
    catalog, count = database.execute(COUNT, _values_of(wanted._replace(after=None, count_max=count_max))).fetchone()
    return _text_of(catalog), count


def scan_states(database: sqlite3.Connection, kind: str, after: str, count_max: int) -> Page[IndexedState]:
    """See ``IndexStore.scan_states``. Call it in a transaction."""
    (found,) = database.execute(SCAN, (kind, after, count_max)).fetchone()
    rows, may_have_more = _page_of(json.loads(found), count_max)
    return Page(_indexed_states_of(database, kind, rows), may_have_more)


def load_indexed(database: sqlite3.Connection, kind: str, names: list[str]) -> list[IndexedState]:
    """See ``IndexStore.load_indexed``. Call it in a transaction."""
    parts = read(database, LOAD, "(?, ?)", [(kind, name) for name in names])
    return [each for _, rows in parts for each in _indexed_states_of(database, kind, rows)]


def count_states(database: sqlite3.Connection, kind: str) -> int:
    """See ``IndexStore.count_states``."""
    return int(database.execute(COUNT_STATES, (kind,)).fetchone()[0])


def orphans(database: sqlite3.Connection, kind: str, start: str) -> list[str]:
    """Return the first names from ``start`` on that have entries and no state. It may pass all rows of the kind."""
    return list(json.loads(database.execute(ORPHANS, (kind, start)).fetchone()[0]))


def _values_of(wanted: IndexRange) -> dict[str, object]:
    """The cursor becomes a bound of the range: given two lower bounds, SQLite might search from the wrong one."""
    start, end = (wanted.start, ""), (wanted.end, "")
    if wanted.after is not None:
        key, name = wanted.after
        start, end = (start, min(end, (key, name))) if wanted.is_reversed else (max(start, (key, name + "\0")), end)
    return {
        "kind": wanted.kind,
        "index": wanted.index_name,
        "start": bytearray(start[0]),
        "start_name": start[1],
        "end": bytearray(end[0]),
        "end_name": end[1],
        "count": wanted.count_max,
    }


def _text_of(stored: str | None) -> str | None:
    return None if stored is None else unhexlify(stored).decode(errors="replace")


def _page_of(rows: list[Row], count_max: int) -> tuple[list[Row], bool]:
    page_bytes = 0
    for count, row in enumerate(rows, 1):
        page_bytes += row[3] or 0
        if page_bytes > PAGE_BYTES_MAX:
            return rows[:count], True
    return rows, len(rows) == count_max


def _large_keys(kind: str, rows: list[Row]) -> list[Key]:
    return [Key(kind, name) for name, _, _, size_bytes, state, _ in rows if size_bytes and state is None]


def _states_of(database: sqlite3.Connection, rows: list[Row], large_keys: list[Key]) -> list[Saved]:
    large = iter(state_sql.load(database, large_keys) if large_keys else ())
    return [
        next(large)
        if size_bytes and state is None
        else _new(Saved, (revision, version, None if state is None else unhexlify(state)))
        for _, revision, version, size_bytes, state, _ in rows
    ]


def _indexed_states_of(database: sqlite3.Connection, kind: str, rows: list[Row]) -> list[IndexedState]:
    states = _states_of(database, rows, _large_keys(kind, rows))
    return [_new(IndexedState, (row[0], saved, _entries_of(row[-1]))) for row, saved in zip(rows, states, strict=True)]


def _entries_of(found: list[list[str]]) -> Entries:
    entries: dict[str, dict[bytes, bytes]] = {}
    for index_name, key, columns in found:
        entries.setdefault(index_name, {})[unhexlify(key)] = unhexlify(columns)
    return entries


# --- writes. The caller's transaction excludes all other writers


DELETE = """
DELETE FROM zmqcluster_rows WHERE rowid IN (
    SELECT stored.rowid FROM (VALUES {{rows}}) CROSS JOIN zmqcluster_rows AS stored
    ON kind = column1 AND name = column2 AND {})
"""
DELETE_OF_SERVERS = DELETE.format(IS_ENTRY)
DELETE_IN_INDEXES = DELETE.format("life = 0 AND collection = column3")
DELETE_CATALOG = f"DELETE FROM zmqcluster_rows WHERE kind = ? AND {IS_CATALOG}"
INSERT = "INSERT INTO zmqcluster_rows (kind, name, life, collection, key, value) VALUES {rows}"
INSERTED_ROW = "(?, ?, 0, ?, ?, ?)"
REVISIONS = """
SELECT json_group_array(coalesce(revision, 0)) FROM (VALUES {rows})
LEFT JOIN zmqcluster_state ON kind = column1 AND name = column2 WHERE column1 IS NOT NULL
"""


def write_entries(database: sqlite3.Connection, accepted: Iterable[Change]) -> None:
    """Write the entries of accepted changes, each of another server. Without any, it executes no statement."""
    forgotten: list[object] = []
    changed: dict[tuple[str, str], Entries] = {}
    for change in accepted:
        if change.state is None:
            forgotten += change.key
        elif isinstance(change, IndexedChange) and change.entries:
            changed[change.key] = change.entries
    if forgotten:
        write(database, DELETE_OF_SERVERS, "(?, ?)", forgotten)
    if changed:
        _replace(database, changed)


def write_catalog(
    database: sqlite3.Connection, kind: str, old: str | None, new: str | None, repairs: Sequence[Repair]
) -> list[bool] | None:
    """See ``IndexStore.write_catalog``."""
    if catalogs(database, [kind]).get(kind) != old:
        return None
    if new != old:
        database.execute(DELETE_CATALOG, (kind,))
        write(database, INSERT, INSERTED_ROW, [] if new is None else [kind, CATALOG_NAME, CATALOG, b"", new.encode()])
    parts = read(database, REVISIONS, "(?, ?)", [(kind, each.name) for each in repairs])
    revisions = [revision for _, part in parts for revision in part]
    applied = [each.revision == revision for each, revision in zip(repairs, revisions, strict=True)]
    changed: dict[tuple[str, str], Entries] = {}
    for name, _, entries in compress(repairs, applied):
        changed[kind, name] = {**changed.get((kind, name), {}), **entries}
    _replace(database, changed)
    return applied


def _replace(database: sqlite3.Connection, changed: dict[tuple[str, str], Entries]) -> None:
    deleted: list[object] = []
    inserted: list[object] = []
    for (kind, name), entries in changed.items():
        for index_name, of_index in entries.items():
            deleted += kind, name, index_name
            for key, columns in of_index.items():
                inserted += kind, name, index_name, bytearray(key), bytearray(columns)
    write(database, DELETE_IN_INDEXES, "(?, ?, ?)", deleted)
    write(database, INSERT, INSERTED_ROW, inserted)
