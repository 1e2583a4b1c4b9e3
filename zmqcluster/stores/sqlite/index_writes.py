"""Writes of index entries and catalogs, for SQLite. The caller's transaction excludes all other writers."""

import sqlite3
from collections.abc import Iterable, Sequence
from itertools import compress

from zmqcluster.stores.index_store import Repair
from zmqcluster.stores.row_store import Entries, IndexedChange
from zmqcluster.stores.sql_rows import CATALOG_NAME
from zmqcluster.stores.sqlite.index_reads import CATALOG, IS_CATALOG, IS_ENTRY, catalogs
from zmqcluster.stores.sqlite.statements import read, write
from zmqcluster.stores.store import Change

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
