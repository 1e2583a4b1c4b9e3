"""Tables of the PostgreSQL store. docs/guides/postgresql.md has the same DDL, for roles that may not create them.

``zmqcluster_stage`` has a row while the store is at Stage.NEW. The other stages follow from the format.
"""

from __future__ import annotations

import logging

from zmqcluster.stores.postgres.connection import Connection, Rejected, Statement

__all__ = ["ADVICE", "CHANGE_STAGE", "FENCE", "HAS_ROWS", "IDENTITY", "LOCK", "NEW_IDENTITY", "STAGE", "prepare_tables"]

log = logging.getLogger("zmqcluster.durable")

FIRST_FORMAT, FORMAT = 1, 2
LOCK = Statement("SELECT pg_advisory_xact_lock(hashtext('zmqcluster_store'))")  # for nodes that start at the same time
TABLES = (
    Statement("""
CREATE TABLE IF NOT EXISTS zmqcluster_state (
    kind text NOT NULL,
    name text NOT NULL,
    revision bigint NOT NULL,
    writer text NOT NULL,
    version integer NOT NULL,
    state bytea,
    wake_ms bigint,
    PRIMARY KEY (kind, name)
)
"""),
    Statement(
        "CREATE INDEX IF NOT EXISTS zmqcluster_alarms ON zmqcluster_state (kind, wake_ms) WHERE wake_ms IS NOT NULL"
    ),
    Statement("CREATE TABLE IF NOT EXISTS zmqcluster_store (id text NOT NULL, format integer NOT NULL)"),
)
ROW_TABLES = (
    Statement("""
CREATE TABLE IF NOT EXISTS zmqcluster_rows (
    kind text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    long_name text COLLATE "C",
    life bigint NOT NULL,
    collection text COLLATE "C" NOT NULL,
    key bytea NOT NULL,
    value bytea NOT NULL,
    PRIMARY KEY (kind, name, life, collection, key)
) WITH (autovacuum_vacuum_scale_factor = 0.02)
"""),
    # A queue: it is vacuumed after a number of deletions, however many letters wait, and without an exclusive lock.
    Statement("""
CREATE TABLE IF NOT EXISTS zmqcluster_mail (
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
)
"""),
    Statement(
        "CREATE INDEX IF NOT EXISTS zmqcluster_due ON zmqcluster_mail (kind, name, due_ms) WHERE due_ms IS NOT NULL"
    ),
    Statement("CREATE TABLE IF NOT EXISTS zmqcluster_stage (stage text PRIMARY KEY)"),
)
# They get the schema and, if possible, the owner of the states, whichever role opens the store first.
BESIDE_STATES = Statement("""
SELECT set_config('search_path', relnamespace::regnamespace::text, true),
    CASE WHEN pg_has_role(relowner, 'MEMBER') AND has_schema_privilege(relowner, relnamespace, 'CREATE')
        THEN set_config('role', pg_get_userbyid(relowner), true) END
FROM pg_class WHERE oid = 'zmqcluster_state'::regclass
""")
FIRST_ROW = Statement(f"""
INSERT INTO zmqcluster_store SELECT gen_random_uuid()::text, {FIRST_FORMAT}
WHERE NOT EXISTS (SELECT FROM zmqcluster_store)
""")
FIRST_STAGE = Statement("""
DO $$ BEGIN
    IF has_table_privilege(to_regclass('zmqcluster_stage'), 'INSERT') THEN
        INSERT INTO zmqcluster_stage SELECT 'new'
        WHERE NOT EXISTS (SELECT FROM zmqcluster_store) AND NOT EXISTS (SELECT FROM zmqcluster_state)
        ON CONFLICT DO NOTHING;
    END IF;
END $$
""")
NEW_IDENTITY = (LOCK, FIRST_STAGE, FIRST_ROW)
# Older releases that start together under repeatable read each insert a row. The first one counts.
IDENTITY = Statement("SELECT id FROM zmqcluster_store ORDER BY ctid LIMIT 1")
IS_MISSING = Statement("SELECT num_nulls(to_regclass('zmqcluster_store'), to_regclass('zmqcluster_state')) > 0")
ROW_TABLE_NAMES = "unnest(ARRAY['zmqcluster_rows', 'zmqcluster_mail', 'zmqcluster_stage']) AS name"
CAN_ADD_ROWS = Statement(f"""
SELECT EXISTS (SELECT FROM {ROW_TABLE_NAMES} WHERE to_regclass(name) IS NULL)
    AND has_schema_privilege(relnamespace, 'CREATE') AND current_setting('transaction_read_only') = 'off'
FROM pg_class WHERE oid = 'zmqcluster_state'::regclass
""")
HAS_ROWS = Statement(f"""
SELECT bool_and(coalesce(has_table_privilege(to_regclass(name), privilege), false))
FROM {ROW_TABLE_NAMES}, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS privilege
WHERE privilege = 'SELECT' OR has_table_privilege('zmqcluster_state', 'INSERT')
""")  # a role that only reads the states needs no more than to read these tables
PRESENT_FORMAT = Statement("SELECT coalesce(max(format), 0) FROM zmqcluster_store")
STAGE = Statement(f"""
SELECT CASE WHEN ({PRESENT_FORMAT.text}) > {FIRST_FORMAT} THEN 'upgraded'
    WHEN EXISTS (SELECT FROM zmqcluster_stage) THEN 'new' ELSE 'shared' END
""")
# It follows LOCK. An update moves the rows, so each gets the id that counts.
CHANGE_STAGE = f"""
WITH formats AS (
    UPDATE zmqcluster_store SET format = {FORMAT}, id = ({IDENTITY.text}) WHERE ({STAGE.text}) = $1 AND $2 = 'upgraded'
)
DELETE FROM zmqcluster_stage WHERE ({STAGE.text}) = $1
"""
# It follows CHANGE_STAGE. A node of 0.1.0 reads the format only when it connects; it ends a writer with 15 digits.
FENCE = Statement(f"""
DO $fence$ BEGIN
    IF ({PRESENT_FORMAT.text}) > {FIRST_FORMAT} AND (
        SELECT has_table_privilege(oid, 'TRIGGER') AND has_schema_privilege(relnamespace, 'CREATE')
            AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgname = 'zmqcluster_upgraded')
        FROM pg_class c WHERE oid = 'zmqcluster_state'::regclass
    ) THEN
        PERFORM * FROM ({BESIDE_STATES.text}) AS settings;
        CREATE OR REPLACE FUNCTION zmqcluster_upgraded() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF ({PRESENT_FORMAT.text}) > {FIRST_FORMAT} THEN
                RAISE 'the store was upgraded, and this node needs a later release of zmqcluster';
            END IF;
            RETURN NEW;
        END $$;
        CREATE TRIGGER zmqcluster_upgraded BEFORE INSERT ON zmqcluster_state FOR EACH ROW
        WHEN (right(NEW.writer, 16) LIKE '#%' AND NEW.writer NOT LIKE 'restore %')
        EXECUTE FUNCTION zmqcluster_upgraded();
    END IF;
END $fence$
""")
ADVICE = "Run the DDL of docs/guides/postgresql.md as a role that may create tables, and check search_path"


