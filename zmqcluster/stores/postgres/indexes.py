"""The methods of ``IndexStore`` on PostgreSQL.

A connection serves one transaction at a time. Finds, counts and the backfill therefore each open one of their own at
their first use, so that they delay neither commits nor each other. Concurrent reads share one: see client.py.
"""

import json
from collections.abc import AsyncIterator, Callable, Sequence

from zmqcluster.errors import ConfigError
from zmqcluster.stores.index_store import Hit, IndexedState, IndexRange, Repair
from zmqcluster.stores.postgres.batch import limited, swap_catalog
from zmqcluster.stores.postgres.client import PostgresClient
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.failures import Rejected
from zmqcluster.stores.postgres.row_queries import cut, is_full
from zmqcluster.stores.postgres.statement_parts import (
    BY_INDEX,
    CATALOG,
    FULL_NAME,
    NO_LIFE,
    REPLICATED,
    REPLICATED_READ,
    indexed,
    is_catalog,
)
from zmqcluster.stores.postgres.values import TEXT, Array, Row, Value
from zmqcluster.stores.row_store import PAGE_BYTES_MAX, Page
from zmqcluster.stores.store import Saved

# --- queries. As in row_queries.py, each names the order of the index that it is to use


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


# --- the methods


PAGE_NAMES = 1_000
COUNTED_MAX = 100_000  # states; more are estimated
COUNT_EXTRA_S = 50.0  # beyond the time of any request


class PostgresIndexes:
    """A base of ``PostgresStore``."""

    def __init__(self, new_client: Callable[[], PostgresClient]) -> None:
        self._client = new_client()  # for commits, and the reads of workers
        self._finds, self._counts, self._backfill = new_client(), new_client(), new_client()

    async def has_indexes(self) -> bool:
        has_index = await self._read_on(self._client, Statement(HAS_INDEX)) == [(True,)]
        return has_index and await self._has_rows()

    async def read_index(self, wanted: IndexRange) -> tuple[str | None, Page[Hit]]:
        comparison, first, end = _bounds_of(wanted)
        query = READ[comparison]
        rows = await self._query_on(self._finds, query, wanted.kind, wanted.index_name, *first, end, wanted.count_max)
        (catalog,) = [row[-1] for row in rows if row[0] is None]
        found = [row for row in rows if row[0] is not None]
        hits = [Hit(row[0], row[1], _saved_in(row)) for row in found]
        return _text_of(catalog), Page(hits, is_full(found, wanted.count_max))

    async def count_index(self, wanted: IndexRange) -> tuple[str | None, int]:
        query = Statement(COUNT, wanted[:4], COUNT_EXTRA_S)
        [(catalog, count)] = await self._read_on(self._counts, REPLICATED, *limited(query))
        return _text_of(catalog), count

    async def catalogs(self, kinds: list[str] | None = None) -> dict[str, str]:
        """It waits for no standby: a commit that relies on the answer comes later in the log."""
        if not await self._has_rows():
            return {}
        of_kinds = Statement(CATALOGS, [Array(TEXT, kinds or [])])
        query = Statement(ALL_CATALOGS) if kinds is None else of_kinds
        rows = await self._read_on(self._client, BY_INDEX, query)
        return {kind: catalog.decode() for kind, catalog in rows if catalog is not None}

    async def write_catalog(
        self, kind: str, old: str | None, new: str | None, repairs: Sequence[Repair] = ()
    ) -> list[bool] | None:
        [(is_swapped, flags, _)] = await self._fetch_on(self._backfill, *limited(swap_catalog(kind, old, new, repairs)))
        return [flag == "1" for flag in flags] if is_swapped else None

    async def scan_states(self, kind: str, after: str, count_max: int) -> Page[IndexedState]:
        rows = await self._query_on(self._backfill, SCAN, kind, after, count_max)
        return Page(list(map(_indexed_state, rows)), is_full(rows, count_max))

    async def load_indexed(self, kind: str, names: list[str]) -> list[IndexedState]:
        rows: list[Row] = []
        while left := names[len(rows) : len(rows) + PAGE_NAMES]:
            rows += await self._query_on(self._backfill, LOAD, kind, Array(TEXT, left))
        return list(map(_indexed_state, rows))

    async def count_states(self, kind: str) -> int:
        return int((await self._query_on(self._backfill, COUNT_STATES, kind, COUNTED_MAX))[0][0])

    async def orphans(self, kind: str) -> AsyncIterator[str]:
        after = ""
        while page := await self._query_on(self._backfill, ORPHANS, kind, after, PAGE_NAMES):
            (after,) = page.pop()
            for (name,) in page:
                yield name

    async def close(self) -> None:
        clients = (self._client, self._finds, self._counts, self._backfill)
        for client in clients:
            client.close()
        for client in clients:
            await client.reads.close()

    async def _has_rows(self) -> bool:
        """Whether the table of rows exists, and this role may use it."""
        try:
            return await self._client.has_rows()
        except Rejected as error:
            raise ConfigError(f"{self!r}: {error}") from None

    async def _query_on(self, client: PostgresClient, text: str, *values: Value) -> list[Row]:
        return await self._read_on(client, REPLICATED_READ, BY_INDEX, Statement(text, values))

    async def _read_on(self, client: PostgresClient, *statements: Statement) -> list[Row]:
        """As ``_fetch_on``, for statements that can be repeated, and so may share their transaction."""
        try:
            return await client.reads.read(*statements)
        except Rejected as error:
            raise ConfigError(f"{self!r}: {error}") from None

    async def _fetch_on(self, client: PostgresClient, *statements: Statement) -> list[Row]:
        try:
            return (await client.transact(*statements))[-1]
        except Rejected as error:
            raise ConfigError(f"{self!r}: {error}") from None


def _bounds_of(wanted: IndexRange) -> tuple[str, tuple[bytes, str], bytes]:
    """Return how hits compare with the key and name at which the scan begins, these two, and where it ends."""
    after = wanted.after
    if wanted.is_reversed:
        return "<", after if after is not None and after[0] < wanted.end else (wanted.end, ""), wanted.start
    if after is not None and after[0] >= wanted.start:
        return ">", after, wanted.end
    return ">=", (wanted.start, ""), wanted.end


def _text_of(catalog: bytes | None) -> str | None:
    return None if catalog is None else catalog.decode()


def _saved_in(row: Row) -> Saved:
    return Saved(row[-3] or 0, row[-2] or 0, row[-1])


def _indexed_state(row: Row) -> IndexedState:
    entries: dict[str, dict[bytes, bytes]] = {}
    for index, key, columns in json.loads(row[1]) if row[1] else ():
        entries.setdefault(index, {})[bytes.fromhex(key)] = bytes.fromhex(columns)
    return IndexedState(row[0], _saved_in(row), entries)
