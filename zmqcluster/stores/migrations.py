"""Schema migrations of the SQLite and PostgreSQL stores: one list, in which a migration's number is its position.

    a new store       gets all of them in one transaction
    an older store    gets the first BASE when it is opened for writing, and the others from a node or from ``upgrade``

The column ``zmqcluster_store.migrations`` counts those that are applied, so an older dump brings its own count back.

Rules for a new one, which goes to the end of the list:

- Nodes of the last release run beside it, and return after a rollback. It only adds, and ``format`` stays 2.
- Nodes of this release run without it: while it is applied, and for good if their role may not apply it.
- Its statements can run twice. They are one transaction, which holds its locks, so on PostgreSQL they take no time that
  grows with a table. An index is built before them, without blocking commits: see ``Migration.postgres_index``.
"""

import re
import shutil
import sqlite3
from collections.abc import Callable, Sequence
from typing import NamedTuple

from zmqcluster.stores.sql_store import NotMigrated

# --- the rebuild of the table of states in a SQLite file of release 0.1.0
#
# That table is WITHOUT ROWID, so a search reads each state that it passes, however large. With row ids, the keys have
# an index of their own. Running nodes use the new table as they did the old one.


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


# --- the migrations


FORMAT = 2  # release 0.2 refuses a higher one, and 0.1.0 any but 1
BASE = 2  # migrations that add only tables, and so affect no running node of any release
COUNTED = 3  # the migration that adds the count. The format changes in the next
WITH_QUEUES = 7  # the migration that adds stored queues

# The view ``zmqcluster_index (kind, index_name, key, columns)``, for reports: see index_store.py. It leaves out
# built-in indexes, and those that the catalog lists as not complete.
SQLITE_VIEW = """CREATE VIEW IF NOT EXISTS zmqcluster_index AS
SELECT kind, collection AS index_name, name AS key, CAST(value AS TEXT) AS columns FROM zmqcluster_rows
WHERE life = 0 AND substr(collection, 1, 3) <> 'zc.' AND (kind, collection) NOT IN (
    SELECT c.kind, listed.key FROM zmqcluster_rows c, json_each(CAST(c.value AS TEXT), '$.indexes') AS listed
    WHERE c.life = 0 AND c.collection = 'zc.catalog' AND json_extract(listed.value, '$.status') IS NOT 'complete'
)"""

# jsonb has no NUL, and one in a user's text would fail every report. Escaped backslashes are put out of the way first.
_JSON = r"replace(replace(convert_from(r.value, 'UTF8'), E'\\\\', E'\\u005c'), E'\\u0000', E'\\ufffd')::jsonb"
_IS_ENTRY = "r.life = 0 AND left(r.collection, 3) <> 'zc.'"
_IS_CATALOG = "r.life = 0 AND r.collection = 'zc.catalog'"
# The view reads a function, which the planner inlines. Unlike a view of the table, that has the rights and the policies
# of the reader also before PostgreSQL 15, cannot be written to, and does not keep pg_restore from dropping the table.
# A reader's condition may be evaluated before ours, so each cast has its own CASE.
POSTGRES_VIEW = (
    f"""EXECUTE format($create$
CREATE OR REPLACE FUNCTION zmqcluster_index_rows() RETURNS TABLE (kind text, index_name text, key text, columns jsonb)
LANGUAGE sql STABLE PARALLEL SAFE AS %L $create$, format($body$
    SELECT r.kind, r.collection, coalesce(r.long_name, r.name), CASE WHEN {_IS_ENTRY}
        THEN {_JSON} END
    FROM %1$I.zmqcluster_rows r WHERE {_IS_ENTRY} AND (r.kind, r.collection) NOT IN (
        SELECT r.kind, listed.key FROM %1$I.zmqcluster_rows r, jsonb_each(CASE WHEN {_IS_CATALOG}
            THEN {_JSON}
        END -> 'indexes') AS listed
        WHERE {_IS_CATALOG} AND listed.value ->> 'status' IS DISTINCT FROM 'complete'
    )
$body$, current_schema()))""",
    """CREATE OR REPLACE VIEW zmqcluster_index AS
SELECT kind COLLATE "C", index_name COLLATE "C", key, columns FROM zmqcluster_index_rows()""",
    "GRANT EXECUTE ON FUNCTION zmqcluster_index_rows() TO PUBLIC",
    "GRANT SELECT ON zmqcluster_index TO PUBLIC",
)


class SqlIndex(NamedTuple):
    """``CREATE INDEX {name} ON {table} {definition}``. It replaces an index of that name."""

    name: str
    table: str
    definition: str

    @property
    def draft(self) -> str:
        """Its name while it is built."""
        return f"{self.name}_new"


