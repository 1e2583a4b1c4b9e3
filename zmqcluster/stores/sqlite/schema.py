"""Tables of a SQLite store, their migration and stage, and the oldest SQLite that has the features we use."""

from __future__ import annotations

import logging
import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from secrets import token_hex

from zmqcluster.errors import ConfigError
from zmqcluster.stores.row_store import Stage

__all__ = ["allow_writes", "change_stage", "check_format", "check_library", "create_tables", "migrate", "read_stage"]

log = logging.getLogger("zmqcluster.durable")

FIRST_FORMAT, FORMAT = 1, 2  # of our tables, see Stage; the file may have other tables, and its own version
OLDEST_VERSION = (3, 24, 0)  # which has INSERT ... ON CONFLICT DO UPDATE

# With row ids, the keys have an index of their own. Without, a search reads each state that it passes, however large.
TABLE = """
CREATE TABLE IF NOT EXISTS zmqcluster_state (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    revision INTEGER NOT NULL,
    writer TEXT NOT NULL,
    version INTEGER NOT NULL,
    state BLOB,
    wake_ms INTEGER,
    PRIMARY KEY (kind, name)
)
"""
STORE = "CREATE TABLE IF NOT EXISTS zmqcluster_store (id TEXT NOT NULL, format INTEGER NOT NULL)"
INDEX = """
CREATE INDEX IF NOT EXISTS zmqcluster_alarms ON zmqcluster_state (kind, wake_ms, name) WHERE wake_ms IS NOT NULL
"""
ROW_TABLES = """
CREATE TABLE IF NOT EXISTS zmqcluster_rows (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    life INTEGER NOT NULL,
    collection TEXT NOT NULL,
    key BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (kind, name, life, collection, key)
);
CREATE TABLE IF NOT EXISTS zmqcluster_mail (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    id BLOB NOT NULL,
    sender_kind TEXT NOT NULL,
    sender_name TEXT NOT NULL,
    due_ms INTEGER,
    body BLOB NOT NULL
);
CREATE UNIQUE INDEX IF NOT EXISTS zmqcluster_mail_ids ON zmqcluster_mail (kind, name, id);
CREATE INDEX IF NOT EXISTS zmqcluster_mail_due ON zmqcluster_mail (kind, due_ms, name, id);
CREATE INDEX IF NOT EXISTS zmqcluster_mail_delayed ON zmqcluster_mail (kind, name, due_ms) WHERE due_ms <> 0;
CREATE TABLE IF NOT EXISTS zmqcluster_numbers (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    writer TEXT NOT NULL,
    number INTEGER NOT NULL,
    PRIMARY KEY (kind, name)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS zmqcluster_stage (is_new INTEGER NOT NULL)
"""
STAGE = "SELECT format, (SELECT max(is_new) FROM zmqcluster_stage) FROM zmqcluster_store"
# A node of 0.1.0 reads the format only when it opens the file. Without this collation it cannot prepare its INSERT,
# and the name is in its error. The body never runs. UPDATE and DELETE, as from a shell, need no collation.
FENCE_COLLATION = "the store was upgraded, and this node needs a later release of zmqcluster"
FENCE = f"""
CREATE TRIGGER IF NOT EXISTS zmqcluster_upgraded BEFORE INSERT ON zmqcluster_state WHEN NEW.kind IS NULL
BEGIN SELECT NEW.kind < NEW.name COLLATE "{FENCE_COLLATION}"; END
"""
DEFINITIONS = """
SELECT sql FROM sqlite_master
WHERE tbl_name = 'zmqcluster_state' AND name <> 'zmqcluster_alarms' AND sql IS NOT NULL ORDER BY type <> 'table'
"""
WITHOUT_ROWID = re.compile(r"\s*WITHOUT ROWID\s*$")
COPIES_COUNT = 3  # a migration writes the data to the log and to the file, and the dropped table to the log
NOT_MIGRATED = "%s works, but is slow beside large states; its migration is retried at each start: %s"


