"""The SQL that applies the migrations of stores/migrations.py to PostgreSQL, for a node and for an administrator.

    drop an index that a killed build has left ──> CREATE INDEX CONCURRENTLY ──> one DO block: the statements, the count

A block checks the count under a lock, so it may run at any time, and again. While it waits for a lock on a table, the
commits of nodes wait behind it. It therefore gives up after LOCK_MS_MAX, and is retried.
"""

from collections.abc import Iterator
from textwrap import indent

from zmqcluster.stores.migrations import BASE, COUNTED, FORMAT, MIGRATIONS, POSTGRES_FORMAT_2, SqlIndex
from zmqcluster.stores.postgres.own_schema import CREATE_GUARD, CREATE_SCHEMA
from zmqcluster.stores.row_store import Stage

LOCK_MS_MAX = 200
VACUUM_MS_MAX = 1_500  # PostgreSQL cancels an autovacuum that has been in the way for deadlock_timeout, which is 1 s
LOCK = "pg_advisory_xact_lock(hashtext('zmqcluster_store'))"  # for nodes that start at the same time
# Of a store that has the tables of BASE. A store of format 1 lacks the migration to format 2, whatever it has counted.
APPLIED_COUNT = f"""SELECT least(
    greatest(max((to_jsonb(store) ->> 'migrations')::int), {BASE}), CASE WHEN max(format) < {FORMAT} THEN {COUNTED} END
) FROM zmqcluster_store store"""
STAGE = f"""SELECT CASE WHEN (SELECT max(format) FROM zmqcluster_store) >= {FORMAT} THEN 'upgraded'
    WHEN EXISTS (SELECT FROM zmqcluster_stage) THEN 'new' ELSE 'shared' END"""
# From PostgreSQL 16 on, membership does not imply SET ROLE.
MAY_SET_ROLE = """pg_has_role(
        relowner, CASE WHEN current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END
    ) AND has_schema_privilege(relowner, relnamespace, 'CREATE')"""
# What is created gets the schema and, if possible, the owner of the states, whichever role migrates the store.
BESIDE_STATES = f"""PERFORM set_config('search_path', relnamespace::regnamespace::text, true),
    CASE WHEN {MAY_SET_ROLE} THEN set_config('role', pg_get_userbyid(relowner), true) END
FROM pg_class WHERE oid = 'zmqcluster_state'::regclass"""
HEAD = """\
-- Migrations {first} to {last} of a store of zmqcluster. Run this with psql, outside of a transaction, as the owner
-- of the tables or as a role that may create them. Nodes can keep running.
-- After an error, such as a lock timeout, run it again."""
GRANTS = """\
GRANT SELECT, INSERT, UPDATE, DELETE ON zmqcluster_state, zmqcluster_rows, zmqcluster_mail, zmqcluster_stage TO {0};
GRANT SELECT, INSERT, UPDATE, DELETE ON zmqcluster_queues, zmqcluster_messages, zmqcluster_tasks TO {0};
GRANT SELECT, INSERT ON zmqcluster_store TO {0};"""


def create_store() -> str:
    """Return the statement that creates a store with all migrations, unless the table of states exists."""
    exists = "EXISTS (SELECT FROM pg_class WHERE relname = 'zmqcluster_state' AND pg_table_is_visible(oid))"
    steps = [f"PERFORM {LOCK}", f"IF {exists} THEN RETURN; END IF", CREATE_SCHEMA]
    for migration in MIGRATIONS:
        if index := migration.postgres_index:
            steps += [f"CREATE INDEX {index.draft} ON {index.table} {index.definition}", *_publish(index)]
        steps += migration.postgres
    return _block(*steps, _count(len(MIGRATIONS)), CREATE_GUARD)


def create_base(applied_count: int) -> str:
    """Return the statement that adds the tables of BASE to a store with states. It locks no table that exists."""
    steps = [step for migration in MIGRATIONS[applied_count:BASE] for step in migration.postgres]
    return _block(f"PERFORM {LOCK}", BESIDE_STATES, *steps)