class Migration(NamedTuple):
    """One step of the schema, in both dialects. ``postgres`` are statements of PL/pgSQL."""

    name: str
    sqlite: Sequence[str | Callable[[sqlite3.Connection], None]] = ()
    postgres: Sequence[str] = ()
    postgres_index: SqlIndex | None = None  # built with CONCURRENTLY, before the statements


# --- what the stores also run outside of a migration

SQLITE_FORMAT_2 = f"UPDATE zmqcluster_store SET format = {FORMAT} WHERE format < {FORMAT}"
# An update moves the rows, of which there may be several before migration 3, so each gets the id that counts.
POSTGRES_FORMAT_2 = f"""IF (SELECT max(format) FROM zmqcluster_store) < {FORMAT} THEN
    UPDATE zmqcluster_store SET format = {FORMAT}, id = (SELECT id FROM zmqcluster_store ORDER BY ctid LIMIT 1);
END IF"""


def postgres_has_rows(role: str = "current_user") -> str:
    """Return a query: whether the role may use the tables of rows and mail. To read states, it need only read them."""
    return f"""SELECT bool_and(coalesce(has_table_privilege({role}, to_regclass(name), privilege), false))
        FROM unnest(ARRAY['zmqcluster_rows', 'zmqcluster_mail', 'zmqcluster_stage']) AS name,
            unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS privilege
        WHERE privilege = 'SELECT' OR has_table_privilege({role}, 'zmqcluster_state', 'INSERT')"""


POSTGRES_FIRST_ROW = f"""INSERT INTO zmqcluster_store (id, format)
SELECT gen_random_uuid()::text, CASE WHEN NOT EXISTS (SELECT FROM zmqcluster_state) AND (
        {postgres_has_rows()}
    ) THEN {FORMAT} ELSE 1 END
WHERE NOT EXISTS (SELECT FROM zmqcluster_store)"""

# --- parts of migrations

# Replies of ``once`` are rows, so a role that saves states needs these tables too.
_GRANT_ROWS = f"""DECLARE writer regrole; BEGIN
    FOR writer IN SELECT DISTINCT grantee FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
    WHERE oid = 'zmqcluster_state'::regclass AND privilege_type = 'INSERT' AND CASE WHEN grantee <> 0 THEN NOT (
        {postgres_has_rows("grantee")}
    ) END LOOP
        EXECUTE 'GRANT SELECT, INSERT, UPDATE, DELETE ON zmqcluster_rows, zmqcluster_mail, zmqcluster_stage TO '
            || writer::text;
    END LOOP;
END"""

# Whoever may save states may use stored queues, and whoever may read states, as for a backup, may read them.
_GRANT_QUEUES = """DECLARE given record; BEGIN
    FOR given IN SELECT grantee, privilege_type FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
    WHERE oid = 'zmqcluster_state'::regclass AND privilege_type IN ('SELECT', 'INSERT') AND grantee <> 0 LOOP
        EXECUTE format(
            'GRANT %s ON zmqcluster_queues, zmqcluster_messages, zmqcluster_tasks TO %s',
            CASE given.privilege_type WHEN 'SELECT' THEN 'SELECT' ELSE 'SELECT, INSERT, UPDATE, DELETE' END,
            given.grantee::regrole
        );
    END LOOP;
END"""

# A role may have those rights although row level security hides the states from it, as on Supabase. So the new tables
# get the same policies. A condition cannot be copied to other columns, so each is false unless it is simply true.
_PROTECT_QUEUES = """DECLARE target text; given record; BEGIN
    FOR target IN SELECT unnest(ARRAY['zmqcluster_queues', 'zmqcluster_messages', 'zmqcluster_tasks'])
    FROM pg_class WHERE oid = 'zmqcluster_state'::regclass AND relrowsecurity LOOP
        EXECUTE format('ALTER TABLE %I ENABLE ROW LEVEL SECURITY', target);
        FOR given IN SELECT * FROM pg_policies WHERE schemaname = current_schema() AND tablename = 'zmqcluster_state'
            AND policyname NOT IN (SELECT polname FROM pg_policy WHERE polrelid = target::regclass)
        LOOP
            EXECUTE format(
                'CREATE POLICY %I ON %I AS %s FOR %s TO %s %s %s',
                given.policyname, target, given.permissive, given.cmd,
                (SELECT string_agg(quote_ident(name), ', ') FROM unnest(given.roles) AS name),
                'USING (' || (given.qual = 'true') || ')', 'WITH CHECK (' || (given.with_check = 'true') || ')'
            );
        END LOOP;
    END LOOP;
END"""


