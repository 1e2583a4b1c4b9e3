"""Schema of a PostgreSQL store: what a connection finds, and the tables that it creates. See stores/migrations.py."""

import logging
from collections.abc import Awaitable, Callable

from zmqcluster.stores.migrations import BASE, FORMAT, POSTGRES_FIRST_ROW, postgres_has_rows
from zmqcluster.stores.postgres import migration_sql, own_schema
from zmqcluster.stores.postgres.connection import Connection, Statement
from zmqcluster.stores.postgres.failures import Rejected
from zmqcluster.stores.postgres.values import Row
from zmqcluster.stores.sql_store import DROPPED, NO_TABLES

log = logging.getLogger("zmqcluster.durable")


# --- the detection of mail that a restore has left behind
#
# A dump from before release 0.2 has no table of mail, so ``pg_restore --clean`` takes the states back, and keeps the
# letters that later states have sent. Such a dump brings back format 1, and keeps ``zmqcluster_stage`` too, which every
# later dump replaces. A store of format 2 therefore gets a mark in that table. At format 1 the mark is left over, and
# so is the mail.


LEFTOVER_MAIL = (
    "its states were restored from a dump from before release 0.2, and zmqcluster_mail has messages that were sent "
    "later. They would be handled without the changes that sent them, so nothing is read or saved. If nodes of 0.2 "
    "have served since that restore, keep their data, and only DELETE FROM zmqcluster_stage. Otherwise complete the "
    "restore with: TRUNCATE zmqcluster_rows, zmqcluster_mail, zmqcluster_stage"
)
IS_UPGRADED = f"(SELECT max(format) >= {FORMAT} FROM zmqcluster_store)"
IS_MARKED = "EXISTS (SELECT FROM zmqcluster_stage WHERE stage = 'upgraded')"


def _may(privilege: str, table: str) -> str:
    return f"has_table_privilege(to_regclass('zmqcluster_{table}'), '{privilege}')"


# The inner condition has one snapshot, in case the store is being upgraded.
_CHECK = f"""IF {_may("SELECT", "stage")} AND {_may("SELECT", "mail")} AND NOT {IS_UPGRADED} THEN
    IF NOT {IS_UPGRADED} AND {IS_MARKED} AND EXISTS (SELECT FROM zmqcluster_mail) THEN RAISE '{LEFTOVER_MAIL}'; END IF;
END IF"""
_MARK = f"""IF {_may("SELECT", "stage")} AND {_may("INSERT", "stage")} AND {_may("DELETE", "stage")}
    AND current_setting('transaction_read_only') = 'off'
    AND (SELECT coalesce(max(format), 0) FROM zmqcluster_store) <= {FORMAT}
THEN
    IF {IS_UPGRADED} AND NOT {IS_MARKED} THEN
        INSERT INTO zmqcluster_stage VALUES ('upgraded') ON CONFLICT DO NOTHING;
    ELSIF {IS_MARKED} AND NOT {IS_UPGRADED} THEN
        DELETE FROM zmqcluster_stage WHERE stage = 'upgraded';
    END IF;
END IF"""
CHECK_MAIL = f"DO $$ BEGIN {_CHECK}; END $$"
CHECK_MAIL_AND_MARK = f"DO $$ BEGIN {_CHECK}; {_MARK}; END $$"  # without mail, a mark that is left over is removed
BEFORE_READ = Statement(
    CHECK_MAIL, is_needed=Statement("SELECT true FROM zmqcluster_store WHERE format < $1", [FORMAT])
)


# --- the tables


