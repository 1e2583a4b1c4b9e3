"""Migrations of a SQLite file: by a node, interrupted, without room, and by a later release."""

import asyncio
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import run_real
from tests.unit.stores.test_sqlite_files import OLD_TABLES
from tests.unit.stores.test_sqlite_rows import using
from zmqcluster.__main__ import main as command
from zmqcluster.stores.migrations import MIGRATIONS
from zmqcluster.stores.sqlite import SqliteStore, backup, schema

LAST = len(MIGRATIONS)
STORE = "SELECT format, migrations FROM zmqcluster_store"
STATES = "SELECT * FROM zmqcluster_state WHERE kind = 'donors' ORDER BY name"


class Meter(zc.GenServer, durable="test migrated meters"):
    total: int = 0

    @zc.call
    def add(self) -> int:
        self.total += 1
        return self.total


def sql(path: Path, text: str) -> list[Any]:
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        return database.execute(text).fetchall()


def add_once(path: Path) -> int:
    async def main() -> int:
        return await (await Meter.start(name="a")).add.once("first")()

    return run_real(main, store=str(path))


@pytest.fixture
def old(tmp_path: Path) -> Path:
    with closing(sqlite3.connect(tmp_path / "old.db")) as database:
        database.executescript(OLD_TABLES)
    return tmp_path / "old.db"


def test_a_node_gives_an_older_file_the_schema_of_a_new_one(old: Path, tmp_path: Path) -> None:
    new, before = tmp_path / "new.db", sql(old, STATES)
    using(new, SqliteStore.identity)
    assert add_once(old) == add_once(old) == 1
    assert sql(old, STORE) == sql(new, STORE) == [(2, LAST)] and sql(old, STATES) == before
    columns = """SELECT m.name, c.name FROM sqlite_master m, pragma_table_info(m.name) c
        UNION SELECT m.name, c.name FROM sqlite_master m, pragma_index_info(m.name) c"""
    assert sql(old, columns) == sql(new, columns)


@pytest.mark.parametrize("number", range(3, LAST + 1))
def test_a_migration_that_is_interrupted_continues(old: Path, number: int, monkeypatch) -> None:
    apply, before = schema._apply, sql(old, STATES)

    def die_before_the_commit(database: sqlite3.Connection, each: int) -> None:
        apply(database, each)
        if each == number:
            raise RuntimeError("killed")

    with monkeypatch.context() as patch, pytest.raises(RuntimeError, match="killed"):
        patch.setattr(schema, "_apply", die_before_the_commit)
        using(old, SqliteStore.migrate)
    assert using(old, SqliteStore.schema) == (number - 1, LAST)
    assert using(old, SqliteStore.migrate) == (LAST, LAST) and sql(old, STATES) == before


def test_many_nodes_migrate_at_once(old: Path) -> None:
    async def main() -> None:
        stores = [SqliteStore(old) for _ in range(6)]
        assert await asyncio.gather(*(store.migrate() for store in stores)) == [(LAST, LAST)] * 6
        await asyncio.gather(*(store.close() for store in stores))

    asyncio.run(main())


def test_without_room_for_the_rebuild_a_node_warns_and_serves(old: Path, monkeypatch, caplog) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1_000))
    assert add_once(old) == 1
    assert sql(old, STORE) == [(2, 4)] and "is not migrated" in caplog.text and "free bytes" in caplog.text


def test_the_command_fails_if_a_migration_does(old: Path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1_000))
    assert command(["upgrade", "--store", str(old)]) == 1
    assert "free bytes" in capsys.readouterr().err


def test_a_file_of_a_later_release_is_used_but_not_backed_up(tmp_path: Path, caplog) -> None:
    path = tmp_path / "s.db"
    add_once(path)
    sql(path, f"UPDATE zmqcluster_store SET migrations = {LAST + 1}")
    assert add_once(path) == 1 and "of a later release" in caplog.text
    assert sql(path, STORE) == [(2, LAST + 1)]
    for action in (lambda: list(backup.read_rows(path)), lambda: backup.restore_rows(path, [], may_replace=True)):
        with pytest.raises(zc.ConfigError, match="use the later release"):
            action()


def test_a_backup_of_format_1_keeps_it_until_a_node_opens_the_backup(old: Path, tmp_path: Path) -> None:
    file = tmp_path / "backup.db"
    backup.write_backup(file, backup.read_rows(old))
    assert sql(file, "SELECT format FROM zmqcluster_store") == [(1,)]
    add_once(file)
    assert sql(file, STORE) == [(2, LAST)]
