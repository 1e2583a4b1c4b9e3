"""Lookup of the schema and the database of a store, for a letter in the user's own transaction."""

import re
from contextlib import closing

from zmqcluster.errors import ConfigError
from zmqcluster.stores.mail_insert import SERVER_START_US, MailLocation
from zmqcluster.stores.postgres.client import PostgresClient
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.failures import Rejected
from zmqcluster.stores.postgres.schema import IDENTITY, NEW_IDENTITY
from zmqcluster.stores.postgres.statement_parts import LETTER, NAME_CHARS_MAX, indexed
from zmqcluster.stores.postgres.url import PostgresUrl

LOCATION = Statement(f"""
SELECT nspname::text, current_database()::text, {SERVER_START_US}
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
WHERE pg_class.oid = 'zmqcluster_mail'::regclass
""")
# Under REPEATABLE READ, a transaction that is older than the store sees its tables without rows. So does one in a
# schema-only copy on another server, which must be refused.
INSERT = f"""
INSERT INTO {{schema}}.zmqcluster_mail (kind, name, long_name, {LETTER})
SELECT kind, {indexed("name")}, CASE WHEN length(name) > {NAME_CHARS_MAX} THEN name END, {LETTER}
FROM (VALUES (
    CAST(%(kind)s AS text), CAST(%(name)s AS text), CAST(%(id)s AS bytea), CAST(%(sender_kind)s AS text),
    CAST(%(sender_name)s AS text), CAST(%(due_ms)s AS bigint), CAST(%(body)s AS bytea)
)) AS letter(kind, name, {LETTER})
WHERE current_database() = CAST(%(database)s AS text) AND coalesce(
    (SELECT bool_or(s.id = CAST(%(identity)s AS text)) FROM {{schema}}.zmqcluster_store s),
    {SERVER_START_US} = CAST(%(server_start_us)s AS bigint)
)
RETURNING 1
"""


async def find_mail_table(url: PostgresUrl) -> MailLocation:
    """It has a connection of its own, so any event loop may run it. Raises OSError and ConfigError."""
    with closing(PostgresClient(url, lambda: False)) as client:
        try:
            [(schema, database, server_start_us)], found = await client.transact(LOCATION, IDENTITY)
            found = found or (await client.transact(*NEW_IDENTITY, IDENTITY))[-1]  # a schema-only dump has no row
        except Rejected as error:
            raise ConfigError(f"the store {url}: {error}") from None
    return MailLocation(INSERT.format(schema=_quoted(schema)), found[0][0], database, server_start_us)


def _quoted(name: str) -> str:
    """Return an identifier without the characters that a driver takes for placeholders."""
    escaped = re.sub(r'["\\%:$]', lambda found: f"\\{ord(found[0]):04x}", name)
    return f'"{name}"' if escaped == name else f'U&"{escaped}"'
