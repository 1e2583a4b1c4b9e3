"""The requests of the store read a few pages of large tables, whatever the statistics say."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from tests.support.postgres_server import new_database, sql
from tests.unit.stores.test_postgres_indexes import change
from zmqcluster.stores.index_store import IndexRange, Repair
from zmqcluster.stores.postgres import row_queries
from zmqcluster.stores.postgres import store as postgres_store
from zmqcluster.stores.postgres.client import PostgresClient
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.postgres.values import Row
from zmqcluster.stores.row_store import InboxRange, Letter, RowChange, RowRange, RowWrites
from zmqcluster.stores.store import Change, Key

PAGES_MAX = 60
PAGES = Statement("""
SELECT sum(pg_stat_get_xact_blocks_fetched(oid))::bigint FROM pg_class WHERE relname LIKE 'zmqcluster%'
""")
WITHOUT_STATISTICS = """
ALTER TABLE zmqcluster_state SET (autovacuum_enabled = off);
ALTER TABLE zmqcluster_rows SET (autovacuum_enabled = off); ALTER TABLE zmqcluster_mail SET (autovacuum_enabled = off);
ANALYZE zmqcluster_state, zmqcluster_rows, zmqcluster_mail
"""
FILL = """
INSERT INTO zmqcluster_state SELECT 'k', 'other ' || n, 1, 'w', 1, 's', 99 FROM generate_series(1, {0}0) n;
INSERT INTO zmqcluster_rows SELECT 'k', 'ready', NULL, 1, 'log', int8send(n), 'v' FROM generate_series(1, {0}0) n;
INSERT INTO zmqcluster_rows SELECT 'k', 'other ' || n, NULL, 0, 'i', 'same', '' FROM generate_series(1, {0}0) n;
INSERT INTO zmqcluster_mail SELECT 'k', name, NULL, int8send(n), 'k', 's', due_ms, convert_to(repeat('b', 100), 'UTF8')
FROM (VALUES ('ready', 0), ('late', 5), ('delayed', 99), ('parked', NULL)) AS inbox(name, due_ms),
    generate_series(1, {0}) n
"""
KEY = Key("k", "ready")
INBOXES = [Key("k", name) for name in ("ready", "late", "delayed", "parked")]


class CountingStore(PostgresStore):
    """Notes the most pages that one request has read."""

    pages_max = 0
    number = 0

    async def _fetch(self, *statements: Statement, attempts_count: int = 1) -> list[Row]:
        return await self._fetch_on(self._client, *statements)

    async def _read_on(self, client: PostgresClient, *statements: Statement) -> list[Row]:
        return await self._fetch_on(client, *statements)

    async def _fetch_on(self, client: PostgresClient, *statements: Statement) -> list[Row]:
        *first, last = statements
        answers = await client.transact(PAGES, *first, last._replace(sequels=()), *last.sequels, PAGES)
        self.pages_max = max(self.pages_max, answers[-1][0][0] - answers[0][0][0])
        return answers[len(statements)]

    async def write(self, **writes: Any) -> None:
        self.number += 1
        change = RowChange.of(Change(KEY, "w", 0, 1, b""), RowWrites(self.number, 1, **writes))
        assert await self.save([change]) == [True]


async def first_ten(items: AsyncIterator[Any]) -> None:
    for _ in range(10):
        await anext(items, None)


async def pages_read(store: CountingStore) -> dict[str, int]:
    own, other = (Letter(KEY, letter_id, KEY, 0, b"") for letter_id in (b"own", b"other"))
    plain = Change(Key("k", "plain"), "w", 0, 1, b"")
    middle = IndexRange("k", "i", b"same", b"same\0", 4, after=(b"same", "other 3"))
    requests = {
        "move an entry": store.save([change("moved", {"i": {b"%d" % store.number: b""}})]),
        "repair": store.write_catalog("k", None, None, [Repair("other 7", 1, {"i": {b"same": b""}})]),
        "find": store.read_index(middle._replace(after=None)),
        "find after": store.read_index(middle),
        "find before": store.read_index(middle._replace(is_reversed=True)),
        "count_index": store.count_index(IndexRange("k", "i", b"a", b"b")),
        "catalog": store.catalogs(["k"]),
        "catalogs": store.catalogs(),
        "scan_states": store.scan_states("k", "other 3", 4),
        "load_indexed": store.load_indexed("k", ["other 3"]),
        "save": store.save([plain]),
        "load": store.load([KEY, plain.key]),
        "check": store.check([plain]),
        "forget": store.save([plain._replace(state=None)]),
        "due": first_ten(store.due("k", 9)),
        "states": first_ten(store.states("k")),
        "append": store.write(written=[("log", b"x", b"v"), ("log", b"y", None)], sent=[own, other]),
        "trim": store.write(deleted=[("log", b"x", b"y")], consumed=[own.id]),
        "first": store.read_rows([RowRange(KEY, 1, "log", b"", b"z", 20)]),
        "last": store.read_rows([RowRange(KEY, 1, "log", b"", b"z", 20, is_reversed=True)]),
        "count": store.count_rows([RowRange(KEY, 1, "log", b"x", b"z")]),
        "rows_of": first_ten(store.rows_of(KEY, 1)),
        "lives": first_ten(store.lives("k")),
        "remove_life": store.remove_life(KEY, 1, 5, 1 << 62),
        "inboxes": first_ten(store.inboxes("other", 9)),
        "letters": first_ten(store.letters()),
        "letters of a kind": first_ten(store.letters("k")),
        "letters of an inbox": first_ten(store.letters(*KEY)),
        "replace_letter": store.replace_letter(other, None),
        "many inboxes": store.read_mail([InboxRange(key, 9, 20) for key in INBOXES]),
        **{key.name: store.read_mail([InboxRange(key, 9, 20)]) for key in INBOXES},
    }
    found = {}
    for name, request in requests.items():
        store.pages_max = 0
        await request
        found[name] = store.pages_max
    return found


@pytest.mark.parametrize("letters_count", [5_000, pytest.param(100_000, marks=pytest.mark.soak)])
def test_each_request_reads_a_few_pages(letters_count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Plans are made for empty tables and kept, then made from stale statistics, then from current ones."""
    monkeypatch.setattr(postgres_store, "PAGE_ROWS", 4)
    monkeypatch.setattr(row_queries, "INBOXES_MIN", len(INBOXES))
    url = new_database()

    async def main() -> None:
        store = CountingStore(url)
        await store.identity()
        sql(url, WITHOUT_STATISTICS)
        for _ in range(6):  # PostgreSQL then keeps a plan
            await pages_read(store)
        sql(url, FILL.format(letters_count))
        for case in ("kept plans", "stale statistics", "current statistics"):
            found = await pages_read(store)
            assert {name: pages for name, pages in found.items() if not 0 < pages <= PAGES_MAX} == {}, case
            await store.close()
            if case == "stale statistics":
                sql(url, "ANALYZE zmqcluster_state, zmqcluster_rows, zmqcluster_mail")

    asyncio.run(main())