LOCK = Statement(f"SELECT {migration_sql.LOCK}")
STAGE = Statement(migration_sql.STAGE)
HAS_ROWS = Statement(postgres_has_rows())
NEW_IDENTITY = (LOCK, Statement(POSTGRES_FIRST_ROW))
IDENTITY = Statement("SELECT id FROM zmqcluster_store ORDER BY ctid LIMIT 1")  # an older store may have several rows
# A view of the name zmqcluster_store is the guard of own_schema.py.
TABLES = Statement("""
SELECT to_regclass('zmqcluster_state') IS NOT NULL,
    EXISTS (SELECT FROM pg_class WHERE oid = to_regclass('zmqcluster_store') AND relkind <> 'v'),
    num_nulls(to_regclass('zmqcluster_rows'), to_regclass('zmqcluster_mail'), to_regclass('zmqcluster_stage')) = 0
""")
MAY_CREATE = Statement("""
SELECT has_schema_privilege(relnamespace, 'CREATE') AND current_setting('transaction_read_only') = 'off'
FROM pg_class WHERE oid = 'zmqcluster_state'::regclass
""")
PRESENT_FORMAT = Statement("SELECT coalesce(max(format), 0) FROM zmqcluster_store")
FORMAT_AND_COUNT = Statement(f"SELECT ({PRESENT_FORMAT.text}), ({migration_sql.APPLIED_COUNT})")
# A tool that drops the tables it does not know leaves our function. One snapshot shows both or neither of a new store.
DROPPED_TABLES = Statement("""
SELECT name, pronamespace::regnamespace::text
FROM unnest(ARRAY['zmqcluster_state', 'zmqcluster_rows', 'zmqcluster_mail']) name, pg_proc p
WHERE proname = 'zmqcluster_index_rows' AND pg_function_is_visible(p.oid)
    AND NOT EXISTS (SELECT FROM pg_class WHERE relname = name AND pg_table_is_visible(oid))
ORDER BY name DESC
""")
ACCEPT_LOSS = "DROP FUNCTION {schema}.zmqcluster_index_rows CASCADE"
ADVICE = (
    "'python -m zmqcluster upgrade --sql' prints the SQL for a role that may; see docs/operation/postgresql.md, and "
    "check search_path"
)


async def locate_store(connection: Connection) -> None:
    """Direct a new connection to the schema that has the store, or will get it. Raises OSError and Rejected."""
    [located] = await connection.fetch(Statement(own_schema.LOCATE))
    search_path = own_schema.search_path_for(located)
    if search_path is not None:
        connection.use_search_path(search_path)


async def applied_count(fetch: Callable[[Statement], Awaitable[list[Row]]], *, has_tables: bool = False) -> int | None:
    """Return how many migrations the store has; None if it has no table of states. Raises OSError and Rejected.

    Args:
        has_tables: all tables are known to exist, which saves a round trip.
    """
    has_states, has_store, has_rows = (True, True, True) if has_tables else (await fetch(TABLES))[0]
    if not has_states or not has_rows:
        dropped = await fetch(DROPPED_TABLES)
        if dropped:
            table, schema = dropped[0]
            raise Rejected(DROPPED.format(table=table, command=ACCEPT_LOSS.format(schema=schema)), "")
    if not has_store:
        return 0 if has_states else None
    [(found, count)] = await fetch(FORMAT_AND_COUNT)
    _check_format(found)
    if not has_states:
        return None
    return int(count) if has_rows else 1


def _check_format(found: int) -> None:
    if found > FORMAT:
        raise Rejected(f"it was written by a later release of zmqcluster: its format is {found}", "")


async def prepare_tables(connection: Connection, *, only_reads: bool) -> bool:
    """Create a new store, or the tables that an older one lacks, and check the format. Raises OSError and Rejected.

    Return whether this role may use the tables of rows and mail.
    """
    await locate_store(connection)
    [tables] = await connection.fetch(TABLES)
    if not all(tables):
        await _create_tables(connection, only_reads=only_reads)
    check = Statement(CHECK_MAIL if only_reads else CHECK_MAIL_AND_MARK)
    [(found,)], [(has_rows,)], _ = await connection.transact(PRESENT_FORMAT, HAS_ROWS, check)
    _check_format(found)
    if found == FORMAT and not has_rows:  # the replies of ``once`` are in them
        advice = "Grant it the rights of docs/operation/postgresql.md"
        raise Rejected(f"its tables for rows and mail are missing, or this role has no rights on them. {advice}", "")
    return bool(has_rows)


async def _create_tables(connection: Connection, *, only_reads: bool) -> None:
    count = await applied_count(connection.fetch)
    if not count and only_reads:
        raise Rejected(f"it {NO_TABLES}", "")
    if not count:
        creation = migration_sql.create_store() if count is None else migration_sql.create_base(count)
        try:
            await connection.transact(Statement(creation))
        except Rejected as error:
            raise Rejected(f"its tables are missing and cannot be created: {error}. {ADVICE}", error.sqlstate) from None
    elif count < BASE and not only_reads and await connection.transact(MAY_CREATE) == [[(True,)]]:
        try:
            await connection.transact(Statement(migration_sql.create_base(count)))
        except Rejected as error:  # such as when another role has just created them
            log.warning("the tables for rows and mail were not created: %s", error)