def migrate_to(number: int) -> str:
    """Return the statement of a migration after BASE. Its index has been built."""
    migration = MIGRATIONS[number - 1]
    index = migration.postgres_index
    leftover = f"DROP INDEX IF EXISTS {index.draft}; " if index else ""  # of a script that has run a second time
    steps = [
        f"IF ({APPLIED_COUNT}) >= {number} THEN {leftover}RETURN; END IF",
        f"IF ({APPLIED_COUNT}) < {number - 1} THEN RAISE 'migration {number - 1} is missing'; END IF",
    ]
    if number > COUNTED:
        steps += _exclude_vacuum(index.table if index else "zmqcluster_state")
    if index:
        steps.append(f"IF ({is_valid(index)}) IS NOT TRUE THEN\n    RAISE '{index.draft} is not built';\nEND IF")
        steps += _publish(index)
    return _block(f"PERFORM {LOCK}", _wait(LOCK_MS_MAX), BESIDE_STATES, *steps, *migration.postgres, _count(number))


def is_valid(index: SqlIndex) -> str:
    """Return a query, which has no row if the index is missing."""
    return f"SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass('{index.draft}')"


def drop_invalid(index: SqlIndex) -> str:
    """Return the statement that drops what a failed build has left. It does not get its lock during a build."""
    drop = f"IF NOT ({is_valid(index)}) THEN\n    DROP INDEX {index.draft};\nEND IF"
    return _block(*_exclude_vacuum(index.table), drop)


def build_index(index: SqlIndex, schema: str | None = None) -> str:
    """Return a statement that cannot run in a transaction, so the ``search_path`` of the session applies to it."""
    table = index.table if schema is None else f"{schema}.{index.table}"
    return f"CREATE INDEX CONCURRENTLY IF NOT EXISTS {index.draft} ON {table} {index.definition}"


def change_stage(old: Stage, new: Stage) -> str:
    """Return the statement of ``RowStore.change_stage``. It needs no right but to update the tables."""
    steps = [f"PERFORM {LOCK}", f"IF ({STAGE}) <> '{old.value}' THEN RETURN; END IF", "DELETE FROM zmqcluster_stage"]
    if new is Stage.UPGRADED:
        steps.append(POSTGRES_FORMAT_2)
    return _block(*steps)


def script(applied_count: int | None, search_path: str | None, role: str) -> str:
    """Return all SQL that a store lacks, for psql.

    Args:
        applied_count: None if it has no table of states; then ``role`` gets the rights on the new ones.
        search_path: leads to the tables, if their place is known. Its entries and ``role`` are quoted.
    """
    if applied_count is not None and applied_count >= len(MIGRATIONS):
        return "-- The store has all migrations of this release of zmqcluster."
    parts = [HEAD.format(first=(applied_count or 0) + 1, last=len(MIGRATIONS))]
    parts += [f"SET search_path = {search_path};"] if search_path else []
    parts += [f"{create_store()};", GRANTS.format(role)] if applied_count is None else _steps_after(applied_count)
    return "\n\n".join(parts)


def _steps_after(applied_count: int) -> Iterator[str]:
    if applied_count < BASE:
        yield f"-- {BASE}: {MIGRATIONS[BASE - 1].name}\n{create_base(applied_count)};"
    for number in range(max(applied_count, BASE) + 1, len(MIGRATIONS) + 1):
        yield f"-- {number}: {MIGRATIONS[number - 1].name}"
        if index := MIGRATIONS[number - 1].postgres_index:
            yield f"{drop_invalid(index)};"
            yield f"SET statement_timeout = 0;\nSET lock_timeout = 0;\n{build_index(index)};"
        yield f"{migrate_to(number)};"


def _publish(index: SqlIndex) -> list[str]:
    return [f"DROP INDEX IF EXISTS {index.name}", f"ALTER INDEX {index.draft} RENAME TO {index.name}"]


def _exclude_vacuum(table: str) -> list[str]:
    """Return steps that wait for a lock which blocks no commit, so that no later step waits for a vacuum."""
    return [_wait(VACUUM_MS_MAX), f"LOCK TABLE {table} IN SHARE UPDATE EXCLUSIVE MODE", _wait(LOCK_MS_MAX)]


def _wait(timeout_ms: int) -> str:
    return f"SET LOCAL lock_timeout = {timeout_ms}"


def _count(number: int) -> str:
    return f"UPDATE zmqcluster_store SET migrations = {number}, claimed_at = NULL"


def _block(*steps: str) -> str:
    body = indent("".join(f"{step};\n" for step in steps), "    ")
    return f"DO $migration$ BEGIN\n{body}END $migration$"
