"""Rebuild of the table of states in a SQLite file of release 0.1.0, for a migration.

That table is WITHOUT ROWID, so a search reads each state that it passes, however large. With row ids, the keys have an
index of their own. Running nodes use the new table as they did the old one.
"""

import re
import shutil
import sqlite3

from zmqcluster.stores.sql_store import NotMigrated

DEFINITIONS = """
SELECT sql FROM sqlite_master
WHERE tbl_name = 'zmqcluster_state' AND name <> 'zmqcluster_alarms' AND sql IS NOT NULL ORDER BY type <> 'table'
"""
INDEX = "CREATE INDEX zmqcluster_alarms ON zmqcluster_state (kind, wake_ms, name) WHERE wake_ms IS NOT NULL"
SIZE = (
    "SELECT page_count * page_size, file FROM pragma_page_count, pragma_page_size, pragma_database_list WHERE seq = 0"
)
WITHOUT_ROWID = re.compile(r"\s*WITHOUT ROWID\s*$")
COPIES_COUNT = 3  # the data is written to the log and to the file, and the dropped table to the log


def give_row_ids(database: sqlite3.Connection) -> None:
    """Call it in a transaction. The columns, indexes, triggers and views that the program has added stay."""
    table, *others = (sql for (sql,) in database.execute(DEFINITIONS))
    if not WITHOUT_ROWID.search(table):
        return
    ((size_bytes, path),) = database.execute(SIZE)
    if shutil.disk_usage(path).free < COPIES_COUNT * size_bytes:  # otherwise it may fill the disk
        raise NotMigrated(f"it needs {COPIES_COUNT * size_bytes:,} free bytes")
    database.execute("PRAGMA legacy_alter_table=ON")  # otherwise views would follow the renamed table
    try:
        database.execute("ALTER TABLE zmqcluster_state RENAME TO zmqcluster_migrated")
        database.execute(WITHOUT_ROWID.sub("", table))
        database.execute("INSERT INTO zmqcluster_state SELECT * FROM zmqcluster_migrated")
        database.execute("DROP TABLE zmqcluster_migrated")
        for statement in (INDEX, *others):
            database.execute(statement)
    finally:
        database.execute("PRAGMA legacy_alter_table=OFF")
