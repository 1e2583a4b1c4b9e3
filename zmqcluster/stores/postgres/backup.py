"""Backup and restore of a PostgreSQL store. These functions block: they are for commands, not for nodes."""

import asyncio
import secrets
from array import array
from bisect import bisect_right
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from typing import Any, Final

import psycopg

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
from zmqcluster.stores.migrations import MIGRATIONS
from zmqcluster.stores.postgres import migration_sql, own_schema, row_security
from zmqcluster.stores.postgres.failures import Rejected
from zmqcluster.stores.postgres.schema import ADVICE, CHECK_MAIL, LOCK, STAGE
from zmqcluster.stores.postgres.statement_parts import (
    FULL_NAME,
    LETTER,
    insert_letters,
    insert_rows,
    letter_of,
    row_of_letter,
)
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.row_store import Letter, Stage
from zmqcluster.stores.sql_store import Schema
from zmqcluster.stores.sqlite.schema import check_format
from zmqcluster.stores.store import Key

PAGE_ROWS = 100  # rows held in memory at once
PAGE_BYTES = 8 * 2**20  # of the values of messages, apart from the last one
FORGET: Final = (
    "UPDATE zmqcluster_state SET writer = %s, revision = %s, state = NULL, wake_ms = %s WHERE state IS NOT NULL"
)
PUT: Final = """
INSERT INTO zmqcluster_state (kind, name, revision, version, state, wake_ms, writer)
SELECT kind, name, %s, version, state, wake_ms, %s
FROM unnest(%b::text[], %b::text[], %b::int[], %b::bytea[], %b::bigint[]) AS row(kind, name, version, state, wake_ms)
ON CONFLICT (kind, name) DO UPDATE SET revision = excluded.revision, version = excluded.version,
    state = excluded.state, wake_ms = excluded.wake_ms, writer = excluded.writer
"""
PUT_ROWS: Final = insert_rows("""
unnest(%b::text[], %b::text[], %b::bigint[], %b::text[], %b::bytea[], %b::bytea[])
AS row(kind, name, life, collection, key, value)
""")
PUT_LETTERS: Final = insert_letters(f"""
unnest(%b::text[], %b::text[], %b::bytea[], %b::text[], %b::text[], %b::bigint[], %b::bytea[])
AS letter(kind, name, {LETTER})
""")
LIFE_ROWS: Final = f"SELECT kind, {FULL_NAME}, life, collection, key, value FROM zmqcluster_rows"
LETTERS: Final = f"SELECT kind, {FULL_NAME}, {LETTER} FROM zmqcluster_mail"
SMALL_VALUE: Final = f"CASE WHEN length(value) <= {PAGE_BYTES // PAGE_ROWS} THEN value END"
LARGE_VALUE: Final = "SELECT value FROM zmqcluster_messages WHERE number = %s"
TABLES: Final = """
SELECT name FROM unnest(ARRAY[
    'zmqcluster_state', 'zmqcluster_store', 'zmqcluster_rows', 'zmqcluster_mail', 'zmqcluster_stage',
    'zmqcluster_queues', 'zmqcluster_messages', 'zmqcluster_tasks'
]) AS name WHERE to_regclass(name) IS NOT NULL
"""
# Those of a role are meant for its short transactions. Each has the oldest supported major that knows it.
TIMEOUTS = {
    "statement_timeout": 13,
    "lock_timeout": 13,
    "idle_in_transaction_session_timeout": 13,
    "transaction_timeout": 17,
}
RESTORE_LOCK_TIMEOUT = "30s"  # the commits of all nodes wait behind a restore that waits for its lock

Connection = psycopg.Connection[Any]

