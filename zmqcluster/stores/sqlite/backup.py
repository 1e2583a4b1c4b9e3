"""Backup and restore of a SQLite store. The backup of any store is such a file too, without a log beside it."""

import os
import secrets
import sqlite3
import tempfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from itertools import groupby, starmap
from pathlib import Path
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.stores.backup import (
    MESSAGES,
    MESSAGES_COUNT,
    QUEUE_TABLES,
    QUEUES,
    ROWS,
    SUMMARY,
    TASKS,
    BackupItem,
    BackupMessage,
    BackupQueue,
    BackupTask,
    LifeRow,
    QueueItem,
    Restore,
    has_queue_tables,
    not_migrated,
    require_queues,
    restored_stage,
)
from zmqcluster.stores.row_store import Letter, Stage
from zmqcluster.stores.sqlite.file import SqliteFile, check_log, explained_errors
from zmqcluster.stores.sqlite.lock import LockFile
from zmqcluster.stores.sqlite.pin import beside
from zmqcluster.stores.sqlite.row_sql import PUT_LETTERS, PUT_ROWS
from zmqcluster.stores.sqlite.schema import (
    change_stage,
    check_format,
    check_library,
    create_tables,
    read_schema,
    read_stage,
    read_tables,
)
from zmqcluster.stores.store import Key
from zmqcluster.support.system.files import flush_to_disk

TABLES = "SELECT count(*) FROM sqlite_master WHERE name IN ('zmqcluster_store', 'zmqcluster_state')"
LIFE_ROWS = "SELECT kind, name, life, collection, key, value FROM zmqcluster_rows"
LETTERS = "SELECT kind, name, id, sender_kind, sender_name, due_ms, body FROM zmqcluster_mail"
FORGET = "UPDATE zmqcluster_state SET writer = ?, revision = ?, state = NULL, wake_ms = ? WHERE state IS NOT NULL"
PUT = """
INSERT INTO zmqcluster_state (kind, name, revision, version, state, wake_ms, writer) VALUES (?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (kind, name) DO UPDATE SET revision = excluded.revision, version = excluded.version,
    state = excluded.state, wake_ms = excluded.wake_ms, writer = excluded.writer
"""


def read_rows(path: Path) -> Generator[BackupItem]:
    """Check a store or a backup, and return its rows as of one commit. Nodes that use it are not blocked.

    Raises:
        ConfigError: the file is not a store, or is damaged. It, and OSError, may be raised during the iteration.
    """
    lock_path = path.with_name(path.name + "-lock")
    if lock_path.exists() and os.access(lock_path, os.W_OK):
        with closing(LockFile(lock_path)) as lock, lock:
            check_log(path, lock)
    is_frozen = not os.access(path.parent, os.W_OK) and not beside(path, "-wal").exists()  # so no log can be created
    address = f"{path.absolute().as_uri()}?{'immutable=1' if is_frozen else 'mode=rw'}"
    try:
        with closing(sqlite3.connect(address, uri=True, isolation_level=None)) as database:
            database.execute("BEGIN")
            if database.execute(TABLES).fetchone() != (2,):
                raise ConfigError(f"{path} has no tables of zmqcluster. If it is a copy, it may lack its -wal file")
            check_format(path, database.execute("SELECT coalesce(max(format), 0) FROM zmqcluster_store").fetchone()[0])
            read_schema(database).check_known(path)
            (verdict,) = database.execute("PRAGMA quick_check(1)").fetchone()
            pages = database.execute("PRAGMA page_size").fetchone()[0]
            if verdict != "ok" or path.stat().st_size % pages:
                raise ConfigError(f"{path} is damaged or incomplete: {'it ends early' if verdict == 'ok' else verdict}")
            has_queues = _has_queues(database, path)
            yield from _items_of(database)
            if has_queues:
                yield from starmap(BackupMessage, database.execute(MESSAGES.format(value="value")))
                yield from starmap(BackupTask, database.execute(TASKS))
                yield from starmap(BackupQueue, database.execute(QUEUES))
    except sqlite3.DatabaseError as error:
        raise ConfigError(f"{path} is damaged or incomplete, or cannot be read: {error}") from error


def write_backup(path: Path, rows: Iterable[BackupItem]) -> None:
    """Write a file that only this user can read. It gets its name when it is complete and on the disk."""
    check_library()
    descriptor, name = tempfile.mkstemp(prefix=f"{path.name}.", suffix=".partial", dir=path.parent)
    os.close(descriptor)
    try:
        with explained_errors(path), closing(sqlite3.connect(name, isolation_level=None)) as database:
            database.execute("PRAGMA journal_mode=MEMORY")
            database.execute("PRAGMA fullfsync=ON")
            create_tables(database, path)
            with database:
                database.execute("BEGIN")
                if _put_items(database, path, rows, None, "backup") is not Stage.UPGRADED:
                    # A restore must not change the format of a store whose role cannot use the tables of format 2.
                    database.execute("UPDATE zmqcluster_store SET format = 1")
        os.rename(name, path)
    finally:
        Path(name).unlink(missing_ok=True)
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        flush_to_disk(folder)
    finally:
        os.close(folder)