def check_library() -> None:
    """Raise ConfigError if Python's SQLite lacks something."""
    with closing(sqlite3.connect(":memory:")) as database:
        try:
            database.execute("SELECT json_group_array(value) FROM json_each('[]')")
            lack = ""
        except sqlite3.OperationalError:
            lack = " without them"
    if lack or sqlite3.sqlite_version_info < OLDEST_VERSION:
        raise ConfigError(
            f"a store in a file needs SQLite {'.'.join(map(str, OLDEST_VERSION))} or later with its JSON functions, "
            f"and this Python has {sqlite3.sqlite_version}{lack}: use a Python with a later SQLite, or PostgreSQL"
        )


def check_format(store: object, found: int) -> None:
    """Raise ConfigError if this release cannot read the format."""
    if found > FORMAT:
        raise ConfigError(f"{store} was written by a later release of zmqcluster: its format is {found}")


def create_tables(database: sqlite3.Connection, path: Path) -> None:
    """Create what is missing. Raises ConfigError."""
    with database:
        database.execute("BEGIN IMMEDIATE")
        database.execute(STORE)
        found = database.execute("SELECT format FROM zmqcluster_store").fetchone()
        if found is None:
            database.execute("INSERT INTO zmqcluster_store VALUES (?, ?)", (token_hex(16), FIRST_FORMAT))
        else:
            check_format(path, found[0])
        for statement in (TABLE, INDEX, *ROW_TABLES.split(";")):
            database.execute(statement)
        if found is None:
            database.execute("INSERT INTO zmqcluster_stage VALUES (1)")


def allow_writes(database: sqlite3.Connection) -> None:
    """Let this connection write states also after the upgrade, see FENCE."""
    database.create_collation(FENCE_COLLATION, lambda _one, _other: 0)


def read_stage(database: sqlite3.Connection) -> Stage:
    """Return the stage of a store that has all tables."""
    found, is_new = database.execute(STAGE).fetchone()
    return Stage.UPGRADED if found > FIRST_FORMAT else Stage.NEW if is_new else Stage.SHARED


def change_stage(database: sqlite3.Connection, old: Stage, new: Stage) -> Stage:
    """See ``RowStore.change_stage``. Call it in a transaction."""
    if read_stage(database) is old:
        database.execute("UPDATE zmqcluster_stage SET is_new = 0")
        if new is Stage.UPGRADED:
            database.execute("UPDATE zmqcluster_store SET format = max(format, ?)", (FORMAT,))
            database.execute(FENCE)
    return read_stage(database)


def migrate(database: sqlite3.Connection, path: Path) -> None:
    """Give row ids to a table of an earlier release, in one transaction. Its nodes use the new table as the old one.

    The columns, indexes, triggers and views that the program has added stay.
    """
    table, *others = (sql for (sql,) in database.execute(DEFINITIONS))
    if not WITHOUT_ROWID.search(table):
        return
    size_bytes = (
        database.execute("PRAGMA page_count").fetchone()[0] * database.execute("PRAGMA page_size").fetchone()[0]
    )
    if shutil.disk_usage(path).free < COPIES_COUNT * size_bytes:  # otherwise it may fill the disk
        log.warning(NOT_MIGRATED, path, f"it needs {COPIES_COUNT * size_bytes:,} free bytes")
        return
    database.execute("PRAGMA legacy_alter_table=ON")  # otherwise views would follow the renamed table
    try:
        with database:
            database.execute("BEGIN IMMEDIATE")
            database.execute("ALTER TABLE zmqcluster_state RENAME TO zmqcluster_migrated")
            database.execute(WITHOUT_ROWID.sub("", table))
            database.execute("INSERT INTO zmqcluster_state SELECT * FROM zmqcluster_migrated")
            database.execute("DROP TABLE zmqcluster_migrated")
            for statement in (INDEX, *others):
                database.execute(statement)
    except sqlite3.OperationalError as error:
        log.warning(NOT_MIGRATED, path, error)
    finally:
        database.execute("PRAGMA legacy_alter_table=OFF")
