"""Migrator: applies a migration to PostgreSQL on a connection of its own, so that the commits of its node continue.

Two builds of an index would deadlock, and a pooler allows no lock that outlasts a transaction. A process therefore
*claims* a migration in ``zmqcluster_store`` for CLAIM_S, and nobody claims one while an index is being built. The
server finishes a build whose node was killed. The claim also spaces the attempts of all nodes to lock the states.
"""

from contextlib import closing

from zmqcluster.errors import ConfigError
from zmqcluster.stores.migrations import BASE, COUNTED, MIGRATIONS, SqlIndex
from zmqcluster.stores.postgres import migration_sql
from zmqcluster.stores.postgres.connection import Connection, Statement
from zmqcluster.stores.postgres.failures import Rejected
from zmqcluster.stores.postgres.primary import PrimarySearch
from zmqcluster.stores.postgres.schema import applied_count, locate_store
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.sql_store import MayNotMigrate, NotMigrated

CLAIM_S = 3
BUILDS_MAX = 3  # each reads the whole table
MAY_MIGRATE = Statement(f"""
SELECT (pg_has_role(relowner, 'USAGE') OR {migration_sql.MAY_SET_ROLE})
    AND current_setting('transaction_read_only') = 'off'
FROM pg_class WHERE oid = 'zmqcluster_state'::regclass
""")
# A build holds this lock from start to end. So does an autovacuum, which has no user, and gives way.
CLAIM = f"""
UPDATE zmqcluster_store SET claimed_at = clock_timestamp()
WHERE (clock_timestamp() BETWEEN claimed_at AND claimed_at + interval '{CLAIM_S} s') IS NOT TRUE AND NOT EXISTS (
    SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
    WHERE database = datid AND datname = current_database() AND usesysid IS NOT NULL
        AND relation = to_regclass($1) AND mode = 'ShareUpdateExclusiveLock'
) AND ({migration_sql.APPLIED_COUNT}) = $2 RETURNING true
"""
NO_TIMEOUTS = Statement("""
SELECT set_config(name, '0', false) FROM pg_settings
WHERE name IN ('statement_timeout', 'lock_timeout', 'transaction_timeout')
""")
PLACE = Statement("""
SELECT coalesce(
    (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('zmqcluster_state')),
    quote_ident(current_schema())
), quote_ident(current_user)
""")
ADVICE = "'python -m zmqcluster upgrade --sql' prints the SQL, for the owner of the tables to run"


class Migrator:
    """Of the database at ``url``."""

    def __init__(self, url: PostgresUrl) -> None:
        self._url = url
        self._builds_count = 0  # that have failed

    async def apply_next(self) -> None:
        """See ``SqlStore._apply_next``."""
        with closing(await PrimarySearch(self._url).connect()) as connection:
            try:
                await locate_store(connection)
                await self._apply_next(connection)
            except Rejected as error:
                raise NotMigrated(f"{error}. {ADVICE}") from None

    async def script(self) -> str:
        """Return the SQL of the migrations that are missing. It changes nothing. Raises OSError, ConfigError."""
        with closing(await PrimarySearch(self._url).connect()) as connection:
            try:
                await locate_store(connection)
                [(schema, role)] = await connection.fetch(PLACE)
                search_path = connection.search_path or schema
                return migration_sql.script(await applied_count(connection.fetch), search_path, role)
            except Rejected as error:
                raise ConfigError(f"{self._url}: {error}") from None

    async def _apply_next(self, connection: Connection) -> None:
        count = await applied_count(connection.fetch) or 0
        if count >= len(MIGRATIONS):
            return
        if await connection.fetch(MAY_MIGRATE) != [(True,)]:
            raise MayNotMigrate(f"this role may not change its tables. {ADVICE}")
        if count < BASE:
            await connection.transact(Statement(migration_sql.create_base(count)))
            return
        index = MIGRATIONS[count].postgres_index
        claim = Statement(CLAIM, (index.table if index else "zmqcluster_state", count))
        if count >= COUNTED and not await connection.fetch(claim):
            raise OSError(f"migration {count + 1} is under way, or waits for an open transaction: see pg_stat_activity")
        if index is not None:
            await self._build(connection, index)
        await connection.transact(Statement(migration_sql.migrate_to(count + 1)))

    async def _build(self, connection: Connection, index: SqlIndex) -> None:
        found = await connection.fetch(Statement(migration_sql.is_valid(index)))
        if found == [(True,)]:
            return
        if found:
            await connection.transact(Statement(migration_sql.drop_invalid(index)))
        [(schema, _)] = await connection.fetch(PLACE)
        if connection.is_direct:  # behind a pooler, others would get the session with these settings
            await connection.transact(NO_TIMEOUTS)
        try:
            await connection.execute(Statement(migration_sql.build_index(index, schema)))
        except (OSError, Rejected) as error:
            self._builds_count += 1
            if self._builds_count >= BUILDS_MAX:
                raise NotMigrated(f"the index {index.draft} cannot be built: {error}. {ADVICE}") from None
            raise