# Each append, turn and backfill waits for the table of tasks. A lock on the messages as well would deadlock, because
# an append and the turn of a member lock these two tables in opposite orders.
LOCK_QUEUES: Final = "LOCK TABLE zmqcluster_tasks, zmqcluster_queues IN EXCLUSIVE MODE"
PUT_MESSAGES: Final = """
INSERT INTO zmqcluster_messages (scope, topic, id, publisher, time_ms, expires_ms, status, headers, value)
SELECT * FROM unnest(
    %b::text[], %b::text[], %b::text[], %b::text[], %b::bigint[], %b::bigint[], %b::text[], %b::text[], %b::bytea[]
) RETURNING number
"""
PUT_TASKS: Final = """
INSERT INTO zmqcluster_tasks (number, queue, state, due_ms, failed_count, is_suspect, error)
SELECT * FROM unnest(%b::bigint[], %b::bigint[], %b::text[], %b::bigint[], %b::bigint[], %b::int[], %b::text[])
"""
PUT_QUEUE: Final = """
INSERT INTO zmqcluster_queues (id, scope, name, is_ordered, since_ms, backfilled, backfill_end, topics, version)
VALUES (%s, %s, %s, %s, %s, %s, %s, %s, %s)
"""


def read_rows(conninfo: str) -> Generator[BackupItem]:
    """Return all that the store has, as of one commit. Nodes are not blocked. Raises ConfigError, OSError."""
    url = PostgresUrl(conninfo)
    with _transaction(url, "READ COMMITTED") as connection:
        tables = [name for (name,) in connection.execute(TABLES)]
    if "zmqcluster_state" not in tables:
        raise ConfigError(f"{url} has no tables of zmqcluster: name the database that the program uses")
    with _transaction(url, "REPEATABLE READ", tables) as connection:
        formats = [found for (found,) in connection.execute("SELECT format FROM zmqcluster_store")]
        for found in formats:
            check_format(url, found)
        stage = _stage(connection)
        if stage is Stage.NO_ROWS and (max(formats, default=1) > 1 or "zmqcluster_mail" in tables):
            raise ConfigError(f"{url} lacks the table zmqcluster_rows, so a backup would be incomplete. {ADVICE}")
        connection.execute(CHECK_MAIL.encode())
        has_queues = _has_queues(connection, url)
        yield stage
        yield from _all(connection, ROWS)
        if stage is not Stage.NO_ROWS:
            yield from map(LifeRow._make, _all(connection, LIFE_ROWS))
            yield from (letter_of(Key(kind, name), rest) for kind, name, *rest in _all(connection, LETTERS))
        if has_queues:
            yield from _messages(connection)
            yield from map(BackupTask._make, _all(connection, TASKS))
            yield from map(BackupQueue._make, _all(connection, QUEUES))


def restore_rows(conninfo: str, rows: Iterable[BackupItem], *, may_replace: bool) -> None:
    """Replace all of that in one transaction, which blocks the commits of nodes. Raises ConfigError, OSError."""
    asyncio.run(_create_tables(PostgresStore(conninfo)))
    url = PostgresUrl(conninfo)
    with _transaction(url, "READ COMMITTED") as connection:
        connection.execute(f"SET LOCAL lock_timeout = '{RESTORE_LOCK_TIMEOUT}'".encode())
        connection.execute(LOCK.text.encode())  # the stage stays as it is
        connection.execute("LOCK TABLE zmqcluster_state IN EXCLUSIVE MODE")  # writers of rows and mail need it too
        if connection.execute("SHOW synchronous_commit").fetchone() == ("off",):
            connection.execute("SET LOCAL synchronous_commit = on")
        stage = _stage(connection)
        has_queues = _has_queues(connection, url)
        if has_queues:
            connection.execute(LOCK_QUEUES)
            if not may_replace:
                rows = require_queues(url, connection.execute(QUEUES.encode()).fetchall(), rows)
        restore = _empty(connection, url, stage, has_queues=has_queues, may_replace=may_replace)
        queues = QueueRestore(connection)
        for page in _pages(rows):
            if stage is Stage.NO_ROWS and (page[0] is Stage.UPGRADED or isinstance(page[0], LifeRow | Letter)):
                raise ConfigError(f"{url} lacks the tables for rows and mail. Nothing was changed. {ADVICE}")
            if not isinstance(page[0], QueueItem):
                _put(connection, page, restore, stage)
            elif has_queues:
                queues.put(page)
            else:
                raise not_migrated(url)


