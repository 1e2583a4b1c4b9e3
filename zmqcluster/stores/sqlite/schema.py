"""Schema of a SQLite store: applies the migrations of stores/migrations.py. And the oldest SQLite that we can use."""

import sqlite3
from contextlib import closing
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.stores.migrations import BASE, COUNTED, FORMAT, MIGRATIONS, SQLITE_FORMAT_2
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.sql_store import DROPPED, NO_TABLES, NotMigrated, Schema

OLDEST_VERSION = (3, 24, 0)  # which has INSERT ... ON CONFLICT DO UPDATE
ROW_TABLES = {"zmqcluster_rows", "zmqcluster_mail", "zmqcluster_numbers", "zmqcluster_stage"}
# Releases up to 0.9 added a trigger with this collation to the files that they upgraded from format 1.
FENCE_COLLATION = "the store was upgraded, and this node needs a later release of zmqcluster"
ACCEPT_LOSS = "DROP VIEW zmqcluster_index"
STAGE = "SELECT format, (SELECT max(is_new) FROM zmqcluster_stage) FROM zmqcluster_store"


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


def allow_writes(database: sqlite3.Connection) -> None:
    """Let this connection write states in a file that has the trigger against release 0.1.0."""
    database.create_collation(FENCE_COLLATION, lambda _one, _other: 0)


def check_tables(database: sqlite3.Connection, path: Path) -> None:
    """Raise ConfigError unless this release can read the store as it is."""
    check_format(path, _store_row(database).get("format", 0))
    _check_not_dropped(database, path)
    if not read_schema(database).applied_count:
        raise ConfigError(f"{path} {NO_TABLES}")


def create_tables(database: sqlite3.Connection, path: Path) -> None:
    """Create a new store with all migrations, or the tables that an older one lacks. Raises ConfigError."""
    with database:
        database.execute("BEGIN IMMEDIATE")
        check_format(path, _store_row(database).get("format", 0))
        _check_not_dropped(database, path)
        last = BASE if "zmqcluster_state" in read_tables(database) else len(MIGRATIONS)
        for number in range(read_schema(database).applied_count + 1, last + 1):
            _apply(database, number)


def _check_not_dropped(database: sqlite3.Connection, path: Path) -> None:
    """A tool that drops the tables it does not know leaves our view."""
    names = {name for (name,) in database.execute("SELECT name FROM sqlite_master")}
    if "zmqcluster_index" not in names:
        return
    for table in ("zmqcluster_state", "zmqcluster_rows", "zmqcluster_mail"):
        if table not in names:
            raise ConfigError(f"{path}: {DROPPED.format(table=table, command=ACCEPT_LOSS)}")


def apply_next(database: sqlite3.Connection) -> None:
    """See ``SqlStore._apply_next``. Call it in a transaction."""
    applied_count, known_count = read_schema(database)
    if applied_count < known_count:
        try:
            _apply(database, applied_count + 1)
        except sqlite3.OperationalError as error:  # such as a full disk, which a retry would fill again
            raise NotMigrated(str(error)) from error


def read_schema(database: sqlite3.Connection) -> Schema:
    tables, row = read_tables(database), _store_row(database)
    if not {"zmqcluster_state", "zmqcluster_store"} <= tables:
        count = 0
    elif not (row and tables >= ROW_TABLES):
        count = 1
    else:
        count = row.get("migrations") or BASE
        count = min(count, COUNTED) if row["format"] < FORMAT else count  # a backup keeps the format of its store
    return Schema(count, len(MIGRATIONS))


def read_stage(database: sqlite3.Connection) -> Stage:
    if "zmqcluster_stage" not in read_tables(database):
        return Stage.NO_ROWS
    found, is_new = database.execute(STAGE).fetchone()
    return Stage.UPGRADED if found >= FORMAT else Stage.NEW if is_new else Stage.SHARED


def change_stage(database: sqlite3.Connection, old: Stage, new: Stage) -> Stage:
    """See ``RowStore.change_stage``. Call it in a transaction."""
    if old is read_stage(database) is not Stage.UPGRADED:
        database.execute(SQLITE_FORMAT_2 if new is Stage.UPGRADED else "UPDATE zmqcluster_stage SET is_new = 0")
    return read_stage(database)


def _apply(database: sqlite3.Connection, number: int) -> None:
    for step in MIGRATIONS[number - 1].sqlite:
        if isinstance(step, str):
            database.execute(step)
        else:
            step(database)
    if number >= COUNTED:
        database.execute("UPDATE zmqcluster_store SET migrations = ?", (number,))


def read_tables(database: sqlite3.Connection) -> set[str]:
    return {name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}


def _store_row(database: sqlite3.Connection) -> dict[str, int]:
    """Return the values of ``zmqcluster_store`` by column; none if it is missing or empty."""
    if "zmqcluster_store" not in read_tables(database):
        return {}
    cursor = database.execute("SELECT * FROM zmqcluster_store")
    names = [column[0] for column in cursor.description]
    return next((dict(zip(names, row, strict=True)) for row in cursor.fetchall()), {})
