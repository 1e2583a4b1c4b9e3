"""The *own schema*: a store that PostgreSQL would create in ``public`` gets the schema ``zmqcluster`` instead.

Other tools assume that ``public`` belongs to the application: Alembic drops the tables in it that have no model, and
Supabase publishes them.

Statements name their tables without a schema. A connection looks for the store along its ``search_path``, and then, if
that path contains ``public``, in the own schema. For a store in the own schema, each transaction puts that schema first
in its path. Nothing stays in the session, so this also works behind a pooler.

Releases up to 0.9 look only along their ``search_path``, and would create a second, empty store. The *guard* stops
them: it is a view ``public.zmqcluster_store``, which shows a format that no release accepts.
"""

from zmqcluster.stores.postgres.failures import Rejected
from zmqcluster.stores.postgres.values import Row

OWN_SCHEMA = "zmqcluster"
GUARD = "public.zmqcluster_store"
GUARD_FORMAT = 999

# A tool that drops the tables leaves our function, which then still marks the place of the store.
SCHEMAS_WITH_STORE = """SELECT nspname FROM pg_namespace WHERE oid IN (
    SELECT relnamespace FROM pg_class WHERE relname IN ('zmqcluster_state', 'zmqcluster_store') AND relkind <> 'v'
    UNION ALL SELECT pronamespace FROM pg_proc WHERE proname = 'zmqcluster_index_rows'
)"""
# It reads the setting, because current_schemas() omits ``public`` if the role has no rights on it.
PATH_HAS_PUBLIC = """current_setting('search_path') ~ '(^|,) *"?public"? *(,|$)'"""
# A longer path of a role is no such choice: Supabase gives its roles one that adds the schema of its extensions.
SELECTS_PUBLIC = """EXISTS (
    SELECT FROM pg_settings
    WHERE name = 'search_path' AND setting = 'public' AND source IN ('client', 'user', 'database user')
)"""
HAS_OWN_SCHEMA = f"EXISTS (SELECT FROM pg_namespace WHERE nspname = '{OWN_SCHEMA}')"
HAS_GUARD = """EXISTS (
    SELECT FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE nspname = 'public' AND relname = 'zmqcluster_store' AND relkind = 'v'
)"""
# The default path begins with "$user", so the new schema would become the current one of a role with the same name.
WOULD_HIDE_TABLES = f"""current_user = '{OWN_SCHEMA}' AND strpos(current_setting('search_path'), '$user') > 0
    AND has_database_privilege(current_database(), 'CREATE') AND EXISTS (
    SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE nspname = 'public' AND relkind IN ('r', 'p')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e')
)"""
# One statement, so that its snapshot shows all or nothing of a store that another node is creating.
LOCATE = f"""
SELECT store.name::text, has_schema_privilege(store.name, 'USAGE'),
    {PATH_HAS_PUBLIC} AND coalesce(current_schema(), 'public') = 'public' AND NOT {SELECTS_PUBLIC},
    {PATH_HAS_PUBLIC} AND {HAS_GUARD},
    {HAS_OWN_SCHEMA},
    {WOULD_HIDE_TABLES},
    array_to_string(ARRAY(SELECT quote_ident(unnest('{OWN_SCHEMA}'::name || current_schemas(false)))), ', ')
FROM (SELECT) AS one LEFT JOIN (
    SELECT name
    FROM unnest(current_schemas(false) || CASE WHEN {PATH_HAS_PUBLIC} THEN '{{public,{OWN_SCHEMA}}}'::name[] END)
        WITH ORDINALITY AS path(name, position)
    WHERE name IN ({SCHEMAS_WITH_STORE}) ORDER BY position LIMIT 1
) AS store ON true
"""

# Steps of PL/pgSQL, before and after the tables are created. If the role may not create the schema, PostgreSQL skips
# that entry of the path. As in ``public``, the grants on the tables decide who may use them.
CREATE_SCHEMA = f"""IF split_part(current_setting('search_path'), ',', 1) = '{OWN_SCHEMA}'
    AND NOT {HAS_OWN_SCHEMA} AND has_database_privilege(current_database(), 'CREATE')
THEN
    CREATE SCHEMA {OWN_SCHEMA};
    GRANT USAGE ON SCHEMA {OWN_SCHEMA} TO PUBLIC;
END IF"""
# The guard depends on no table, so a dump of only one of the two schemas can be restored.
CREATE_GUARD = f"""IF current_schema() = '{OWN_SCHEMA}' AND EXISTS (
    SELECT FROM pg_namespace n
    WHERE nspname = 'public' AND has_schema_privilege(oid, 'CREATE') AND has_schema_privilege(oid, 'USAGE')
        AND NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = n.oid AND relname = 'zmqcluster_store')
) THEN
    CREATE VIEW {GUARD} AS SELECT {GUARD_FORMAT} AS format;
    COMMENT ON VIEW {GUARD} IS
        'The store is in the schema {OWN_SCHEMA}. This view keeps zmqcluster 0.9 from creating a second store here.';
    GRANT SELECT ON {GUARD} TO PUBLIC;
END IF"""

NO_USAGE = (
    "its tables are in the schema {schema}, which this role may not use. Grant the role USAGE on that schema, "
    "and the rights of docs/operation/postgresql.md"
)
MISSING = (
    f"this database has had a store, but its schema {OWN_SCHEMA} has been dropped or left out of a dump, so workers "
    "would start without their data. Restore a backup of the database. To accept the loss instead, run the SQL "
    f"command 'DROP VIEW {GUARD}'"
)
SAME_NAME = (
    f"the role is named {OWN_SCHEMA}, so the store's new schema {OWN_SCHEMA} would come first in its search_path, and "
    "hide the tables in public. Nothing was created. Rename the role, or give the store another schema: run "
    "'CREATE SCHEMA actors', and add ?options=-csearch_path%3Dactors to the store's URL"
)


def search_path_for(located: Row) -> str | None:
    """Return the ``search_path`` for the store's transactions, from the row of LOCATE; None if the session's is right.

    Raises:
        Rejected: the database has a store that this connection cannot reach, so it must not create another. Or a
            new store would hide the application's tables.
    """
    schema, may_use_schema, defaults_to_public, has_guard, has_own_schema, would_hide_tables, own_path = located
    if schema is not None and not may_use_schema:
        raise Rejected(NO_USAGE.format(schema=schema), "")
    if schema is None and has_guard and not has_own_schema:
        raise Rejected(MISSING, "")
    if schema is None and defaults_to_public and would_hide_tables and not has_own_schema:
        raise Rejected(SAME_NAME, "")
    uses_own_schema = (defaults_to_public or has_guard) if schema is None else schema == OWN_SCHEMA
    return own_path if uses_own_schema else None