def _empty(connection: Connection, url: PostgresUrl, stage: Stage, *, has_queues: bool, may_replace: bool) -> Restore:
    """Delete what the store has, and return the plan for its new states. Raises as ``Restore.after``."""
    tables: list[str] = []
    letters_count = 0
    messages_count = 0
    if stage is not Stage.NO_ROWS:
        tables += ["zmqcluster_rows", "zmqcluster_mail"]
        ((letters_count,),) = connection.execute("SELECT count(*) FROM zmqcluster_mail")
    if has_queues:
        tables += QUEUE_TABLES
        ((messages_count,),) = connection.execute(MESSAGES_COUNT)
    (summary,) = connection.execute(SUMMARY)
    restore = Restore.after(
        url, summary, may_replace=may_replace, letters_count=letters_count, messages_count=messages_count
    )
    connection.execute(FORGET, (restore.writer, restore.revision, restore.forgotten_ms))
    for table in tables:
        connection.execute(f"DELETE FROM {table}".encode())
    return restore


def _has_queues(connection: Connection, url: PostgresUrl) -> bool:
    ((count,),) = connection.execute(migration_sql.APPLIED_COUNT.encode())
    return has_queue_tables(url, [name for (name,) in connection.execute(TABLES)], count)


def _stage(connection: Connection) -> Stage:
    """Without rights on the tables this raises, because a backup would be incomplete."""
    ((count,),) = connection.execute(migration_sql.APPLIED_COUNT.encode())
    Schema(count, len(MIGRATIONS)).check_known("the store")
    if connection.execute("SELECT to_regclass('zmqcluster_rows')").fetchone() == (None,):
        return Stage.NO_ROWS
    ((stage,),) = connection.execute(STAGE.text.encode())
    return Stage(stage)


def _all(connection: Connection, query: str) -> Iterator[Any]:
    with connection.cursor("backup", binary=True) as cursor:
        cursor.itersize = PAGE_ROWS
        yield from cursor.execute(query.encode())


def _messages(connection: Connection) -> Iterator[BackupMessage]:
    """Large values are read one at a time, because a page of them might not fit into memory."""
    for number, *columns, small_value in _all(connection, MESSAGES.format(value=SMALL_VALUE)):
        value = small_value
        if value is None:
            ((value,),) = connection.execute(LARGE_VALUE, (number,), binary=True)
        yield BackupMessage._make((number, *columns, value))


def _pages(items: Iterable[BackupItem]) -> Iterator[list[Any]]:
    """Return the items in short lists, each of one type."""
    for _, alike in groupby(items, type):
        page: list[BackupItem] = []
        size_bytes = 0
        for item in alike:
            page.append(item)
            if isinstance(item, BackupMessage):
                size_bytes += len(item.value)
            if len(page) == PAGE_ROWS or size_bytes >= PAGE_BYTES:
                yield page
                page = []
                size_bytes = 0
        if page:
            yield page


def _put(connection: Connection, page: list[Any], restore: Restore, present: Stage) -> None:
    """Write items of one type."""
    if isinstance(page[0], Stage):
        if (stage := restored_stage(present, page[0])) is not present:
            connection.execute(migration_sql.change_stage(present, stage).encode())
    elif isinstance(page[0], LifeRow):
        connection.execute(PUT_ROWS.encode(), _columns(page))
    elif isinstance(page[0], Letter):
        connection.execute(PUT_LETTERS.encode(), _columns(map(row_of_letter, page)))
    else:
        kinds, names, _, *others = _columns(page)
        connection.execute(PUT, (restore.revision, restore.writer, kinds, names, *others))


def _columns(rows: Iterable[Any]) -> list[list[Any]]:
    return [list(column) for column in zip(*rows, strict=True)]


async def _create_tables(store: PostgresStore) -> None:
    try:
        await store.identity()
    finally:
        await store.close()


