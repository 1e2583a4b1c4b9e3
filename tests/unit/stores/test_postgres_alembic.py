"""Alembic's autogenerate in the database of a store, with the setups of docs/operation/postgresql.md."""

import asyncio
import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Column, Integer, MetaData, NullPool, Table, create_engine

from tests.support.postgres_server import new_database, sql
from zmqcluster.errors import ConfigError
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.sqlite.store import SqliteStore
from zmqcluster.stores.store import Change, Key

PAGE = Path(__file__).parents[3] / "docs/operation/postgresql.md"
KEY = Key("accounts", "ada")


def from_guide(pattern: str) -> str:
    return re.findall(pattern, PAGE.read_text(encoding="utf-8").partition("## Alembic")[2], re.DOTALL)[0]


def replace_state(url: str, store_class: Any = PostgresStore) -> bytes | None:
    """Save a state as a new node does, and return the one before."""

    async def main() -> bytes | None:
        store: PostgresStore | SqliteStore = store_class(url)
        try:
            [saved] = await store.load([KEY])
            assert await store.save([Change(KEY, "a", saved.revision, 1, b"500")]) == [True]
            return saved.state
        finally:
            await store.close()

    return asyncio.run(main())


def migrate(url: str, **options: Any) -> None:
    """Generate and apply the migration of an application that has added a model."""
    models = MetaData()
    Table("payments", models, Column("id", Integer))
    with create_engine(url.replace("://", "+psycopg://"), poolclass=NullPool).begin() as connection:
        context = MigrationContext.configure(connection, opts=options)
        for change in produce_migrations(context, models).upgrade_ops.ops:
            for operation in getattr(change, "ops", [change]):
                Operations(context).invoke(operation)
    assert sql(url, "SELECT count(*) FROM payments") == [(0,)]


def test_a_store_with_default_settings_survives() -> None:
    url = new_database()
    replace_state(url)
    migrate(url)
    assert replace_state(url) == b"500"


def test_a_store_that_is_hidden_by_name_survives() -> None:
    url = new_database()
    env: dict[str, Any] = {}
    exec(from_guide("```python runnable\n(.*?)```"), env)
    replace_state(url)
    migrate(url, include_name=env["include_name"], include_schemas=True)
    assert replace_state(url) == b"500"


@pytest.mark.parametrize("schema", ["public", "zmqcluster"])
def test_dropped_tables_are_refused_and_a_new_store_is_not(schema: str, caplog: pytest.LogCaptureFixture) -> None:
    url = new_database()
    replace_state(f"{url}&options=-csearch_path%3Dpublic" if schema == "public" else url)
    sql(url, "CREATE SCHEMA second")
    assert replace_state(f"{url}&options=-csearch_path%3Dsecond") is None
    assert not caplog.records
    migrate(url, include_schemas=True)
    command = from_guide("`(DROP FUNCTION .*?)`").replace("public", schema)
    for _ in range(2):
        with pytest.raises(ConfigError, match=f"has been dropped.*{command}"):
            replace_state(url)
    sql(url, command)
    assert replace_state(url) is None
    assert replace_state(url) == b"500"


@pytest.mark.parametrize("table", ["zmqcluster_state", "zmqcluster_rows", "zmqcluster_mail"])
def test_neither_a_node_nor_the_script_of_an_upgrade_replaces_a_dropped_table(table: str) -> None:
    url = new_database()
    replace_state(url)
    sql(url, f"DROP TABLE {table}")
    with pytest.raises(ConfigError, match=f"{table} has been dropped"):
        replace_state(url)
    with pytest.raises(ConfigError, match=f"{table} has been dropped"):
        asyncio.run(PostgresStore(url).migration_script())
    sql(url, from_guide("`(DROP FUNCTION .*?)`").replace("public", "zmqcluster"))
    replace_state(url)
    assert replace_state(url) == b"500"


@pytest.mark.parametrize("pattern", ["zmqcluster_*", "zmqcluster_state", "zmqcluster_rows", "zmqcluster_mail"])
def test_dropped_tables_of_sqlite_are_refused(tmp_path: Path, pattern: str) -> None:
    path = str(tmp_path / "shop.db")
    replace_state(path, SqliteStore)
    command = from_guide("`(DROP VIEW .*?)`")
    with closing(sqlite3.connect(path)) as database:
        tables = database.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name GLOB ?", [pattern])
        for (table,) in tables.fetchall():
            database.execute(f"DROP TABLE {table}")
        with pytest.raises(ConfigError, match=f"has been dropped.*{command}"):
            replace_state(path, SqliteStore)
        database.execute(command)
    replace_state(path, SqliteStore)
    assert replace_state(path, SqliteStore) == b"500"
