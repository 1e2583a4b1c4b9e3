"""Each store keeps the same rules: those of ``StoreContract``."""

import asyncio
from pathlib import Path
from unittest.mock import patch

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from tests.support.postgres_server import new_hosted_database
from tests.support.stores.redis_contract import RedisContract
from zmqcluster.errors import ConfigError
from zmqcluster.runtime.node import Node
from zmqcluster.stores import sql_rows
from zmqcluster.stores.copies.store import CopiesStore
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.sqlite import SqliteStore
from zmqcluster.stores.store import Key, Store
from zmqcluster.testing import ServerStoreContract, StoreContract
from zmqcluster.testing.store_contract import KEY, change


class TestMemoryStore(StoreContract):
    test_late_request_to_forget_is_refused_after_a_new_start = None  # it gives no request up

    def create_database(self, folder: Path) -> Store:
        return MemoryStore()

    def open_store(self, database: Store) -> Store:
        return database


class TestCopiesStore(TestMemoryStore):
    """That of a node alone; tests/simulation has those of several."""

    test_identity_differs_between_databases = None  # the connected nodes are the database
    # Its revisions are not counted: they also name the node that has claimed the row, by loading it.
    test_unknown_server_has_revision_zero = None
    test_each_change_raises_the_revision_by_one = None
    test_writer_that_loaded_a_higher_revision_is_refused = None

    def create_database(self, folder: Path) -> Store:
        return CopiesStore("a@host")


class SqlContract(StoreContract):
    async def remove_tombstones(self, database: object) -> None:
        store = self.open_store(database)
        with patch.object(sql_rows, "TOMBSTONE_MS", -1):
            await store.save([change("tool", 0, None, Key(KEY.kind, "another"))])
        assert (await store.load([KEY]))[0].revision == 0
        await store.close()


class TestSqliteStore(SqlContract):
    def create_database(self, folder: Path) -> Path:
        return folder / "state.db"

    def open_store(self, database: Path) -> Store:
        return SqliteStore(database)


class TestPostgresStore(SqlContract, ServerStoreContract):
    test_acknowledged_change_survives_a_crash_of_the_server = None  # other tests share it; see test_postgres*.py

    def create_database(self, folder: Path) -> str:
        return new_hosted_database()

    def open_store(self, database: str) -> Store:
        return PostgresStore(database)

    def server_address(self, database: str) -> str:
        return f"{conninfo_to_dict(database)['host']}/.s.PGSQL.5432"

    def open_store_at(self, database: str, host: str, port: int) -> Store:
        return PostgresStore(make_conninfo(database, host=host, port=port))


class TestRedisStore(RedisContract):
    """The example of docs/reference/custom-stores.md."""


@pytest.mark.parametrize("contract", [TestSqliteStore(), TestPostgresStore()], ids=["sqlite", "postgres"])
def test_tombstone_expires_and_a_recreated_server_refuses_stale_instances(
    contract: StoreContract, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        store, other = contract.open_store(contract.create_database(tmp_path)), Key("donors", "omar")
        assert await store.save([change("a", 0, b"1")]) == [True]
        (old,) = await store.load([KEY])
        assert await store.save([change("tool", old.revision, None)]) == [True]
        assert [name async for name in store.due("donors", sql_rows.now_ms() + 10 * sql_rows.TOMBSTONE_MS)] == []
        assert await store.save([change("tool", 0, None, other)]) == [True]
        assert (await store.load([KEY]))[0].revision > old.revision
        with monkeypatch.context() as patched:
            patched.setattr(sql_rows, "TOMBSTONE_MS", -1)
            assert await store.save([change("tool", 0, None, other)]) == [True]
        assert (await store.load([KEY]))[0].revision == 0
        assert await store.save([change("b", 0, b"new")]) == [True]
        assert await store.save([change("late", old.revision, b"2"), change("a", 0, b"2")]) == [False, False]
        await store.close()

    asyncio.run(main())


def test_many_nodes_create_the_tables_of_postgresql_at_the_same_time() -> None:
    url = new_hosted_database()

    async def main() -> None:
        stores = [PostgresStore(url) for _ in range(12)]
        assert len({*await asyncio.gather(*(store.identity() for store in stores))}) == 1
        for store in stores:
            await store.close()

    asyncio.run(main())


def test_store_is_named_by_a_path_a_url_or_an_object(tmp_path: Path) -> None:
    for path in (tmp_path / "s.db", str(tmp_path / "s.db")):
        assert repr(open_store(path)) == f"SqliteStore({str(tmp_path / 's.db')!r})"
    memory = MemoryStore()
    assert open_store(memory) is memory and open_store(None) is None
    for wrong in ("redis://host", "", 5, SqliteStore):
        with pytest.raises(ConfigError, match="path of a SQLite file"):
            open_store(wrong)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="memory of running nodes"):
        open_store("copies")
    assert repr(Node(store="copies").store) == "'copies'"
    assert repr(open_store("postgresql://app:secret@db/shop")) == "PostgresStore('postgresql://app@db/shop')"
    assert "secret" not in repr(open_store("postgresql://db/shop?user=app&password=secret&sslmode=require"))
