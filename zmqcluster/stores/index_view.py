"""DDL of the view ``zmqcluster_index (kind, index_name, key, columns)``, for reports. See index_store.py.

It leaves out built-in indexes, and those that the catalog lists as not complete.
"""

from __future__ import annotations

__all__ = ["POSTGRES_VIEW", "SQLITE_VIEW"]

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