async def prepare_tables(connection: Connection) -> None:
    """Create the tables unless they exist, and check their format. Raises OSError and Rejected."""
    if await connection.transact(IS_MISSING) == [[(True,)]]:
        try:
            await connection.transact(LOCK, *TABLES, BESIDE_STATES, *ROW_TABLES, FIRST_STAGE, FIRST_ROW)
        except Rejected as error:
            raise Rejected(f"its tables are missing and cannot be created: {error}. {ADVICE}", error.sqlstate) from None
    [(found,)], [(can_add_rows,)], [(has_rows,)] = await connection.transact(PRESENT_FORMAT, CAN_ADD_ROWS, HAS_ROWS)
    if found > FORMAT:
        raise Rejected(f"it was written by a later release of zmqcluster: its format is {found}", "")
    if can_add_rows:
        try:
            await connection.transact(LOCK, BESIDE_STATES, *ROW_TABLES)
        except Rejected as error:  # such as when another role has just created them
            log.warning("the tables for rows and mail were not created: %s", error)
        [[(has_rows,)]] = await connection.transact(HAS_ROWS)
    if found == FORMAT and not has_rows:  # the replies of ``once`` are in them
        raise Rejected(f"its tables for rows and mail are missing, or this role has no rights on them. {ADVICE}", "")