def restore_rows(path: Path, rows: Iterable[BackupItem], *, may_replace: bool) -> None:
    """Replace all states, rows, mail and stored queues of a store in one transaction. Raises ConfigError, OSError."""
    with explained_errors(path), closing(SqliteFile(path)) as file, file.transaction() as database:
        database.execute("PRAGMA temp_store=FILE")  # the undo journal of FORGET is as large as the states
        read_schema(database).check_known(path)
        summary = database.execute(SUMMARY).fetchone()
        (letters_count,) = database.execute("SELECT count(*) FROM zmqcluster_mail").fetchone()
        has_queues = _has_queues(database, path)
        messages_count = database.execute(MESSAGES_COUNT).fetchone()[0] if has_queues else 0
        restore = Restore.after(
            path, summary, may_replace=may_replace, letters_count=letters_count, messages_count=messages_count
        )
        if has_queues and not may_replace:
            rows = require_queues(path, database.execute(QUEUES).fetchall(), rows)
        database.execute(FORGET, (restore.writer, restore.revision, restore.forgotten_ms))
        database.execute("DELETE FROM zmqcluster_rows")
        database.execute("DELETE FROM zmqcluster_mail")
        if has_queues:
            for table in QUEUE_TABLES:
                database.execute(f"DELETE FROM {table}")
        present = read_stage(database)
        stage = restored_stage(present, _put_items(database, path, _renumbered(rows), restore.revision, restore.writer))
        if stage is not present:
            change_stage(database, present, stage)


def _renumbered(items: Iterable[BackupItem]) -> Iterator[BackupItem]:
    """Give the messages new numbers, in their old order. stores/backup.py says why.

    The offset is random, because SQLite forgets the numbers of deleted messages, which a lease may still name.
    """
    offset = 1 + secrets.randbits(32)
    for item in items:
        if isinstance(item, BackupMessage | BackupTask):
            yield item._replace(number=item.number + offset)
        elif isinstance(item, BackupQueue):
            yield item._replace(backfilled=item.backfilled + offset, backfill_end=item.backfill_end + offset)
        else:
            yield item


def _has_queues(database: sqlite3.Connection, path: Path) -> bool:
    return has_queue_tables(path, read_tables(database), read_schema(database).applied_count)


def _items_of(database: sqlite3.Connection) -> Iterator[BackupItem]:
    yield (stage := read_stage(database))
    yield from database.execute(ROWS)
    if stage is not Stage.NO_ROWS:
        yield from starmap(LifeRow, database.execute(LIFE_ROWS))
        for kind, name, letter_id, sender_kind, sender_name, due_ms, body in database.execute(LETTERS):
            yield Letter(Key(kind, name), letter_id, Key(sender_kind, sender_name), due_ms, body)


def _put_items(
    database: sqlite3.Connection, path: Path, items: Iterable[Any], revision: int | None, writer: str
) -> Stage:
    """Insert the items of a backup, and return its stage. Without a ``revision``, the states keep theirs."""
    stage = Stage.NEW
    for item_type, alike in groupby(items, type):
        if item_type is Stage:
            stage = next(alike)
        elif item_type is LifeRow:
            database.executemany(PUT_ROWS.format(rows="(?, ?, ?, ?, ?, ?)"), alike)
        elif item_type is Letter:
            letters = ((*to, letter_id, *sender, *rest) for to, letter_id, sender, *rest in alike)
            database.executemany(PUT_LETTERS.format(rows="(?, ?, ?, ?, ?, ?, ?)"), letters)
        elif issubclass(item_type, QueueItem) and not _has_queues(database, path):
            raise not_migrated(path)
        elif item_type is BackupMessage:
            database.executemany(_insert("zmqcluster_messages", *BackupMessage._fields), alike)
        elif item_type is BackupTask:
            database.executemany(_insert("zmqcluster_tasks", *BackupTask._fields), alike)
        elif item_type is BackupQueue:
            version = secrets.randbits(63)
            queues = [(*queue, version) for queue in alike]
            database.executemany(_insert("zmqcluster_queues", *BackupQueue._fields, "version"), queues)
        else:
            database.executemany(
                PUT, ((kind, name, revision or own, *rest, writer) for kind, name, own, *rest in alike)
            )
    return stage


def _insert(table: str, *columns: str) -> str:
    return f"INSERT INTO {table} ({', '.join(columns)}) VALUES ({', '.join('?' for _ in columns)})"
