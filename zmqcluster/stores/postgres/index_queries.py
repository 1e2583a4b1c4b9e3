"""Queries on index entries and catalogs. As in row_queries.py, each names the order of the index that it is to use."""

from zmqcluster.stores.postgres.row_queries import cut
from zmqcluster.stores.postgres.statement_parts import CATALOG, FULL_NAME, NO_LIFE, indexed, is_catalog
from zmqcluster.stores.row_store import PAGE_BYTES_MAX

SAMPLE_BYTES = 16 * 1024 * 1024
HAS_INDEX = """
SELECT EXISTS (
    SELECT FROM pg_index
    WHERE indexrelid = to_regclass('zmqcluster_entries') AND indrelid = to_regclass('zmqcluster_rows') AND indisvalid
)"""


def _catalog_of(kind: str) -> str:
    return f"(SELECT value FROM zmqcluster_rows WHERE {is_catalog(kind)})"


def _with_state(name: str) -> str:
    return f"""LEFT JOIN LATERAL (
    SELECT revision, version, state FROM zmqcluster_state WHERE kind = $1 AND name = {name} OFFSET 0
) AS saved ON true"""


CATALOGS = f"SELECT kind, {_catalog_of('k.kind')} FROM unnest($1) AS k(kind)"
ALL_CATALOGS = f"""
WITH RECURSIVE k(kind) AS (
    (SELECT kind FROM zmqcluster_rows ORDER BY kind LIMIT 1)
    UNION ALL SELECT next.* FROM k, LATERAL (
        SELECT kind FROM zmqcluster_rows WHERE kind > k.kind ORDER BY kind LIMIT 1
    ) AS next
) SELECT kind, {_catalog_of("k.kind")} FROM k
"""
IN_INDEX = "FROM zmqcluster_rows WHERE life = 0 AND kind = $1 AND collection = $2"


def _read(comparison: str, end: str, order: str) -> str:
    """The scan has one bound where it begins: with a second one, it might begin at the first of many equal keys."""
    hits = f"""SELECT * FROM (
    SELECT key, {FULL_NAME} COLLATE "default" AS full_name {IN_INDEX}
        AND (key, name) {comparison} ($3, {indexed("$4")}) AND key {end} $5 ORDER BY key {order}, name {order} LIMIT $6
) AS hit {_with_state("full_name")}"""
    page = cut(hits, "key, full_name, revision, version, state", PAGE_BYTES_MAX)
    return f"({page}) UNION ALL SELECT NULL, NULL, NULL, NULL, {_catalog_of('$1')}"


# From ($3, $4) to the key $5, by how a hit compares with the former. The row without a key has the catalog.
READ = {">=": _read(">=", "<", "ASC"), ">": _read(">", "<", "ASC"), "<": _read("<", ">=", "DESC")}
COUNT = f"SELECT {_catalog_of('$1')}, count(*) FROM (SELECT {IN_INDEX} AND key >= $3 AND key < $4 ORDER BY key) AS hits"


def _with_entries(states: str) -> str:
    """Return SQL for a page of states, each with its entries as JSON: the index, then key and columns in hex."""
    return f"""SELECT name, (
    SELECT json_agg(ARRAY[collection, encode(key, 'hex'), encode(value, 'hex')])::text FROM zmqcluster_rows r
    WHERE r.kind = $1 AND r.name = {indexed("page.name")} AND r.life = {NO_LIFE} AND r.collection <> '{CATALOG}'
), revision, version, state FROM ({cut(states, "name, revision, version, state", PAGE_BYTES_MAX)}) AS page"""


STATES = "FROM zmqcluster_state WHERE kind = $1 AND state IS NOT NULL"
SCAN = _with_entries(f"SELECT name, revision, version, state {STATES} AND name > $2 ORDER BY name LIMIT $3")
LOAD = _with_entries(f"SELECT * FROM unnest($2) AS wanted(name) {_with_state('wanted.name')}")
SHARE = f"least(1, {SAMPLE_BYTES}.0 / (1 + pg_relation_size('zmqcluster_state')))"
# From $2 states on, it counts those in a sample of the table.
COUNT_STATES = f"""
SELECT CASE WHEN count(*) < $2 THEN count(*) ELSE greatest($2, (
    SELECT (count(*) / {SHARE})::bigint FROM zmqcluster_state TABLESAMPLE SYSTEM (100 * {SHARE})
    WHERE kind = $1 AND state IS NOT NULL
)) END FROM (SELECT {STATES} ORDER BY name LIMIT $2) AS counted
"""
# Of the next $3 rows after the name $2: the names that have entries and no state, and then the last name.
ORPHANS = f"""
WITH page AS MATERIALIZED (
    SELECT name, {FULL_NAME} COLLATE "default" AS full_name, life FROM zmqcluster_rows
    WHERE kind = $1 AND name > {indexed("$2")} AND collection <> '{CATALOG}' ORDER BY name, life LIMIT $3
) SELECT DISTINCT full_name FROM page WHERE life = 0 AND NOT EXISTS (SELECT {STATES} AND name = full_name OFFSET 0)
UNION ALL (SELECT full_name FROM page WHERE name = (SELECT max(name) FROM page) LIMIT 1)
"""