def _queue_tables(text: str, blob: str, serial: str, of_messages: str, task_key: str, of_tasks: str) -> tuple[str, ...]:
    """Return the statements, given a dialect's types and options. stores/queues explains the columns."""
    return (
        f"""CREATE TABLE IF NOT EXISTS zmqcluster_queues (
    id bigint PRIMARY KEY,
    scope {text} NOT NULL,
    name {text} NOT NULL,
    is_ordered integer NOT NULL,
    version bigint NOT NULL,
    since_ms bigint NOT NULL,
    backfilled bigint NOT NULL,
    backfill_end bigint NOT NULL,
    topics text NOT NULL,
    UNIQUE (scope, name)
)""",
        f"""CREATE TABLE IF NOT EXISTS zmqcluster_messages (
    number {serial} PRIMARY KEY,
    scope {text} NOT NULL,
    topic {text} NOT NULL,
    id {text} NOT NULL,
    publisher text NOT NULL,
    time_ms bigint NOT NULL,
    expires_ms bigint NOT NULL,
    status {text} NOT NULL,
    headers text NOT NULL,
    value {blob} NOT NULL,
    UNIQUE (id, topic, scope)
){of_messages}""",
        "CREATE INDEX IF NOT EXISTS zmqcluster_expiry ON zmqcluster_messages (status, expires_ms)",
        f"""CREATE TABLE IF NOT EXISTS zmqcluster_tasks (
    number bigint NOT NULL,
    queue bigint NOT NULL,
    state {text} NOT NULL DEFAULT 'waiting',
    due_ms bigint NOT NULL DEFAULT 0,
    failed_count bigint NOT NULL DEFAULT 0,
    is_suspect integer NOT NULL DEFAULT 0,
    token bigint NOT NULL DEFAULT 0,
    beat bigint NOT NULL DEFAULT 0,
    holder text NOT NULL DEFAULT '',
    error text NOT NULL DEFAULT '',
    PRIMARY KEY ({task_key})
){of_tasks}""",
    )


def _add_count(database: sqlite3.Connection) -> None:
    if "migrations" not in (column[1] for column in database.execute("PRAGMA table_info(zmqcluster_store)")):
        database.execute("ALTER TABLE zmqcluster_store ADD COLUMN migrations INTEGER")