def _beginning(isolation: str, server_version: int) -> str:
    """Return SQL that begins a transaction without time limits, in one round trip, and takes no snapshot."""
    lifted = [f"SET LOCAL {name} = 0" for name, major in TIMEOUTS.items() if server_version >= major * 10_000]
    return "; ".join([f"BEGIN ISOLATION LEVEL {isolation}", *lifted, "SET LOCAL row_security = off"])


@contextmanager
def _transaction(url: PostgresUrl, isolation: str, tables: Sequence[str] = ()) -> Iterator[Connection]:
    """``tables`` are locked before the snapshot is taken, to which a table that is rewritten later would seem empty."""
    parameters: dict[str, Any] = {**url.parameters, "connect_timeout": url.connect_s}
    try:
        with psycopg.connect(**parameters, prepare_threshold=None, autocommit=True) as connection:
            (located,) = connection.execute(own_schema.LOCATE.encode())
            search_path = own_schema.search_path_for(located)
            connection.execute(_beginning(isolation, connection.info.server_version).encode())
            if search_path is not None:
                connection.execute(f"SET LOCAL search_path = {search_path}".encode())
            if tables:
                connection.execute(f"LOCK TABLE {', '.join(tables)} IN ACCESS SHARE MODE".encode())
            connection.execute(row_security.ALLOW_OPEN_POLICIES.encode())
            yield connection
            connection.execute("COMMIT")
    except Rejected as error:
        raise ConfigError(f"{url}: {error}") from None
    except psycopg.OperationalError as error:
        raise OSError(f"{url}: {error}") from None
    except psycopg.errors.InsufficientPrivilege as error:
        if error.diag.source_function == row_security.SOURCE:
            raise ConfigError(f"{url}: {error.diag.message_primary}. {row_security.HIDDEN_ROWS}") from error
        raise ConfigError(f"{url}: {error}. The role needs the grants of docs/operation/postgresql.md") from error
    except psycopg.Error as error:
        raise ConfigError(f"{url}: {error}") from error


# --- the restore of stored queues: see stores/backup.py
#
# The messages draw new numbers from the table's sequence, in their old order. Keeping the numbers would need
# ``setval``, which the usual grants do not allow, and which a failed restore could not undo.


class QueueRestore:
    """Writes into the emptied tables, in the transaction of ``connection``. It keeps 16 bytes for each message."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self._connection = connection
        self._version = secrets.randbits(63)
        self._old_numbers = array("q", [0])
        self._new_numbers = array("q", [0])

    def put(self, page: Sequence[Any]) -> None:
        """Write items of one type."""
        if isinstance(page[0], BackupMessage):
            self._put_messages(page)
        elif isinstance(page[0], BackupTask):
            self._put_tasks(page)
        else:
            self._put_queues(page)

    def _put_messages(self, messages: Sequence[BackupMessage]) -> None:
        numbers, *columns = map(list, zip(*messages, strict=True))
        self._old_numbers.extend(numbers)
        self._new_numbers.extend(sorted(number for (number,) in self._connection.execute(PUT_MESSAGES, columns)))

    def _put_tasks(self, tasks: Sequence[BackupTask]) -> None:
        numbers, *columns = map(list, zip(*tasks, strict=True))
        self._connection.execute(PUT_TASKS, [[self._renumbered(number) for number in numbers], *columns])

    def _put_queues(self, queues: Sequence[BackupQueue]) -> None:
        for queue in queues:
            end = self._renumbered(queue.backfill_end)
            is_marked = queue.backfilled > queue.backfill_end  # see queues/retention.py
            backfilled = end + 1 if is_marked else self._renumbered(queue.backfilled)
            row = queue._replace(backfilled=backfilled, backfill_end=end)
            self._connection.execute(PUT_QUEUE, (*row, self._version))

    def _renumbered(self, old_number: int) -> int:
        """Return the new number of that message. If it was deleted, return that of the one before it, or 0."""
        return self._new_numbers[bisect_right(self._old_numbers, old_number) - 1]