MIGRATIONS = (
    Migration(
        "states",
        sqlite=(
            """CREATE TABLE IF NOT EXISTS zmqcluster_state (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    revision INTEGER NOT NULL,
    writer TEXT NOT NULL,
    version INTEGER NOT NULL,
    state BLOB,
    wake_ms INTEGER,
    PRIMARY KEY (kind, name)
)""",
            """CREATE INDEX IF NOT EXISTS zmqcluster_alarms ON zmqcluster_state (kind, wake_ms, name)
WHERE wake_ms IS NOT NULL""",
            "CREATE TABLE IF NOT EXISTS zmqcluster_store (id TEXT NOT NULL, format INTEGER NOT NULL)",
        ),
        postgres=(
            """CREATE TABLE IF NOT EXISTS zmqcluster_state (
    kind text NOT NULL,
    name text NOT NULL,
    revision bigint NOT NULL,
    writer text NOT NULL,
    version integer NOT NULL,
    state bytea,
    wake_ms bigint,
    PRIMARY KEY (kind, name)
)""",
            """CREATE INDEX IF NOT EXISTS zmqcluster_alarms ON zmqcluster_state (kind, wake_ms)
WHERE wake_ms IS NOT NULL""",
            "CREATE TABLE IF NOT EXISTS zmqcluster_store (id text NOT NULL, format integer NOT NULL)",
        ),
    ),
    Migration(
        "rows and mail",
        sqlite=(
            """CREATE TABLE IF NOT EXISTS zmqcluster_rows (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    life INTEGER NOT NULL,
    collection TEXT NOT NULL,
    key BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (kind, name, life, collection, key)
)""",
            """CREATE TABLE IF NOT EXISTS zmqcluster_mail (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    id BLOB NOT NULL,
    sender_kind TEXT NOT NULL,
    sender_name TEXT NOT NULL,
    due_ms INTEGER,
    body BLOB NOT NULL
)""",
            "CREATE UNIQUE INDEX IF NOT EXISTS zmqcluster_mail_ids ON zmqcluster_mail (kind, name, id)",
            "CREATE INDEX IF NOT EXISTS zmqcluster_mail_due ON zmqcluster_mail (kind, due_ms, name, id)",
            """CREATE INDEX IF NOT EXISTS zmqcluster_mail_delayed ON zmqcluster_mail (kind, name, due_ms)
WHERE due_ms <> 0""",
            """CREATE TABLE IF NOT EXISTS zmqcluster_numbers (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    writer TEXT NOT NULL,
    number INTEGER NOT NULL,
    PRIMARY KEY (kind, name)
) WITHOUT ROWID""",
            "CREATE TABLE IF NOT EXISTS zmqcluster_stage (is_new INTEGER NOT NULL)",
            f"""INSERT INTO zmqcluster_store (id, format)
SELECT lower(hex(randomblob(16))), CASE WHEN EXISTS (SELECT * FROM zmqcluster_state) THEN 1 ELSE {FORMAT} END
WHERE NOT EXISTS (SELECT * FROM zmqcluster_store)""",
        ),
        postgres=(
            """CREATE TABLE IF NOT EXISTS zmqcluster_rows (
    kind text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    long_name text COLLATE "C",
    life bigint NOT NULL,
    collection text COLLATE "C" NOT NULL,
    key bytea NOT NULL,
    value bytea NOT NULL,
    PRIMARY KEY (kind, name, life, collection, key)
) WITH (autovacuum_vacuum_scale_factor = 0.02)""",
            # A queue: it is vacuumed after a number of deletions, however many letters wait, without an exclusive lock.
            """CREATE TABLE IF NOT EXISTS zmqcluster_mail (
    kind text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    long_name text COLLATE "C",
    id bytea NOT NULL,
    sender_kind text NOT NULL,
    sender_name text NOT NULL,
    due_ms bigint,
    body bytea NOT NULL,
    PRIMARY KEY (kind, name, id)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_limit = 2000,
    vacuum_index_cleanup = on, vacuum_truncate = off
)""",
            """CREATE INDEX IF NOT EXISTS zmqcluster_due ON zmqcluster_mail (kind, name, due_ms)
WHERE due_ms IS NOT NULL""",
            "CREATE TABLE IF NOT EXISTS zmqcluster_stage (stage text PRIMARY KEY)",
            _GRANT_ROWS,
            POSTGRES_FIRST_ROW,
        ),
    ),
    Migration(
        "a key and a count for zmqcluster_store",
        sqlite=(_add_count,),
        postgres=(
            """ALTER TABLE zmqcluster_store
ADD IF NOT EXISTS migrations integer, ADD IF NOT EXISTS claimed_at timestamptz""",
            POSTGRES_FIRST_ROW,
            # A published table without a key allows no DELETE. Nodes of 0.1.0 that start together each insert a row.
            """IF NOT EXISTS (SELECT FROM pg_index WHERE indrelid = 'zmqcluster_store'::regclass AND indisprimary) THEN
    ALTER TABLE zmqcluster_store REPLICA IDENTITY FULL;
    DELETE FROM zmqcluster_store WHERE ctid <> (SELECT ctid FROM zmqcluster_store ORDER BY ctid LIMIT 1);
    ALTER TABLE zmqcluster_store ADD PRIMARY KEY (id), REPLICA IDENTITY DEFAULT;
END IF""",
        ),
    ),
    Migration("format 2", sqlite=(SQLITE_FORMAT_2,), postgres=(_GRANT_ROWS, POSTGRES_FORMAT_2)),
    Migration(
        "names in the index of alarms",
        sqlite=(give_row_ids,),
        # It keeps its name, so that the CREATE INDEX IF NOT EXISTS of earlier releases does nothing.
        postgres_index=SqlIndex(
            "zmqcluster_alarms", "zmqcluster_state", "(kind, wake_ms, name) WHERE wake_ms IS NOT NULL"
        ),
    ),
    Migration(
        "index entries and their view",
        sqlite=(
            """CREATE INDEX IF NOT EXISTS zmqcluster_entries ON zmqcluster_rows (collection, kind, key, name)
WHERE life = 0""",
            SQLITE_VIEW,
        ),
        postgres=POSTGRES_VIEW,
        postgres_index=SqlIndex(
            "zmqcluster_entries", "zmqcluster_rows", "(collection, kind, key, name) WHERE life = 0"
        ),
    ),
    Migration(
        "stored queues",
        sqlite=(
            *_queue_tables("text", "blob", "integer", "", "number, queue", " WITHOUT ROWID"),
            "CREATE INDEX IF NOT EXISTS zmqcluster_next ON zmqcluster_tasks (queue, state, due_ms, number)",
            "CREATE INDEX IF NOT EXISTS zmqcluster_backfills ON zmqcluster_queues (backfill_end)",
        ),
        postgres=(
            *_queue_tables(
                'text COLLATE "C"',
                "bytea",
                "bigint GENERATED BY DEFAULT AS IDENTITY",
                " WITH (autovacuum_vacuum_scale_factor = 0.02, vacuum_truncate = off)",
                "queue, state, due_ms, number",
                """ WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_limit = 2000,
    vacuum_index_cleanup = on, vacuum_truncate = off
)""",
            ),
            # Of expressions, so that each statement fits only one index: see stores/queues/database.py.
            "CREATE UNIQUE INDEX IF NOT EXISTS zmqcluster_task_numbers ON zmqcluster_tasks ((+number), (+queue))",
            _GRANT_QUEUES,
            _PROTECT_QUEUES,
        ),
    ),
)
